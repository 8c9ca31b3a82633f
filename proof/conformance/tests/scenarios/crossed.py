"""A mapping stores to the last byte after its node has changed the file during another's append, in the folders given. Prints what is amiss. Follows couple.py."""
import ctypes, mmap, os
from nodes import amount

(libc := ctypes.CDLL(None)).mmap.restype, long = ctypes.c_void_p, ctypes.c_long
ROOM, MS_SYNC = long(4096), 4
# Nothing looks at the file, as write(2) might: that would put the kernel right.
STEPS = amount(5, 100) * [
    ('append', lambda fd, _: os.pwrite(fd, b'a', 0)),
    ('ftruncate', lambda fd, size: os.ftruncate(fd, size + 2)),
    ('futimens', lambda fd, _: os.utime(fd)),
]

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

play(store, append, os.O_APPEND)
