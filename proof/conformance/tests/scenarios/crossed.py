"""A mapping stores to the last byte after its node has changed the file during another's append, in the folders given. Prints what is amiss."""
import ctypes, mmap, os, sys
from nodes import amount, move

(libc := ctypes.CDLL(None)).mmap.restype, long = ctypes.c_void_p, ctypes.c_long
ROOM, MS_SYNC = long(4096), 4
# Nothing looks at the file, as write(2) might: that would put the kernel right.
STEPS = amount(5, 100) * [
    ('append', lambda fd, _: os.pwrite(fd, b'a', 0)),
    ('ftruncate', lambda fd, size: os.ftruncate(fd, size + 2)),
    ('futimens', lambda fd, _: os.utime(fd)),
]

def say(): os.write(saying, b'.')
def hear(): os.read(hearing, 1) or sys.exit('alone')

def store(fd, path):
    at = libc.mmap(None, ROOM, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED, fd, long(0))
    size = 0
    for way, act in STEPS:
        say(), hear(), act(fd, size), hear()
        size = len(os.pread(fd, 4096, 0))
        ctypes.memset(at + size - 1, ord('m'), 1), libc.msync(long(at), ROOM, MS_SYNC)
        if os.pread(fd, 1, size - 1) != b'm': print(path, 'has lost a store after', way, flush=True)
    libc.munmap(long(at), ROOM)

def append(fd, _):
    for _ in STEPS: hear(), say(), os.write(fd, b'a'), say()

there, back = os.pipe(), os.pipe()
if other := os.fork(): there, back = back, there
hearing, saying = there[0], back[1]
os.close(there[1])
# The child is one node ahead, so that each of them and neither is at the authority once.
for turn in range(3):
    if turn or not other: move(os.getpid())
    for folder in sys.argv[1:]:
        fd = os.open(path := f'{folder}/{turn}', os.O_RDWR | os.O_CREAT | os.O_APPEND)
        (store if other else append)(fd, path), os.close(fd)
if other: print('ended with', os.waitpid(other, 0)[1])
