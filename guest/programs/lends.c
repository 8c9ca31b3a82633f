/* A debugger calls a function of a process that waits, which goes on waiting afterwards. */
#include "asleep.h"
#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/ptrace.h>
#include <sys/user.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>
static volatile struct { double half; int is_calling; } *shared;
/* A process may sleep on its way to the call that is meant, too. */
#define ANNOUNCED(call) (shared->is_calling = 1, call)
static int ends[2];
static char folder[4096];
/* With a call that traps. */
static double half(double x) { return getcwd(folder, sizeof folder), shared->half = x / 2; }
static long waits(int how) {
    char c = 0;
    int status;
    struct timespec span = {0, 400000000};
    struct pollfd one = {ends[0], POLLIN};
    switch (how) {
    case 0:
        do status = ANNOUNCED(nanosleep(&span, 0));
        while (!status && !shared->half);
        return status;
    case 1: return ANNOUNCED(read(ends[0], &c, 1)) * 1000 + c;
    case 2:
        if (!fork()) read(ends[0], &c, 1), _exit(7);
        return (ANNOUNCED(wait(&status)) > 0) * 1000 + WEXITSTATUS(status);
    case 3: return ANNOUNCED(poll(&one, 1, 60000)) * 1000 + one.revents;
    case 4: return ANNOUNCED(poll(&one, 1, -1)) * 1000 + one.revents;
    case 5:
        for (int i = 0; i < 20; i++) read(ends[0], &c, 0);
        return waits(1);
    case 6:
        for (int i = 0; i < 20; i++) poll(&one, 1, 0);
        return waits(3);
    case 7:
        for (int i = 0; i < 20; i++) nanosleep(&(struct timespec){-1, 0}, 0);
        return waits(0);
    }
    return -1;
}
int main(void) {
    setbuf(stdout, 0);
    shared = mmap(0, 4096, 3, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    for (int how = 0; how < 8; how++) {
        pipe(ends);
        shared->half = shared->is_calling = 0;
        pid_t child = fork();
        if (!child) _exit(waits(how) % 251);
        while (!shared->is_calling) usleep(1000);
        until_asleep(child);
        int status;
        struct user_regs_struct before, regs;
        struct user_fpregs_struct fp_before, fp;
        double x = how + 5;
        int said = ptrace(PTRACE_SEIZE, child, 0, 0) || ptrace(PTRACE_INTERRUPT, child, 0, 0);
        waitpid(child, &status, 0);
        said |= ptrace(PTRACE_GETREGS, child, 0, &before) || ptrace(PTRACE_GETFPREGS, child, 0, &fp_before);
        regs = before, fp = fp_before;
        memcpy(fp.xmm_space, &x, 8);
        regs.rsp = ((regs.rsp - 1024) & ~15ul) - 8;
        regs.rip = (long)half, regs.orig_rax = -1, regs.rax = 0;
        long back = 0x10;
        said |= ptrace(PTRACE_POKEDATA, child, regs.rsp, back) != 0;
        errno = 0;
        long set = ptrace(PTRACE_SETREGS, child, 0, &regs) | ptrace(PTRACE_SETFPREGS, child, 0, &fp);
        int error = errno;
        ptrace(PTRACE_CONT, child, 0, 0);
        waitpid(child, &status, 0);
        printf("%d: %d %ld %s stopped by %d, half is %.1f", how, said, set, strerror(error), WSTOPSIG(status), shared->half);
        ptrace(PTRACE_GETREGS, child, 0, &regs);
        printf(", at %llx", regs.rip);
        ptrace(PTRACE_SETREGS, child, 0, &before);
        ptrace(PTRACE_SETFPREGS, child, 0, &fp_before);
        ptrace(PTRACE_DETACH, child, 0, 0);
        until_asleep(child);
        if (how) write(ends[1], "A", 1);
        waitpid(child, &status, 0);
        printf(", ends with %d %x\n", WEXITSTATUS(status), status & 0x7f);
        close(ends[0]), close(ends[1]);
    }
}
