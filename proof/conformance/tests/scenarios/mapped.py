"""Uses a file as it is told: by a mapping, or by calls."""

import ctypes
import mmap
import os
import sys
import threading

path, way = sys.argv[1:]
fd = os.open(path, os.O_RDONLY if way == "reads" else os.O_RDWR)
mapping = mmap.mmap(fd, 0) if way == "maps" else None
if way == "unprotects":
    libc = ctypes.CDLL(None)
    libc.mmap.restype = ctypes.c_void_p
    start = libc.mmap(None, 8192, mmap.PROT_READ, mmap.MAP_SHARED, fd, 0)
    os.close(fd)
    assert libc.mprotect(ctypes.c_void_p(start), 8192, mmap.PROT_READ | mmap.PROT_WRITE) == 0
    mapping = (ctypes.c_char * 8192).from_address(start)
print(os.getpid(), flush=True)


def spin(stop):
    """Counts in the first eight bytes, in the memory that others' writes come to."""
    count = 0
    while not stop.is_set():
        count += 1
        mapping[:8] = b"%08d" % (count % 10**8)


for line in sys.stdin:
    verb, *words = line.split()
    at = int(words[0]) if words else 0
    if verb == "store":
        mapping[at : at + len(words[1])] = words[1].encode()
    elif verb == "load":
        print(mapping[:12].decode(), flush=True)
        continue
    elif verb == "write":
        os.pwrite(fd, words[1].encode(), at)
    elif verb == "read":
        print(os.pread(fd, 12, 0).decode(), flush=True)
        continue
    elif verb == "spin":
        stop = threading.Event()
        spinner = threading.Thread(target=spin, args=(stop,))
        spinner.start()
    elif verb == "rest":
        stop.set()
        spinner.join()
    elif verb == "volley":
        # What it writes beside the other's count stays.
        for number in range(at):
            os.pwrite(fd, b"%08d" % number, 16)
            read = os.pread(fd, 8, 16)
            assert read == b"%08d" % number, (read, number)
    print("done", flush=True)
