// Hot calls in a tight loop on several threads: each has the result that it has when nothing disturbs it. Signals
// that are not the program's own (those that move a process) must not end one of them early.
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/select.h>
#include <sys/sendfile.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/xattr.h>
#include <time.h>
#include <unistd.h>

// LATE_S: how long a short wait may take on a busy machine.
enum { THREADS = 3, LATE_S = 4 };
static double seconds;

static double seconds_of(clockid_t clock) {
    struct timespec t;
    clock_gettime(clock, &t);
    return t.tv_sec + t.tv_nsec / 1e9;
}
static double now(void) { return seconds_of(CLOCK_MONOTONIC); }
static void want(const char *what, long got, long wanted) {
    if (got == wanted) return;
    printf("FAILED: %s: %ld, not %ld (errno %d)\n", what, got, wanted, errno);
    fflush(stdout);
    _exit(1);
}

struct objects {
    int empty[2], full[2], set, zero, folder, sink, listener, pair[2];
    char own[32];
};

static void make(struct objects *o) {
    struct epoll_event event = {EPOLLIN, {0}};
    want("pipe", pipe(o->empty) | pipe(o->full), 0);
    want("byte", write(o->full[1], "x", 1), 1);
    want("set", (o->set = epoll_create1(0)) >= 0, 1);
    want("added", epoll_ctl(o->set, EPOLL_CTL_ADD, o->empty[0], &event), 0);
    want("zero", (o->zero = open("/dev/zero", O_RDONLY)) >= 0, 1);
    want("sink", (o->sink = open("/dev/null", O_WRONLY)) >= 0, 1);
    want("folder", (o->folder = open("/", O_RDONLY | O_DIRECTORY)) >= 0, 1);
    want("own folder", mkdtemp(strcpy(o->own, "/tmp/hot-XXXXXX")) != 0, 1);
    want("pair", socketpair(AF_UNIX, SOCK_SEQPACKET, 0, o->pair), 0);
    struct sockaddr any = {AF_UNIX, ""};
    struct timeval limit = {0, 20000};
    want("listener", (o->listener = socket(AF_UNIX, SOCK_STREAM, 0)) >= 0, 1);
    want("listen", bind(o->listener, &any, sizeof any.sa_family) | listen(o->listener, 1), 0);
    want("its limit", setsockopt(o->listener, SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof limit), 0);
}

// Each span ends when it is over, however often the wait was cut.
static void spans(struct objects *o) {
    struct pollfd none = {o->empty[0], POLLIN, 0}, one = {o->full[0], POLLIN, 0};
    struct epoll_event event;
    struct timespec span = {0, 20000000};
    double start = now();
    want("poll, a span", poll(&none, 1, 20), 0);
    want("epoll, a span", epoll_wait(o->set, &event, 1, 20), 0);
    want("ppoll, a span", syscall(SYS_ppoll, &none, 1, &span, 0, 8), 0);
    double took = now() - start;
    want("what is left", span.tv_sec == 0 && span.tv_nsec == 0, 1);
    want("three spans", took >= 0.06 && took < LATE_S, 1);
    span = (struct timespec){5, 0};
    start = now();
    want("ppoll, ready", syscall(SYS_ppoll, &one, 1, &span, 0, 8), 1);
    want("its rest", span.tv_sec + span.tv_nsec / 1e9 >= 5 - (now() - start) - 1e-3, 1);
    fd_set set;
    struct timeval limit = {0, 20000};
    FD_ZERO(&set);
    FD_SET(o->empty[0], &set);
    start = now();
    want("select, a span", select(o->empty[0] + 1, &set, 0, 0, &limit), 0);
    took = now() - start;
    want("its set and its rest", !FD_ISSET(o->empty[0], &set) && limit.tv_usec == 0 && took >= 0.02 && took < LATE_S, 1);
    // The kernel counts from its last tick, which is long ago if the processor that counts them stands still.
    start = seconds_of(CLOCK_MONOTONIC_COARSE);
    want("accept, nobody", accept4(o->listener, 0, 0, 0), -1);
    want("its errno", errno, EAGAIN);
    took = now() - start;
    want("its span", took >= 0.01 && took < LATE_S, 1);
}

static long wait_until(int *word, const struct timespec *end) {
    return syscall(SYS_futex, word, FUTEX_WAIT_BITSET_PRIVATE, 0, end, 0, FUTEX_BITSET_MATCH_ANY);
}

static void *waker(void *word) {
    poll(0, 0, 5);
    __atomic_store_n((int *)word, 1, __ATOMIC_SEQ_CST);
    syscall(SYS_futex, word, FUTEX_WAKE_PRIVATE, 1, 0, 0, 0);
    return 0;
}

