"""Leases (fcntl(2), F_SETLEASE) between programs: three others do what they are told, wherever they run."""

import ctypes
import errno
import fcntl
import itertools
import mmap
import os
import select
import signal
import subprocess
import sys
import time
from fcntl import F_GETLEASE, F_GETSIG, F_RDLCK, F_SETLEASE, F_SETSIG, F_UNLCK, F_WRLCK
from os import O_NONBLOCK, O_RDONLY, O_RDWR, O_WRONLY

from nodes import move

CHOSEN = signal.SIGRTMIN + 1
SIGNALS = [signal.SIGIO, CHOSEN]
names = (f"file{number}" for number in itertools.count())


def tried(call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]
    return "ok"


def lease(fd, kind):
    return tried(fcntl.fcntl, fd, F_SETLEASE, kind)


def touch(name, flags):
    os.close(os.open(name, flags))


def interrupted(name):
    """Python would open again."""
    signal.signal(signal.SIGUSR1, lambda *_: None)
    if ctypes.CDLL(None, use_errno=True).open(name.encode(), O_WRONLY) < 0:
        raise OSError(ctypes.get_errno(), name)


class Other:
    def __init__(self):
        pipe = subprocess.PIPE
        self.process = subprocess.Popen([sys.executable, sys.argv[0], "other"], stdin=pipe, stdout=pipe, bufsize=0)

    def begin(self, code):
        self.process.stdin.write(f"{code}\n".encode())

    def waits(self):
        return not select.select([self.process.stdout], [], [], 0.03)[0]

    def end(self):
        return self.process.stdout.readline().decode().strip()

    def do(self, code):
        self.begin(code)
        return self.end()

    def kill(self):
        self.process.kill()
        return self.process.wait()


def made():
    name = next(names)
    with open(name, "w") as file:
        file.write("#!/bin/sh\n")
    os.chmod(name, 0o755)
    return name


def leased(kind):
    name = made()
    fd = os.open(name, O_RDONLY)
    fcntl.fcntl(fd, F_SETLEASE, kind)
    return name, fd


def heard(fd, within=10):
    """The signal, and what the lease is to become. Python has si_fd as si_status."""
    info = signal.sigtimedwait(SIGNALS, within)
    return info and (info.si_signo, info.si_code, info.si_band, info.si_status == fd), fcntl.fcntl(fd, F_GETLEASE)


def breaks(other, kind, call):
    name, fd = leased(kind)
    other.begin(call.replace("NAME", repr(name)))
    print(kind, call, heard(fd), other.waits(), os.fstat(fd).st_size, lease(fd, F_RDLCK), end=" ")
    if call.endswith("O_RDONLY)") or "subprocess" in call:
        print(other.end(), fcntl.fcntl(fd, F_GETLEASE), other.do(f"touch({name!r}, O_WRONLY | O_NONBLOCK)"), heard(fd))
    else:
        print(lease(fd, F_UNLCK), other.end(), os.fstat(fd).st_size)
    os.close(fd)


def is_refused(other):
    name = made()
    fd = os.open(name, O_RDONLY)
    fcntl.fcntl(fd, F_SETSIG, CHOSEN)
    for flags in O_WRONLY, O_RDONLY:
        other.do(f"kept = os.open({name!r}, {flags})")
        print("open", lease(fd, F_RDLCK), lease(fd, F_WRLCK), fcntl.fcntl(fd, F_GETLEASE), fcntl.fcntl(fd, F_GETSIG))
        print("read", other.do(f"touch({name!r}, O_RDONLY)"), heard(fd, 0), other.do("os.close(kept)"))
    print("closed", lease(fd, F_WRLCK), other.do(f"touch({name!r}, O_RDONLY | O_NONBLOCK)"), heard(fd))
    os.close(fd)
    print("gone", other.do(f"touch({name!r}, O_WRONLY | O_NONBLOCK)"))


def is_given_up(other):
    name, fd = leased(F_RDLCK)
    other.begin(f"interrupted({name!r})")
    print("waits", heard(fd), other.waits())
    # One that meets its first question to another node is as one before the call.
    while other.waits():
        other.process.send_signal(signal.SIGUSR1)
    print(other.end())
    other.begin(f"touch({name!r}, O_WRONLY)")
    print("killed", other.waits(), other.kill())
    os.close(fd)


def broken(others):
    for other in others:
        for call in "touch(NAME, O_RDWR | os.O_TRUNC)", "os.truncate(NAME, 1)":
            breaks(other, F_RDLCK, call)
        for call in "touch(NAME, O_RDONLY)", "touch(NAME, O_WRONLY)", "subprocess.run('./' + NAME, check=True)":
            breaks(other, F_WRLCK, call)
        is_refused(other)
    name, kept = made(), made()
    for other in others:
        print("all", [other.do(f"fd = os.open({one!r}, O_RDONLY); fcntl.fcntl(fd, F_SETLEASE, F_RDLCK)") for one in (kept, name)])
        other.begin("assert signal.sigtimedwait(SIGNALS, 10); os.close(fd)")
    print(tried(touch, name, O_WRONLY), [other.end() for other in others], tried(touch, kept, O_WRONLY | O_NONBLOCK))
    for other in others:
        is_given_up(other)
    print("dead", tried(touch, kept, O_WRONLY | O_NONBLOCK))


def moved(others):
    for other, moves in zip(others, [1, 2, 3]):
        name = made()
        fd = os.open(name, O_RDWR if moves == 1 else O_RDONLY)
        fcntl.fcntl(fd, F_SETSIG, CHOSEN if moves > 1 else 0)
        move()
        print(moves, lease(fd, F_WRLCK))
        with mmap.mmap(fd, 0, mmap.MAP_PRIVATE) as shown:
            for _ in range(moves):
                move()
            print(heard(fd, 0), shown[:2], os.read(fd, 2))
            other.begin(f"touch({name!r}, O_RDONLY)")
            print(heard(fd), other.waits(), lease(fd, F_RDLCK if moves > 1 else F_UNLCK), other.end(), heard(fd, 0))
        if moves > 1:
            move()
            other.begin(f"touch({name!r}, O_WRONLY)")
            print(heard(fd), other.waits())
        os.close(fd)
        print(other.end() if moves > 1 else "")


def late(others):
    """Nobody yields."""
    files, begun = [leased(F_RDLCK) for _ in others], time.monotonic()
    for other, (name, _) in zip(others, files):
        other.begin(f"touch({name!r}, O_WRONLY)")
    with open("/proc/sys/fs/lease-break-time") as seconds:
        limit = int(seconds.read())
    print([(other.end(), limit - 1 < time.monotonic() - begun < limit + 5) for other in others])


signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
if sys.argv[1] == "other":
    for line in sys.stdin:
        print(tried(exec, line, globals()), flush=True)
else:
    globals()[sys.argv[1]]([Other() for _ in range(3)])
