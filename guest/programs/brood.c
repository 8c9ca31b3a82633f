// Children of one parent, between whose forks it changes, discards and adds pages and rewrites a mapped file; each checks all of that.
// They compute, so that in a lab that spreads they go to other nodes: until several have gone by a pattern.
// With an argument some memory is wiped by a fork.
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { PAGE = 4096, PAGES = 256, STEADY = 224, CHILDREN = 20, BROODS_MAX = 6, LIGHT_MIN = 3 };

// Of a file, and of none.
static _Alignas(PAGE) char data[PAGES][PAGE] = {{0, 1}}, plain[PAGES][PAGE];
static char *heap, *mapped, *own;
static int file;

// Pages that are not steady are discarded every fourth time.
static char expected(int page, int child) {
    return page < STEADY ? -1 : (page + child) % 4 ? child + 1 : 0;
}

static void change(char *page, char value) {
    if (value) *page = value;
    else madvise(page, PAGE, MADV_DONTNEED);
}

static int is_wrong(int child) {
    int wrong = *mapped != child || mapped[PAGE] != 1;
    for (int page = 0; page < PAGES; page++) {
        wrong |= *data[page] != expected(page, child) || *plain[page] != expected(page, child);
        wrong |= page <= child && heap[page * PAGE] != page;
    }
    for (int at = 0; at < PAGE; at++) wrong |= own[at] != (at == child);
    return wrong;
}

// Returns when it has ended, and leaves it a zombie.
static pid_t bear(char child) {
    for (int page = 0; page < PAGES; page++) {
        change(data[page], expected(page, child));
        change(plain[page], expected(page, child));
    }
    *(char *)sbrk(PAGE) = child;
    if (ftruncate(file, 0) || pwrite(file, &child, 1, 0) != 1 || ftruncate(file, 2 * PAGE)) abort();
    mapped[PAGE] = 1;
    pid_t pid = fork();
    if (pid == 0) {
        own[(int)child] = 1;
        int wrong = is_wrong(child);
        while (clock() < CLOCKS_PER_SEC / 25) {}
        _exit(wrong | is_wrong(child));
    }
    waitid(P_PID, pid, &(siginfo_t){0}, WEXITED | WNOWAIT);
    return pid;
}

// Whether it has moved with less than the steady pages of `data`, which only a pattern spares.
static int was_light(pid_t pid) {
    if (access("/dev/dunix", F_OK)) return 1;
    char line[999], *at;
    long bytes = STEADY * PAGE;
    sprintf(line, "exec \"$DUNIX\" explain %d", pid);
    FILE *told = popen(line, "r");
    while (fgets(line, sizeof line, told))
        if ((at = strstr(line, "it ran, with"))) sscanf(at, "it ran, with %ld", &bytes);
    pclose(told);
    return bytes < STEADY * PAGE;
}

int main(int count, char **words) {
    // The C library takes its part of the heap first.
    puts("children");
    heap = sbrk(0);
    file = open("mapped", O_RDWR | O_CREAT, 0600);
    mapped = mmap(0, 2 * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE, file, 0);
    own = mmap(0, PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (count > 1) madvise(memset(own, 7, PAGE), PAGE, MADV_WIPEONFORK);
    int failed = 0, light = 0;
    for (int brood = 0; brood < BROODS_MAX && light < LIGHT_MIN; brood++) {
        pid_t pids[CHILDREN];
        for (int at = 0; at < CHILDREN; at++) pids[at] = bear(brood * CHILDREN + at);
        for (int at = CHILDREN, status; at--;) {
            light += light < LIGHT_MIN && was_light(pids[at]);
            failed += waitpid(pids[at], &status, 0) < 0 || status != 0;
        }
    }
    printf("%d have failed, %d were light\n", failed, light);
    return failed;
}
