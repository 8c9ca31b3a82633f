// Threads that each make an object, use it, and close it, again and again, with pauses in which moves come. So each number
// of a descriptor means something else all the time, here or at another node. Tells what was wrong.
//
// juggled MS [TRICKS]
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <spawn.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { THREADS = 5, PAUSE_US = 40000, PATIENCE_MS = 20000 };
static volatile bool stopping;
static long wrong;
static const char *chosen;
static _Thread_local const char *trick;
static _Thread_local unsigned seed;
static _Thread_local char name[20];

static void complain(const char *what) {
    if (__sync_fetch_and_add(&wrong, 1) < 20) dprintf(1, "%s: %s (%s)\n", trick, what, strerror(errno));
}
#define CHECK(holds) (errno = 0, (holds) ? (void)0 : complain(#holds))

static long pause_us(void) { return rand_r(&seed) % 4 ? 0 : rand_r(&seed) % PAUSE_US; }
static void dawdle(void) { usleep((unsigned)pause_us()); }

static long now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

// Spends a pause giving a descriptor other numbers.
static int tossed(int fd) {
    for (long end = now_us() + pause_us(); now_us() < end;) {
        int other = fcntl(fd, F_DUPFD_CLOEXEC, 0);
        CHECK(other >= 0 && (rand_r(&seed) % 2 ? close(fd) : close_range((unsigned)fd, (unsigned)fd, 0)) == 0);
        fd = other;
    }
    return fd;
}

static void carry(int from, int to) {
    uint64_t sent = (unsigned)rand_r(&seed) + 1, got = 0;
    CHECK(write(from, &sent, sizeof sent) == sizeof sent);
    dawdle();
    CHECK(poll(&(struct pollfd){to, POLLIN, 0}, 1, PATIENCE_MS) == 1 && read(to, &got, sizeof got) == sizeof got && got == sent);
}

static void carry_to_the_end(int from, int to) {
    from = tossed(from), to = tossed(to);
    carry(from, to);
    CHECK(close(from) == 0);
    to = tossed(to);
    CHECK(poll(&(struct pollfd){to, POLLIN, 0}, 1, PATIENCE_MS) == 1 && read(to, &(char){0}, 1) == 0);
    CHECK(close(to) == 0);
}

static void pipes(void) {
    int ends[2];
    CHECK(pipe2(ends, O_CLOEXEC) == 0);
    carry_to_the_end(ends[1], ends[0]);
}

static void pairs(void) {
    int ends[2];
    CHECK(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) == 0);
    carry_to_the_end(ends[0], ends[1]);
}

static void connection(struct sockaddr *address, socklen_t length) {
    int listener = tossed(socket(address->sa_family, SOCK_STREAM | SOCK_CLOEXEC, 0));
    CHECK(bind(listener, address, length) == 0 && listen(listener, 1) == 0 && getsockname(listener, address, &length) == 0);
    int client = tossed(socket(address->sa_family, SOCK_STREAM | SOCK_CLOEXEC, 0));
    CHECK(connect(client, address, length) == 0);
    listener = tossed(listener);
    CHECK(poll(&(struct pollfd){listener, POLLIN, 0}, 1, PATIENCE_MS) == 1);
    int server = accept4(listener, 0, 0, SOCK_CLOEXEC);
    CHECK(server >= 0 && close(listener) == 0);
    carry(server, client);
    carry_to_the_end(client, server);
}

static void ports(void) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    connection((void *)&address, sizeof address);
}

static void paths(void) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    strcpy(address.sun_path, name);
    connection((void *)&address, sizeof address);
    CHECK(unlink(name) == 0);
}

static void fifos(void) {
    CHECK(mkfifo(name, 0600) == 0);
    int to = tossed(open(name, O_RDONLY | O_NONBLOCK | O_CLOEXEC)), from = open(name, O_WRONLY | O_CLOEXEC);
    CHECK(to >= 0 && from >= 0 && unlink(name) == 0);
    carry_to_the_end(from, to);
}

static void contents(int fd) {
    uint64_t sent = (unsigned)rand_r(&seed), got = 0;
    CHECK(write(fd, &sent, sizeof sent) == sizeof sent);
    fd = tossed(fd);
    CHECK(lseek(fd, -8, SEEK_CUR) == 0 && read(fd, &got, sizeof got) == sizeof got && got == sent);
    CHECK(close(tossed(fd)) == 0);
}

static void files(void) {
    int fd = tossed(open(name, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600));
    bool is_nameless = rand_r(&seed) % 2;
    if (is_nameless) CHECK(unlink(name) == 0);
    contents(fd);
    if (!is_nameless) CHECK(unlink(name) == 0);
}

static void memory(void) { contents(tossed(memfd_create("juggled", MFD_CLOEXEC))); }

static void locks(void) {
    int first = tossed(open(name, O_RDWR | O_CREAT | O_CLOEXEC, 0600));
    CHECK(flock(first, LOCK_EX | LOCK_NB) == 0);
    first = tossed(first);
    int second = tossed(open(name, O_RDWR | O_CLOEXEC));
    CHECK(flock(second, LOCK_EX | LOCK_NB) == -1 && errno == EWOULDBLOCK);
    CHECK(close(first) == 0 && flock(second, LOCK_EX) == 0);
    CHECK(close(tossed(second)) == 0 && unlink(name) == 0);
}

