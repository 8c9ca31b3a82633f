/* A stop that comes during execve(2) is the next program's: it does not keep who waits in vfork(2), whose job could not stop then. */
#define _GNU_SOURCE
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

/* So many that the call takes milliseconds. */
enum { VARIABLES = 100000 };

static char *variables[VARIABLES + 1];
static _Atomic pid_t about_to_execute;

static long used_us(clockid_t clock) {
    struct timespec used;
    clock_gettime(clock, &used);
    return used.tv_sec * 1000000 + used.tv_nsec / 1000;
}

/* The child has nothing else to spend its time on. */
static void *stop_in_exec(void *unused) {
    clockid_t clock;
    while (!about_to_execute) {}
    clock_getcpuclockid(about_to_execute, &clock);
    for (long begun = used_us(clock), polls = 0; used_us(clock) < begun + 300 && polls < 100000; polls++) {}
    kill(about_to_execute, SIGTSTP);
    return unused;
}

int main(void) {
    for (int at = 0; at < VARIABLES; at++) variables[at] = "A=b";
    signal(SIGTSTP, SIG_DFL);
    for (int round = 0; round < 5; round++) {
        pthread_t stopper;
        int status;
        about_to_execute = 0;
        pthread_create(&stopper, 0, stop_in_exec, 0);
        pid_t child = vfork();
        if (child == 0) {
            setpgid(0, 0);
            about_to_execute = getpid();
            execve("/bin/sleep", (char *[]){"sleep", "20", 0}, variables);
            _exit(1);
        }
        pthread_join(stopper, 0);
        waitpid(child, &status, WUNTRACED);
        printf("stopped by %d\n", WIFSTOPPED(status) ? WSTOPSIG(status) : 0);
        kill(child, SIGKILL);
        waitpid(child, 0, 0);
    }
}
