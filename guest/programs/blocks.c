// Blocking signals, be they ones that the shim needs for itself or not.
//
//   blocks [moved]    moved: without SIGSTKFLT, which the kernel takes for the same as a move signal that is pending
#define _GNU_SOURCE
#include <errno.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static int number;
static sigset_t one, none;
static volatile int count, depth, deepest, code, sender, catcher;
static sem_t caught, ready;

static void say(const char *what, int good) { printf("%2d %-32s %s\n", number, what, good ? "ok" : "FAILED"); }

static int is_blocked(void) {
    sigset_t now;
    sigprocmask(SIG_BLOCK, 0, &now);
    return sigismember(&now, number);
}

static int is_pending(void) {
    sigset_t now;
    sigpending(&now);
    return sigismember(&now, number);
}

static void note(int signal, siginfo_t *info, void *context) {
    count++, code = info->si_code, sender = info->si_pid, catcher = gettid();
    sem_post(&caught);
}

static void nest(int signal) {
    if (++depth > deepest) deepest = depth;
    if (count++ == 0) raise(signal);
    depth--;
}

static void catch(void) {
    sigaction(number, &(struct sigaction){.sa_sigaction = note, .sa_flags = SA_SIGINFO}, 0);
    sem_init(&caught, 0, 0);
    count = 0;
}

static int status_of(pid_t child) {
    int status;
    waitpid(child, &status, 0);
    return status & ~0x80; // Whether there is a core is the machine's business.
}

static void *tell_mask(void *unused) { return (void *)(long)is_blocked(); }

static void *accept_it(void *unused) {
    sigprocmask(SIG_UNBLOCK, &one, 0);
    sem_post(&ready);
    while (sem_wait(&caught)) {}
    return (void *)(long)gettid();
}

static void *wait_for_it(void *unused) {
    int found = 0;
    sem_post(&ready);
    sigwait(&one, &found);
    return (void *)(long)found;
}

// What a thread returns to whose process the signal is sent.
static long sent_beside(void *(*work)(void *)) {
    pthread_t thread;
    void *result;
    pthread_create(&thread, 0, work, 0);
    sem_wait(&ready);
    kill(getpid(), number);
    pthread_join(thread, &result);
    return (long)result;
}

static void waiting(void) {
    catch();
    int good = 1;
    for (int turn = 0; turn < 200; turn++) { // Often enough for the site to be rewritten.
        sigprocmask(SIG_BLOCK, &one, 0);
        raise(number), raise(number);
        good &= is_blocked() && is_pending() && count == turn;
        sigprocmask(SIG_UNBLOCK, &one, 0);
        good &= !is_blocked() && !is_pending() && count == turn + 1;
    }
    say("waits, and comes once", good && code == SI_TKILL && sender == getpid());

    count = deepest = 0;
    signal(number, nest);
    raise(number);
    say("its handler is not nested", count == 2 && deepest == 1 && !is_blocked());

    catch();
    sigprocmask(SIG_BLOCK, &one, 0);
    raise(number);
    say("sigsuspend lets it in", sigsuspend(&none) && errno == EINTR && count == 1 && is_blocked());
    kill(getpid(), number);
    say("ppoll lets it in", ppoll(0, 0, 0, &none) && errno == EINTR && count == 2 && is_blocked());

    siginfo_t info;
    sigqueue(getpid(), number, (union sigval){.sival_int = 7});
    say("sigwaitinfo takes it", sigwaitinfo(&one, &info) == number && info.si_int == 7 && count == 2 && !is_pending());
    say("and no other", sigtimedwait(&one, 0, &(struct timespec){0, 1000}) < 0 && errno == EAGAIN);

    raise(number);
    signal(number, SIG_IGN);
    say("ignoring discards it", !is_pending());
}

static void others(char *program) {
    catch();
    pthread_t thread;
    void *result;
    pthread_create(&thread, 0, tell_mask, 0);
    pthread_join(thread, &result);
    say("a thread inherits the mask", result != 0);
    long taker = sent_beside(accept_it);
    say("goes to who accepts it", taker == catcher && count == 1 && code == SI_USER);
    say("goes to who waits for it", sent_beside(wait_for_it) == number && count == 1);

    pid_t child = fork();
    if (!child) _exit(usleep(20000) || kill(getppid(), number));
    int slept = usleep(100000), status = status_of(child);
    say("interrupts nothing", !slept && !status && is_pending());
    if (!(child = fork())) _exit(!is_blocked() || is_pending());
    say("a child has the mask only", !status_of(child));
    sigprocmask(SIG_UNBLOCK, &one, 0);
    say("comes in the end", count == 2 && code == SI_USER);

    sigprocmask(SIG_BLOCK, &one, 0);
    if (number != SIGSTKFLT) {
        char text[] = {number, 0};
        if (!(child = fork())) execl(program, program, "executed", text, (char *)0), _exit(2);
        say("a program has the mask", !status_of(child));
    }
    if (number == SIGILL) {
        if (!(child = fork())) __builtin_trap();
        say("a fault kills all the same", status_of(child) == SIGILL);
    }
    sigprocmask(SIG_UNBLOCK, &one, 0);
}

int main(int argc, char **argv) {
    if (argc > 2) return number = argv[2][0], !is_blocked();
    setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
    setbuf(stdout, 0);
    sem_init(&ready, 0, 0);
    int numbers[] = {SIGUSR1, SIGSYS, SIGILL, SIGSTKFLT};
    for (int at = 0; at < (argc > 1 ? 3 : 4); at++) {
        sigemptyset(&one);
        sigaddset(&one, number = numbers[at]);
        waiting();
        others(argv[0]);
    }
}