static void parts(void) {
    int first = tossed(open(name, O_RDWR | O_CREAT | O_CLOEXEC, 0600)), second = open(name, O_RDWR | O_CLOEXEC);
    for (long end = now_us() + pause_us(); now_us() < end;) {
        struct flock part = {.l_type = F_WRLCK, .l_len = 1}, found = part;
        CHECK(fcntl(first, F_OFD_SETLK, &part) == 0 && fcntl(second, F_OFD_GETLK, &found) == 0 && found.l_type == F_WRLCK);
        part.l_type = F_UNLCK;
        CHECK(fcntl(first, F_OFD_SETLK, &part) == 0);
    }
    CHECK(close(first) == 0 && close(second) == 0 && unlink(name) == 0);
}

static void counters(void) {
    int fd = tossed(eventfd(0, EFD_CLOEXEC));
    carry(fd, fd);
    CHECK(close(tossed(fd)) == 0);
}

static void terminals(void) {
    int master = tossed(posix_openpt(O_RDWR | O_NOCTTY | O_CLOEXEC));
    char path[40] = "";
    CHECK(unlockpt(master) == 0 && ptsname_r(master, path, sizeof path) == 0);
    int terminal = tossed(open(path, O_RDWR | O_NOCTTY | O_CLOEXEC));
    char got[9];
    CHECK(isatty(terminal) && write(terminal, "line", 4) == 4);
    master = tossed(master);
    CHECK(poll(&(struct pollfd){master, POLLIN, 0}, 1, PATIENCE_MS) == 1 && read(master, got, sizeof got) == 4);
    CHECK(close(terminal) == 0 && close(master) == 0);
}

static void messages(void) {
    int way[2], ends[2];
    CHECK(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, way) == 0);
    dawdle();
    CHECK(pipe2(ends, O_CLOEXEC) == 0);
    union { struct cmsghdr header; char bytes[CMSG_SPACE(sizeof(int))]; } control = {{CMSG_LEN(sizeof(int)), SOL_SOCKET, SCM_RIGHTS}};
    struct msghdr message = {0, 0, &(struct iovec){&(char){0}, 1}, 1, &control, sizeof control, 0};
    ends[1] = tossed(ends[1]);
    memcpy(CMSG_DATA(&control.header), &ends[1], sizeof(int));
    CHECK(sendmsg(way[0], &message, 0) == 1 && close(ends[1]) == 0);
    way[1] = tossed(way[1]);
    CHECK(recvmsg(way[1], &message, MSG_CMSG_CLOEXEC) == 1 && message.msg_controllen > 0);
    memcpy(&ends[1], CMSG_DATA(&control.header), sizeof(int));
    CHECK(close(way[0]) == 0 && close(way[1]) == 0);
    carry_to_the_end(ends[1], ends[0]);
}

static void sets(void) {
    int ends[2], set = epoll_create1(EPOLL_CLOEXEC);
    CHECK(pipe2(ends, O_CLOEXEC) == 0);
    ends[0] = tossed(ends[0]);
    struct epoll_event event = {EPOLLIN, {.u32 = seed}}, found = {0};
    CHECK(epoll_ctl(set, EPOLL_CTL_ADD, ends[0], &event) == 0);
    set = tossed(set);
    CHECK(epoll_wait(set, &found, 1, 0) == 0 && write(ends[1], "", 1) == 1);
    dawdle();
    CHECK(epoll_wait(set, &found, 1, PATIENCE_MS) == 1 && found.data.u32 == event.data.u32);
    CHECK(close(set) == 0 && close(ends[0]) == 0 && close(ends[1]) == 0);
}

static void programs(void) {
    int in[2], out[2], status;
    CHECK(pipe2(in, O_CLOEXEC) == 0);
    dawdle();
    CHECK(pipe2(out, O_CLOEXEC) == 0);
    in[0] = tossed(in[0]), out[1] = tossed(out[1]);
    posix_spawn_file_actions_t actions;
    posix_spawn_file_actions_init(&actions);
    posix_spawn_file_actions_adddup2(&actions, in[0], 0), posix_spawn_file_actions_adddup2(&actions, out[1], 1);
    pid_t child;
    CHECK((errno = posix_spawn(&child, "/bin/cat", &actions, 0, (char *[]){"cat", 0}, environ)) == 0);
    posix_spawn_file_actions_destroy(&actions);
    CHECK(close(in[0]) == 0 && close(out[1]) == 0);
    carry_to_the_end(in[1], out[0]);
    CHECK(waitpid(child, &status, 0) == child && status == 0);
}

static const struct { const char *name; void (*show)(void); } tricks[] = {
    {"pipes", pipes}, {"pairs", pairs}, {"ports", ports}, {"paths", paths}, {"fifos", fifos}, {"files", files},
    {"memory", memory}, {"locks", locks}, {"parts", parts}, {"counters", counters}, {"terminals", terminals},
    {"messages", messages}, {"sets", sets}, {"programs", programs},
};

static void *juggles(void *number) {
    seed = (unsigned)(uintptr_t)number + (unsigned)getpid() * THREADS;
    snprintf(name, sizeof name, "juggled%u", seed);
    while (!stopping) {
        size_t which = (size_t)rand_r(&seed) % (sizeof tricks / sizeof *tricks);
        trick = tricks[which].name;
        if (!chosen || strstr(chosen, trick)) tricks[which].show();
    }
    return 0;
}

int main(int count, char **arguments) {
    chosen = count > 2 ? arguments[2] : 0;
    signal(SIGPIPE, SIG_IGN);
    pthread_t threads[THREADS];
    for (long i = 0; i < THREADS; i++)
        if (pthread_create(&threads[i], 0, juggles, (void *)i)) return 2;
    usleep((count > 1 ? (unsigned)atoi(arguments[1]) : 1000) * 1000), stopping = true;
    for (int i = 0; i < THREADS; i++) pthread_join(threads[i], 0);
    printf("%ld things were wrong\n", wrong);
    return wrong != 0;
}
