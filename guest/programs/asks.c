// Asks its processor what it can do, and keeps the registers of AVX while it is moved.
//
//   asks         prints which of some features it is shown
//   asks make    the same, by an instruction that it has made itself; then waits for the end of its input
//   asks keep    prints its PID. For each line of its input it prints the features, and "kept" if these still have their registers:
//                a thread that has computed since the line before, and one that has waited in a signal's handler
#define _GNU_SOURCE
#include <cpuid.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#define REGISTERS 16

void show(void) {
    unsigned a, b, c, d, first, seventh;
    __cpuid_count(1, 0, a, b, first, d);
    __cpuid_count(7, 0, a, seventh, c, d);
    printf("sse4_2=%d aes=%d avx2=%d adx=%d\n", !!(first & bit_SSE4_2), !!(first & bit_AES), !!(seventh & bit_AVX2),
           !!(seventh & bit_ADX));
}

static void make(void) {
    // push rbx; mov eax, 7; xor ecx, ecx; cpuid; mov eax, ebx; pop rbx; ret
    static const char code[] = "\x53\xb8\x07\0\0\0\x31\xc9\x0f\xa2\x89\xd8\x5b\xc3";
    void *page = mmap(NULL, sizeof code, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    memcpy(page, code, sizeof code);
    mprotect(page, sizeof code, PROT_READ | PROT_EXEC);
    printf("%d avx2=%d\n", getpid(), !!(((unsigned (*)(void))page)() & bit_AVX2));
    while (getchar() != EOF) {}
}

struct holder {
    pthread_t thread;
    volatile int has_loaded, may_end;
};

#define EACH(step) ".irp n,0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15\n" step "\n.endr\n"

// Returns itself if the registers are as it has loaded them.
static void *hold(void *own) {
    struct holder *it = own;
    unsigned char loaded[REGISTERS][32], found[REGISTERS][32];
    for (unsigned at = 0; at < sizeof loaded; at++) ((unsigned char *)loaded)[at] = at % 251 + 1;
    __asm__ volatile(EACH("vmovdqu 32*\\n(%[loaded]), %%ymm\\n") "movl $1, %[has_loaded]\n"
                     "1: cmpl $0, %[may_end]\n je 1b\n" EACH("vmovdqu %%ymm\\n, 32*\\n(%[found])")
                     : [has_loaded] "=m"(it->has_loaded)
                     : [loaded] "r"(loaded), [found] "r"(found), [may_end] "m"(it->may_end)
                     : "memory", "xmm0", "xmm1", "xmm2", "xmm3", "xmm4", "xmm5", "xmm6", "xmm7", "xmm8", "xmm9", "xmm10", "xmm11",
                       "xmm12", "xmm13", "xmm14", "xmm15");
    return memcmp(loaded, found, sizeof loaded) ? NULL : it;
}

static void begin(struct holder *it) {
    *it = (struct holder){0};
    pthread_create(&it->thread, NULL, hold, it);
    while (!it->has_loaded) usleep(1000);
}

static int has_kept(struct holder *it) {
    void *kept;
    it->may_end = 1;
    return !pthread_join(it->thread, &kept) && kept;
}

static sem_t entered, released;

static void wait_in_handler(int signal) {
    (void)signal;
    sem_post(&entered);
    while (sem_wait(&released)) {}
}

static void keep(void) {
    sem_init(&entered, 0, 0);
    sem_init(&released, 0, 0);
    signal(SIGUSR1, wait_in_handler);
    for (int is_first = 1, all_kept = 1;; is_first = 0) {
        struct holder computes, waits;
        begin(&computes);
        begin(&waits);
        pthread_kill(waits.thread, SIGUSR1);
        while (sem_wait(&entered)) {}
        is_first ? printf("%d\n", getpid()) : puts(all_kept ? "kept" : "lost");
        char line[80];
        if (!fgets(line, sizeof line, stdin)) return;
        sem_post(&released);
        all_kept = has_kept(&computes) & has_kept(&waits);
        show();
    }
}

int main(int argc, char **argv) {
    setlinebuf(stdout);
    if (argc < 2) show();
    else if (!strcmp(argv[1], "make")) make();
    else keep();
    return 0;
}
