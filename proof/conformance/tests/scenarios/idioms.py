"""Habits of ordinary programs, with a part of what they use at another node."""

import os
import select
import shutil
import stat
import sys
import tempfile
import time
from pathlib import Path

from nodes import away, move, outcome


def linked_terminal():
    """pts(4), symlink(7): a terminal is published by a link, as socat(1) does."""
    master, slave = os.openpty()
    os.mkdir("ports"), os.symlink(os.ttyname(slave), "line"), os.symlink("../line", "ports/0")
    number, ports = os.fstat(slave).st_rdev, os.open("ports", os.O_RDONLY)
    with away():
        # Often enough for the call to be rewritten.
        print({os.stat("line").st_rdev == number for _ in range(100)})
        print(stat.S_ISLNK(os.lstat("line").st_mode), outcome(os.open, "line", os.O_NOFOLLOW))
        for flags in os.O_RDWR, os.O_WRONLY | os.O_CREAT | os.O_TRUNC:
            os.write(os.open("0", flags | os.O_NOCTTY, dir_fd=ports), b"x")
            print(os.read(master, 1))


def linked_memory():
    """symlink(7): a folder for scratch files is a link into /dev/shm."""
    folder = tempfile.mkdtemp(dir="/dev/shm")
    try:
        os.symlink(folder, "scratch"), Path("scratch/a").write_text("first")
        shutil.copy("/bin/true", "scratch/true")
        for act, *arguments in (
            (Path("scratch/a").read_text,),
            (Path("scratch/b").write_text, "second"),
            (os.stat, "scratch/none"),
            (os.mkdir, "scratch/c"),
            (os.rename, "scratch/a", "scratch/c/a"),
            (os.spawnl, os.P_WAIT, "scratch/true", "true"),
            (lambda: sorted(os.listdir("scratch")),),
        ):
            move()
            print(outcome(act, *arguments))
    finally:
        shutil.rmtree(folder)


def searched_memory():
    """posix_spawnp(3): the search goes on behind a folder of /dev/shm that lacks the program."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        os.symlink(folder, "programs"), move()
        for first in folder, "programs":
            os.environ["PATH"] = f"{first}:/bin"
            print(os.waitpid(os.posix_spawnp("true", ["true"], {}), 0)[1])


def unread_counter():
    """epoll(7), eventfd(2): a loop of events is woken by a counter that nobody reads."""
    counter = os.eventfd(0, os.EFD_NONBLOCK)
    with away(), select.epoll() as loop:
        loop.register(counter, select.EPOLLIN | select.EPOLLET)
        for _ in range(4):
            os.eventfd_write(counter, 1)
            print(len(loop.poll(2)))


def busy_neighbours():
    """epoll(7): a loop of events moves while counters of its node are being closed at another."""
    counters = [os.eventfd(0) for _ in range(900)]
    begun, begins = os.pipe()
    if (child := os.fork()) == 0:
        move(os.getpid())
        os.write(begins, b".")
        for counter in counters:
            os.close(counter), time.sleep(0.001)
        os._exit(0)
    os.read(begun, 1)
    for counter in counters:
        os.close(counter)
    with select.epoll() as loop:
        loop.register(begins, select.EPOLLOUT)
        while os.waitpid(child, os.WNOHANG) == (0, 0):
            move()
        print(len(loop.poll(2)))


globals()[sys.argv[1]]()
