// Changes its memory in all ways while it is moved, and knows what each page has to hold. Prints its PID; at the end of its input
// "nothing was lost". `churns MIB MICROSECONDS`: beside so much memory that it leaves alone, with such pauses.
#define _GNU_SOURCE
#include <assert.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

enum { PAGE = 4096, AREAS = 24, PAGES_MAX = 512, RW = PROT_READ | PROT_WRITE, OWN = MAP_PRIVATE | MAP_ANONYMOUS };

// The first one is the heap. What pages hold is noted on the stack, which is never copied ahead.
struct area {
    char *at;
    long pages;
    unsigned char held[PAGES_MAX];
};

static void check(const struct area *area) {
    for (long page = 0; page < area->pages; page++) {
        const unsigned char *bytes = (unsigned char *)area->at + page * PAGE;
        assert(bytes[0] == area->held[page] && !memcmp(bytes, bytes + 1, PAGE - 1));
    }
}

static void put(struct area *area, long page) { memset(area->at + page * PAGE, area->held[page] = rand(), PAGE); }

static void resize(struct area *area, int is_heap, long pages) {
    if (is_heap) assert(!brk(area->at + pages * PAGE));
    else assert((area->at = mremap(area->at, area->pages * PAGE, pages * PAGE, MREMAP_MAYMOVE)) != MAP_FAILED);
    for (long page = area->pages; page < pages; page++) area->held[page] = 0;
    area->pages = pages;
}

static void change(struct area *area, int is_heap, const int by[2]) {
    long page = rand() % area->pages, count = 1 + rand() % (area->pages - page);
    char *at = area->at + page * PAGE, bytes[PAGE];
    int kind = rand() % 400, status;
    if (kind < 4) {
        resize(area, is_heap, PAGES_MAX / 2 + rand() % (PAGES_MAX / 2));
    } else if (kind < 8) {
        assert(!madvise(at, count * PAGE, MADV_DONTNEED));
        memset(area->held + page, 0, count);
    } else if (kind < 10 && !is_heap) {
        assert(mmap(area->at, area->pages * PAGE, RW, OWN | MAP_FIXED, -1, 0) == area->at);
        memset(area->held, 0, PAGES_MAX);
    } else if (kind < 20) {
        for (long i = page; i < page + count; i++) put(area, i);
    } else if (kind < 24) {
        assert(!mprotect(area->at, area->pages * PAGE, PROT_NONE));
        usleep(500);
        assert(!mprotect(area->at, area->pages * PAGE, RW));
    } else if (kind == 24) {
        if (!fork()) check(area), _exit(0);
        assert(wait(&status) > 0 && !status);
    } else if (kind < 100) {
        // The kernel writes.
        memset(bytes, area->held[page] = rand(), PAGE);
        assert(write(by[1], bytes, PAGE) == PAGE && read(by[0], at, PAGE) == PAGE);
    } else if (kind < 120) {
        check(area);
    } else {
        put(area, page);
    }
}

int main(int argc, char **argv) {
    assert(argc == 3);
    struct area areas[AREAS] = {0};
    long quiet_words = atol(argv[1]) << 17;
    long *quiet = mmap(NULL, quiet_words * sizeof *quiet, RW, OWN, -1, 0);
    int by[2];
    assert(quiet != MAP_FAILED && !pipe(by));
    for (long i = 0; i < quiet_words; i++) quiet[i] = i;
    // Nothing else uses the heap.
    setbuf(stdout, NULL);
    areas[0].at = sbrk(0);
    for (int i = 0; i < AREAS; i++) {
        if (i > 0) areas[i].at = mmap(NULL, PAGE, RW, OWN, -1, 0), areas[i].pages = 1;
        resize(&areas[i], i == 0, PAGES_MAX);
        for (long page = 0; page < PAGES_MAX; page++) put(&areas[i], page);
    }
    printf("%d\n", getpid());
    struct pollfd input = {.fd = 0, .events = POLLIN};
    for (struct timespec pause = {0, atol(argv[2]) * 1000}; !ppoll(&input, 1, &pause, NULL);) {
        int i = rand() % AREAS;
        change(&areas[i], i == 0, by);
    }
    for (int i = 0; i < AREAS; i++) check(&areas[i]);
    for (long i = 0; i < quiet_words; i++) assert(quiet[i] == i);
    puts("nothing was lost");
}
