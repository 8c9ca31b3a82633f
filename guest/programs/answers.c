// What the kernel says of a process's descriptors and of itself, asked again and again by several threads while signals
// come, in two processes that share the descriptors: each answer must be the first one, whenever a move comes. Tells what
// differed.
//
// answers MS
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <linux/sockios.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/file.h>
#include <sys/inotify.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/time.h>
#include <sys/timerfd.h>
#include <sys/types.h>
#include <sys/un.h>
#include <sys/utsname.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

struct answer { long result; int error; unsigned char bytes[256]; };
typedef long question(int fd, unsigned char *bytes);

// How many signals this thread has handled.
static _Thread_local volatile sig_atomic_t handled;

// The path of a descriptor, until this thread asks for another one.
static const char *named(const char *folder, int fd) {
    static _Thread_local char path[40];
    snprintf(path, sizeof path, "%s/%d", folder, fd);
    return path;
}

static long status(int fd, unsigned char *b) {
    struct stat s;
    long result = fstat(fd, &s);
    uint64_t told[] = {s.st_dev, s.st_ino, s.st_mode, s.st_nlink, s.st_uid, s.st_gid, s.st_size, s.st_blksize};
    if (!result) memcpy(b, told, sizeof told);
    return result;
}
static long status_at(int fd, unsigned char *b) {
    struct stat s;
    long result = fstatat(fd, "", &s, AT_EMPTY_PATH);
    uint64_t told[] = {s.st_dev, s.st_ino, s.st_mode, s.st_nlink, s.st_uid, s.st_gid, s.st_size};
    if (!result) memcpy(b, told, sizeof told);
    return result;
}
static long status_x(int fd, unsigned char *b) {
    struct statx s;
    long result = statx(fd, "", AT_EMPTY_PATH, STATX_BASIC_STATS, &s);
    uint64_t told[] = {s.stx_dev_major, s.stx_dev_minor, s.stx_ino, s.stx_mode, s.stx_nlink, s.stx_uid, s.stx_gid, s.stx_size};
    if (!result) memcpy(b, told, sizeof told);
    return result;
}
static long system_of(int fd, unsigned char *b) {
    struct statfs s;
    long result = fstatfs(fd, &s);
    if (!result) memcpy(b, &s.f_type, sizeof s.f_type);
    return result;
}
static long flags(int fd, unsigned char *b) { (void)b; return fcntl(fd, F_GETFL); }
static long descriptor_flags(int fd, unsigned char *b) { (void)b; return fcntl(fd, F_GETFD); }
static long pipe_size(int fd, unsigned char *b) { (void)b; return fcntl(fd, F_GETPIPE_SZ); }
static long place(int fd, unsigned char *b) { (void)b; return lseek(fd, 0, SEEK_CUR); }
static long read_at(int fd, unsigned char *b) { return pread(fd, b, 100, 3); }
static long write_at(int fd, unsigned char *b) { (void)b; return pwrite(fd, "same", 4, 200); }
static long waiting(int fd, unsigned char *b) { return ioctl(fd, FIONREAD, b); }
static long terminal(int fd, unsigned char *b) { (void)b; return isatty(fd); }
static long cut(int fd, unsigned char *b) { (void)b; return ftruncate(fd, 4096); }
static long synced(int fd, unsigned char *b) { (void)b; return fdatasync(fd); }
static long advice(int fd, unsigned char *b) { (void)b; return posix_fadvise(fd, 0, 0, POSIX_FADV_NORMAL); }
static long mode(int fd, unsigned char *b) { (void)b; return fchmod(fd, 0600); }
static long kind(int fd, unsigned char *b) { socklen_t n = 4; return getsockopt(fd, SOL_SOCKET, SO_TYPE, b, &n); }
static long own_name(int fd, unsigned char *b) { socklen_t n = 100; return getsockname(fd, (void *)b, &n); }
static long peer_name(int fd, unsigned char *b) { socklen_t n = 100; return getpeername(fd, (void *)b, &n); }
static long peeked(int fd, unsigned char *b) { return recv(fd, b, 100, MSG_PEEK | MSG_DONTWAIT); }
static long ready(int fd, unsigned char *b) {
    struct pollfd p = {fd, POLLIN | POLLOUT, 0};
    long result;
    sig_atomic_t before;
    // Linux lets a handler interrupt a poll that finds nothing, though it does not wait. Nothing else may.
    do before = handled, result = poll(&p, 1, 0);
    while (result < 0 && errno == EINTR && handled != before);
    memcpy(b, &p.revents, sizeof p.revents);
    return result;
}
static long link_of(int fd, unsigned char *b) {
    return readlink(named("/proc/self/fd", fd), (char *)b, 200);
}
static long copied(int fd, unsigned char *b) {
    int copy = dup(fd);
    if (copy < 0) return copy;
    long result = status(copy, b);
    close(copy);
    return result;
}
static long option(int fd, int level, int name, unsigned char *b) { socklen_t n = 16; return getsockopt(fd, level, name, b, &n); }
static long error_of(int fd, unsigned char *b) { return option(fd, SOL_SOCKET, SO_ERROR, b); }
static long listens(int fd, unsigned char *b) { return option(fd, SOL_SOCKET, SO_ACCEPTCONN, b); }
static long family(int fd, unsigned char *b) { return option(fd, SOL_SOCKET, SO_DOMAIN, b); }
static long buffer(int fd, unsigned char *b) { return option(fd, SOL_SOCKET, SO_RCVBUF, b); }
static long no_delay(int fd, unsigned char *b) { return option(fd, IPPROTO_TCP, TCP_NODELAY, b); }
static long settings(int fd, unsigned char *b) { return ioctl(fd, TCGETS, b); }
static long window(int fd, unsigned char *b) { return ioctl(fd, TIOCGWINSZ, b); }
static long terminal_name(int fd, unsigned char *b) { return ttyname_r(fd, (char *)b, 100); }
static long slave_number(int fd, unsigned char *b) { return ioctl(fd, TIOCGPTN, b); }
static long unlocked(int fd, unsigned char *b) { int no = 0; (void)b; return ioctl(fd, TIOCSPTLCK, &no); }
static long packets(int fd, unsigned char *b) { return ioctl(fd, TIOCGPKT, b); }
static long modem(int fd, unsigned char *b) { return ioctl(fd, TIOCMGET, b); }
static long at_mark(int fd, unsigned char *b) { return ioctl(fd, SIOCATMARK, b); }
static long foreground(int fd, unsigned char *b) { return ioctl(fd, TIOCGPGRP, b); }
static long unsent(int fd, unsigned char *b) { return ioctl(fd, SIOCOUTQNSD, b); }
static long nothing(int fd, unsigned char *b) { return read(fd, b, 0); }
static long peer(int fd, unsigned char *b) { return option(fd, SOL_SOCKET, SO_PEERCRED, b); }
static long seals(int fd, unsigned char *b) { (void)b; return fcntl(fd, F_GET_SEALS); }
static long owner(int fd, unsigned char *b) { (void)b; return fcntl(fd, F_GETOWN); }
static long lease(int fd, unsigned char *b) { (void)b; return fcntl(fd, F_GETLEASE); }
static long timer_left(int fd, unsigned char *b) { return timerfd_gettime(fd, (void *)b); }
static long events(int fd, unsigned char *b) {
    struct epoll_event e = {0};
    long result = epoll_wait(fd, &e, 1, 0);
    memcpy(b, &e.events, 4), memcpy(b + 4, &e.data.u64, 8);
    return result;
}
static long status_by_name(int fd, unsigned char *b) {
    struct stat s;
    long result = stat(named("/proc/self/fd", fd), &s);
    uint64_t told[] = {s.st_dev, s.st_ino, s.st_mode, s.st_size};
    if (!result) memcpy(b, told, sizeof told);
    return result;
}
static long link_status(int fd, unsigned char *b) {
    struct stat s;
    long result = lstat(named("/proc/self/fd", fd), &s);
    if (!result) memcpy(b, &s.st_mode, sizeof s.st_mode);
    return result;
}
static long opened_by_name(int fd, unsigned char *b) {
    int opened = open(named("/dev/fd", fd), O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
    if (opened < 0) return opened;
    long result = status(opened, b);
    close(opened);
    return result;
}
static long text(const char *path, unsigned char *b) {
    int fd = open(path, O_RDONLY);
    if (fd < 0) return fd;
    long result = read(fd, b, 200);
    close(fd);
    return result;
}
static long below(int fd, unsigned char *b) {
    struct stat s;
    long result = fstatat(fd, "answers.kept", &s, 0);
    if (!result) memcpy(b, &s.st_ino, sizeof s.st_ino);
    return result;
}
static long can_read(int fd, unsigned char *b) { (void)b; return faccessat(fd, "answers.kept", R_OK, 0); }
static long command_line(int fd, unsigned char *b) { (void)fd; return text("/proc/self/cmdline", b); }
static long name(int fd, unsigned char *b) { (void)fd; return text("/proc/self/comm", b); }
static long program(int fd, unsigned char *b) { (void)fd; return readlink("/proc/self/exe", (char *)b, 200); }
static long root(int fd, unsigned char *b) { (void)fd; return readlink("/proc/self/root", (char *)b, 200); }
static long own_link(int fd, unsigned char *b) { (void)fd; return readlink("/proc/self", (char *)b, 200); }
static long groups(int fd, unsigned char *b) { (void)fd; return getgroups(50, (void *)b); }
static long host_name(int fd, unsigned char *b) { (void)fd; return gethostname((char *)b, 200); }
static long alive(int fd, unsigned char *b) { (void)fd, (void)b; return kill(getppid(), 0); }
static long own_group(int fd, unsigned char *b) { (void)fd, (void)b; return getpgid(getppid()); }
static long thread_name(int fd, unsigned char *b) { (void)fd; return prctl(PR_GET_NAME, b); }
static long dumpable(int fd, unsigned char *b) { (void)fd, (void)b; return prctl(PR_GET_DUMPABLE); }
static long death_signal(int fd, unsigned char *b) { (void)fd; return prctl(PR_GET_PDEATHSIG, b); }
static long privileges(int fd, unsigned char *b) { (void)fd, (void)b; return prctl(PR_GET_NO_NEW_PRIVS); }
static long slack(int fd, unsigned char *b) { (void)fd, (void)b; return prctl(PR_GET_TIMERSLACK); }
static long policy(int fd, unsigned char *b) { (void)fd, (void)b; return sched_getscheduler(0); }
static long stack(int fd, unsigned char *b) { (void)fd; return sigaltstack(0, (void *)b); }
static long handler(int fd, unsigned char *b) { (void)fd; struct sigaction a = {0}; long r = sigaction(SIGALRM, 0, &a); memcpy(b, &a.sa_handler, 8); return r; }
static long no_child(int fd, unsigned char *b) { (void)fd, (void)b; return waitpid(getppid(), 0, WNOHANG); }
static long node_count(int fd, unsigned char *b) { (void)fd; struct utsname u; long r = uname(&u); memcpy(b, u.nodename, 60); return r; }
static long ids(int fd, unsigned char *b) {
    (void)fd;
    int told[] = {getpid(), getppid(), getpgrp(), getsid(0), (int)getuid(), (int)getegid(), tcgetpgrp(0) > 0};
    memcpy(b, told, sizeof told);
    return 0;
}
static long folder(int fd, unsigned char *b) { (void)fd; return getcwd((char *)b, 200) ? 0 : -1; }
static long limits(int fd, unsigned char *b) { (void)fd; return getrlimit(RLIMIT_NOFILE, (void *)b); }
static long nice_value(int fd, unsigned char *b) { (void)fd, (void)b; return getpriority(PRIO_PROCESS, 0); }
static long blocked(int fd, unsigned char *b) { (void)fd; return sigprocmask(SIG_BLOCK, 0, (void *)b); }

static struct { const char *name; question *ask; enum { ALL, FILES, ONCE } of; } questions[] = {
    {"fstat", status}, {"fstatat", status_at}, {"statx", status_x}, {"fstatfs", system_of}, {"F_GETFL", flags},
    {"F_GETFD", descriptor_flags}, {"F_GETPIPE_SZ", pipe_size}, {"SEEK_CUR", place},
    {"pread", read_at}, {"pwrite", write_at, FILES}, {"FIONREAD", waiting}, {"isatty", terminal}, {"ftruncate", cut, FILES},
    {"fdatasync", synced}, {"fadvise", advice}, {"fchmod", mode, FILES}, {"SO_TYPE", kind},
    {"getsockname", own_name}, {"getpeername", peer_name}, {"MSG_PEEK", peeked}, {"poll", ready},
    {"SO_ERROR", error_of}, {"SO_ACCEPTCONN", listens}, {"SO_DOMAIN", family}, {"SO_RCVBUF", buffer},
    {"TCP_NODELAY", no_delay}, {"TCGETS", settings}, {"TIOCGWINSZ", window}, {"ttyname", terminal_name},
    {"TIOCGPTN", slave_number}, {"TIOCSPTLCK", unlocked}, {"TIOCGPKT", packets}, {"TIOCMGET", modem}, {"SIOCATMARK", at_mark},
    {"TIOCGPGRP", foreground}, {"SIOCOUTQNSD", unsent}, {"read of nothing", nothing}, {"SO_PEERCRED", peer},
    {"F_GET_SEALS", seals}, {"F_GETOWN", owner}, {"F_GETLEASE", lease},
    {"timerfd_gettime", timer_left}, {"epoll_wait", events}, {"stat of /proc/self/fd", status_by_name},
    {"lstat of /proc/self/fd", link_status}, {"stat below", below}, {"access below", can_read},
    {"open of /dev/fd", opened_by_name}, {"cmdline", command_line, ONCE}, {"comm", name, ONCE}, {"exe", program, ONCE}, {"root", root, ONCE},
    {"/proc/self", own_link, ONCE}, {"getgroups", groups, ONCE}, {"gethostname", host_name, ONCE}, {"kill", alive, ONCE},
    {"getpgid", own_group, ONCE}, {"PR_GET_NAME", thread_name, ONCE}, {"PR_GET_DUMPABLE", dumpable, ONCE},
    {"PR_GET_PDEATHSIG", death_signal, ONCE}, {"PR_GET_NO_NEW_PRIVS", privileges, ONCE},
    {"PR_GET_TIMERSLACK", slack, ONCE}, {"sched_getscheduler", policy, ONCE}, {"sigaltstack", stack, ONCE},
    {"sigaction", handler, ONCE}, {"waitpid", no_child, ONCE}, {"uname", node_count, ONCE},
    {"readlink", link_of}, {"dup", copied}, {"ids", ids, ONCE}, {"getcwd", folder, ONCE}, {"getrlimit", limits, ONCE},
    {"getpriority", nice_value, ONCE}, {"sigprocmask", blocked, ONCE},
};
enum { QUESTIONS = sizeof questions / sizeof *questions, OBJECTS = 20, THREADS = 3 };
static const char *names[OBJECTS] = {"deleted file", "file", "folder", "pipe's reader", "pipe's writer", "socket",
    "its peer", "/dev/null", "eventfd", "closed",
    "listener", "connection", "its other end", "UDP socket", "terminal's master", "terminal", "memfd", "timerfd", "inotify",
    "epoll"};
static int objects[OBJECTS];
static struct answer first[OBJECTS][QUESTIONS];
static volatile bool stopping;
static volatile long differed;

// What changes an object is asked of the two files only, and what is about the process once.
static bool concerns(int number, int object) {
    return questions[number].of == ALL || object < (questions[number].of == FILES ? 2 : 1);
}

static void ask(int object, int number, struct answer *answer) {
    memset(answer, 0, sizeof *answer);
    errno = 0;
    answer->result = questions[number].ask(objects[object], answer->bytes);
    answer->error = answer->result == -1 ? errno : 0;
}

static void *asks(void *which) {
    struct answer now;
    for (unsigned turn = (unsigned)(uintptr_t)which; !stopping; turn++) {
        for (int object = 0; object < OBJECTS && !stopping; object++) {
            int number = (int)((turn + (unsigned)object) % QUESTIONS);
            if (!concerns(number, object)) continue;
            struct answer *was = &first[object][number];
            ask(object, number, &now);
            if (!memcmp(&now, was, sizeof now)) continue;
            __sync_fetch_and_add(&differed, 1);
            static char told[QUESTIONS];
            if (!__sync_fetch_and_or(&told[number], 1))
                printf("%s of %s: %ld (%s), was %ld (%s)%s\n", questions[number].name, names[object], now.result,
                    strerror(now.error), was->result, strerror(was->error),
                    now.result == was->result ? ", with other contents" : "");
        }
    }
    return 0;
}

static void on_alarm(int number) { (void)number, handled++; }

int main(int count, char **arguments) {
    int ms = count > 1 ? atoi(arguments[1]) : 1000, pipes[2], pair[2];
    char block[4096] = "contents";
    // Duplicates get lower numbers than their originals, so that a move meets them first.
    int low[THREADS];
    for (int i = 0; i < THREADS; i++) low[i] = dup(0);
    for (int i = 0; i < 2; i++) {
        objects[i] = open(i ? "answers.kept" : "answers.gone", O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
        if (objects[i] < 0 || write(objects[i], block, sizeof block) != sizeof block || lseek(objects[i], 77, SEEK_SET) != 77) return 2;
    }
    unlink("answers.gone");
    objects[2] = open(".", O_RDONLY | O_DIRECTORY);
    if (pipe(pipes) || socketpair(AF_UNIX, SOCK_STREAM, 0, pair) || write(pipes[1], "some", 4) != 4 || write(pair[1], "more", 4) != 4) return 2;
    objects[3] = pipes[0], objects[4] = pipes[1], objects[5] = pair[0], objects[6] = pair[1];
    objects[7] = open("/dev/null", O_RDWR);
    objects[8] = eventfd(7, EFD_NONBLOCK);
    objects[9] = 200;
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t length = sizeof address;
    objects[10] = socket(AF_INET, SOCK_STREAM, 0), objects[11] = socket(AF_INET, SOCK_STREAM, 0);
    if (bind(objects[10], (void *)&address, length) || listen(objects[10], 5)) return 2;
    if (getsockname(objects[10], (void *)&address, &length) || connect(objects[11], (void *)&address, length)) return 2;
    objects[12] = accept(objects[10], 0, 0);
    if (write(objects[12], "tcp", 3) != 3) return 2;
    address.sin_port = 0;
    objects[13] = socket(AF_INET, SOCK_DGRAM, 0);
    if (bind(objects[13], (void *)&address, length)) return 2;
    objects[14] = posix_openpt(O_RDWR | O_NOCTTY);
    if (grantpt(objects[14]) || unlockpt(objects[14])) return 2;
    objects[15] = open(ptsname(objects[14]), O_RDWR | O_NOCTTY);
    objects[16] = memfd_create("answers", MFD_ALLOW_SEALING);
    if (write(objects[16], "memory", 6) != 6) return 2;
    objects[17] = timerfd_create(CLOCK_MONOTONIC, TFD_NONBLOCK);
    objects[18] = inotify_init1(IN_NONBLOCK);
    int child = fork();
    // An epoll set that processes share cannot follow one of them.
    objects[19] = epoll_create1(0);
    struct epoll_event event = {EPOLLIN, {.u64 = 1234567890123}};
    if (epoll_ctl(objects[19], EPOLL_CTL_ADD, objects[3], &event)) return 2;
    for (int i = 0; i < THREADS; i++) close(low[i]);
    // No question waits, so no signal interrupts one, but for poll(2).
    struct sigaction action = {.sa_handler = on_alarm};
    struct itimerval often = {{0, 3000}, {0, 3000}};
    sigaction(SIGALRM, &action, 0);
    for (int object = 0; object < OBJECTS; object++)
        for (int number = 0; number < QUESTIONS; number++)
            if (concerns(number, object)) ask(object, number, &first[object][number]);
    setitimer(ITIMER_REAL, &often, 0);
    pthread_t threads[THREADS];
    for (long i = 0; i < THREADS; i++)
        if (pthread_create(&threads[i], 0, asks, (void *)(i * 7))) return 2;
    struct timespec left = {ms / 1000, ms % 1000 * 1000000L};
    while (nanosleep(&left, &left)) {}
    stopping = true;
    for (int i = 0; i < THREADS; i++) pthread_join(threads[i], 0);
    int ended = 0;
    if (child) {
        while (waitpid(child, &ended, 0) < 0)
            if (errno != EINTR) return 2;
        unlink("answers.kept");
    }
    printf("%ld answers differed\n", differed);
    return differed || ended;
}
