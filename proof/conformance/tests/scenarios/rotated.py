"""Seeks find a cut that has returned while another node goes on writing, and afterwards, in the folders given. Prints what is amiss."""
import os, select, sys
from nodes import amount, move

ROUNDS, LONG = amount(4, 100), 1 << 20

def say(): os.write(saying, b'.')
def hear(): os.read(hearing, 1) or sys.exit('alone')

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

there, back = os.pipe(), os.pipe()
if other := os.fork(): there, back = back, there
hearing, saying = there[0], back[1]
os.close(there[1])
# The child is one node ahead, so that each of them and neither is at the authority once.
for turn in range(3):
    if turn or not other: move(os.getpid())
    for folder in sys.argv[1:]:
        fd = os.open(path := f'{folder}/{turn}', os.O_RDWR | os.O_CREAT)
        for _ in range(ROUNDS): (seek if other else cut)(fd, path)
        os.close(fd)
if other: print('ended with', os.waitpid(other, 0)[1])
