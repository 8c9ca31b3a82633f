"""A process of a walk: it evaluates the steps that it is sent, and answers with what came of each. `walker.py PORT GUIDE`"""
# Steps use all of these.
import fcntl, os, select, signal, struct, sys
from steps.descriptors import *
from steps.linux import *
from steps.memory import *
from steps.processes import *
from steps.sockets import *

# These stay pending until a step takes them.
HELD = signal.SIGUSR1, signal.SIGCHLD, signal.SIGRTMIN
SURVEYED = {}


def survey(what):
    """What `mappings`, `contents`, `descriptors` or `settings` tells otherwise than at the last time."""
    before, now = SURVEYED.get(what, {}), dict(what())
    SURVEYED[what] = now
    return {name: now.get(name) for name in before | now if (before.get(name) or 0) != (now.get(name) or 0)}


def serve():
    """Each process, and each program of one, has a connection of its own."""
    guide = socket(AF_UNIX, SOCK_SEQPACKET)
    guide.connect(f"\0guide{sys.argv[2]}"), guide.send(b"%d" % os.getpid())
    while step := guide.recv(999).decode():
        if step.startswith("exec "):
            os.execve(sys.executable, sys.orig_argv, os.environ | {"DUNIX_PLACE": step.split()[1]})
        elif step != "fork":
            guide.send(repr(tried(eval, step, globals())).encode())
        elif os.fork() == 0:
            return guide.close()
    os._exit(0)


signal.pthread_sigmask(signal.SIG_BLOCK, HELD)
while True:
    serve()
