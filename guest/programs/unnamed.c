// SIGSTOP finds a parent within fork(2), its child made already: `unnamed ROUNDS`. If the group was meant the child stops too, else it goes on.
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

// Page tables that take a while to copy.
enum { BALLAST = 32 << 20, PATIENCE_MS = 10000 };
static volatile struct { int child, may_end, has_ended; } *told;

static char state_of(int pid) {
    char text[32], state = 0;
    sprintf(text, "/proc/%d/stat", pid);
    FILE *stat = fopen(text, "r");
    if (stat) (void)!fscanf(stat, "%*d %*s %c", &state), fclose(stat);
    return state;
}

static void be_parent(int ready) {
    setpgid(0, 0), (void)!write(ready, "", 1);
    if (fork()) wait(NULL), _exit(0);
    for (told->child = getpid(); !told->may_end;) usleep(1000);
    told->has_ended = getpgid(getppid()) > 0, _exit(0);
}

int main(int argc, char **argv) {
    told = mmap(NULL, sizeof *told, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    char *ballast = mmap(NULL, BALLAST, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0), byte;
    madvise(ballast, BALLAST, MADV_NOHUGEPAGE), memset(ballast, 1, BALLAST);
    for (int round = 0; round < atoi(argv[1]); round++) {
        int ready[2], is_for_group = round % 2, left = PATIENCE_MS;
        told->child = told->may_end = told->has_ended = 0, (void)!pipe(ready);
        pid_t parent = fork();
        if (!parent) be_parent(ready[1]);
        (void)!read(ready[0], &byte, 1), usleep(rand() % 1500);
        kill(is_for_group ? -parent : parent, SIGSTOP), waitpid(parent, NULL, WUNTRACED);
        // One that has not run by then is not judged.
        usleep(5000);
        if (told->child && is_for_group) {
            while (state_of(told->child) != 'T' && --left) usleep(1000);
        } else if (told->child) {
            for (told->may_end = 1; !told->has_ended && --left;) usleep(1000);
        }
        told->may_end = 1, kill(-parent, SIGCONT), waitpid(parent, NULL, 0), close(ready[0]), close(ready[1]);
        if (!left) return printf("%d: the child does not %s\n", round, is_for_group ? "stop" : "go on"), 1;
    }
}
