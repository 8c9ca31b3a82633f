/* waitpid(2) with handlers that do not restart it. */
#include <errno.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <sys/ptrace.h>
#include <sys/wait.h>
#include <unistd.h>

static volatile int handled;

static void handler(int number) {
	(void)number;
	handled++;
}

int main(void) {
	struct sigaction action = {.sa_handler = handler};
	sigaction(SIGCHLD, &action, NULL);
	sigaction(SIGUSR1, &action, NULL);
	int interrupted = 0;
	for (int turn = 0; turn < 100; turn++) {
		int status, child = fork();
		if (!child) {
			usleep(turn % 4 * 500);
			_exit(0);
		}
		while (waitpid(child, &status, 0) < 0)
			interrupted += errno == EINTR;
	}
	printf("interrupted %d, handled %d\n", interrupted, handled);

	/* The signal has come when the child is found, also to who has not slept. */
	int late = 0;
	for (int turn = 0; turn < 100; turn++) {
		int before = handled, child = fork();
		if (!child)
			_exit(0);
		while (!waitpid(child, NULL, WNOHANG))
			sched_yield();
		late += handled == before;
	}
	printf("late %d\n", late);

	int enough[2];
	pipe(enough);
	int child = fork();
	if (!child) {
		/* The first may come before the call. */
		while (poll(&(struct pollfd){enough[0], POLLIN}, 1, 50) == 0)
			kill(getppid(), SIGUSR1);
		_exit(0);
	}
	int first = waitpid(child, NULL, 0), why = errno;
	signal(SIGUSR1, SIG_IGN);
	write(enough[1], "", 1);
	printf("%d %d, then %d\n", first, why == EINTR, waitpid(child, NULL, 0) == child);

	/* One that has stopped is traced as soon as it is attached to. */
	child = fork();
	if (!child) {
		raise(SIGSTOP);
		_exit(0);
	}
	int status = 0;
	waitpid(child, &status, WUNTRACED);
	long attached = ptrace(PTRACE_ATTACH, child, NULL, NULL);
	errno = 0;
	ptrace(PTRACE_PEEKUSER, child, NULL, NULL);
	printf("attached %ld, asked %d\n", attached, errno);
	kill(child, SIGKILL);
	while (waitpid(child, &status, 0) == child && !WIFSIGNALED(status))
		;
	printf("ended by %d\n", WTERMSIG(status));
	return 0;
}
