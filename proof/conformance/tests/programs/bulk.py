"""The two ends of a pipe that carries much: `bulk.py HOW | bulk.py read`, or `bulk.py flood | bulk.py stall`."""
import ctypes, mmap, os, select, signal, sys, time

BLOCK, BLOCKS = 64 << 10, 640
block = lambda number: number.to_bytes(8, "little") * (BLOCK // 8)
node = lambda: open("/proc/self/status").read().partition("Node:")[2].strip().encode().ljust(8)


def write():
    """Pieces of all sizes."""
    rest, sizes = memoryview(b"".join(map(block, range(BLOCKS)))), [1, 4095, 70000, 16384, 600000, 17]
    while rest:
        rest = rest[os.write(1, rest[: sizes[len(rest) % len(sizes)]]) :]


def sendfile():
    """Pages of a file."""
    with open("blocks", "w+b", buffering=0) as file:
        file.write(b"".join(map(block, range(BLOCKS)))), file.seek(0)
        while os.sendfile(1, file.fileno(), None, 1 << 20):
            pass


def vmsplice():
    """Pages of memory, each of which is used again when more than the pipe holds has followed it."""
    ring, libc = mmap.mmap(-1, 6 * BLOCK, mmap.MAP_PRIVATE), ctypes.CDLL(None)
    start = ctypes.addressof(ctypes.c_char.from_buffer(ring))
    for number in range(BLOCKS):
        at, left = number * BLOCK % len(ring), BLOCK
        ring[at : at + BLOCK] = block(number)
        while left:
            given = libc.vmsplice(1, (ctypes.c_size_t * 2)(start + at + BLOCK - left, left), 1, 0)
            assert given > 0
            left -= given


def read():
    """More slowly than any of them writes."""
    blocks = iter(lambda: time.sleep(0.0005) or sys.stdin.buffer.read(BLOCK), b"")
    are_right = [found == block(number) for number, found in enumerate(blocks)]
    print(sum(are_right), "of", len(are_right))


def flood():
    """Writes until there has been no room for a second, and tells how far it is ahead then."""
    write(), os.set_blocking(1, False)
    ahead = 0
    while select.select([], [1], [], 1)[1] or not os.path.islink("stalled"):
        ahead += os.write(1, block(0)) if select.select([], [1], [], 0)[1] else 0
    print(ahead, file=sys.stderr), os.kill(int(os.readlink("stalled")), signal.SIGKILL), os.unlink("stalled")


def stall():
    left = BLOCKS * BLOCK
    while left:
        left -= len(os.read(0, min(left, BLOCK)))
    os.symlink(str(os.getpid()), "stalled"), signal.pause()


if sys.argv[1] in ("read", "stall"):
    assert os.read(0, 8) != node(), "both are on one node"
else:
    os.write(1, node())
globals()[sys.argv[1]]()
