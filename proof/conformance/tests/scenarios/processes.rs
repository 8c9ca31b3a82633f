//! What programs see of other processes: the whole fabric's, wherever they run.

use super::scripts::{same_everywhere, same_with};
use dunix_conformance::{Lab, Scenario, Verdict};

/// A script that has one of the guests' test programs as `./p`.
macro_rules! with_program {
    ($source:literal, $script:literal) => {
        concat!(
            "cat > p.c << 'END'\n",
            include_str!(concat!("../../../../guest/programs/", $source)),
            "\nEND\ncc -w -O1 -pthread -o p p.c -lrt || exit\n",
            $script
        )
    };
}

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("programs_list_the_fabric", programs_list_the_fabric),
    Scenario::new("programs_tell_of_their_node", programs_tell_of_their_node),
    Scenario::new("files_of_processes_elsewhere", files_of_processes_elsewhere),
    Scenario::new("local_outlasts_the_environment", local_outlasts_the_environment),
    Scenario::new("wishes_are_inherited", wishes_are_inherited),
    Scenario::new("a_process_finds_itself", a_process_finds_itself),
    Scenario::new("a_program_outlives_its_name", a_program_outlives_its_name),
    Scenario::new("links_of_processes_are_of_the_moment", links_of_processes_are_of_the_moment),
    Scenario::new("processes_that_end_leave_the_list", processes_that_end_leave_the_list),
    Scenario::new("files_of_others_are_theirs", files_of_others_are_theirs),
    Scenario::new("only_the_fabric_is_listed", only_the_fabric_is_listed),
    Scenario::new("memory_is_advised_about", memory_is_advised_about),
    Scenario::new("processes_elsewhere_are_managed", processes_elsewhere_are_managed),
    Scenario::new("programs_keep_how_they_are_treated", programs_keep_how_they_are_treated),
    Scenario::new("groups_have_priorities", groups_have_priorities),
    Scenario::new("a_stop_waits_for_an_exec", a_stop_waits_for_an_exec),
    Scenario::new("ipc_objects_name_processes", ipc_objects_name_processes),
];

/// Three children on the nodes in turn, which have executed.
const CHILDREN: &str = "for i in 1 2 3; do sleep 4242$i & done
until [ $(pgrep -cP $$ -x sleep) = 3 ]; do :; done
";

fn shows(lab: &Lab, script: &str, wanted: &str) -> Verdict {
    let outcome = lab.script("--spread", &format!("{CHILDREN}{script}"))?;
    if outcome.status == 0 && outcome.stdout == wanted {
        return Ok(());
    }
    Err(format!("{outcome}; expected {wanted:?}"))
}

/// ps, pgrep, pstree, top and pkill, unmodified, with children on other nodes.
fn programs_list_the_fabric(lab: &Lab) -> Verdict {
    let script = "cat $(printf '/proc/%s/status ' $(jobs -p)) | grep ^Node: | sort -u | awk 'END { print (NR > 1) }'
ps -ef | awk -v me=$$ '$3 == me && $8 == \"sleep\" { print $1, $8, $9 }'
ps -eo ppid,pgid,sid,stat,comm | awk -v me=$$ '$1 == me && $5 == \"sleep\" { print $2 == me, $3 == me, substr($4, 1, 1) }'
pgrep -aP $$ -x sleep | cut -d' ' -f2-
pstree -A $$ | grep -c 3.*sleep
top -b -n1 -w200 | awk '$NF == \"sleep\" && $2 == \"root\"' | grep -cwf <(jobs -p)
killall -s 0 sleep && echo all
pkill -P $$ -x sleep; wait; pgrep -P $$ -x sleep; echo $?";
    let wanted = "1\nroot sleep 42421\nroot sleep 42422\nroot sleep 42423\n\
                  1 1 S\n1 1 S\n1 1 S\nsleep 42421\nsleep 42422\nsleep 42423\n1\n3\nall\n1\n";
    shows(lab, script, wanted)
}

/// free, nproc and uptime, unmodified, at each node in turn; all of a lab's are on one machine.
fn programs_tell_of_their_node(lab: &Lab) -> Verdict {
    let script = "for turn in 1 2 3; do nproc; free -k | awk '/^Mem:/ { print $2 }'
uptime | grep -Ec ' up .* load average: [0-9.]+, [0-9.]+, [0-9.]+$'; done";
    same_with(lab, script, &["--spread"])
}

