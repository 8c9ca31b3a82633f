// Families of processes that make calls by chance, with arguments that are nearly right, on what they share and on each other, and are killed
// in the middle of it. Whatever becomes of them, each can be waited for in the end, and nobody else comes to harm. Run by root.
//
// DUNIX=COMMAND flails USER FIRST_SEED ROUNDS
#define _GNU_SOURCE
#include <fcntl.h>
#include <grp.h>
#include <netinet/in.h>
#include <pthread.h>
#include <pty.h>
#include <sched.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/ptrace.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

#define COUNT(array) (sizeof array / sizeof *array)
#define ANY_OF(array) array[rand() % COUNT(array)]
#define PICK(...) ({ static const long all[] = {__VA_ARGS__}; ANY_OF(all); })
#define NOW_AND_THEN(times) (rand() % (times) == 0)

enum { FAMILY = 4, CALLS = 1500, NUMBERS = 463, TICK_US = 15000, ROUND_TICKS = 100 };

static long rooms[128][64];
static pid_t family[FAMILY];
static int known;

static void *room(void) { return memset(ANY_OF(rooms), 0, sizeof *rooms); }
static long descriptor(void) { return 3 + rand() % 14; }

static long process(void) {
    pid_t one = family[rand() % known];
    return NOW_AND_THEN(6) ? (long[]){0, -one, getpid()}[rand() % 3] : one;
}

static long number(void) {
    if (NOW_AND_THEN(2)) return rand() % 10;
    return PICK(16, 20, 28, 64, 110, 0x42, 0x200, 0x242, 0x800, 0x1000, 0x2000, 0x4000, 0x80000, -1, AT_FDCWD, 0x7fffffff, 1L << 32, 1L << 62);
}

static long path(void) {
    static const char *const names[] = {"a", "b", "d", "d/a", "p", "s", ".", "..", "", "user.a", "/bin/true", "/dev/shm/x", "/dev/shm/d", "/dev/shm/d/y",
        "/dev/tty", "/dev/ptmx", "/dev/pts/0", "/dev/mqueue/q", "/dev/dunix", "/dev/null", "/proc/self/exe", "/proc/net/unix", "/proc/locks"};
    static const char *const parts[] = {"fd/3", "fd/5", "fd", "stat", "mem", "maps", "cwd", "exe", "environ", "task", "fdinfo/4", "ns/mnt"};
    char *text = room();
    if (NOW_AND_THEN(6)) sprintf(text, "/proc/%ld/%s", process(), ANY_OF(parts));
    else if (NOW_AND_THEN(5)) sprintf(text, "/dev/fd/%ld", descriptor());
    else strcpy(text, ANY_OF(names));
    return (long)text;
}

static long address(void) {
    static const char names[][12] = {"s", "t", "/dev/dunix", "\0a"};
    if (NOW_AND_THEN(2)) {
        struct sockaddr_un *local = room();
        local->sun_family = AF_UNIX, memcpy(local->sun_path, ANY_OF(names), sizeof *names);
        return (long)local;
    }
    struct sockaddr_in *port = room();
    *port = (struct sockaddr_in){AF_INET, htons(7000 + rand() % 3), {htonl(PICK(INADDR_LOOPBACK, INADDR_ANY))}};
    return (long)port;
}

// Zeros, a vector, records of poll(2), short times, or nonsense.
static long structure(void) {
    if (NOW_AND_THEN(30)) return PICK(1, 4096, -1);
    long *words = room(), kind = rand() % 5;
    for (int at = 0; kind && at < 16; at++)
        words[at] = kind == 1 && at % 2 == 0 ? path() : kind == 2 ? descriptor() | number() << 32 : kind == 3 ? rand() % 3 : number();
    return (long)words;
}

static long message(void) {
    struct msghdr *header = room();
    struct iovec *part = (void *)(header + 1);
    struct cmsghdr *control = (void *)(part + 1);
    *part = (struct iovec){rooms, rand() % 20};
    *control = (struct cmsghdr){CMSG_LEN(sizeof(int)), SOL_SOCKET, PICK(SCM_RIGHTS, SCM_RIGHTS, SCM_CREDENTIALS)};
    *(int *)CMSG_DATA(control) = descriptor();
    *header = (struct msghdr){NOW_AND_THEN(3) ? (void *)address() : 0, 16, part, 1, control, rand() % 2 * CMSG_SPACE(sizeof(int))};
    return (long)header;
}

