"""A mapping replaces each byte that another node appends as soon as it shows, in the folders given. Prints what is amiss."""
import ctypes, mmap, os, sys
from nodes import amount, move

(libc := ctypes.CDLL(None)).mmap.restype, long = ctypes.c_void_p, ctypes.c_long
ROOM, MS_SYNC, BYTES = long(4096), 4, amount(6, 100)

def replace(path):
    os.write(fd := os.open(path, os.O_RDWR | os.O_CREAT), b'm')
    at = libc.mmap(None, ROOM, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED, fd, long(0))
    for end in range(1, BYTES):
        os.write(saying, b'.')
        while ctypes.string_at(at + end, 1) != b'a': os.sched_yield()
        ctypes.memset(at + end, ord('m'), 1), libc.msync(long(at), ROOM, MS_SYNC)
    if (data := os.pread(fd, 4096, 0)) != b'm' * BYTES: print(path, 'has', data, flush=True)
    libc.munmap(long(at), ROOM), os.close(fd), os.unlink(path)

def append(path):
    for _ in range(1, BYTES):
        os.read(hearing, 1) or sys.exit('alone')
        os.write(fd := os.open(path, os.O_WRONLY | os.O_APPEND), b'a'), os.close(fd)

hearing, saying = os.pipe()
os.close(hearing if (other := os.fork()) else saying)
# The child is one node ahead, so that each of them and neither is at the authority once.
for turn in range(3):
    if turn or not other: move(os.getpid())
    for folder in sys.argv[1:]: (replace if other else append)(f'{folder}/{turn}')
if other: print('ended with', os.waitpid(other, 0)[1])
