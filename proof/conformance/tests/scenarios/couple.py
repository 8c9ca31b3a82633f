"""For programs in which a parent and its child work on one file from two nodes."""
import os, sys
from nodes import move

there, back = os.pipe(), os.pipe()
if other := os.fork(): there, back = back, there
hearing, saying = there[0], back[1]
os.close(there[1])

def say(): os.write(saying, b'.')
def hear(): os.read(hearing, 1) or sys.exit('alone')

def play(parent, child, flags=0, rounds=1):
    # The child is one node ahead, so that each of them and neither is at the authority once.
    for turn in range(3):
        if turn or not other: move(os.getpid())
        for folder in sys.argv[1:]:
            fd = os.open(path := f'{folder}/{turn}', os.O_RDWR | os.O_CREAT | flags)
            for _ in range(rounds): (parent if other else child)(fd, path)
            os.close(fd)
    if other: print('ended with', os.waitpid(other, 0)[1])