// An argument by its letter in `usual`; a digit is itself.
static long argument(char kind) {
    switch (kind) {
    case 'a': return address();
    case 'b': return structure();
    case 'f': return descriptor();
    case 'i': return process();
    case 'k': return PICK(01600, 01666, 0777, 03600);
    case 'l': return PICK(16, 16, 110, 5, 4);
    case 'm': return message();
    case 'n': return number();
    case 'o': return rand() % 82;
    case 'p': return path();
    case 's': return rand() % 4;
    case 'C': return PICK(F_DUPFD, F_SETFL, F_SETFL, F_GETLK, F_SETLK, F_SETLKW, F_SETOWN, F_SETSIG, F_OFD_SETLK, F_OFD_SETLKW, F_SETLEASE, F_NOTIFY, F_SETPIPE_SZ);
    case 'D': return PICK(AF_UNIX, AF_UNIX, AF_INET, AF_INET6, AF_NETLINK);
    case 'F': return PICK(S_IFIFO, S_IFSOCK, S_IFREG) | 0666;
    case 'I': return NOW_AND_THEN(5) ? PICK(TIOCSIG, SIOCSPGRP, TIOCSCTTY, TIOCSPGRP, TIOCNOTTY, TIOCGPTPEER) : TCGETS + rand() % 0x54;
    case 'L': return PICK(SOL_SOCKET, SOL_SOCKET, IPPROTO_IP, IPPROTO_TCP, IPPROTO_IPV6);
    case 'P': return (long)memcpy(room(), &(int){process()}, sizeof(int));
    case 'R': return PICK(PTRACE_ATTACH, PTRACE_SEIZE, PTRACE_INTERRUPT, PTRACE_CONT, PTRACE_DETACH, PTRACE_SYSCALL, PTRACE_SINGLESTEP, PTRACE_TRACEME);
    case 'S': return PICK(0, SIGHUP, SIGUSR1, SIGSTKFLT, SIGCHLD, SIGCONT, SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGIO, 34);
    case 'T': return PICK(SOCK_STREAM, SOCK_DGRAM, SOCK_SEQPACKET);
    case 'U': return PICK(CLONE_FS, CLONE_FILES, CLONE_NEWUSER, CLONE_NEWUSER | CLONE_NEWNS, CLONE_NEWUSER | CLONE_NEWIPC);
    case '?': return argument("ffipbbnnn"[rand() % 9]);
    default: return kind - '0';
    }
}

// Calls that get far, with their arguments, and how seldom they are made when their turn has come.
#define CALL(name, ...) {SYS_##name, __VA_ARGS__}
static const struct { int number; const char *kinds; int rarity; } usual[] = {
    CALL(read, "fbn"), CALL(write, "fbn"), CALL(openat, "fpnn"), CALL(open, "pnn"), CALL(close, "f"), CALL(dup, "f"), CALL(dup2, "ff"), CALL(pipe, "b"),
    CALL(ioctl, "fIb"), CALL(ioctl, "fIn"), CALL(ioctl, "fIP"), CALL(fcntl, "fCn"), CALL(fcntl, "fCb"), CALL(fcntl, "fCi"), CALL(flock, "fn"), CALL(poll, "bs0"),
    CALL(socket, "DT0"), CALL(socketpair, "1T0b"), CALL(bind, "fal"), CALL(connect, "fal"), CALL(listen, "fn"), CALL(accept, "f00"), CALL(shutdown, "fs"),
    CALL(sendto, "fbnnal"), CALL(recvfrom, "fbnn00"), CALL(sendmsg, "fmn"), CALL(recvmsg, "fmn"), CALL(setsockopt, "fLob4"), CALL(getsockopt, "fLobb"),
    CALL(kill, "iS"), CALL(setpgid, "ii"), CALL(setsid, ""), CALL(ptrace, "Ri00"), CALL(wait4, "ibs0"), CALL(waitid, "sibn0"), CALL(setpriority, "sin"),
    CALL(pidfd_open, "i0"), CALL(pidfd_getfd, "ff0"), CALL(pidfd_send_signal, "fS00"), CALL(prlimit64, "in0b"), CALL(kcmp, "iisff"),
    CALL(shmget, "snk"), CALL(semget, "ssk"), CALL(msgget, "sk"), CALL(shmat, "s00"), CALL(shmctl, "ssb"), CALL(semctl, "sssb"), CALL(msgctl, "ssb"),
    CALL(msgsnd, "sbnn"), CALL(msgrcv, "sbnnn"), CALL(semop, "sb1"), CALL(mq_open, "pnn0"), CALL(mq_notify, "fb"), CALL(memfd_create, "ps"), CALL(mmap, "0n3sf0"),
    CALL(inotify_init, ""), CALL(inotify_add_watch, "fpn"), CALL(eventfd2, "n0"), CALL(timerfd_create, "10"), CALL(signalfd, "fb8"), CALL(epoll_create, "1"),
    CALL(epoll_ctl, "fsfb"), CALL(mknod, "pF0"), CALL(mkdir, "pk"), CALL(rename, "pp"), CALL(unlink, "p"), CALL(rmdir, "p"), CALL(link, "pp"), CALL(symlink, "pp"),
    CALL(chdir, "p"), CALL(fchdir, "f"), CALL(splice, "f0f0nn"), CALL(sendfile, "ff0n"), CALL(ftruncate, "fn"), CALL(getdents64, "fbn"),
    CALL(unshare, "U", 10), CALL(close_range, "ffs", 5), CALL(execve, "p00", 30), CALL(fork, "", 8),
};

