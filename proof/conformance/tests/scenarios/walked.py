# What walks of one process have led to, without the steps that do not matter. `python3 p.py CASE`
import ctypes, fcntl, mmap, os, select, signal, socket, sys, termios
from nodes import move, outcome

LIBC = ctypes.CDLL(None)


def cut():
    """ftruncate(2), fallocate(2): what is cut out of a file that has stayed behind is gone."""
    shortened, punched = os.memfd_create("shortened"), os.memfd_create("punched")
    os.ftruncate(shortened, 6), os.ftruncate(punched, 6)
    locked = os.open("locked", os.O_CREAT | os.O_RDWR)
    os.write(locked, b"abcdef"), os.lseek(locked, 0, os.SEEK_SET), fcntl.flock(locked, fcntl.LOCK_EX)
    move()
    one, other = mmap.mmap(shortened, 0), mmap.mmap(punched, 0)
    one[:] = other[:] = b"abcdef"
    os.ftruncate(shortened, 2), os.ftruncate(shortened, 6), print(one[:], os.pread(shortened, 9, 0))
    print(LIBC.fallocate(punched, 3, ctypes.c_long(1), ctypes.c_long(2)), other[:], os.pread(punched, 9, 0))
    os.ftruncate(locked, 2), print(fcntl.ioctl(locked, termios.FIONREAD, bytes(4)))


def queued():
    """pipe(2), unix(7): packets stay apart, urgent bytes urgent, and what is shut down stays so."""
    SIOCATMARK = 0x8905
    read, write = os.pipe2(os.O_DIRECT)
    os.write(write, b"ab"), os.write(write, b"cd"), fcntl.fcntl(write, fcntl.F_SETFL, 0)
    sender, receiver = socket.socketpair()
    receiver.setsockopt(socket.SOL_SOCKET, socket.SO_OOBINLINE, 1), outcome(sender.send, b"!", socket.MSG_OOB)
    shut, closed = socket.socketpair(type=socket.SOCK_DGRAM)
    shut.shutdown(socket.SHUT_WR), closed.close()
    move()
    print(os.read(read, 9), outcome(fcntl.ioctl, receiver, SIOCATMARK, bytes(4)), outcome(shut.send, b"x"))


def settings():
    """socket(7), fcntl(2), setitimer(2): also what few programs use is told as it was set."""
    options = dict.fromkeys([34, 63, 64, 76], 1) | {83: 0}
    pair = socket.socketpair()
    for option, value in options.items():
        outcome(pair[0].setsockopt, socket.SOL_SOCKET, option, value)
    objects = select.epoll(), os.eventfd(0), LIBC.timerfd_create(1, 0), LIBC.signalfd(-1, bytes(128), 0)
    for one in objects:
        fcntl.fcntl(one, fcntl.F_SETFL, os.O_NONBLOCK | os.O_APPEND)
    signal.setitimer(signal.ITIMER_PROF, 0, 7)
    move()
    print([outcome(end.getsockopt, socket.SOL_SOCKET, option) for end in pair for option in options])
    print([fcntl.fcntl(one, fcntl.F_GETFL) for one in objects], signal.getitimer(signal.ITIMER_PROF))


globals()[sys.argv[1]]()
