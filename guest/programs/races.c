// Races calls about processes: `races SEED ROUNDS [ACT...]`. In each round the three threads of a child repeat an act each while its parent does one,
// chosen by chance among those named, or all. Prints what Linux would not have let happen, with the seed of that round.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { EXEC, MISEXEC, FORK, VFORK, SPAWN, EXIT, LEAVE, THREAD, SETSID, SETPGID, SETUID, CHDIR, DUP, SWEEP, ACTION, WAIT, ASK, IDLE,
       NOTHING, STOP, FLICKER, TERM, KILL, REGROUP, ACTS };
static const char *const NAMES[ACTS] = {"exec", "misexec", "fork", "vfork", "spawn", "exit", "leave", "thread", "setsid", "setpgid", "setuid", "chdir", "dup",
    "sweep", "action", "wait", "ask", "idle", "nothing", "stop", "flicker", "term", "kill", "regroup"};
// The child ends when GATE does, and all that it starts holds LIFE.
enum { GATE = 3, LIFE, SPARE = 20, THREADS = 3, EXECUTED = 40, EXITED, PATIENCE_S = 30 };

static char self[4096], title[128], too_long[200000];
static int threads, acts[THREADS + 1], delays_us[THREADS + 1];
static pid_t parent, child, session;
static pthread_barrier_t start;
static const char *volatile awaited;

#define CHECK(holds) ((holds) ? 1 : complain(#holds, errno))
static int complain(const char *what, int number) {
    char line[400];
    (void)!write(1, line, snprintf(line, sizeof line, "%s: %s: %d\n", title, what, number));
    return 0;
}

static int has(int act) { return acts[0] == act || acts[1] == act || acts[2] == act; }
static void *leave(void *it) { pthread_exit(it); }
// Perhaps before its maker is back from making it.
static void *greet(void *it) { return CHECK(!kill(parent, 0)), leave(it); }
static void handle(int signal) { (void)signal; }

static long now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

static int reap(pid_t pid) {
    int status = 0, found = waitpid(pid, &status, 0);
    CHECK(found > 0 || (errno == ECHILD && (pid < 0 || has(WAIT))));
    if (status) complain("a grandchild's status", status);
    return found > 0;
}

static void finish(int status) {
    char byte;
    while (reap(-1)) {}
    CHECK(read(GATE, &byte, 1) == 0);
    _exit(status);
}

static void act(int which) {
    char *brief[] = {self, NULL}, text[16];
    pthread_t thread;
    pid_t pid;
    switch (which) {
    case EXEC: sprintf(text, "%d", child), CHECK(!execl(self, self, "executed", title, text, NULL)), _exit(EXECUTED);
    case MISEXEC: CHECK(execl("/bin/false", too_long, NULL) && errno == E2BIG); break;
    case FORK:
    case VFORK:
        if (!(pid = which == FORK ? fork() : vfork())) _exit(getpgid(0) < 0);
        if (CHECK(pid > 0)) reap(pid);
        break;
    case SPAWN:
        if (CHECK(!(errno = posix_spawn(&pid, self, NULL, NULL, brief, environ)))) reap(pid);
        break;
    case EXIT: _exit(EXITED);
    case LEAVE: pthread_exit(NULL);
    // Linux makes no thread during an exec.
    case THREAD: CHECK((errno = pthread_create(&thread, NULL, greet, NULL)) ? errno == EAGAIN && (has(EXEC) || has(MISEXEC)) : !pthread_join(thread, NULL)); break;
    case SETSID: CHECK(setsid() == child || errno == EPERM); break;
    case SETPGID: CHECK((!setpgid(0, 0) && !setpgid(0, parent)) || (errno == EPERM && has(SETSID))); break;
    // The library's signal to the other threads would kill a new program, and may be left to a first thread that has ended.
    case SETUID: CHECK(!(has(EXEC) || has(LEAVE) ? syscall(SYS_setuid, getuid()) : setuid(getuid()))); break;
    case CHDIR: CHECK(!chdir("/usr") && !chdir("/")); break;
    case DUP: CHECK(dup2(LIFE, SPARE) == SPARE), close(SPARE); break;
    // An exec in a fabric has descriptors for a moment.
    case SWEEP: CHECK(!syscall(SYS_close_range, has(EXEC) || has(MISEXEC) ? SPARE : LIFE + 1, ~0u, 0)); break;
    case ACTION: CHECK(signal(SIGCHLD, handle) != SIG_ERR && signal(SIGCHLD, SIG_DFL) != SIG_ERR); break;
    case WAIT: reap(-1); break;
    case ASK: CHECK(getppid() == parent), CHECK(getsid(0) == session || (has(SETSID) && getsid(0) == child)), CHECK(!kill(child, 0)); break;
    case IDLE: usleep(20000);
    }
}

static void *race(void *place) {
    static _Atomic int done;
    int which = acts[(long)place];
    pthread_barrier_wait(&start);
    if (which == EXEC || which == EXIT || which == LEAVE) usleep(delays_us[(long)place]);
    if (which == LEAVE && ++done == THREADS) finish(0);
    for (long end = now_us() + 15000; act(which), has(EXEC) || has(EXIT) || now_us() < end;) usleep(50);
    if (++done == THREADS) finish(0);
    while (pause()) {}
    return NULL;
}

