"""fcntl(2), "Managing signals": owners other than the caller."""
import os, signal, socket, struct, sys, termios
from fcntl import F_GETOWN, F_SETFL, F_SETOWN, F_SETSIG, fcntl, ioctl
from nodes import USER, move, outcome
from signal import SIGIO, SIGRTMIN, SIGURG

SIOCSPGRP = 0x8902
signal.pthread_sigmask(signal.SIG_BLOCK, [SIGIO, SIGURG, SIGRTMIN, signal.SIGHUP])
def say(*words): print(*words, flush=True)
def heard(number, seconds=10):
    info = signal.sigtimedwait([number], seconds)
    # `si_fd` lies where `si_status` does.
    return info and (info.si_code, info.si_band, info.si_status)
def far(work, user=0):
    """A child at the next node, and what has it work."""
    mine, its = socket.socketpair()
    if (child := os.fork()) == 0:
        mine.close(), move(os.getpid()), os.setuid(user), its.send(b"x")
        if its.recv(1): say(work())
        os._exit(0)
    its.close(), mine.recv(1)
    return child, lambda: (mine.send(b"x"), os.waitpid(child, 0))
def pipe():
    read, write = os.pipe()
    return os.dup2(read, 50), write

def process():
    child, finish = far(lambda: heard(SIGRTMIN))
    read, write = pipe()
    fcntl(read, F_SETOWN, child), move(os.getpid())
    say(fcntl(read, F_GETOWN) == child)
    fcntl(read, F_SETOWN, child), fcntl(read, F_SETSIG, SIGRTMIN), fcntl(read, F_SETFL, os.O_ASYNC)
    move(child), os.write(write, b"x"), finish()
    say(fcntl(read, F_GETOWN), outcome(fcntl, read, F_SETOWN, child), outcome(fcntl, read, F_SETOWN, -child))

def holder():
    """A child of the same node has the signal when the write returns, and takes the ownership along."""
    (read, write), (mine, its) = pipe(), socket.socketpair()
    if (child := os.fork()) == 0:
        for seconds in [0] * 20 + [10]: its.recv(1), say(heard(SIGIO, seconds)), os.read(read, 1), its.send(b"x")
        os._exit(0)
    def turn(): os.write(write, b"x"), mine.send(b"x"), mine.recv(1)
    fcntl(read, F_SETOWN, child), fcntl(read, F_SETFL, os.O_ASYNC), say(fcntl(read, F_GETOWN) == child)
    for _ in range(20): turn()
    move(child), turn(), os.wait()

def group():
    _, finish = far(lambda: heard(SIGURG))
    listener = socket.create_server(("127.0.0.1", 0))
    client, server = socket.create_connection(listener.getsockname()), listener.accept()[0]
    ioctl(server, SIOCSPGRP, struct.pack("i", -os.getpid()))
    say(owning_group(server) == os.getpid())
    client.send(b"x", socket.MSG_OOB), say(heard(SIGURG)), finish()

def owning_group(fd):
    F_GETOWN_EX, F_OWNER_PGRP = 16, 2
    kind, number = struct.unpack("ii", fcntl(fd, F_GETOWN_EX, bytes(8)))
    return kind == F_OWNER_PGRP and number

def rights():
    """Those count that the caller had when he named the owner."""
    (_, same), (_, other) = far(lambda: heard(SIGIO), USER), far(lambda: heard(SIGIO, 0), USER + 1)
    read, write = pipe()
    os.setresuid(USER, USER, 0), fcntl(read, F_SETOWN, -os.getpid()), os.setresuid(0, 0, 0)
    fcntl(read, F_SETFL, os.O_ASYNC), os.write(write, b"x")
    same(), other(), say(heard(SIGIO, 0))

def terminal():
    master, slave = os.openpty()
    ioctl(slave, termios.TIOCSCTTY, 0)
    for _ in "here", "from afar":
        _, finish = far(lambda: heard(SIGIO))
        fcntl(slave, F_SETFL, os.O_ASYNC), say(owning_group(slave) == os.getpid())
        os.write(master, b"x\n"), say(heard(SIGIO)), finish()
        fcntl(slave, F_SETFL, 0), fcntl(slave, F_SETOWN, 0), os.read(slave, 9), move(os.getpid())

if os.fork() == 0:
    os.setsid(), globals()[sys.argv[1]](), os._exit(0)
assert os.wait()[1] == 0
