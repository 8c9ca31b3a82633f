// Children that are made, by fork(2) and by posix_spawn(3), while other threads duplicate a listener and close the duplicates.
// A child has such a duplicate wholly or not at all: else its number is free for a file. Tells what was wrong.
//
// churned ROUNDS
#define _GNU_SOURCE
#include <fcntl.h>
#include <netinet/in.h>
#include <pthread.h>
#include <spawn.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

enum { THREADS = 2, CHILDREN = 6, LISTENER = 40, MOVES_US = 150000 };
static struct sockaddr_in address = {.sin_family = AF_INET};
static volatile bool stopping;

static void *churns(void *nothing) {
    while (!stopping) close(fcntl(LISTENER, F_DUPFD_CLOEXEC, 0));
    return nothing;
}

// Whether files that get the lowest numbers are what they were some moves later.
static bool keeps_files(void) {
    int files[THREADS];
    for (int i = 0; i < THREADS; i++) files[i] = open("/dev/zero", O_RDONLY);
    usleep(MOVES_US);
    struct stat status;
    for (int i = 0; i < THREADS; i++)
        if (fstat(files[i], &status) || !S_ISCHR(status.st_mode)) return false;
    return true;
}

static bool keeps_listener(void) {
    struct sockaddr_in name;
    return !getsockname(LISTENER, (void *)&name, &(socklen_t){sizeof name}) && name.sin_port == address.sin_port;
}

int main(int count, char **arguments) {
    if (count != 2) return 2;
    if (!strcmp(arguments[1], "child")) return !keeps_files();
    int made = socket(AF_INET, SOCK_STREAM, 0), wrong = 0;
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    if (dup3(made, LISTENER, O_CLOEXEC) < 0 || close(made)) return 2;
    if (bind(LISTENER, (void *)&address, sizeof address) || listen(LISTENER, 5)) return 2;
    if (getsockname(LISTENER, (void *)&address, &(socklen_t){sizeof address})) return 2;
    for (int round = atoi(arguments[1]); round > 0; round--) {
        pthread_t threads[THREADS];
        stopping = false;
        for (int i = 0; i < THREADS; i++)
            if (pthread_create(&threads[i], 0, churns, 0)) return 2;
        pid_t children[CHILDREN];
        for (int i = 0; i < CHILDREN; i += 2) {
            if ((children[i] = fork()) == 0) _exit(!keeps_files() + 2 * !keeps_listener());
            if (posix_spawn(&children[i + 1], arguments[0], 0, 0, (char *[]){arguments[0], "child", 0}, environ)) return 2;
        }
        stopping = true;
        for (int i = 0; i < THREADS; i++) pthread_join(threads[i], 0);
        for (int i = 0, ended; i < CHILDREN; i++) {
            if (waitpid(children[i], &ended, 0) < 0) return 2;
            if (ended) wrong++, printf("a child of %s: status %#x\n", i % 2 ? "posix_spawn" : "fork", ended), fflush(stdout);
        }
    }
    printf("%d children were wrong\n", wrong);
    return wrong != 0;
}
