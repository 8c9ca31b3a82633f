// Signals whose frame has no room, or cannot be resumed: each is a SIGSEGV (sigaltstack(2), sigreturn(2)). Prints how children end.
#define _GNU_SOURCE
#include <signal.h>
#include <stdio.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <ucontext.h>
#include <unistd.h>

enum { STACK_BYTES = 65536, USER32_CS = 0x23 };

static void nothing(int number) {}
static void again(int number) { raise(number); }
static void spoil(int number, siginfo_t *info, ucontext_t *context) { context->uc_mcontext.fpregs->mxcsr = -1; }
static void tell_code(int number, siginfo_t *info, ucontext_t *context) { _exit(context->uc_mcontext.gregs[REG_CSGSFS] & 0xff); }

static void handle(int number, void *handler, int flags) {
    struct sigaction action = {.sa_sigaction = handler, .sa_flags = flags | SA_SIGINFO};
    if (flags & SA_ONSTACK) sigaddset(&action.sa_mask, SIGILL);
    sigaction(number, &action, 0);
}

static void handle_on(int protection, int number, void *handler) {
    sigaltstack(&(stack_t){mmap(0, STACK_BYTES, protection, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0), 0, STACK_BYTES}, 0);
    handle(number, handler, SA_ONSTACK);
}

static void soon(void) { setitimer(ITIMER_REAL, &(struct itimerval){.it_value.tv_usec = 1000}, 0); }

static void no_stack(void) { handle_on(PROT_NONE, SIGUSR1, nothing), raise(SIGUSR1); }
static void in_a_wait(void) { handle_on(PROT_NONE, SIGALRM, nothing), soon(), sleep(1); }
static void ignored(void) { signal(SIGSEGV, SIG_IGN), no_stack(); }
static void nested(void) { setrlimit(RLIMIT_STACK, &(struct rlimit){1 << 20, 1 << 20}), handle(SIGUSR1, again, SA_NODEFER), raise(SIGUSR1); }
static void spoiled(void) { handle(SIGUSR1, spoil, 0), raise(SIGUSR1); }
static void no_frame(void) { __asm__ volatile("mov %%rsp, %%rbx; mov $8, %%esp; mov $15, %%eax; syscall; mov %%rbx, %%rsp" ::: "rax", "rbx", "rcx", "r11"); }

// Its mask is afterwards what it was.
static void caught(void) {
    sigset_t none, mask;
    sigemptyset(&none), sigemptyset(&mask), sigaddset(&mask, SIGUSR1), sigprocmask(SIG_SETMASK, &mask, 0);
    signal(SIGSEGV, nothing), no_stack(), sigsuspend(&none), sigprocmask(SIG_SETMASK, 0, &mask);
    _exit(sigismember(&mask, SIGUSR1) + 2 * sigismember(&mask, SIGILL));
}

// A handler is code of 64 bits, whatever it interrupts.
static void in_32_bits(void) {
    unsigned short *loop = mmap(0, 4096, PROT_READ | PROT_WRITE | PROT_EXEC, MAP_32BIT | MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    *loop = 0xfeeb;
    handle_on(PROT_READ | PROT_WRITE, SIGVTALRM, tell_code);
    setitimer(ITIMER_VIRTUAL, &(struct itimerval){.it_value.tv_usec = 20000}, 0);
    __asm__ volatile("push %0; push %1; lretq" ::"i"(USER32_CS), "r"(loop));
}

#define SHOW(child) show(#child, child)
static void show(const char *name, void (*child)(void)) {
    int status = 0;
    if (fork() == 0) child(), _exit(0);
    wait(&status);
    printf("%s %s %d\n", name, WIFSIGNALED(status) ? "signal" : "status", WIFSIGNALED(status) ? WTERMSIG(status) : WEXITSTATUS(status));
}

int main(void) {
    setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
    SHOW(no_stack), SHOW(in_a_wait), SHOW(ignored), SHOW(nested), SHOW(spoiled), SHOW(no_frame), SHOW(caught), SHOW(in_32_bits);
}