static void be_child(int gate, int life) {
    pthread_t thread;
    child = getpid();
    dup2(gate, GATE), dup2(life, LIFE), syscall(SYS_close_range, LIFE + 1, ~0u, 0);
    pthread_barrier_init(&start, NULL, threads);
    for (long place = 1; place < threads; place++) CHECK(!(errno = pthread_create(&thread, NULL, race, (void *)place)));
    CHECK(write(LIFE, "", 1) == 1);
    race(0);
}

static void disturb(int which) {
    siginfo_t info;
    switch (which) {
    case STOP:
        CHECK(!kill(child, SIGSTOP));
        // Linux may not tell of a stop during which threads end.
        if (has(EXEC) && threads > 1) usleep(10000);
        else if (!waitid(P_PID, child, &info, WSTOPPED | WEXITED | WNOWAIT)) CHECK(info.si_code == CLD_STOPPED || has(EXIT));
        CHECK(!kill(child, SIGCONT));
        break;
    case FLICKER: for (int left = 1 + rand() % 8; left--;) CHECK(!kill(child, SIGSTOP) && !usleep(rand() % 200) && !kill(child, SIGCONT)); break;
    case TERM: CHECK(!kill(child, SIGTERM)); break;
    case KILL: CHECK(!kill(child, SIGKILL)); break;
    case REGROUP: CHECK(!setpgid(child, child) || (errno == EACCES && has(EXEC)) || (errno == EPERM && has(SETSID)));
    }
}

static int is_allowed(int status) {
    if (has(EXIT) && status == EXITED << 8) return 1;
    if (acts[THREADS] == TERM || acts[THREADS] == KILL) return status == (acts[THREADS] == TERM ? SIGTERM : SIGKILL);
    return has(EXEC) ? status == EXECUTED << 8 : !has(EXIT) && !status;
}

static void bark(int signal) {
    (void)signal, complain(awaited, child);
    kill(child, SIGKILL), alarm(PATIENCE_S);
}

static void play(void) {
    int gate[2], life[2], status;
    char byte;
    if (!CHECK(!pipe(gate) && !pipe(life) && (child = fork()) >= 0)) exit(1);
    if (!child) be_child(gate[0], life[1]);
    close(gate[0]), close(life[1]), alarm(PATIENCE_S);
    awaited = "no start", CHECK(read(life[0], &byte, 1) == 1), usleep(delays_us[THREADS]);
    awaited = "no stop", disturb(acts[THREADS]);
    // A signal that kills may be a moment on its way.
    int is_killed = acts[THREADS] == TERM || acts[THREADS] == KILL;
    if (!is_killed) close(gate[1]);
    awaited = "no end";
    if (waitpid(child, &status, 0) == child && !is_allowed(status)) complain("its status", status);
    if (is_killed) close(gate[1]);
    awaited = "somebody is left", (void)!read(life[0], &byte, 1), close(life[0]);
}

int main(int argc, char **argv) {
    if (argc < 3) return 0;
    if (!strcmp(argv[1], "executed")) {
        snprintf(title, sizeof title, "%s", argv[2]);
        CHECK(getpid() == atoi(argv[3]) && gettid() == getpid());
        for (int fd = LIFE + 1; fd < SPARE; fd++) CHECK(fcntl(fd, F_GETFD) < 0);
        finish(EXECUTED);
    }
    int pool[2][64] = {{IDLE}, {NOTHING}}, count[2] = {0};
    for (int which = 0; which < ACTS; which++)
        for (int at = 2; at < argc && at < 64; at++)
            if (argc == 3 || !strcmp(argv[at], NAMES[which])) pool[which > IDLE][count[which > IDLE]++] = which;
    CHECK(readlink("/proc/self/exe", self, sizeof self - 1) > 0), memset(too_long, 'x', sizeof too_long - 1);
    parent = getpid(), session = getsid(0), setpgid(0, 0), sigaction(SIGALRM, &(struct sigaction){.sa_handler = bark}, NULL);
    // The first pthread_exit(3) loads a library.
    pthread_t thread;
    pthread_create(&thread, NULL, leave, NULL), pthread_join(thread, NULL);
    for (int seed = atoi(argv[1]), left = atoi(argv[2]); left--; seed++) {
        srand(seed);
        for (int place = 0; place <= THREADS; place++) {
            int side = place == THREADS;
            acts[place] = pool[side][rand() % (count[side] ?: 1)], delays_us[place] = rand() % (500 << rand() % 6);
        }
        // Who is alone executes at another node in one step.
        threads = rand() % 6 ? THREADS : 1;
        if (threads == 1) acts[0] = EXEC, acts[1] = acts[2] = IDLE;
        sprintf(title, "%d %s %s %s, %s", seed, NAMES[acts[0]], NAMES[acts[1]], NAMES[acts[2]], NAMES[acts[3]]);
        play();
    }
}
