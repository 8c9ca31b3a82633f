/* A wait ends by what it has waited for if that came before a signal: the kernel looks at the object first (signal(7)).
 *
 * readied ROUNDS [KIND...]: in each round a child ends the parent's wait and then exits, which signals a handler that restarts nothing.
 * Prints how many waits of each kind were interrupted. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/file.h>
#include <sys/select.h>
#include <sys/wait.h>
#include <unistd.h>

/* The parent waits for the first, and the child uses the second. */
static int ends[2];
static long word = 1;

static void must(int holds, const char *what) {
    if (!holds) perror(what), exit(1);
}

static void a_pipe(void) { must(!pipe(ends), "pipe"); }
static void a_counter(void) { ends[1] = dup(ends[0] = eventfd(0, 0)); }

static void a_full_pipe(void) {
    int made[2];
    must(!pipe2(made, O_NONBLOCK), "pipe");
    while (write(made[1], &word, sizeof word) > 0) {}
    fcntl(made[1], F_SETFL, 0);
    ends[0] = made[1], ends[1] = made[0];
}

static void a_file(void) {
    for (int end = 0; end < 2; end++) ends[end] = open("readied.lock", O_CREAT | O_RDWR, 0600);
    must(!unlink("readied.lock"), "unlink");
}

static void a_lock(void) {
    a_file();
    must(!flock(ends[1], LOCK_EX), "flock");
}

static void a_record_lock(void) {
    a_file();
    must(!fcntl(ends[1], F_OFD_SETLK, &(struct flock){.l_type = F_WRLCK}), "fcntl");
}

static void put(void) { must(write(ends[1], &word, sizeof word) > 0, "write"); }
static void leave(void) {}

static int by_read(void) { return read(ends[0], &word, sizeof word); }
static int by_write(void) { return write(ends[0], &word, sizeof word); }
static int by_poll(void) { return poll(&(struct pollfd){ends[0], POLLIN}, 1, -1); }
static int by_timed_poll(void) { return poll(&(struct pollfd){ends[0], POLLIN}, 1, 60000); }
static int by_flock(void) { return flock(ends[0], LOCK_EX); }
static int by_fcntl(void) { return fcntl(ends[0], F_OFD_SETLKW, &(struct flock){.l_type = F_WRLCK}); }
static int by_wait(void) { return waitid(P_ALL, 0, &(siginfo_t){0}, WEXITED | WNOWAIT); }

static int by_masked_poll(void) {
    sigset_t none;
    sigemptyset(&none);
    return ppoll(&(struct pollfd){ends[0], POLLIN}, 1, NULL, &none);
}

static int by_select(void) {
    fd_set set;
    FD_ZERO(&set);
    FD_SET(ends[0], &set);
    return select(ends[0] + 1, &set, NULL, NULL, NULL);
}

static int by_epoll(void) {
    struct epoll_event event = {.events = EPOLLIN};
    int set = epoll_create1(0);
    must(!epoll_ctl(set, EPOLL_CTL_ADD, ends[0], &event), "epoll_ctl");
    int found = epoll_wait(set, &event, 1, -1), error = errno;
    close(set);
    errno = error;
    return found;
}

static const struct kind {
    const char *name;
    void (*make)(void), (*end)(void);
    int (*wait)(void);
} kinds[] = {
    {"pipe", a_pipe, put, by_read},
    {"end", a_pipe, leave, by_read},
    {"counter", a_counter, put, by_read},
    {"broken", a_full_pipe, leave, by_write},
    {"poll", a_pipe, put, by_poll},
    {"timed", a_pipe, put, by_timed_poll},
    {"masked", a_pipe, put, by_masked_poll},
    {"select", a_pipe, put, by_select},
    {"epoll", a_pipe, put, by_epoll},
    {"flock", a_lock, leave, by_flock},
    {"fcntl", a_record_lock, leave, by_fcntl},
    {"wait", a_pipe, leave, by_wait},
};

static void handler(int number) { (void)number; }

static int is_interrupted(const struct kind *kind, int round) {
    kind->make();
    pid_t child = fork();
    must(child >= 0, "fork");
    if (!child) {
        close(ends[0]);
        usleep(round % 8 * 2000);
        kind->end();
        _exit(0);
    }
    close(ends[1]);
    int result = kind->wait() < 0 ? errno : 0;
    must(!result || result == EINTR || result == EPIPE, kind->name);
    while (waitpid(child, NULL, 0) < 0) must(errno == EINTR, "waitpid");
    close(ends[0]);
    return result == EINTR;
}

int main(int count, char **words) {
    sigaction(SIGCHLD, &(struct sigaction){.sa_handler = handler}, NULL);
    signal(SIGPIPE, SIG_IGN);
    for (const struct kind *kind = kinds; kind < kinds + sizeof kinds / sizeof *kinds; kind++) {
        int is_wanted = count == 2, interrupted = 0;
        for (int at = 2; at < count; at++) is_wanted |= !strcmp(words[at], kind->name);
        if (!is_wanted) continue;
        for (int round = 0; round < atoi(words[1]); round++) interrupted += is_interrupted(kind, round);
        printf("%s: %d\n", kind->name, interrupted);
        fflush(stdout);
    }
}
