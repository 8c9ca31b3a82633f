# Has a context of io_setup(2) with unread events, and more of them after a line or the end of its input. `unread.py MIB [late]`
import ctypes, os, select, struct, sys
from ctypes import addressof, c_long, create_string_buffer as room

SETUP, DESTROY, GETEVENTS, SUBMIT = range(206, 210)
call, context, counter = ctypes.CDLL(None).syscall, c_long(), os.eventfd(0)
memory, zeros = room(b"x" * (int(sys.argv[1]) << 20)), os.open("/dev/zero", os.O_RDONLY)

def clear(page):
    request = room(struct.pack("Q12xI3Q8x2I", page, zeros, addressof(memory) + 4096 * page, 4096, 0, 1, counter))
    assert call(SUBMIT, context, c_long(1), struct.pack("Q", addressof(request))) == 1

def is_tracked():
    with open("/proc/self/smaps") as areas: return " uw " in areas.read()

if is_late := "late" in sys.argv:
    print(os.getpid(), flush=True)
    while not is_tracked() and not select.select([0], [], [], 0.001)[0]: pass
assert call(SETUP, 8, ctypes.byref(context)) == 0
clear(0), clear(1)
if not is_late: print(os.getpid(), flush=True)
sys.stdin.readline(), clear(2)
count = call(GETEVENTS, context, c_long(0), c_long(8), events := room(8 * 32), None)
assert list(struct.iter_unpack("Q8xq8x", events[: 32 * count])) == [(page, 4096) for page in range(3)]
assert memory.raw[:-1] == bytes(3 * 4096).ljust(len(memory) - 1, b"x")
assert os.eventfd_read(counter) == 3 and call(DESTROY, context) == 0
print("nothing was lost")
