// Children of one parent, between whose forks it changes, discards and adds pages; each checks all of them, and spoils them.
// They compute, so that in a lab that spreads the later ones begin at other nodes.
#include <stdio.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { PAGE = 4096, PAGES = 256, CHILDREN = 24 };

// Of a file, and of none.
static _Alignas(PAGE) char data[PAGES][PAGE] = {{0, 1}}, plain[PAGES][PAGE];

// Even pages never change; the others are discarded every third time.
static char expected(int page, int child) {
    return page % 2 == 0 ? 99 : (page + child) % 3 ? child + 1 : 0;
}

static void change(char *page, char value) {
    if (value) *page = value;
    else madvise(page, PAGE, MADV_DONTNEED);
}

int main(void) {
    char *heap = sbrk(0);
    int failed = 0;
    for (int child = 0, status; child < CHILDREN; child++) {
        for (int page = 0; page < PAGES; page++) {
            change(data[page], expected(page, child));
            change(plain[page], expected(page, child));
        }
        *(char *)sbrk(PAGE) = child;
        if (fork() == 0) {
            int wrong = 0;
            for (int page = 0; page < PAGES; page++) {
                wrong |= data[page][0]++ != expected(page, child);
                wrong |= plain[page][0]++ != expected(page, child);
            }
            for (int page = 0; page <= child; page++) wrong |= heap[page * PAGE]++ != page;
            while (clock() < CLOCKS_PER_SEC / 25) {}
            _exit(wrong);
        }
        failed += wait(&status) < 0 || status != 0;
    }
    printf("%d have failed\n", failed);
    return failed;
}
