"""Steps with mappings and the heap."""
import ctypes, os
from .descriptors import kinds
from .linux import *

# Pages that are the walk's to map.
FIELD, PAGES = 1 << 44, 12
# The addresses that `map_shared` and `grow_heap` have got.
MAPPED, HEAP = {}, []


def map_shared(fd, which):
    """Has a file mapped in the place of what was."""
    os.ftruncate(fd, 16)
    at = c("mmap", None, ctypes.c_size_t(16), RW, MAP_SHARED, fd, ctypes.c_long(0))
    if which in MAPPED:
        c("munmap", ctypes.c_long(MAPPED[which]), ctypes.c_size_t(16))
    MAPPED[which] = at


def peek(which):
    return which in MAPPED and ctypes.string_at(MAPPED[which], 16)


def poke(which, at, data):
    return which in MAPPED and bool(ctypes.memmove(MAPPED[which] + at, data, len(data)))


def page(number):
    return FIELD + number * PAGE


def copy(source, target):
    """Three bytes by way of the kernel, which has an error for a fault."""
    out, into = os.pipe()
    try:
        c("write", into, source, 3), c("read", out, target, 3)
    finally:
        os.close(out), os.close(into)


def store(number, data):
    copy(data, ctypes.c_long(page(number)))


def load(number):
    copy(ctypes.c_long(page(number)), room := ctypes.create_string_buffer(3))
    return room.value


def grow_heap(size, data):
    HEAP.append(ctypes.memmove(c("sbrk", size), data, 3))


def mappings():
    """For a survey, page by page: where a mapping is parted is not looked at, nor whether it is locked on fault only."""
    with open("/proc/self/smaps") as file:
        for words in map(str.split, file):
            if not words[0].endswith(":"):
                (first, end), protection = ((int(at, 16) - FIELD) // PAGE for at in words[0].split("-")), words[1]
                if first >= PAGES:
                    return
            elif words[0] == "VmFlags:":
                flags = [flag for flag in words if flag in "mw lo nr dd dc wf hg nh sr rr".split()]
                yield from ((f"mapping {number}", " ".join([protection, *flags])) for number in range(max(first, 0), end))


def contents():
    """For a survey: the first bytes of each page, in memory and in files."""
    yield from ((f"page {number}", tried(load, number)) for number in range(PAGES))
    yield from ((f"heap {number}", ctypes.string_at(at, 3)) for number, at in enumerate(HEAP))
    for fd in kinds():
        yield f"bytes {fd}", b",".join(os.pread(fd, 3, at * PAGE).strip(b"\0") for at in range(PAGES))
