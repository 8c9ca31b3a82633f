// Reads clocks while it is moved between kernels. Answers each line of its input:
//
//   hold         "held", from the handler of a fault amid the kernel's code for time(2); the next line lets that call end
//   any other    "fine" once two threads have read their clocks again, which they do all the time; "back" if one has ever gone back
#define _GNU_SOURCE
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

static struct reader {
    clockid_t clock;
    _Atomic long rounds;
} readers[] = {{.clock = CLOCK_MONOTONIC}, {.clock = CLOCK_THREAD_CPUTIME_ID}};
static _Atomic int has_gone_back;
static time_t *page;
static char line[80];

static void *read_on(void *own) {
    struct reader *it = own;
    for (long last = 0;; it->rounds++) {
        struct timespec now = {0};
        clock_gettime(it->clock, &now);
        long nanos = now.tv_sec * 1000000000 + now.tv_nsec;
        if (nanos < last) has_gone_back = 1;
        last = nanos;
    }
    return NULL;
}

static void hold(int signal) {
    (void)signal;
    puts("held");
    if (!fgets(line, sizeof line, stdin)) _exit(1);
    mprotect(page, sizeof *page, PROT_READ | PROT_WRITE);
}

int main(void) {
    pthread_t thread;
    setlinebuf(stdout);
    signal(SIGSEGV, hold);
    for (int at = 0; at < 2; at++) pthread_create(&thread, NULL, read_on, &readers[at]);
    while (fgets(line, sizeof line, stdin)) {
        page = mmap(page, sizeof *page, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        if (!strcmp(line, "hold\n") && time(page) != *page) return 1;
        for (int at = 0; at < 2; at++)
            for (long until = readers[at].rounds + 2; readers[at].rounds < until;) sched_yield();
        puts(has_gone_back ? "back" : "fine");
    }
    return 0;
}