/// proc(5): what is in the folder of a process does not depend on who looks from where.
fn files_of_processes_elsewhere(lab: &Lab) -> Verdict {
    let script = "for p in $(jobs -p); do cd /proc/$p
tr '\\0' ' ' < cmdline; cat comm; readlink exe; [ $(readlink cwd) = $OLDPWD ] && echo there
echo $(ls fd) $(ls task | grep -cx $p) $(awk '{ print NF }' stat) $(cut -d' ' -f1 task/$p/stat | grep -cx $p)
grep -acz ^PATH= environ; grep -c '^Max open files' limits; cat statm | wc -w; stat -c %a fd/0; cd $OLDPWD
done; kill $(jobs -p)";
    let one = |number: u32| {
        format!("sleep 4242{number} sleep\n/usr/bin/sleep\nthere\n0 1 2 1 52 1\n1\n1\n7\n500\n")
    };
    let wanted: String = (1..=3).map(one).collect();
    shows(lab, script, &wanted)
}

/// realpath(3) goes through `/proc/self`, a link, to a folder, as libraries do that look for what lies beside their program.
fn a_process_finds_itself(lab: &Lab) -> Verdict {
    let script = "exec /usr/bin/python3 -c '
import ctypes, os, stat
real = ctypes.CDLL(None).realpath
real.restype = ctypes.c_char_p
me = f\"/proc/{os.getpid()}\"
print(real(b\"/proc/self/exe\", None), real(b\"/proc/self\", None) == me.encode(), os.path.realpath(me + \"/exe\"))
print(stat.S_ISDIR(os.lstat(me).st_mode), stat.S_ISLNK(os.lstat(\"/proc/self\").st_mode))
os.close(os.open(me, os.O_NOFOLLOW | os.O_DIRECTORY))
try: os.readlink(me)
except OSError as error: print(error.errno)
'";
    same_with(lab, script, &["--spread"])
}

/// proc(5), `/proc/self/exe`: a program that is renamed, replaced, or has never had a name finds itself, and executes itself again.
fn a_program_outlives_its_name(lab: &Lab) -> Verdict {
    let script = r#"cat > again <<'END'
link() { readlink /proc/$$/exe | sed "s|$PWD||"; }
link; DUNIX_PLACE=local mv first second; link
cp /bin/true new; mv new second; link
exec 3< /proc/self/exe; cmp - /bin/bash <&3 && exec /proc/self/exe -c 'echo again'
END
# The last exec goes to each node in turn.
for turn in 1 2 3 4 5 6; do cp /bin/bash first; ./first again; rm second; for _ in $(seq $turn); do /bin/true; done; done
cat > itself.py <<'END'
import os, sys
lowest = os.dup(0); os.close(lowest)
print(os.readlink('/proc/self/exe'), os.open('/proc/self/exe', os.O_RDONLY) == lowest, os.stat('/proc/self/exe').st_nlink, flush=True)
if len(sys.argv) > 1: os.execv('/proc/self/exe', ['/usr/bin/python3', 'itself.py'])
END
/usr/bin/python3 -c '
import os
program = os.memfd_create("program")
os.write(program, open("/proc/self/exe", "rb").read())
os.execve(program, ["/usr/bin/python3", "itself.py", "again"], os.environ)'"#;
    same_everywhere(lab, script)
}

/// proc(5): each look from a node finds what the process runs, where it is and what it has open now.
fn links_of_processes_are_of_the_moment(lab: &Lab) -> Verdict {
    let script = "exec python3 -c '
import subprocess
stages = \"cd /usr; exec 3< /etc/passwd; echo; read x; cd /etc; exec 3< /etc/group; echo; read x; exec cat\"
kid = subprocess.Popen([\"sh\", \"-c\", stages], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
links = [f\"/proc/{kid.pid}/{link}\" for link in (\"exe\", \"cwd\", \"fd/3\")]
for stage in range(3):
    kid.stdout.readline()
    for look in range(3): print(*subprocess.check_output([\"readlink\", *links], text=True).split())
    kid.stdin.write(\"go on\\n\" * (1 + stage))
kid.kill()
'";
    same_with(lab, script, &["--spread"])
}

/// A zombie is listed until its parent has waited for it, then its files are ENOENT, and those open ESRCH.
fn processes_that_end_leave_the_list(lab: &Lab) -> Verdict {
    let script = "exec python3 -c '
import os, signal, subprocess
kids = [subprocess.Popen([\"sleep\", \"1000\"]) for _ in range(3)]
held = [open(f\"/proc/{kid.pid}/stat\") for kid in kids]
listed = lambda: [kid.pid in map(int, filter(str.isdigit, os.listdir(\"/proc\"))) for kid in kids]
print(listed())
for kid in kids: kid.kill(); os.waitid(os.P_PID, kid.pid, os.WEXITED | os.WNOWAIT)
print(listed(), [open(f\"/proc/{kid.pid}/stat\").read().split()[2] for kid in kids])
for kid in kids: kid.wait()
print(listed())
for kid, file in zip(kids, held):
    file.seek(0); file.read()
    for what in file.seek, lambda _: open(f\"/proc/{kid.pid}/stat\"), lambda _: os.listdir(f\"/proc/{kid.pid}\"):
        try: what(0); print(len(file.read()))
        except OSError as error: print(error.errno)
' | tail -n +1; kill $(jobs -p)";
    let wanted = "[True, True, True]\n[True, True, True] ['Z', 'Z', 'Z']\n[False, False, False]\n\
                  3\n2\n2\n3\n2\n2\n3\n2\n2\n";
    shows(lab, script, wanted)
}

/// proc(5): what only the owner may read, and root.
fn files_of_others_are_theirs(lab: &Lab) -> Verdict {
    let script = "cat > as.py <<'END'
import os, sys
os.setgroups([]); os.setgid(1000); os.setuid(1000)
os.execvp(sys.argv[1], sys.argv[1:])
END
for p in $(jobs -p); do python3 as.py sh -c '
cd /proc/$0
cut -d\" \" -f26-28,45-51 stat task/$0/stat; cat wchan; echo
for f in environ io maps; do head -c 1 $f > /dev/null 2>&1 && echo $f is open; done
ls fd > /dev/null 2>&1 && echo descriptors are open
readlink exe; readlink cwd; stat -c %u .' $p 2> /dev/null
[ $(cut -d' ' -f28 /proc/$p/stat) -gt 1 ] && head -c 0 /proc/$p/environ && readlink /proc/$p/exe; done; kill $(jobs -p)";
    let stat = "1 1 0 0 0 0 0 0 0 0\n";
    shows(lab, script, &format!("{stat}{stat}0\n0\n/usr/bin/sleep\n").repeat(3))
}

/// No guest sees a process of the host: not the daemon's and the keeper's, which its node's PID namespace has.
fn only_the_fabric_is_listed(lab: &Lab) -> Verdict {
    let script = "grep -lx dunix /proc/[0-9]*/comm; ls /proc | grep -cx $$; ls /proc | grep -cx 1; kill $(jobs -p)";
    shows(lab, script, "/proc/1/comm\n1\n1\n")
}

/// process_madvise(2), process_mrelease(2): of itself as on the host; of another as in a user namespace, and not if it is
/// of another node.
fn memory_is_advised_about(lab: &Lab) -> Verdict {
    same_everywhere(
        lab,
        with_program!("advises.c", "./p > shown; echo $?; sed '/^- a child/,$d' shown"),
    )?;
    const HERE: &str =
        with_program!("advises.c", "./p > shown; echo $?; sed '1,/^- a child/d' shown");
    let wanted = "0\ncold EPERM\npageout EPERM\nwillneed EPERM\nnothing EPERM\nunaligned EPERM\nunaligned first EPERM\n\
                unmapped EPERM\nan advice that is none EINVAL\nflags EINVAL\nnowhere EFAULT\ntoo many EINVAL\n\
                release EINVAL\nrelease with flags EINVAL\nloss EINVAL\nas a user EACCES\nits memory as it was\n\
                ended ESRCH\nrelease of the ended ESRCH\nkilled released\nsignal 9\n";
    let outcome = lab.script("--local", HERE)?;
    if outcome.stdout != wanted {
        return Err(outcome.to_string());
    }
    const ELSEWHERE: &str = with_program!(
        "advises.c",
        r#"children=$(jobs -p); for c in $children; do [ "$(grep ^Node: /proc/$c/status)" = "$here" ] || ./p $c; done | sort -u
kill $children"#
    );
    let here = "here=$(grep ^Node: /proc/$$/status); export DUNIX_PLACE=local";
    shows(lab, &format!("{here}\n{ELSEWHERE}"), "cold EPERM\nrelease EPERM\n")
}

/// `dunix run --local` holds for what env(1) starts without any variable, in a child: the first process stays anyway.
fn local_outlasts_the_environment(lab: &Lab) -> Verdict {
    let dunix = dunix_conformance::binary()?;
    let script = format!("env -i /bin/sh -c '\"$0\" explain --json $$; :' {dunix:?}; :");
    let outcome = lab.script("--local", &script)?;
    if outcome.stdout.contains("DUNIX_PLACE=local keeps it") {
        Ok(())
    } else {
        Err(outcome.to_string())
    }
}

/// So does any wish, over execs at other nodes and forks, until another one is made.
fn wishes_are_inherited(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"
why() { env "$@" env -i env env env sh -c 'sh -c "$0 explain --json \$\$; :"; :' "$dunix"; }
why DUNIX_PLACE=spread | grep -q 'turn (spread)' && echo spread
why DUNIX_PLACE=local | grep -q 'keeps it' && echo local
why DUNIX_PLACE=local env DUNIX_PLACE=policy | grep '"placed"' | grep -qv 'keeps it' && echo ended"#;
    let dunix = dunix_conformance::binary()?;
    let outcome = lab.script("--local", &format!("dunix={dunix:?}{SCRIPT}"))?;
    if outcome.stdout == "spread\nlocal\nended\n" { Ok(()) } else { Err(outcome.to_string()) }
}

/// setpriority(2), ioprio_set(2), sched_setaffinity(2), sched_setscheduler(2), prlimit(2), process_vm_readv(2), ptrace(2): of another process, which may be another
/// node's, with its kernel's permissions.
fn processes_elsewhere_are_managed(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"
python3 -c 'import signal; signal.pause()' &
for p in $(jobs -p); do
renice -n 5 -p $p | cut -d' ' -f2-; ps -o ni= $p
ionice -c 2 -n 7 -p $p; ionice -p $p
taskset -p 1 $p | cut -d: -f2-; taskset -p $p | cut -d: -f2-
chrt -b -p 0 $p; chrt -p $p | cut -d: -f2-
prlimit --pid $p --nofile=100:200; prlimit --pid $p --nofile --output SOFT,HARD --noheadings
setpriv --reuid 1000 --regid 1000 --clear-groups renice -n 9 -p $p 2>&1 | tail -c 24
python3 -c '
import ctypes, os, sys
libc, pid = ctypes.CDLL(None), int(sys.argv[1])
program = os.readlink(f"/proc/{pid}/exe")
begin = next(int(line.split("-")[0], 16) for line in open(f"/proc/{pid}/maps") if program in line)
magic, part = ctypes.create_string_buffer(4), ctypes.c_ulong * 2
print(libc.process_vm_readv(pid, part(ctypes.addressof(magic), 4), 1, part(begin, 4), 1, 0), magic.raw)
ptrace, attach, detach = libc.ptrace, 16, 17
print(ptrace(attach, pid, 0, 0), os.WSTOPSIG(os.waitpid(pid, 0x40000000)[1]), ptrace(detach, pid, 0, 0))' $p
done; kill $(jobs -p)"#;
    same_with(lab, &format!("{CHILDREN}{SCRIPT}"), &["--local", "--spread"])
}

/// execve(2), fork(2): what a program is started with, wherever it starts.
fn programs_keep_how_they_are_treated(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"trap '' USR1
ulimit -n 777; ulimit -c 0; umask 027; echo 300 > /proc/self/oom_score_adj; echo 15 > /proc/self/coredump_filter
nice -n 7 ionice -c 2 -n 6 taskset 1 chrt -b 0 setarch -R sh -c '
nice; ionice; taskset -p $$ | cut -d: -f2; chrt -p $$ | cut -d: -f2; ulimit -n; ulimit -c; umask
cat /proc/self/oom_score_adj /proc/self/coredump_filter /proc/self/personality
grep -E "^(SigBlk|NoNewPrivs|Umask)" /proc/self/status
grep ^SigIgn /proc/self/status | tail -c 4 | cut -c 1'"#; // Those near USR1: others may be ignored by who has started the shell.
    same_with(lab, SCRIPT, &["--local", "--spread"])
}

/// setpriority(2), ioprio_set(2): of all processes of a group.
fn groups_have_priorities(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"set -m; sh -c 'sleep 30 & sleep 30; :' & g=$!
until [ $(pgrep -cg $g -x sleep) = 2 ]; do :; done
renice -n 7 -g $g | cut -d' ' -f2-; ionice -c 3 -P $g; ionice -P $g; ionice
for p in $(pgrep -g $g); do ps -o ni= $p; ionice -p $p; done; nice
renice -n 9 -g $$ > /dev/null; nice; renice -n 3 -g 4194000 2>&1 | tail -c 17; ionice -P 4194000 2>&1 | tail -c 17
kill -- -$g"#;
    same_with(lab, SCRIPT, &["--local"])
}

/// execve(2), vfork(2): else ^Z leaves a `make` waiting for its stopped child, and the shell for that.
fn a_stop_waits_for_an_exec(lab: &Lab) -> Verdict {
    same_with(lab, with_program!("halted.c", "timeout -s KILL 30 ./p"), &["--local"])
}

/// svipc(7), mq_notify(3): who made, changed and sent, also after its end. The objects are a node's, so all stay there.
fn ipc_objects_name_processes(lab: &Lab) -> Verdict {
    same_with(lab, with_program!("ipc.c", "./p"), &["--local"])
}
