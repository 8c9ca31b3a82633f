// Calls with memory that can only be read, by who blocks all signals, and with numbers in the upper halves of `int`s. Prints what they say.
#define _GNU_SOURCE
#include <errno.h>
#include <linux/futex.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { PAGE = 4096, ARCH_GET_GS = 0x1004 };
#define UPPER (7L << 32)

static void show(const char *what, long result) { printf("%s %s\n", what, result == -1 ? strerrorname_np(errno) : "done"); }
static void *page(void) { return mmap(0, PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0); }
static void *sealed(void *at) { return mprotect(at, PAGE, PROT_READ), at; }

static void *end_with_lock(void *unused) {
    pthread_mutexattr_t robust;
    pthread_mutex_t *mutex = page();
    pthread_mutexattr_init(&robust), pthread_mutexattr_setrobust(&robust, PTHREAD_MUTEX_ROBUST);
    pthread_mutex_init(mutex, &robust), pthread_mutex_lock(mutex);
    return sealed(mutex);
}

static long send_descriptor(void) {
    int ends[2];
    socketpair(AF_UNIX, SOCK_DGRAM, 0, ends);
    struct { struct cmsghdr head; int fd; } control = {{CMSG_LEN(sizeof(int)), SOL_SOCKET, SCM_RIGHTS}, ends[1]};
    struct mmsghdr *message = page();
    message->msg_hdr = (struct msghdr){.msg_control = &control, .msg_controllen = sizeof control};
    return sendmmsg(ends[0], sealed(message), 1, 0);
}

int main(void) {
    sigset_t all;
    sigfillset(&all);
    show("mask", syscall(SYS_rt_sigprocmask, UPPER | SIG_BLOCK, &all, 0, 8));
    sigprocmask(SIG_BLOCK, &all, 0);
    setpriority(PRIO_PROCESS, 0, 19);
    printf("priority %ld\n", syscall(SYS_getpriority, UPPER | PRIO_PROCESS, getpid()));
    long base = 1;
    show("base of GS", syscall(SYS_arch_prctl, UPPER | ARCH_GET_GS, &base) | -(base != 0));
    show("sendmmsg", send_descriptor());
    long child = syscall(SYS_clone, CLONE_PIDFD | SIGCHLD, 0, sealed(page()), 0, 0);
    if (child == 0) _exit(0);
    show("clone", child);
    show("lock", syscall(SYS_futex, page(), FUTEX_LOCK_PI, 0, 0));
    show("lock to read", syscall(SYS_futex, sealed(page()), FUTEX_LOCK_PI, 0, 0));
    pthread_t thread;
    pthread_create(&thread, 0, end_with_lock, 0);
    show("robust", pthread_join(thread, 0));
}