// Calls that would soon end their maker, or his ticks, and so the round.
static bool is_fatal(int number) {
    static const int all[] = {SYS_mmap, SYS_mprotect, SYS_munmap, SYS_brk, SYS_mremap, SYS_madvise, SYS_shmat, SYS_shmdt, SYS_pkey_mprotect, SYS_rt_sigaction,
        SYS_rt_sigprocmask, SYS_rt_sigreturn, SYS_rt_sigsuspend, SYS_sigaltstack, SYS_alarm, SYS_setitimer, SYS_clone, SYS_clone3, SYS_fork, SYS_vfork, SYS_exit,
        SYS_exit_group, SYS_kill, SYS_tkill, SYS_tgkill, SYS_prctl, SYS_arch_prctl, SYS_seccomp, SYS_rseq, SYS_setrlimit, SYS_prlimit64, SYS_process_vm_writev};
    for (size_t at = 0; at < COUNT(all); at++)
        if (all[at] == number) return true;
    return false;
}

static void ignore(int signal) { (void)signal; }

// Ticks end each wait.
static void tick(void) { setitimer(ITIMER_REAL, &(struct itimerval){{0, TICK_US}, {0, TICK_US}}, 0); }

static void *flail(void *unused) {
    for (int made = 0, forks = 0; made < CALLS; made++) {
        __auto_type call = ANY_OF(usual);
        if (NOW_AND_THEN(4)) call = (typeof(call)){rand() % NUMBERS, 0, 0};
        if (call.kinds ? call.rarity && !NOW_AND_THEN(call.rarity) : is_fatal(call.number)) continue;
        long with[6];
        for (size_t at = 0; at < COUNT(with); at++)
            with[at] = argument(call.kinds && at < strlen(call.kinds) ? call.kinds[at] : '?');
        if (call.number != SYS_fork) syscall(call.number, with[0], with[1], with[2], with[3], with[4], with[5]);
        else if (forks++ < 2 && fork() == 0) srand(rand()), tick();
    }
    return unused;
}

static void live(int seed) {
    srand(seed);
    // A storm alone finds few of them in time: this leaves what they share behind from the beginning.
    char command[64];
    sprintf(command, "exec \"$DUNIX\" move $PPID n%d", 1 + rand() % 3), system(command);
    for (int signal = 1; signal < NSIG; signal++)
        if (signal != SIGSEGV && signal != SIGBUS && signal != SIGILL) sigaction(signal, &(struct sigaction){.sa_handler = ignore}, 0);
    tick();
    for (pthread_t thread; NOW_AND_THEN(2);) pthread_create(&thread, 0, flail, 0);
    flail(0);
    if (NOW_AND_THEN(2)) pthread_exit(0);
    _exit(0);
}

static void found_family(uid_t user, int seed) {
    int ends[2];
    setsid(), setgroups(0, 0), setgid(user), setuid(user), prctl(PR_SET_DUMPABLE, 1), close_range(0, ~0U, 0);
    setrlimit(RLIMIT_FSIZE, &(struct rlimit){1 << 24, 1 << 24}), setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
    dup(dup(open("/dev/null", O_RDWR))), pipe(ends), socketpair(AF_UNIX, SOCK_STREAM, 0, ends), socketpair(AF_UNIX, SOCK_DGRAM, 0, ends);
    openpty(ends, ends + 1, 0, 0, 0), open("a", O_RDWR | O_CREAT, 0644), memfd_create("x", MFD_ALLOW_SEALING), mkdir("d", 0777);
    // Who share so much move as one.
    if (seed % 3 == 0) mmap(0, 4 << 20, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    for (family[known++] = getpid(); known < FAMILY && (family[known] = fork()) > 0; known++) {}
    live(seed * FAMILY + known - 1);
}

int main(int count, char **words) {
    if (count != 4) return 2;
    int user = atoi(words[1]), first = atoi(words[2]), rounds = atoi(words[3]);
    prctl(PR_SET_CHILD_SUBREAPER, 1);
    for (int seed = first; seed < first + rounds; seed++) {
        char folder[] = "/tmp/flails.XXXXXX";
        if (!mkdtemp(folder) || chmod(folder, 0777) || chdir(folder)) return 1;
        printf("%d\n", seed), fflush(stdout);
        if (fork() == 0) found_family(user, seed);
        usleep(TICK_US * (20 + seed * 37 % ROUND_TICKS));
        // Until none is left: one may have been forking.
        for (pid_t ended = 0; ended >= 0; usleep(TICK_US)) {
            pid_t killer = fork();
            if (killer == 0) _exit(setuid(user) || kill(-1, SIGKILL));
            waitpid(killer, 0, 0);
            while ((ended = waitpid(-1, 0, WNOHANG | __WALL)) > 0) {}
        }
    }
    return 0;
}
