// Stops programs in the middle of their work, for long: `naps SEED WORKERS ROUNDS MILLISECONDS [ACT...]`. Each worker repeats an act, in one thread or two,
// of which a new program does the other half; its parent stops it by chance, alone or with its group. Prints what goes wrong or does not go on.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <mqueue.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/file.h>
#include <sys/inotify.h>
#include <sys/mman.h>
#include <sys/msg.h>
#include <sys/sem.h>
#include <sys/shm.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

// The other half has one descriptor of the worker's.
enum { GIVEN = 3, PAGE = 4096, BURST_US = 12000, PATIENCE_S = 60, NEW = O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC };

// What both halves know: a path that is theirs alone, whose last name is no less so, and a number.
struct place { char path[64], *name; long number; };
static const struct act { const char *name; void (*own)(struct place *), (*other)(struct place *); } *act;
static char self[4096];
static int gate, beat;
static pid_t worker;
static const char *volatile awaited;

#define CHECK(holds) ((holds) ? 1 : complain(#holds, errno))
static int complain(const char *what, int number) {
    char line[400];
    (void)!write(1, line, snprintf(line, sizeof line, "%s: %s: %d\n", act->name, what, number));
    return 0;
}

#define MADE(call) ({ int made = (call); made < 0 ? complain(#call, errno), made : made; })
static void put(int fd) { CHECK(write(fd, "x", 1) == 1); }
static void get(int fd) {
    char byte = 0;
    CHECK(read(fd, &byte, 1) == 1 && byte == 'x');
}

static void reap(pid_t pid) {
    int status = 0;
    if (CHECK(waitpid(pid, &status, 0) == pid) && status) complain("a status", status);
}

static pid_t start_other(struct place *at, int fd) {
    char number[24];
    sprintf(number, "%ld", at->number);
    pid_t pid = MADE(fork());
    if (pid) return pid;
    if (fd >= 0) dup2(fd, GIVEN), fcntl(GIVEN, F_SETFD, 0);
    CHECK(!execl(self, self, "other", act->name, at->path, number, NULL)), _exit(1);
}

static void *ask(void *it) { return CHECK(getpgid(getppid()) > 0), it; }
static void put_given(struct place *at) { put(GIVEN); }
static void put_by_path(struct place *at) { put(MADE(open(at->path, O_WRONLY | O_APPEND | O_NOCTTY))); }

static void make_child(struct place *at) {
    pid_t pid = MADE(fork());
    pid ? reap(pid) : (ask(NULL), _exit(0));
}

static void make_thread(struct place *at) {
    pthread_t thread;
    CHECK(!(errno = pthread_create(&thread, NULL, ask, NULL)) && !pthread_join(thread, NULL));
}

// Streams.

static void read_ends(struct place *at, int ends[2]) {
    pid_t other = start_other(at, ends[1]);
    close(ends[1]), get(ends[0]), close(ends[0]), reap(other);
}

static void read_pipe(struct place *at) {
    int ends[2];
    CHECK(!pipe2(ends, O_CLOEXEC)), read_ends(at, ends);
}

static void read_pair(struct place *at) {
    int ends[2];
    CHECK(!socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends)), read_ends(at, ends);
}

static void read_fifo(struct place *at) {
    CHECK(!mkfifo(at->path, 0600));
    int other = start_other(at, -1), fifo = MADE(open(at->path, O_RDONLY | O_CLOEXEC));
    get(fifo), close(fifo), reap(other);
}

static void read_terminal(struct place *at) {
    int master = MADE(posix_openpt(O_RDWR | O_NOCTTY | O_CLOEXEC));
    struct place there = {0};
    CHECK(!unlockpt(master) && !ptsname_r(master, there.path, sizeof there.path));
    int slave = MADE(open(there.path, O_RDWR | O_NOCTTY | O_CLOEXEC)), other = start_other(&there, -1);
    get(master), reap(other), close(slave), close(master);
}

static void add_to_counter(struct place *at) { CHECK(!eventfd_write(GIVEN, 5)); }
static void read_counter(struct place *at) {
    eventfd_t count;
    int counter = MADE(eventfd(0, EFD_CLOEXEC)), other = start_other(at, counter);
    CHECK(!eventfd_read(counter, &count) && count == 5), reap(other), close(counter);
}

// Sockets: the act's name says of which kind.

union address { struct sockaddr any; struct sockaddr_in ip; struct sockaddr_un local; };
static int is(const char *name) { return !strcmp(act->name, name); }
static int is_stream(void) { return !is("udp") && !is("datagram"); }

static int socket_for(struct place *at, union address *address) {
    *address = (union address){.local = {AF_UNIX}};
    if (is("tcp") || is("udp")) address->ip = (struct sockaddr_in){AF_INET, at->number, {htonl(INADDR_LOOPBACK)}};
    else strcpy(address->local.sun_path + is("abstract"), at->path);
    return MADE(socket(address->any.sa_family, (is_stream() ? SOCK_STREAM : SOCK_DGRAM) | SOCK_CLOEXEC, 0));
}

