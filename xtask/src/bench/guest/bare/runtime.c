// The least that a runtime of Dunix's design costs, whoever writes it. Nothing here serves a program: no trap, no rewritten
// site, no table of processes, no check. What is left is what the kernel takes for the design's fixed parts.
//
//   runtime filter PROGRAM...   the program under a filter that looks where those calls come from that a shim has to catch
//   runtime fork N              N children that end at once
//   runtime spawn N LOADER      N times /bin/true, by a child that shares memory and executes the loader (loader.c)
//
// Children are a keeper's, which reaps them and tells a daemon, which wakes their parent. Each process has a shim's text and
// one page of state. An exec asks the daemon once, for its place.
#define _GNU_SOURCE
#include <linux/filter.h>
#include <linux/futex.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#define SHIM 0x567f00000000ul
#define DOORBELL 0x4d55
// SECCOMP_IOCTL_NOTIF_SET_FLAGS of Linux 6.6, and its flag that wakes on the caller's processor.
#define SET_FLAGS SECCOMP_IOW(4, __u64)
#define SYNC_WAKE_UP 1

extern char **environ;

static long checked(long result, const char *what) {
    if (result >= 0) return result;
    perror(what);
    exit(1);
}

// They wait with a lasting effect or a deadline, tell of files whose numbers are the fabric's, or concern the shim's signals.
static const int CAUGHT[] = {SYS_read, SYS_write, SYS_readv, SYS_writev, SYS_recvfrom, SYS_sendto, SYS_sendfile, SYS_poll,
                             SYS_epoll_wait, SYS_newfstatat, SYS_openat, SYS_rt_sigaction, SYS_rt_sigprocmask};
enum { CAUGHT_COUNT = sizeof CAUGHT / sizeof *CAUGHT };

// Allows every call; the kernel can keep that answer for all but the caught ones. Returns the listener, if one is asked for.
static int filter(unsigned flags) {
    struct sock_filter code[CAUGHT_COUNT + 7], *next = code;
    *next++ = (struct sock_filter)BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr));
    for (int i = 0; i < CAUGHT_COUNT; i++)
        *next++ = (struct sock_filter)BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, CAUGHT[i], CAUGHT_COUNT - i + 2, 0);
    *next++ = (struct sock_filter)BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, DOORBELL, 0, 1);
    *next++ = (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF);
    *next++ = (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW);
    *next++ = (struct sock_filter)BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, instruction_pointer));
    *next++ = (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW);
    struct sock_fprog program = {next - code, code};
    return checked(syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &program), "seccomp");
}

// What daemon and guest share: how many children have ended, and how many of them badly.
static volatile struct { unsigned ended, failed; } *news;
// The shim's page of state.
static volatile long *state;

static void *answer_doorbell(void *listener) {
    ioctl((long)listener, SET_FLAGS, SYNC_WAKE_UP);
    for (;;) {
        struct seccomp_notif call = {0};
        if (ioctl((long)listener, SECCOMP_IOCTL_NOTIF_RECV, &call) < 0) continue;
        struct seccomp_notif_resp answer = {.id = call.id};
        ioctl((long)listener, SECCOMP_IOCTL_NOTIF_SEND, &answer);
    }
    return NULL;
}

// Ends when the keeper has closed its pipe.
static void be_daemon(int listener, int from_keeper) {
    pthread_t thread;
    pthread_create(&thread, NULL, answer_doorbell, (void *)(long)listener);
    for (int status; read(from_keeper, &status, sizeof status) == sizeof status;) {
        news->failed += status != 0;
        news->ended++;
        syscall(SYS_futex, &news->ended, FUTEX_WAKE, 1, NULL, NULL, 0);
    }
    _exit(0);
}

// As posix_spawn(3) makes it, but that nobody looks at the actions of signals: a shim can answer that without the kernel.
static int execute(void *loader) {
    char *arguments[] = {"/bin/true", NULL};
    syscall(DOORBELL);
    execve(loader, arguments, environ);
    _exit(127);
}

static void spawn_child(char *loader) {
    enum { STACK_BYTES = 36 * 1024 };
    char *stack = mmap(NULL, STACK_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_STACK, -1, 0);
    checked(clone(execute, stack + STACK_BYTES, CLONE_VM | CLONE_VFORK | CLONE_PARENT | SIGCHLD, loader), "clone");
    munmap(stack, STACK_BYTES);
}

// Without what the C library does around its clone(2), which the native peer pays for.
static void fork_child(void) {
    long child = checked(syscall(SYS_clone, CLONE_PARENT | SIGCHLD, 0, 0, 0, 0), "clone");
    *state = child;
    if (child == 0) _exit(0);
}

static void be_guest(int births, char *loader) {
    char *shim = mmap((void *)SHIM, 2 * 4096, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0);
    checked(mprotect(shim, 4096, PROT_READ | PROT_EXEC), "the shim's range");
    state = (long *)(shim + 4096);
    for (unsigned made = 0; made < (unsigned)births; made++) {
        if (loader) spawn_child(loader);
        else fork_child();
        while (news->ended == made) syscall(SYS_futex, &news->ended, FUTEX_WAIT, made, NULL, NULL, 0);
    }
    _exit(news->failed != 0);
}

// Ends as its guest does.
static int be_keeper(int births, char *loader) {
    int listener = filter(SECCOMP_FILTER_FLAG_NEW_LISTENER), reports[2], status;
    news = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    checked(pipe(reports), "pipe");
    pid_t daemon = checked(fork(), "fork");
    if (daemon == 0) {
        close(reports[1]);
        be_daemon(listener, reports[0]);
    }
    pid_t guest = checked(fork(), "fork");
    if (guest == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        close(listener), close(reports[0]), close(reports[1]);
        be_guest(births, loader);
    }
    for (pid_t ended; (ended = checked(wait(&status), "wait")) != guest;) {
        if (ended == daemon) return 1;
        checked(write(reports[1], &status, sizeof status), "write");
    }
    close(reports[1]);
    waitpid(daemon, NULL, 0);
    return status != 0;
}

int main(int argc, char **argv) {
    if (argc >= 3 && !strcmp(argv[1], "filter")) {
        filter(0);
        checked(execvp(argv[2], argv + 2), argv[2]);
    }
    if (argc == 3 && !strcmp(argv[1], "fork")) return be_keeper(atoi(argv[2]), NULL);
    if (argc == 4 && !strcmp(argv[1], "spawn")) return be_keeper(atoi(argv[2]), argv[3]);
    fprintf(stderr, "usage: runtime filter PROGRAM... | fork N | spawn N LOADER\n");
    return 2;
}
