"""open(2), O_APPEND: the offset is behind what was written, whatever other nodes do to files in the folders given. Prints what is amiss."""
import os, signal, sys
from nodes import away, move

APPENDING = os.O_RDWR | os.O_CREAT | os.O_APPEND
WAYS = {
    'write': (APPENDING, os.write),
    'writev': (APPENDING | os.O_DSYNC, lambda fd, data: os.writev(fd, [data[:1], data[1:]])),
    'flag': (os.O_WRONLY | os.O_CREAT, lambda fd, data: os.pwritev(fd, [data], -1, os.RWF_APPEND)),
}

def tell(fd): return os.lseek(fd, 0, os.SEEK_CUR)
def expect(what, found, wanted): found == wanted or print(what, found, 'is not', wanted, flush=True)
def begin(order): os.write(orders[1], order.encode())
def other(order): begin(order), os.read(done[0], 1)
def add(path): os.write(fd := os.open(path, os.O_WRONLY | os.O_APPEND), b'other'), os.close(fd)
def opened(name): return [(path := f'{folder}/{name}-{way}', os.open(path, flags), write) for folder in sys.argv[1:] for way, (flags, write) in WAYS.items()]

def in_turn(path, fd, write):
    other(f'add({path!r})'), write(fd, b'own'), expect(path, tell(fd), 8)
    # So many that the node gets the file to itself.
    other(f'add({path!r})'), expect(path, {write(fd, b'own') and tell(fd) - 3 * count for count in range(8)}, {16})
    other(f'os.truncate({path!r}, 1)'), write(fd, b'own'), expect(path, tell(fd), 4)
    if write is os.write:
        other(f'add({path!r})'), os.pwrite(fd, b'own', 0), expect(path, tell(fd), 4)
        other(f'add({path!r})'), write(fd, b'own'), expect(path, os.read(fd, 99), b'')
    os.close(fd), os.unlink(path)

def at_once(path):
    fd, records = os.open(path, APPENDING), [b'%8d%4d' % (os.getpid(), count) for count in range(40)]
    # Another signal may be the first to find the write ended.
    signal.signal(signal.SIGALRM, lambda *_: 0), signal.setitimer(signal.ITIMER_REAL, .002, .002)
    starts = [-os.write(fd, record) + tell(fd) for record in records]
    signal.setitimer(signal.ITIMER_REAL, 0), (data := os.pread(fd, 1 << 16, 0)), os.close(fd)
    expect(path, sum(map(data.startswith, records, starts)), len(records))

orders, done = os.pipe(), os.pipe()
if (child := os.fork()) == 0:
    os.close(orders[1])
    while order := os.read(orders[0], 4096): eval(order), os.write(done[1], b'.')
    os._exit(0)
os.close(done[1])
# At the authority's node, and at another. The child is never where the descriptions are.
for turn in range(2):
    move(child)
    for case in opened('near'): in_turn(*case)
    for path in [f'{folder}/both-{turn}' for folder in sys.argv[1:]]: begin(f'at_once({path!r})'), at_once(path), os.read(done[0], 1)
    cases = opened('far')
    with away():
        for case in cases: in_turn(*case)
os.close(orders[1]), print('ended with', os.waitpid(child, 0)[1])
