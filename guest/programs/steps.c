// Goes through calls step by step, by the processor's trap flag and a handler of its own, before their sites are hot and after.
#define _GNU_SOURCE
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <ucontext.h>
#include <unistd.h>

enum { ROUNDS = 10, STEPS_MAX = 20 };

long loaded(long), followed(long, long);
extern char stepped_end[];
#define STEPPED(name, call) #name ": pushf; orl $0x100, (%rsp); popf\n" call "\npushf; andl $~0x100, (%rsp); popf; ret\n"
__asm__(".text\n" STEPPED(loaded, "nop; nop; nop; mov $3, %eax; syscall") STEPPED(followed, "mov %rsi, %rax; syscall; cmp $-4096, %rax") "stepped_end:");

static volatile int steps, strays;

static void on_step(int number, siginfo_t *info, void *context) {
    char *at = (char *)((ucontext_t *)context)->uc_mcontext.gregs[REG_RIP];
    strays += at < (char *)loaded || at >= stepped_end;
    if (++steps > STEPS_MAX) _exit(1);
}

static int is_stepped(int is_right) {
    int counted = steps;
    steps = 0;
    return is_right && counted > 0;
}

int main(void) {
    sigaction(SIGTRAP, &(struct sigaction){.sa_sigaction = on_step, .sa_flags = SA_SIGINFO}, 0);
    int right = 0;
    for (int round = 0; round < ROUNDS; round++) {
        right += is_stepped(loaded(-1) == -EBADF);
        right += is_stepped(followed(-1, SYS_read) == -EBADF);
        right += is_stepped(followed(0, SYS_getpid) == getpid());
        right += is_stepped(followed(-1, SYS_listen) == -EBADF);
    }
    printf("%d right, %d elsewhere\n", right, strays);
}