static void be_client(struct place *at) {
    union address address;
    int client = socket_for(at, &address);
    CHECK(!connect(client, &address.any, sizeof address.local)), put(client);
}

static void be_server(struct place *at) {
    union address address;
    int server = socket_for(at, &address);
    CHECK(!bind(server, &address.any, sizeof address.local) && !getsockname(server, &address.any, &(socklen_t){sizeof address}));
    CHECK(!is_stream() || !listen(server, 1));
    at->number = address.ip.sin_port;
    int other = start_other(at, -1), from = is_stream() ? MADE(accept4(server, NULL, NULL, SOCK_CLOEXEC)) : server;
    get(from), reap(other), close(server);
    if (is_stream()) close(from);
}

// Files.

static void read_file(struct place *at) {
    int file = MADE(open(at->path, NEW, 0600));
    reap(start_other(at, -1)), get(file), close(file);
}

static void share_offset(struct place *at) {
    int file = MADE(open(at->path, NEW, 0600));
    reap(start_other(at, file)), CHECK(lseek(file, 0, SEEK_CUR) == 1), close(file);
}

static void watch_file(struct place *at) {
    struct inotify_event event;
    int watcher = MADE(inotify_init1(IN_CLOEXEC));
    close(MADE(open(at->path, NEW, 0600))), MADE(inotify_add_watch(watcher, at->path, IN_MODIFY));
    int other = start_other(at, -1);
    CHECK(read(watcher, &event, sizeof event) > 0), reap(other), close(watcher);
}

static void lock(int file, int locks) { CHECK(is("flock") ? !flock(file, locks ? LOCK_EX : LOCK_UN) : !lockf(file, locks ? F_LOCK : F_ULOCK, 0)); }
static void await_lock(struct place *at) { put(GIVEN), lock(MADE(open(at->path, O_RDWR)), 1); }
static void hold_lock(struct place *at) {
    int file = MADE(open(at->path, NEW, 0600)), ends[2];
    lock(file, 1), CHECK(!pipe2(ends, O_CLOEXEC));
    int other = start_other(at, ends[1]);
    get(ends[0]), lock(file, 0), reap(other), close(file), close(ends[0]), close(ends[1]);
}

// Memory and other IPC.

static char *map(int fd) { return mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0); }
static void store(char *memory) { CHECK(memory != MAP_FAILED) && (*memory = 'x'); }
static void load(struct place *at, char *memory, int fd) {
    if (CHECK(memory != MAP_FAILED)) reap(start_other(at, fd)), CHECK(*memory == 'x'), munmap(memory, PAGE);
}

static void load_from(struct place *at, int fd) { CHECK(!ftruncate(fd, PAGE)), load(at, map(fd), fd), close(fd); }
static void store_given(struct place *at) { store(map(GIVEN)); }
static void map_file(struct place *at) { load_from(at, MADE(open(at->path, NEW, 0600))); }
static void map_memfd(struct place *at) { load_from(at, MADE(memfd_create("", MFD_CLOEXEC))); }
static void store_by_name(struct place *at) { store(map(MADE(shm_open(at->name, O_RDWR, 0)))); }
static void map_name(struct place *at) { load_from(at, MADE(shm_open(at->name, NEW, 0600))), CHECK(!shm_unlink(at->name)); }

static void store_in_segment(struct place *at) { store(shmat(at->number, NULL, 0)); }
static void attach_segment(struct place *at) {
    at->number = MADE(shmget(IPC_PRIVATE, PAGE, 0600));
    load(at, shmat(at->number, NULL, 0), -1), CHECK(!shmctl(at->number, IPC_RMID, NULL));
}

static void post(struct place *at) { CHECK(!semop(at->number, &(struct sembuf){.sem_op = 1}, 1)); }
static void await_semaphore(struct place *at) {
    at->number = MADE(semget(IPC_PRIVATE, 1, 0600));
    reap(start_other(at, -1)), CHECK(semctl(at->number, 0, GETVAL) == 1), CHECK(!semctl(at->number, 0, IPC_RMID));
}

static void send_message(struct place *at) { CHECK(!msgsnd(at->number, (long[]){1}, 0, 0)); }
static void await_message(struct place *at) {
    at->number = MADE(msgget(IPC_PRIVATE, 0600));
    reap(start_other(at, -1)), CHECK(!msgrcv(at->number, (long[1]){0}, 0, 0, IPC_NOWAIT)), CHECK(!msgctl(at->number, IPC_RMID, NULL));
}

