"""Memory policies of threads and of ranges (set_mempolicy(2), mbind(2)) before and after moves."""

import ctypes
import mmap
import threading
from ctypes import byref, c_int, c_long, c_ulong

from nodes import move

MBIND, SET, GET = 237, 238, 239
PREFERRED, BIND, INTERLEAVE, LOCAL, STATIC_NODES, OF_ADDRESS = 1, 2, 3, 4, 1 << 15, 2
PAGE, BITS = 4096, 1025
syscall = ctypes.CDLL(None).syscall


def call(*words):
    return syscall(*(c_long(word) if isinstance(word, int) else word for word in words))


def mask(nodes):
    return (c_ulong * 16)(nodes)


def policy(address=0):
    mode, nodes = c_int(), mask(0)
    return call(GET, byref(mode), nodes, BITS, address, OF_ADDRESS if address else 0), mode.value, nodes[0]


def other():
    print("set", call(SET, BIND | STATIC_NODES, mask(0b101), BITS))
    for _ in range(3):
        turn.wait()
        print("thread", policy())
        turn.wait()


memories = [mmap.mmap(-1, 4 * PAGE, flags) for flags in (mmap.MAP_PRIVATE, mmap.MAP_SHARED)]
starts = [ctypes.addressof(ctypes.c_char.from_buffer(memory)) for memory in memories]
for start in starts:
    print("bound", call(MBIND, start + PAGE, PAGE, PREFERRED, mask(1), BITS, 0))
    print("bound", call(MBIND, start + 2 * PAGE, PAGE, LOCAL, 0, 0, 0))
print("set", call(SET, INTERLEAVE, mask(1), BITS))
turn = threading.Barrier(2)
threading.Thread(target=other, daemon=True).start()
for step in range(3):
    turn.wait()
    turn.wait()
    print("first", policy(), [policy(start + page * PAGE) for start in starts for page in range(4)])
    if step < 2:
        move()
