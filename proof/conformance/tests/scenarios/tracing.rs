//! ptrace(2): strace and gdb see what they see on the host, numbers and addresses apart.
//!
//! Whoever attaches to what it has not made runs on the same node: those scripts run there only.

use super::scripts::{same_everywhere, same_with};
use dunix_conformance::{Lab, Scenario, Verdict};

macro_rules! scripts {
    ($($(#[doc = $why:literal])+ $name:ident = $script:expr;)+) => {
        pub(crate) const SCENARIOS: &[Scenario] = &[
            $(Scenario::new(stringify!($name), $name),)+
            Scenario::new("strace_attaches", strace_attaches),
            Scenario::new("gdb_attaches", gdb_attaches),
            Scenario::new("gdb_calls_functions", gdb_calls_functions),
        ];
        $($(#[doc = $why])+ fn $name(lab: &Lab) -> Verdict { same_everywhere(lab, $script) })+
    };
}

/// A shell's functions: traces without what differs from run to run (a call that a signal
/// interrupts is shown twice, on the host too: whether one is depends on the moment). Each is one line, sorted by what
/// it says: a child's PID may be lower than its parent's, where the numbers begin anew.
macro_rules! with_tools {
    ($script:literal) => {
        concat!(
            r#"
export LC_ALL=C; unset LD_LIBRARY_PATH
plain() { sed -E '/= \? ERESTART/d; s/0x[0-9a-f]+/ADDRESS/g; s/= [0-9]+$/= N/; s/(LWP|process) [0-9]+/\1 N/g; s/"\\x[^"]*", 8, GRND/R, 8, GRND/; s/ +=/ =/; s/vars \*/vars/; s/[0-9]+ vars/vars/; s/expected=[0-9]+/expected=N/' "$@"; }
traces() { for trace in t.*; do plain $trace | paste -sd'|'; done | sort; }
"#,
            $script
        )
    };
}

/// A script whose programs may include `asleep.h`.
macro_rules! with_asleep {
    ($($part:expr),+) => {
        concat!("cat > asleep.h << 'END'\n", include_str!("../../../../guest/programs/asleep.h"), "END\n", $($part),+)
    };
}

scripts! {
    /// ptrace(2) by itself: calls, results, signals, events, steps, attaching, the end of a tracer.
    traces_by_hand = concat!("cat > p.c << 'END'\n", include_str!("../../../../guest/programs/traces.c"), "\nEND\ncc -w -O1 -o p p.c && DUNIX_PLACE=local ./p; echo $?");
    /// Functions that a tracer calls in processes that wait.
    functions_are_called = with_asleep!("cat > p.c << 'END'\n", include_str!("../../../../guest/programs/lends.c"), "\nEND\ncc -w -O1 -o p p.c && DUNIX_PLACE=local ./p; echo $?");
    /// LeakSanitizer stops a program's threads by a process that shares their memory and traces them.
    leaks_are_looked_for = concat!("cat > p.c << 'END'\n", include_str!("../../../../guest/programs/laid_out.c"), "\nEND\ncc -w -pthread -fsanitize=leak -o p p.c && setarch -R ./p; echo $?");
    /// One that is killed just as its tracer ends has an end for its parent all the same.
    killed_as_the_tracer_ends = r#"
cat > p.c << 'END'
#include <signal.h>
#include <stdio.h>
#include <sys/ptrace.h>
#include <sys/wait.h>
#include <unistd.h>
int main(void) {
    int killed = 0;
    for (int i = 0; i < 1000; i++) {
        pid_t traced = fork(), tracer;
        if (!traced) for (;;) pause();
        if (!(tracer = fork())) _exit(ptrace(PTRACE_SEIZE, traced, 0, 0) != 0);
        int status;
        waitpid(tracer, &status, 0);
        if (status) puts("not attached");
        usleep(i % 10 * 20);
        kill(traced, SIGKILL);
        killed += waitpid(traced, &status, 0) == traced && WTERMSIG(status) == SIGKILL;
    }
    printf("%d\n", killed);
}
END
cc -O1 -w -o p p.c && DUNIX_PLACE=local ./p"#;
    /// A tracer's signal gets there with any stop of a call that natively takes one.
    signals_with_the_stop_of_a_call = with_asleep!(r#"
cat > p.c << 'END'
#include "asleep.h"
#include <signal.h>
#include <stdio.h>
#include <sys/ptrace.h>
#include <sys/wait.h>
#include <unistd.h>
static int said[2];
static void say(int number) { printf("signal %d\n", number); fflush(stdout); write(said[1], "", 1); }
int main(void) {
    pipe(said), signal(SIGUSR1, say);
    pid_t child = fork();
    if (!child) for (write(said[1], "", 1);;) sleep(60);
    int status, stops = 0;
    read(said[0], &status, 1), until_asleep(child);
    ptrace(PTRACE_SEIZE, child, 0, PTRACE_O_TRACESYSGOOD);
    for (int round = 0; round < 2; round++) {
        ptrace(PTRACE_INTERRUPT, child, 0, 0);
        waitpid(child, &status, 0);
        stops += status >> 8 == (SIGTRAP | PTRACE_EVENT_STOP << 8);
        ptrace(PTRACE_SYSCALL, child, 0, 0);
        waitpid(child, &status, 0);
        stops += status >> 8 == (SIGTRAP | 0x80);
        if (round) break;
        ptrace(PTRACE_CONT, child, 0, SIGUSR1);
        waitpid(child, &status, 0);
        printf("%d\n", WSTOPSIG(status));
        fflush(stdout);
        ptrace(PTRACE_CONT, child, 0, WSTOPSIG(status));
        read(said[0], &status, 1), until_asleep(child);
    }
    ptrace(PTRACE_DETACH, child, 0, SIGKILL);
    waitpid(child, &status, 0);
    printf("%d %d\n", stops, WTERMSIG(status));
}
END
cc -O1 -w -o p p.c && ./p"#);
    /// A signal that has ended a wait is delivered though the tracer, who was shown the end of that call only, detaches or ends.
    signals_outlast_the_tracer = with_asleep!(r#"
cat > p.c << 'END'
#include "asleep.h"
#include <signal.h>
#include <stdio.h>
#include <sys/ptrace.h>
#include <sys/wait.h>
#include <unistd.h>
static int stops(pid_t pid) {
    for (;;) {
        usleep(50000);
        int is_asleep = state_of(pid) == 'S';
        if (waitpid(pid, 0, WNOHANG)) return 1;
        if (is_asleep) return 0;
    }
}
int main(void) {
    for (int detaches = 0, status; detaches < 2; detaches++) {
        pid_t traced = fork();
        if (!traced) sleep(10), _exit(0);
        if (!fork()) {
            until_asleep(traced);
            ptrace(PTRACE_SEIZE, traced, 0, PTRACE_O_TRACESYSGOOD), ptrace(PTRACE_INTERRUPT, traced, 0, 0), wait(0);
            do ptrace(PTRACE_SYSCALL, traced, 0, 0);
            while (stops(traced));
            kill(traced, SIGTERM), wait(0);
            _exit(detaches && ptrace(PTRACE_DETACH, traced, 0, 0));
        }
        waitpid(traced, &status, 0), printf("%d ", status);
        wait(&status), printf("%d\n", status), fflush(stdout);
    }
}
END
cc -O1 -w -o p p.c && DUNIX_PLACE=local ./p"#);
    /// `PTRACE_ARCH_PRCTL`, by which gdbserver finds a thread's own data.
    bases_of_threads = r#"
cat > p.c << 'END'
#include <asm/prctl.h>
#include <errno.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <sys/ptrace.h>
#include <sys/wait.h>
#include <unistd.h>
int main(void) {
    pid_t child = fork();
    if (!child) { ptrace(PTRACE_TRACEME, 0, 0, 0); raise(SIGSTOP); _exit(0); }
    waitpid(child, 0, 0);
    unsigned long own = 1, other = 1;
    long results = ptrace(30, child, &own, ARCH_GET_FS) | ptrace(30, child, &other, ARCH_GET_GS);
    printf("%ld %d %lu %d\n", results, own == pthread_self(), other, ptrace(30, child, &own, 0) ? errno : 0);
    kill(child, SIGKILL);
    wait(0);
}
END
cc -O1 -w -o p p.c && DUNIX_PLACE=local ./p"#;
    /// A signal that comes while a traced program is loaded is delivered when it is.
    signals_while_programs_are_loaded = r#"
cat > p.py << 'END'
import subprocess, time
ends = []
for i in range(30):
    loading = subprocess.Popen(['sleep', '60'])
    time.sleep(0.0004 * i)
    loading.terminate()
    ends.append(loading.wait())
print(len(ends), set(ends))
END
DUNIX_PLACE=local timeout 60 strace -f -qq -o /dev/null /usr/bin/python3 p.py"#;
    /// strace -f of a pipeline: every process with its calls and their results.
    strace_of_a_pipeline = with_tools!("strace -qq -ff -e signal=none -e trace=%process,openat,read,write,close -o t sh -c 'echo a | cat'; echo $?; traces");
    /// strace of all calls of one program.
    strace_of_all_calls = with_tools!("echo text > f; strace -qq -o t.1 cat f > out; echo $?; traces");
    /// strace -f of threads: they end one by one, or all by the exec of one that is not the first.
    strace_of_threads = r#"
cat > p.py << 'END'
import os, threading, time
for thread in [threading.Thread(target=time.sleep, args=(0.01,)) for _ in range(3)]:
    thread.start(), thread.join()
threading.Thread(target=os.execv, args=('/bin/sh', ['sh', '-c', 'exit 7'])).start()
time.sleep(60)
END
DUNIX_PLACE=local timeout -k 1 50 strace -f -q -e trace=execve -o t /usr/bin/python3 p.py; echo $?
grep -c 'exited with 0' t; grep -c 'superseded by execve' t; grep -c 'exited with 7' t"#;
    /// A signal that ends a program is shown once, and a wait that it ends with the kernel's word for that.
    strace_of_ends = r#"
ulimit -c 0
for end in 'ctypes.string_at(0)' 'os.kill(os.getpid(), signal.SIGSYS)' 'signal.setitimer(0, 0.5), signal.pause()'; do
    strace -qq -e trace=kill,pause -o t /usr/bin/python3 -c "import ctypes, os, signal; $end"; echo $?
    sed -E 's/[0-9]{2,}|pid=[0-9]+|\([0-9]+/N/g; s/ +=/ =/; s/ .core dumped.//' t
done 2> /dev/null"#;
    /// proc(5), `TracerPid`: a process finds its tracer there, and others do.
    tracers_are_named = r#"
DUNIX_PLACE=local strace -qq -o /dev/null sh -c 'while read name pid; do [ "$name$pid" = TracerPid:$PPID ] && echo mine; done < /proc/self/status
grep -c "^TracerPid:.$PPID$" /proc/$$/status; true'; grep TracerPid /proc/self/status"#;
    /// The status of the program is strace's.
    strace_and_statuses = "strace -qq -o /dev/null sh -c 'exit 5'; echo $?; strace -qq -f -o t sh -c 'kill -9 $$'; echo $?; grep -c 'killed by SIGKILL' t";
    /// gdb: break, step, threads, values, finish, to the end.
    gdb_runs_a_program = with_tools!(r#"
cat > p.c << 'END'
#include <pthread.h>
#include <stdio.h>
int counter;
static int twice(int x) {
    counter += x;
    return x * 2;
}
static void *work(void *a) {
    return (void *)(long)twice((int)(long)a);
}
int main(void) {
    pthread_t thread;
    pthread_create(&thread, 0, work, (void *)4);
    pthread_join(thread, 0);
    int r = twice(21);
    printf("done %d %d\n", r, counter);
    return 7;
}
END
cc -g -O0 -pthread -o p p.c || exit
export HOME=$PWD
gdb -q -nx -batch -iex 'set debuginfod enabled off' -ex 'break twice' -ex run -ex 'bt 2' -ex 'info threads' -ex c -ex bt -ex finish -ex step -ex 'print counter' -ex 'watch counter' -ex c --args ./p 2>&1 | grep -v -e '^\[' -e '^Using' -e libthread | sed -E "s/Thread ADDRESS//; s/Thread 0x[0-9a-f]+//; s,$PWD,.,g; s/^Watchpoint .*//; s/ +Frame//; s/(LWP [0-9]+\\) \"p\") .*/\\1/" | plain
"#);
}

/// strace -p: from a call that waits to its end, and off again.
fn strace_attaches(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"
mkfifo f; cat f > out & pid=$!; exec 9> f
strace -e trace=read,write -o t -p $pid 2> said 9>&- & tracer=$!
until grep -q attached said; do :; done
echo hello >&9; exec 9>&-; wait $pid; echo $?; wait $tracer; echo $?
grep -o 'write(1, .*' t; cat out"#;
    same_with(lab, SCRIPT, &["--local"])
}

/// gdb -p: threads that wait and run, a breakpoint, a watchpoint, and away.
fn gdb_attaches(lab: &Lab) -> Verdict {
    const SCRIPT: &str = with_tools!(
        r#"
cat > p.c << 'END'
#include <pthread.h>
#include <unistd.h>
volatile int n;
int bump(int x) {
    return n += x;
}
void *work(void *a) {
    for (;;) {
        usleep(1000);
        bump(1);
    }
}
int main(void) {
    pthread_t thread;
    char c;
    pthread_create(&thread, 0, work, 0);
    write(1, "r\n", 2);
    return read(0, &c, 1) == 1 ? c : 1;
}
END
cc -g -O0 -pthread -o p p.c || exit
export HOME=$PWD
mkfifo in out; ./p < in > out & pid=$!; exec 8> in 9< out; read -u 9 ready
gdb -q -nx -batch -iex 'set debuginfod enabled off' -ex 'break bump' -ex c -ex 'bt 2' -ex 'thread apply 1 bt -2' -ex 'print n >= 0' -ex delete -ex 'watch n' -ex c -ex detach -p $pid 2>&1 | grep -e '^#' -e '^\$' -e 'hit' | sed -E "s,$PWD,.,g; s/Thread 0x[0-9a-f]+//" | plain
printf '*' >&8; wait $pid; echo $?
"#
    );
    same_with(lab, SCRIPT, &["--local"])
}

/// gdb -p: a program that has made the same call often waits in it, runs a function and goes on as if nothing had been.
fn gdb_calls_functions(lab: &Lab) -> Verdict {
    const SCRIPT: &str = with_tools!(
        r#"
cat > p.c << 'END'
#include <stdio.h>
#include <unistd.h>
int calls;
int bump(int x) { return calls += x; }
double half(double x) { return x / 2; }
int count(void) {
    char c;
    int n = 0;
    while (read(0, &c, 1) == 1) if (c == 'w') write(1, "r\n", 2); else n++;
    return n;
}
int main(void) {
    int n = count();
    printf("%d %d\n", n, calls);
}
END
cc -g -O0 -o p p.c || exit
export HOME=$PWD
mkfifo in out; ./p < in > out & pid=$!; exec 8> in 9< out; printf abcdefghijklmnopqrstuvw >&8; read -u 9 ready
gdb -q -nx -batch -iex 'set debuginfod enabled off' -ex bt -ex 'print bump(3)' -ex 'print half(5.0)' -ex detach -p $pid 2>&1 | grep -e '^#' -e '^\$' | sed -E "s,$PWD,.,g" | plain
printf xyz >&8; exec 8>&-; cat <&9; wait $pid; echo $?
"#
    );
    same_with(lab, SCRIPT, &["--local"])
}