static void send_to_queue(struct place *at) { CHECK(!mq_send(MADE(mq_open(at->name, O_WRONLY)), "x", 1, 0)); }
static void read_queue(struct place *at) {
    int queue = MADE(mq_open(at->name, NEW | O_NONBLOCK, 0600, &(struct mq_attr){.mq_maxmsg = 1, .mq_msgsize = 1}));
    reap(start_other(at, -1)), CHECK(mq_receive(queue, (char[1]){0}, 1, NULL) == 1), close(queue), CHECK(!mq_unlink(at->name));
}

static const struct act ACTS[] = {
    {"fork", make_child}, {"thread", make_thread}, {"pipe", read_pipe, put_given}, {"pair", read_pair, put_given}, {"fifo", read_fifo, put_by_path},
    {"terminal", read_terminal, put_by_path}, {"counter", read_counter, add_to_counter}, {"tcp", be_server, be_client}, {"udp", be_server, be_client},
    {"unix", be_server, be_client}, {"abstract", be_server, be_client}, {"datagram", be_server, be_client}, {"file", read_file, put_by_path},
    {"offset", share_offset, put_given}, {"watch", watch_file, put_by_path}, {"lockf", hold_lock, await_lock}, {"flock", hold_lock, await_lock},
    {"mapping", map_file, store_given}, {"memfd", map_memfd, store_given}, {"shm", map_name, store_by_name}, {"segment", attach_segment, store_in_segment},
    {"semaphore", await_semaphore, post}, {"message", await_message, send_message}, {"queue", read_queue, send_to_queue}};
enum { ACTS_COUNT = sizeof ACTS / sizeof *ACTS };

static const struct act *act_named(const char *name) {
    for (int at = 0; at < ACTS_COUNT; at++)
        if (!strcmp(ACTS[at].name, name)) return &ACTS[at];
    printf("%s: no such act\n", name), exit(2);
}

static long now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

// A burst of acts for each byte at the gate.
static void *work(void *it) {
    static _Atomic int acts;
    for (char byte; read(gate, &byte, 1) == 1; put(beat))
        for (long end = now_us() + BURST_US, count = 0; !count++ || now_us() < end;) {
            struct place at = {0};
            sprintf(at.path, "/tmp/nap%d.%d", getpid(), acts++), at.name = strrchr(at.path, '/');
            act->own(&at), unlink(at.path);
        }
    return it;
}

static void bark(int signal) { complain(awaited, signal), kill(-worker, SIGKILL), _exit(1); }

static void oversee(int threads, int rounds, long nap_us) {
    int gates[2], beats[2], status;
    CHECK(!pipe2(gates, O_CLOEXEC) && !pipe2(beats, O_CLOEXEC));
    if (!(worker = MADE(fork()))) {
        pthread_t second;
        setpgid(0, 0), gate = gates[0], beat = beats[1], close(gates[1]);
        if (threads > 1) CHECK(!pthread_create(&second, NULL, work, NULL));
        work(NULL), _exit(threads > 1 && pthread_join(second, NULL));
    }
    setpgid(worker, worker), signal(SIGALRM, bark), close(beats[1]);
    while (rounds--) {
        pid_t whom = rand() % 2 ? worker : -worker;
        for (int left = threads; left--;) put(gates[1]);
        usleep(rand() % BURST_US), awaited = "no stop", alarm(PATIENCE_S);
        CHECK(!kill(whom, rand() % 2 ? SIGSTOP : SIGTSTP) && waitpid(worker, &status, WUNTRACED) == worker && WIFSTOPPED(status));
        alarm(0), usleep(nap_us), awaited = "it does not go on", alarm(PATIENCE_S), CHECK(!kill(whom, SIGCONT));
        for (int left = threads; left--;) get(beats[0]);
    }
    awaited = "no end", close(gates[1]), reap(worker);
}

int main(int argc, char **argv) {
    if (argc < 5) return 2;
    if (!strcmp(argv[1], "other")) {
        struct place at = {.number = atol(argv[4])};
        at.name = strrchr(strcpy(at.path, argv[3]), '/'), act = act_named(argv[2]);
        return act->other(&at), 0;
    }
    long workers = atol(argv[2]), nap_us = atol(argv[4]) * 1000, kinds = argc > 5 ? argc - 5 : ACTS_COUNT;
    act = ACTS, CHECK(readlink("/proc/self/exe", self, sizeof self - 1) > 0), signal(SIGTSTP, SIG_DFL);
    for (long at = 0; at < workers; at++) {
        act = argc > 5 ? act_named(argv[5 + at % kinds]) : &ACTS[at % kinds];
        // One after the other, so that few run at a time.
        if (!MADE(fork())) srand(atoi(argv[1]) + at), usleep(nap_us * at / workers), oversee(1 + at / kinds % 2, atoi(argv[3]), nap_us), _exit(0);
    }
    while (workers--) wait(NULL);
}
