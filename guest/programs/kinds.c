/* clone(2) and clone3(2): children of all kinds. Prints what natively is always the same. */
#define _GNU_SOURCE
#include <errno.h>
#include <linux/sched.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

static volatile int parent_word, child_word;
static int parent;

static int look(void *about) {
	(void)about;
	_exit(parent_word == getpid() ? 21 : 22);
}

static int sibling(void *about) {
	(void)about;
	_exit(getppid() == parent ? 23 : 24);
}

static int ended(int pid) {
	int status = 0, found = waitpid(pid, &status, __WALL);
	return found == pid && WIFEXITED(status) ? WEXITSTATUS(status) : -errno;
}

static long clone3_of(struct clone_args *args, size_t bytes) { return syscall(SYS_clone3, args, bytes); }

static void refused(const char *what, struct clone_args *args, size_t bytes) {
	long made = clone3_of(args, bytes);
	printf(", %s %ld %s", what, made, strerror(errno));
}

static void handler(int number) { (void)number; }

int main(void) {
	char *stack = malloc(1 << 16), *top = stack + (1 << 16);
	/* The number is there before the child runs that shares memory. */
	int pid = clone(look, top, CLONE_VM | CLONE_PARENT_SETTID | SIGCHLD, NULL, (void *)&parent_word);
	printf("seen by the child: %d\n", ended(pid));

	/* A sibling is waited for by the parent of its maker, which has none. */
	parent = getpid();
	int words[2];
	if (pipe(words))
		return 1;
	int maker = fork();
	if (!maker) {
		int made = clone(sibling, top, CLONE_PARENT | SIGCHLD, NULL);
		if (write(words[1], &made, sizeof made) != sizeof made)
			_exit(1);
		_exit(waitpid(-1, NULL, 0) == -1 && errno == ECHILD ? 25 : 26);
	}
	int made = 0;
	if (read(words[0], &made, sizeof made) != sizeof made)
		return 1;
	printf("maker %d, sibling %d\n", ended(maker), ended(made));

	/* clone3: a child, its descriptor, its number at both. */
	int pidfd = -1;
	struct clone_args args = {
		.flags = CLONE_PIDFD | CLONE_PARENT_SETTID | CLONE_CHILD_SETTID,
		.pidfd = (uintptr_t)&pidfd,
		.parent_tid = (uintptr_t)&parent_word,
		.child_tid = (uintptr_t)&child_word,
		.exit_signal = SIGCHLD,
	};
	pid = clone3_of(&args, sizeof args);
	if (!pid)
		_exit(child_word == getpid() ? 27 : 28);
	struct pollfd end = {.fd = pidfd, .events = POLLIN};
	printf("poll %d, number %d", poll(&end, 1, 5000), parent_word == pid);
	printf(", ended %d\n", ended(pid));

	/* Handlers go, what is ignored stays. */
	signal(SIGUSR1, handler);
	signal(SIGUSR2, SIG_IGN);
	memset(&args, 0, sizeof args);
	args.flags = 1ull << 32; /* CLONE_CLEAR_SIGHAND */
	args.exit_signal = SIGCHLD;
	pid = clone3_of(&args, 64);
	if (!pid) {
		struct sigaction one, two;
		sigaction(SIGUSR1, NULL, &one);
		sigaction(SIGUSR2, NULL, &two);
		_exit(one.sa_handler == SIG_DFL && two.sa_handler == SIG_IGN ? 29 : 30);
	}
	printf("handlers %d\n", ended(pid));

	/* What is wrong. */
	struct {
		struct clone_args args;
		uint64_t more[2];
	} longer;
	memset(&longer, 0, sizeof longer);
	longer.args.exit_signal = SIGCHLD;
	pid = clone3_of(&longer.args, sizeof longer);
	if (!pid)
		_exit(31);
	printf("longer %d", ended(pid));
	longer.more[1] = 1;
	refused("unknown", &longer.args, sizeof longer);
	refused("short", &args, 56);
	args.exit_signal = 65;
	refused("signal", &args, sizeof args);
	args.exit_signal = SIGCHLD;
	args.flags = 1ull << 63;
	refused("flag", &args, sizeof args);
	args.flags = 0;
	args.stack = (uintptr_t)stack;
	refused("stack", &args, sizeof args);
	puts("");
	return 0;
}
