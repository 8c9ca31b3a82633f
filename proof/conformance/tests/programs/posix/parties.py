"""Cases by function of POSIX or Linux, between this program and parties: children that evaluate what they are told.

    posix.py PLACING DUNIX CASE...

PLACING says where parties run, and is checked: `host` (no fabric), `together` (on this program's node), `started` (executed on another
one) or `moved` (executed here, then moved by the command DUNIX). A file of cases follows this text.
"""
import ctypes, errno, fcntl, os, resource, select, struct, sys, termios, time
from _socket import *
from _thread import get_native_id, start_new_thread
from signal import *

LIBC = ctypes.CDLL(None, use_errno=True)
CASES, PARTIES = {}, []
# How long anything is waited for that has to come.
WAIT = 10
# Signals that everybody takes by `caught`.
HELD = {SIGUSR1, SIGHUP, SIGINT, SIGCHLD, SIGCONT, SIGIO, SIGURG, SIGPIPE, SIGWINCH, SIGRTMIN}
NODES = ("n1", "n2", "n3")


def case(function):
    CASES[function.__name__] = function


def say(what, *found):
    print(f"{CASE}, {what}:", *found, flush=True)


def tried(call, *arguments):
    """What a call returns, or the name of its error."""
    try:
        return call(*arguments)
    except OSError as error:
        return errno.errorcode.get(error.errno, repr(error))


def c(name, *arguments):
    """The same for a function of the C library."""
    result = getattr(LIBC, name)(*arguments)
    return errno.errorcode[ctypes.get_errno()] if result == -1 else result


def caught(number, wait=WAIT):
    """Code, process, user and status or value of a signal that comes."""
    info = sigtimedwait([number], wait)
    return info and (info.si_code, info.si_pid, info.si_uid, info.si_status)


def ready(fd, events=select.POLLIN, wait=WAIT):
    poller = select.poll()
    poller.register(fd, events)
    return sum(found for _, found in poller.poll(wait * 1000))


def become(real, effective=None):
    """Takes users, as a program has them that is set-uid if they differ."""
    effective = real if effective is None else effective
    os.setgroups([]), os.setresgid(real, real, real), os.setresuid(real, effective, effective)
    c("prctl", 4, int(real == effective))  # PR_SET_DUMPABLE


def node_of(pid):
    with open(f"/proc/{pid}/status") as status:
        return status.read().partition("Node:")[2].strip()


def dunix(*words):
    """The status of a command, which says nothing."""
    quiet = [(os.POSIX_SPAWN_OPEN, fd, "/dev/null", os.O_WRONLY, 0) for fd in (1, 2)]
    return os.waitpid(os.posix_spawn(DUNIX, [DUNIX, *map(str, words)], os.environ, file_actions=quiet), 0)[1] >> 8


class Party:
    """A child that has these descriptors, on another node than this program and those `beside` if that is the placing.

    `stays`: with these descriptors no program starts elsewhere, so it is moved in any case."""

    def __init__(self, *fds, beside=(), stays=False, **attributes):
        self.fds = [fd if isinstance(fd, int) else fd.fileno() for fd in fds]
        taken = {node_of(pid) for pid in (os.getpid(), *(party.pid for party in beside))}
        self.start(attributes)
        # Programs start on the nodes in turn.
        for _ in range(2 * len(NODES)):
            if PLACING == "started" and not stays and node_of(self.pid) in taken:
                self.end(), self.start(attributes)
        if PLACING == "moved" or stays:
            self.leave(*beside)
        assert (node_of(self.pid) not in taken) == (PLACING in ("started", "moved")), "it is not where it should be"
        caught(SIGCHLD, 0)

    def start(self, attributes):
        (hears, self.asks), (answers, says) = os.pipe(), os.pipe()
        given = [(os.POSIX_SPAWN_DUP2, *pair) for pair in [(hears, 0), (says, 1), *zip(self.fds, self.fds)]]
        words = [sys.executable, "-IS", sys.argv[0], PLACING, DUNIX]
        self.pid = os.posix_spawn(sys.executable, words, os.environ, file_actions=given, **attributes)
        os.close(hears), os.close(says)
        self.answers = open(answers)
        PARTIES.append(self)
        self("None")

    def leave(self, *others):
        """Goes away from this program and other parties, if one of them is at its node."""
        taken = {node_of(pid) for pid in (os.getpid(), *(party.pid for party in others))}
        if PLACING in ("started", "moved") and node_of(self.pid) in taken:
            assert dunix("move", self.pid, min(set(NODES) - taken)) == 0 and node_of(self.pid) not in taken
        return self

    def tell(self, expression):
        os.write(self.asks, expression.encode() + b"\n")

    def hear(self):
        return eval(self.answers.readline() or "'ended'")

    def __call__(self, expression):
        self.tell(expression)
        return self.hear()

    def end(self):
        PARTIES.remove(self)
        tried(os.kill, self.pid, SIGKILL), tried(os.waitpid, self.pid, 0)
        os.close(self.asks), self.answers.close()


def named(found, **pids):
    """What was found, with names in the place of PIDs."""
    names = {pid: name for name, pid in {"me": os.getpid(), **pids}.items()}
    return found and (found[0], names.get(found[1], found[1]), *found[2:])


def main():
    global PLACING, DUNIX, CASE
    _, PLACING, DUNIX, *cases = sys.argv
    pthread_sigmask(SIG_BLOCK, HELD)
    signal(SIGPIPE, SIG_DFL)
    while not cases and (line := sys.stdin.readline()):
        print(repr(tried(eval, line, globals())), flush=True)
    for CASE in CASES if cases == ["all"] else cases:
        CASES[CASE]()
        while PARTIES:
            PARTIES[-1].end()
        while sigtimedwait(HELD, 0):
            pass
