// What only a connection of TCP can answer, asked again and again by several threads while signals come. Each connection
// is one process's alone and lasts for a move or two, so that some call is under way when its bytes begin or cease to be
// relayed. Tells what was wrong.
//
// connected MS
#define _GNU_SOURCE
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { THREADS = 3, CONNECTION_MS = 100 };
static struct sockaddr_in server = {.sin_family = AF_INET};
static int client;
static volatile bool stopping;
static long wrong;

static bool own_name(void) {
    struct sockaddr_in name;
    return !getsockname(client, (void *)&name, &(socklen_t){sizeof name}) && name.sin_family == AF_INET;
}
static bool peer_name(void) {
    struct sockaddr_in name;
    return !getpeername(client, (void *)&name, &(socklen_t){sizeof name}) && name.sin_port == server.sin_port;
}
static bool family(void) {
    int found;
    return !getsockopt(client, SOL_SOCKET, SO_DOMAIN, &found, &(socklen_t){sizeof found}) && found == AF_INET;
}
static bool no_delay(void) { return !setsockopt(client, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)); }
static bool connects(void) { return connect(client, (void *)&server, sizeof server) && errno == EISCONN; }
static bool sends(void) { return !sendto(client, "", 0, 0, (void *)&server, sizeof server); }

static const struct { const char *name; bool (*is_right)(void); } questions[] = {
    {"getsockname", own_name}, {"getpeername", peer_name}, {"SO_DOMAIN", family},
    {"TCP_NODELAY", no_delay}, {"connect", connects}, {"sendto", sends},
};

static void *asks(void *nothing) {
    for (unsigned turn = 0; !stopping; turn = (turn + 1) % (sizeof questions / sizeof *questions)) {
        errno = 0;
        if (!questions[turn].is_right() && __sync_fetch_and_add(&wrong, 1) < 20)
            printf("%s: %s\n", questions[turn].name, errno ? strerror(errno) : "another answer");
    }
    return nothing;
}

static void on_alarm(int number) { (void)number; }

int main(int count, char **arguments) {
    int rounds = (count > 1 ? atoi(arguments[1]) : 1000) / CONNECTION_MS, listener = socket(AF_INET, SOCK_STREAM, 0);
    server.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    if (bind(listener, (void *)&server, sizeof server) || listen(listener, 5)) return 2;
    if (getsockname(listener, (void *)&server, &(socklen_t){sizeof server})) return 2;
    if (fork() == 0) {
        for (int round = 0; round < rounds; round++) {
            int end = accept(listener, 0, 0);
            if (read(end, &(char){0}, 1) || close(end)) _exit(2);
        }
        _exit(0);
    }
    close(listener);
    // No question waits, so no signal interrupts one. The first thread does wait, and takes none.
    sigset_t alarms;
    sigemptyset(&alarms), sigaddset(&alarms, SIGALRM), sigprocmask(SIG_BLOCK, &alarms, 0);
    sigaction(SIGALRM, &(struct sigaction){.sa_handler = on_alarm}, 0);
    setitimer(ITIMER_REAL, &(struct itimerval){{0, 3000}, {0, 3000}}, 0);
    pthread_attr_t hearing;
    sigemptyset(&alarms), pthread_attr_init(&hearing), pthread_attr_setsigmask_np(&hearing, &alarms);
    for (int round = 0; round < rounds; round++) {
        client = socket(AF_INET, SOCK_STREAM, 0), stopping = false;
        if (connect(client, (void *)&server, sizeof server)) return 2;
        pthread_t threads[THREADS];
        for (int i = 0; i < THREADS; i++)
            if (pthread_create(&threads[i], &hearing, asks, 0)) return 2;
        usleep(CONNECTION_MS * 1000), stopping = true;
        for (int i = 0; i < THREADS; i++) pthread_join(threads[i], 0);
        close(client);
    }
    int ended;
    printf("%ld answers were wrong\n", wrong);
    return wait(&ended) < 0 || ended || wrong;
}
