"""Seeks find a cut that has returned while another node goes on writing, and afterwards, in the folders given. Prints what is amiss. Follows couple.py."""
import os, select
from nodes import amount

ROUNDS, LONG = amount(4, 100), 1 << 20

def seek(fd, path):
    for wanted in LONG, 1, 2:
        hear()
        if (end := os.lseek(fd, 0, os.SEEK_END)) != wanted: print(path, 'ends at', end, 'not', wanted, flush=True)
        say()

def cut(fd, _):
    os.ftruncate(fd, LONG), say(), hear()
    os.ftruncate(fd, 1), say()
    while not select.select([hearing], [], [], 0)[0]: os.pwrite(fd, b'a', 0)
    hear(), os.pwrite(fd, b'a', 1), say(), hear()

play(seek, cut, rounds=ROUNDS)
