"""Reads and seeks find each append that has returned while another node goes on appending, in the folders given. Prints what is amiss."""
import os, sys
from nodes import amount, move

BYTES = amount(60, 1000)

def follow(path):
    fd, least, missed = os.open(path, os.O_RDONLY | os.O_CREAT), 0, []
    looks = [lambda: os.lseek(fd, 0, os.SEEK_END), lambda: os.pread(fd, BYTES, 0).count(b'a')]
    os.write(starting, b'.')
    while least < BYTES:
        least += len(os.read(hearing, BYTES) or sys.exit('alone'))
        looks.reverse()
        if (found := looks[0]()) < least: missed.append((found, least))
    if missed: print(path, 'is too short:', missed[:3], flush=True)
    os.close(fd), os.unlink(path)

def append(path):
    os.read(started, 1) or sys.exit('alone')
    fd = os.open(path, os.O_WRONLY | os.O_APPEND)
    for _ in range(BYTES): os.write(fd, b'a'), os.write(saying, b'.')
    os.close(fd)

(hearing, saying), (started, starting) = os.pipe(), os.pipe()
os.close(saying if (other := os.fork()) else starting)
# The child is one node ahead, so that each of them and neither is at the authority once.
for turn in range(3):
    if turn or not other: move(os.getpid())
    for folder in sys.argv[1:]: (follow if other else append)(f'{folder}/{turn}')
if other: print('ended with', os.waitpid(other, 0)[1])
