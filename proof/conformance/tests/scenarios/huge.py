"""Moves of who has asked for huge pages (mmap(2), MAP_HUGETLB; memfd_create(2), MFD_HUGETLB)."""
import ctypes, mmap, os, zlib
from nodes import move

HUGE, MAP_HUGETLB = 2 << 20, 0x40000

def show(memory):
    start = '\n%x-' % ctypes.addressof(ctypes.c_char.from_buffer(memory))
    size = open('/proc/self/smaps').read().split(start)[1].split('KernelPageSize:')[1].split()[0]
    print(size, zlib.crc32(memory), flush=True)

own = mmap.mmap(-1, 2 * HUGE, mmap.MAP_PRIVATE | MAP_HUGETLB)
own[HUGE + 5000:HUGE + 5003] = b'own'
for _ in range(2): move(), show(own)
own.close()

file = os.memfd_create('huge', os.MFD_HUGETLB)
os.ftruncate(file, 2 * HUGE)
memories = mmap.mmap(-1, 2 * HUGE, mmap.MAP_SHARED | MAP_HUGETLB), mmap.mmap(file, 0)
def write(offset, word):
    for memory in memories: memory[offset:offset + len(word)] = word
# No living process has touched this page.
if os.fork() == 0: write(HUGE + 9, b'gone'), os._exit(0)
os.wait(), write(3, b'parent')
waits, wakes = os.pipe()
if os.fork() == 0: os.close(wakes), os.read(waits, 1), write(HUGE - 2, b'child'), os._exit(0)
move(), move(), os.close(wakes), os.wait()
for memory in memories: show(memory)
print(os.pread(file, 5, HUGE - 2))
