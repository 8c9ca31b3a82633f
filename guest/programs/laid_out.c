// An ordinary program, to be laid out in uncommon ways: by a sanitizer, or with the section `.far` somewhere else.
// Prints what its threads have counted, and how many signals it has handled.
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>

__attribute__((section(".far"), used, retain)) static char far[] = "far";
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static int counted;
static volatile sig_atomic_t handled;

static void handle(int signal) { handled += signal == SIGUSR1; }

static void *count(void *nothing) {
    for (int round = 0; round < 1000; round++) {
        void *volatile memory = malloc(round + 1);
        pthread_mutex_lock(&lock);
        counted++;
        pthread_mutex_unlock(&lock);
        free(memory);
    }
    return nothing;
}

int main(void) {
    pthread_t other;
    signal(SIGUSR1, handle);
    pthread_create(&other, NULL, count, NULL);
    count(NULL);
    pthread_join(other, NULL);
    raise(SIGUSR1);
    printf("%d %d\n", counted, handled);
}
