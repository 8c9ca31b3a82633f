// lies SEED ROUNDS: children that ring the doorbell by themselves, with any operation, numbers that mean nothing and pointers to anything.
// Each is ended after a moment, wherever it waits. Prints how many calls were answered, and how many of them refused.
#define _GNU_SOURCE
#include "gadget.h"
#include <fcntl.h>
#include <netinet/in.h>
#include <signal.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

enum { OPERATIONS = 77, CALLS = 60, WORDS = 1024, PATIENCE_US = 100000 };
// Of doorbell.rs: these signal whom they are told to, as anybody may.
enum { OP_KILL = 10, OP_TGKILL = 11 };

static uint64_t state, words[WORDS];

static uint64_t below(uint64_t end) {
    state = state * 6364136223846793005 + 1442695040888963407;
    return (state >> 20) % end;
}

static uint64_t anything(void) {
    static const uint64_t edges[] = {-1, INT32_MAX, UINT32_MAX, INT64_MAX, INT64_MIN, 1ul << 32, 4096, 65536, SHIM_TEXT};
    switch (below(8)) {
    case 0: return 0;
    case 1: return edges[below(sizeof edges / sizeof *edges)];
    case 2: return below(2) ? (uint64_t)getpid() : (uint64_t)"/tmp";
    case 3: return below(200);
    case 4: case 5: return below(10);
    default: return (uint64_t)&words[below(WORDS)];
    }
}

static void lie(int report) {
    int ends[2];
    pipe(ends);
    socketpair(AF_UNIX, SOCK_STREAM, 0, ends);
    socket(AF_INET, below(2) ? SOCK_STREAM : SOCK_DGRAM, 0);
    open("/etc/passwd", O_RDONLY);
    setitimer(ITIMER_REAL, &(struct itimerval){.it_value.tv_usec = PATIENCE_US}, 0);
    for (int left = CALLS; left > 0; left--) {
        for (int at = 0; at < WORDS; at++) words[at] = below(3) ? anything() : below(10) | below(10) << 32;
        long operation = below(OPERATIONS), whom = anything();
        // There are no such: who asks for one is killed, and tells no further lies.
        if (operation == 39 || operation == 48 || operation == 49) continue;
        if (operation == OP_KILL || operation == OP_TGKILL) whom = getpid();
        long result = call(DOORBELL, operation, whom, anything(), anything(), anything(), anything());
        write(report, result < 0 ? "r" : "a", 1);
    }
    _exit(0);
}

int main(int argc, char **argv) {
    find_gadget();
    if (argc != 3 || !gadget) return 2;
    long answered = 0, refused = 0;
    for (int round = 0; round < atoi(argv[2]); round++) {
        int report[2];
        pipe(report);
        state = atol(argv[1]) * 1000003 + round;
        pid_t child = fork();
        if (child < 0) return perror("fork"), 1;
        if (child == 0) {
            // No lie is to reach what counts them, nor its caller.
            setsid();
            dup2(report[1], 300);
            close_range(0, 299, 0);
            for (int fd = 0; fd < 3; fd++) open("/dev/null", O_RDWR);
            lie(300);
        }
        close(report[1]);
        int status;
        // It may have asked to be traced.
        do {
            if (waitpid(child, &status, WUNTRACED) != child) return perror("waitpid"), 1;
        } while (WIFSTOPPED(status) && kill(child, SIGKILL) == 0);
        for (char word; read(report[0], &word, 1) == 1; answered++) refused += word == 'r';
        close(report[0]);
    }
    printf("%ld answered, %ld refused\n", answered, refused);
}