// With an end and without, from one site.
static void words(void) {
    int word = 0;
    pthread_t other;
    double end = now() + 0.005;
    want("futex, until", wait_until(&word, &(struct timespec){end, (end - (long)end) * 1e9}), -1);
    want("its errno", errno, ETIMEDOUT);
    want("its end", now() > end - 1e-6, 1);
    want("waker", pthread_create(&other, 0, waker, &word), 0);
    want("futex, woken", wait_until(&word, 0) == 0 || errno == EAGAIN, 1);
    want("its word", __atomic_load_n(&word, __ATOMIC_SEQ_CST), 1);
    pthread_join(other, 0);
}

// What has begun at `*start` has taken its span, and the next begins.
static void lasted(const char *what, double *start, double span) {
    double took = now() - *start;
    want(what, took >= span && took < LATE_S, 1);
    *start = now();
}

static void sleeps(void) {
    struct timespec span = {0, 3000000}, none = {0, 0};
    int word = 0;
    double start = now();
    want("nanosleep", syscall(SYS_nanosleep, &span, 0), 0);
    lasted("its span", &start, 0.003);
    want("usleep", usleep(3000), 0);
    lasted("its span", &start, 0.003);
    want("futex, a span", syscall(SYS_futex, &word, FUTEX_WAIT_PRIVATE, 0, &span, 0, 0), -1);
    want("its errno", errno, ETIMEDOUT);
    lasted("its span", &start, 0.003);
    want("sleep, until", clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &none, 0), 0);
    // So often that signals find who reads the clock for it.
    for (int i = 0; i < 100; i++) {
        want("futex, changed", syscall(SYS_futex, &word, FUTEX_WAIT_PRIVATE, 1, &span, 0, 0), -1);
        want("its errno", errno, EAGAIN);
    }
}

static __thread sigset_t in_handler;
static void note_mask(int signal) { (void)signal, pthread_sigmask(SIG_BLOCK, 0, &in_handler); }

static long wait_under(struct objects *o, int kind, int millis, const sigset_t *mask) {
    struct timespec span = {0, millis * 1000000};
    struct epoll_event event;
    if (kind == 0) return ppoll(0, 0, &span, mask);
    return kind == 1 ? pselect(0, 0, 0, 0, &span, mask) : epoll_pwait(o->set, &event, 1, millis, mask);
}

// A signal that a wait's mask blocks does not end it; one that it lets in does, and is handled under that mask.
static void masks(struct objects *o, int kind) {
    sigset_t usual, open, after;
    sigemptyset(&usual), sigaddset(&usual, SIGUSR1), sigaddset(&usual, SIGHUP);
    sigemptyset(&open), sigaddset(&open, SIGWINCH), sigemptyset(&in_handler);
    want("a signal waits", pthread_sigmask(SIG_SETMASK, &usual, 0) || raise(SIGUSR1), 0);
    double start = now();
    want("under a mask, a span", wait_under(o, kind, 3, &usual), 0);
    lasted("its span", &start, 0.003);
    want("under a mask, a signal", wait_under(o, kind, 900, &open), -1);
    want("its errno", errno, EINTR);
    want("its handler's mask", sigismember(&in_handler, SIGWINCH) && !sigismember(&in_handler, SIGHUP), 1);
    pthread_sigmask(SIG_BLOCK, 0, &after);
    want("the mask after it", !sigismember(&after, SIGWINCH) && sigismember(&after, SIGHUP), 1);
}

static void messages(struct objects *o) {
    char bytes[4] = "abc";
    struct iovec part = {bytes, sizeof bytes};
    struct msghdr message = {.msg_iov = &part, .msg_iovlen = 1};
    want("sendmsg", sendmsg(o->pair[0], &message, 0), 4);
    want("recvmsg", recvmsg(o->pair[1], &message, 0), 4);
    want("only one", recvmsg(o->pair[1], &message, MSG_DONTWAIT), -1);
    want("its errno", errno, EAGAIN);
}

static void waits(struct objects *o) {
    struct pollfd none = {o->empty[0], POLLIN, 0}, one = {o->full[0], POLLIN, 0};
    struct epoll_event event;
    want("poll, at once", poll(&none, 1, 0), 0);
    want("poll, ready", poll(&one, 1, 1000), 1);
    want("poll, a while", poll(&none, 1, 1), 0);
    want("epoll, at once", epoll_wait(o->set, &event, 1, 0), 0);
    want("epoll, a while", epoll_wait(o->set, &event, 1, 1), 0);
    event = (struct epoll_event){EPOLLIN, {0}};
    want("add", epoll_ctl(o->set, EPOLL_CTL_ADD, o->full[0], &event), 0);
    want("added twice", epoll_ctl(o->set, EPOLL_CTL_ADD, o->full[0], &event), -1);
    want("its errno", errno, EEXIST);
    want("epoll, ready", epoll_wait(o->set, &event, 1, 1000), 1);
    sigset_t mask;
    fd_set set;
    FD_ZERO(&set);
    sigemptyset(&mask), FD_SET(none.fd, &set), FD_SET(one.fd, &set);
    want("epoll, under a mask", epoll_pwait(o->set, &event, 1, -1, &mask), 1);
    want("poll, under a mask", ppoll(&one, 1, 0, &mask), 1);
    want("select, under a mask", pselect(FD_SETSIZE, &set, 0, 0, 0, &mask), 1);
    want("its set", FD_ISSET(one.fd, &set) && !FD_ISSET(none.fd, &set), 1);
    want("take out", epoll_ctl(o->set, EPOLL_CTL_DEL, o->full[0], 0), 0);
}

