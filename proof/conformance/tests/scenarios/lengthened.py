"""Stores behind the former end of mapped files that another node has made longer, in the folders given. Prints what is amiss."""
import ctypes, itertools, mmap, os, sys
from nodes import move

(libc := ctypes.CDLL(None)).mmap.restype, long = ctypes.c_void_p, ctypes.c_long
ROOM, WRITABLE, MS_SYNC = long(8192), mmap.PROT_READ | mmap.PROT_WRITE, 4
# Each of 100 bytes, with the size that it leaves.
WAYS = {
    'ftruncate': (200, lambda fd: os.ftruncate(fd, 200)),
    'write': (200, lambda fd: os.pwrite(fd, bytes(50), 150)),
    'append': (200, lambda fd: os.pwritev(fd, [bytes(100)], 0, os.RWF_APPEND)),
    'copy': (200, lambda fd: os.copy_file_range(fd, fd, 100, 0, 100)),
    'fallocate': (5000, lambda fd: os.posix_fallocate(fd, 1000, 4000)),
    'reserve': (100, lambda fd: libc.fallocate(fd, 1, long(0), long(200))),
    'mprotect': (200, lambda fd: os.ftruncate(fd, 200)),
}
CASES = [(f'{folder}/{way}', way) for folder in sys.argv[1:] for way in WAYS]
# The last leaves it to the other's read.
FLUSHES = [lambda at: libc.msync(long(at), ROOM, MS_SYNC), lambda at: libc.munmap(long(at), ROOM), lambda at: 0]

def meet(): os.write(saying, b'.'), os.read(hearing, 1) or sys.exit('alone')

def store(path, way, flush):
    os.write(fd := os.open(path, os.O_RDWR | os.O_CREAT), bytes(100))
    at = libc.mmap(None, ROOM, mmap.PROT_READ if way == 'mprotect' else WRITABLE, mmap.MAP_SHARED, fd, long(0))
    meet(), meet()
    if way == 'mprotect': libc.mprotect(long(at), ROOM, WRITABLE)
    # By a call, which no fault tells of new pages.
    libc.getrandom(long(at + WAYS[way][0] - 1), long(1), 0) == 1 or print(path, 'lacks a page', flush=True)
    ctypes.memset(at, 1, 4096), flush(at), meet(), meet()
    flush is FLUSHES[1] or libc.munmap(long(at), ROOM), os.close(fd), os.unlink(path)

def lengthen(path, way, _):
    size, act = WAYS[way]
    meet(), act(fd := os.open(path, os.O_RDWR)), meet(), meet()
    data = os.pread(fd, 8192, 0)
    if len(data) != size or 0 in data[:4096]: print(path, 'has', len(data), 'bytes, stored up to', data.find(0), flush=True)
    os.close(fd), meet()

there, back = os.pipe(), os.pipe()
if other := os.fork(): part, (hearing, saying), unused = store, (back[0], there[1]), (there[0], back[1])
else: part, (hearing, saying), unused = lengthen, (there[0], back[1]), (back[0], there[1])
for fd in unused: os.close(fd)
flushes = itertools.cycle(FLUSHES)
# The child is one node ahead, so that each of them and neither is at the authority once.
for turn in range(3):
    if turn or not other: move(os.getpid())
    for case in CASES: part(*case, next(flushes))
if other: print('ended with', os.waitpid(other, 0)[1])
