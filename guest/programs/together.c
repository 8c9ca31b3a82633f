// A hot wait is stopped, and finds a move signal and one of the program's own when it goes on, in this order. The second ends it.
#define _GNU_SOURCE
#include "waits.h"
#include <linux/futex.h>
#include <sys/epoll.h>
#include <sys/wait.h>

enum { MOVE = 16, HOT = 100 };
enum { PPOLL, PSELECT, EPOLL, SLEEP, FUTEX, KINDS };
static const char *const names[] = {"ppoll", "pselect6", "epoll_pwait", "nanosleep", "futex"};
static int set, word;
static volatile int handled;

static void handler(int signal) { (void)signal, handled++; }

static long wait_by(int kind, long seconds) {
    struct timespec span = {seconds, 0};
    struct epoll_event event;
    long none = 0, pair[] = {(long)&none, sizeof none};
    switch (kind) {
    case PPOLL: return syscall(SYS_ppoll, 0L, 0L, &span, &none, sizeof none);
    case PSELECT: return syscall(SYS_pselect6, 0L, 0L, 0L, 0L, &span, pair);
    case EPOLL: return syscall(SYS_epoll_pwait, set, &event, 1, seconds * 1000, &none, sizeof none);
    case SLEEP: return syscall(SYS_nanosleep, &span, 0L);
    default: return syscall(SYS_futex, &word, FUTEX_WAIT_PRIVATE, 0, &span);
    }
}

static int is_ended(int kind, int number) {
    sigset_t mask;
    int has_mask = kind < SLEEP;
    sigemptyset(&mask);
    if (has_mask) sigaddset(&mask, number);
    sigprocmask(SIG_SETMASK, &mask, 0);
    signal(number, handler);
    if (wait_by(kind, 10) != -1 || errno != EINTR) return 0;
    sigprocmask(SIG_BLOCK, 0, &mask);
    return handled == 1 && sigismember(&mask, number) == has_mask;
}

static char state_of(pid_t pid) {
    char path[32], state = 'Z';
    snprintf(path, sizeof path, "/proc/%d/stat", pid);
    FILE *file = fopen(path, "r");
    (void)!fscanf(file, "%*[^)]) %c", &state);
    fclose(file);
    return state;
}

static void meet(int kind, int number) {
    int status;
    pid_t child = fork();
    if (!child) _exit(!is_ended(kind, number));
    while (!strchr("SZ", state_of(child))) sched_yield();
    kill(child, SIGSTOP);
    waitpid(child, &status, WUNTRACED);
    // A thread's own signals come before those of its process.
    syscall(SYS_tgkill, child, child, MOVE);
    kill(child, number);
    kill(child, SIGCONT);
    waitpid(child, &status, 0);
    printf("%2d ", number);
    say(names[kind], status == 0);
}

int main(void) {
    signal(MOVE, SIG_IGN);
    set = epoll_create1(0);
    for (int i = 0; i < HOT; i++) wait_by(PPOLL, 0);
    // The shim blocks the one while it handles the move signal, and not the other.
    for (int kind = 0; kind < KINDS; kind++) meet(kind, SIGCHLD), meet(kind, SIGTRAP);
    return 0;
}
