"""Memory that the kernel may drop (mmap(2), MAP_DROPPABLE; Linux 6.11), where the vDSO has the state of getrandom(2): no copy of a process has it."""

import mmap
import os

from nodes import IS_FABRIC, move

MAP_DROPPABLE = 0x8

try:
    state = mmap.mmap(-1, 4096, MAP_DROPPABLE)
except OSError as error:
    raise SystemExit(print("refused:", error.errno))

# Twice: it is such memory at the next node, too.
for _ in "12":
    state[0] = 1
    move()
    print("gone with a move:", state[0] == (0 if IS_FABRIC else 1), flush=True)
    state[0] = 1
    child = os.fork() or os._exit(state[0])
    print("a child has:", os.waitpid(child, 0)[1], flush=True)