static void files(struct objects *o) {
    struct stat status;
    sigset_t set, old;
    char bytes[16], more[4096];
    struct iovec parts[2] = {{bytes, 3}, {bytes + 3, 4}};
    int fd = open("/etc/passwd", O_RDONLY | O_CLOEXEC);
    want("open", fd >= 0, 1);
    want("fstat", fstat(fd, &status), 0);
    want("read", read(fd, bytes, 4), 4);
    want("lseek", lseek(fd, 2, SEEK_SET), 2);
    int copy = dup(fd);
    want("dup", copy >= 0 && copy != fd, 1);
    want("its offset", lseek(copy, 0, SEEK_CUR), 2);
    off_t from = 1;
    want("sendfile", sendfile(o->sink, fd, &from, 5), 5);
    want("its end", from, 6);
    want("splice, in", splice(fd, &from, o->empty[1], 0, 3, 0), 3);
    want("splice, out", splice(o->empty[0], 0, o->sink, 0, 9, 0), 3);
    want("close", close(copy) | close(fd), 0);
    want("no path", open("/no/such/file", O_RDONLY), -1);
    want("its errno", errno, ENOENT);
    want("stat", stat("/etc", &status) | lstat("/etc", &status) | access("/etc", R_OK), 0);
    want("readv", readv(o->zero, parts, 2), 7);
    want("start", lseek(o->folder, 0, SEEK_SET), 0);
    want("entries", syscall(SYS_getdents64, o->folder, more, sizeof more) > 0, 1);
    sigemptyset(&set);
    sigaddset(&set, SIGUSR2);
    want("block", pthread_sigmask(SIG_BLOCK, &set, &old), 0);
    want("was open", sigismember(&old, SIGUSR2), 0);
    want("unblock", pthread_sigmask(SIG_UNBLOCK, &set, &old), 0);
    want("was blocked", sigismember(&old, SIGUSR2), 1);
    want("action", syscall(SYS_rt_sigaction, SIGUSR2, 0, more, 8), 0);
}

static void memory(void) {
    static _Alignas(4096) char page[4096];
    struct rusage usage;
    want("hints", madvise(page, sizeof page, MADV_RANDOM) | madvise(page, sizeof page, MADV_NORMAL), 0);
    want("usage", getrusage(RUSAGE_SELF, &usage) == 0 && usage.ru_maxrss > 0, 1);
}

// A call that is made twice finds what it has done.
static void names(struct objects *o) {
    struct stat status;
    char folder[48], link[48];
    snprintf(folder, sizeof folder, "%s/folder", o->own);
    snprintf(link, sizeof link, "%s/link", o->own);
    want("mkdir", mkdir(folder, 0700), 0);
    want("symlink", symlink(folder, link), 0);
    want("chmod", chmod(link, 0750), 0);
    want("chown", chown(link, -1, -1) | lchown(link, -1, -1), 0);
    want("times", utimensat(AT_FDCWD, link, (struct timespec[]){{1, 0}, {2, 0}}, 0), 0);
    want("what was set", !stat(folder, &status) && (status.st_mode & 0777) == 0750 && status.st_mtime == 2, 1);
    want("rmdir", rmdir(folder), 0);
    want("no attribute", getxattr(link, "user.none", 0, 0), -1);
    want("its errno", errno, ENOENT);
    want("unlink", unlink(link), 0);
}

static void *loop(void *unused) {
    (void)unused;
    struct objects o;
    make(&o);
    for (double end = now() + seconds; now() < end;) {
        waits(&o);
        for (int i = 0; i < 20; i++) files(&o), names(&o), messages(&o), memory();
        spans(&o);
        words();
        sleeps();
        for (int kind = 0; kind < 3; kind++) masks(&o, kind);
    }
    want("nothing is left", rmdir(o.own), 0);
    return 0;
}

int main(int argc, char **argv) {
    pthread_t threads[THREADS];
    seconds = argc > 1 ? atof(argv[1]) : 2;
    signal(SIGUSR1, note_mask);
    for (int i = 0; i < THREADS; i++) pthread_create(&threads[i], 0, loop, 0);
    for (int i = 0; i < THREADS; i++) pthread_join(threads[i], 0);
    printf("hot ok\n");
    return 0;
}
