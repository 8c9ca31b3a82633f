# FUTEX_WAKE_OP of futex(2) adds to a word whose page another node has, or may read.
import ctypes, mmap, os, subprocess
from nodes import IS_FABRIC, next_node

FUTEX, WAKE_OP, ADD_ONE = 202, 5, 1 << 28 | 1 << 12
memory, nobody = mmap.mmap(-1, 4096), ctypes.c_int()
word = ctypes.c_int.from_buffer(memory)
(asked, ask), (answered, answer) = os.pipe(), os.pipe()
if (child := os.fork()) == 0:
    os.close(ask)
    while private := os.read(asked, 1):
        woken = ctypes.CDLL(None).syscall(FUTEX, ctypes.byref(nobody), WAKE_OP | private[0], 1, None, ctypes.byref(word), ADD_ONE)
        os.write(answer, b"%d" % woken)
    os._exit(0)
if IS_FABRIC:
    subprocess.run([os.environ["DUNIX"], "move", "--alone", str(child), next_node(child)], stdout=subprocess.DEVNULL, check=True)
for private in 128, 0:
    word.value += 10
    for _ in range(2):
        os.write(ask, bytes([private]))
        print(os.read(answered, 9), word.value)
print(ctypes.CDLL(None).syscall(FUTEX, ctypes.byref(nobody), WAKE_OP, 1, None, None, ADD_ONE))
os.close(ask), os.wait()
