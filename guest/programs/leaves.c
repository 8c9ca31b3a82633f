// Children that fork(2) makes for another node, in a lab that spreads: `leaves N AT_ONCE`, with a MiB of memory of its own.
// Makes children, so many at a time, until N have begun elsewhere; prints for each of those the microseconds from the fork to its
// first instruction, and at last those of all.
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static char memory[1 << 20];

static long micros(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec * 1000000 + time.tv_nsec / 1000;
}

// Namespaces are each node's own.
static long node(void) {
    char link[64] = "";
    return readlink("/proc/self/ns/mnt", link, sizeof link - 1) > 5 ? atol(link + 5) : -1;
}

// Children that compute teach the node that those of this program are to start elsewhere.
static void teach(void) {
    for (int i = 0; i < 4; i++) {
        if (fork() == 0) {
            while (micros(CLOCK_PROCESS_CPUTIME_ID) < 100000) {}
            _exit(0);
        }
        wait(NULL);
    }
}

int main(int argc, char **argv) {
    if (argc != 3) return fprintf(stderr, "usage: leaves N AT_ONCE\n"), 2;
    int wanted = atoi(argv[1]), at_once = atoi(argv[2]), reports[2], made = 0, heard = 0, away = 0;
    memset(memory, 1, sizeof memory);
    teach();
    if (pipe(reports)) return perror("pipe"), 1;
    long home = node(), began = micros(CLOCK_MONOTONIC), report;
    while (away < wanted) {
        if (made > 10 * wanted) return fprintf(stderr, "leaves: children stay here\n"), 1;
        for (; made - heard < at_once; made++) {
            long forked = micros(CLOCK_MONOTONIC);
            pid_t child = fork();
            if (child < 0) return perror("fork"), 1;
            if (child > 0) continue;
            report = micros(CLOCK_MONOTONIC) - forked;
            if (node() == home) report = -1;
            if (write(reports[1], &report, sizeof report) < 0) _exit(1);
            // One that ended here at once would teach the node otherwise.
            if (report < 0) sleep(4);
            _exit(memory[sizeof memory / 2] != 1);
        }
        if (read(reports[0], &report, sizeof report) != sizeof report) return perror("read"), 1;
        heard++;
        if (report >= 0) away++, printf("%ld\n", report);
    }
    printf("%ld\n", micros(CLOCK_MONOTONIC) - began);
    int failed = 0;
    for (int status; wait(&status) > 0;) failed |= status != 0;
    return failed;
}
