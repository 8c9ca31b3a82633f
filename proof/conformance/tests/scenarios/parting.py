"""A child changes what he shares with his parent, and lets go of it, just while the parent moves: that one has it alone then, with the change."""
import ctypes, fcntl, mmap, os, random, resource, select, signal, socket, struct, sys, time
from nodes import amount, move, outcome

LIBC, GO = ctypes.CDLL(None), [signal.SIGUSR1]

def is_ready(fd, events=select.POLLIN):
    poller = select.poll()
    poller.register(fd, events)
    return bool(poller.poll(5000))

# Each makes something, and returns what the child does to it and how the parent finds that.
def pair():
    one, other = socket.socketpair()
    one.send(b'first')
    return lambda: one.send(b' last'), lambda: (one.close(), other.recv(10, socket.MSG_WAITALL))[1]

def shutdown():
    one, other = socket.socketpair()
    return lambda: one.shutdown(socket.SHUT_WR), lambda: is_ready(other)

def pipe():
    outlet, inlet = os.pipe()
    return lambda: os.write(inlet, b'last'), lambda: is_ready(outlet)

def counter():
    fd = os.eventfd(1)
    return lambda: os.eventfd_write(fd, 2), lambda: os.eventfd_read(fd)

def flags():
    fd = os.eventfd(0)
    return lambda: os.set_blocking(fd, False), lambda: os.get_blocking(fd)

def timer():
    fd = LIBC.timerfd_create(time.CLOCK_MONOTONIC, 0)
    return lambda: LIBC.timerfd_settime(fd, 0, struct.pack('4q', 0, 0, 0, 1), None), lambda: is_ready(fd)

def member():
    watching, fd = select.epoll(), os.eventfd(1)
    watching.register(fd, 0)
    return lambda: watching.modify(fd, select.EPOLLIN), lambda: len(watching.poll(5))

def offset():
    fd = os.open('file', os.O_RDWR | os.O_CREAT)
    return lambda: os.lseek(fd, 7, os.SEEK_SET), lambda: os.lseek(fd, 0, os.SEEK_CUR)

def lock():
    fd = os.open('file', os.O_RDWR | os.O_CREAT)
    return lambda: fcntl.flock(fd, fcntl.LOCK_EX), lambda: outcome(fcntl.flock, os.open('file', os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB)

def contents():
    fd = os.memfd_create('memory')
    return lambda: os.write(fd, b'last'), lambda: (os.pread(fd, 9, 0), os.lseek(fd, 0, os.SEEK_CUR))

def mapping():
    memory = mmap.mmap(-1, 4096)
    return lambda: (memory.write(b'last'), memory.close()), lambda: memory[:4]

def crowd():
    """A process that takes long to look at."""
    hear, tell = os.pipe()
    if (pid := os.fork()) == 0:
        held = socket.socketpair(), [os.dup(0) for _ in range(4000)]
        os.write(tell, b'.'), signal.pause()
    os.read(hear, 1), os.close(hear), os.close(tell)
    return pid

def found_after(make, seconds):
    bystander, (change, find) = crowd(), make()
    if (child := os.fork()) == 0: signal.sigwait(GO), time.sleep(seconds), change(), os.closerange(3, 64), os._exit(0)
    if sys.argv[1] == 'afar': move(child)
    os.kill(child, *GO)
    start = time.monotonic()
    move()
    took = time.monotonic() - start
    os.waitpid(child, 0), os.kill(bystander, signal.SIGKILL), os.waitpid(bystander, 0)
    return find(), took

resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096)), signal.pthread_sigmask(signal.SIG_BLOCK, GO)
for name in sys.argv[2:]:
    findings, took = set(), 0
    for _ in range(amount(12, 30)):
        found, took = found_after(globals()[name], random.uniform(0, took))
        findings.add(found), os.closerange(3, 64)
    print(name, findings)
