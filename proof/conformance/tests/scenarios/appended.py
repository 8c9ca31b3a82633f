"""open(2), O_APPEND: the offset is behind what was written, whatever other nodes do to files in the folders given. Prints what is amiss."""
import os, signal, sys
from nodes import away, move

APPENDING = os.O_RDWR | os.O_CREAT | os.O_APPEND
LONG = (1 << 20) + 1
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
def opened(folder, way): return (path := f'{folder}/{way}'), os.open(path, WAYS[way][0]), WAYS[way][1]

def in_turn(path, fd, write):
    other(f'add({path!r})'), expect(path, [write(fd, b'own') and tell(fd) for _ in range(2)], [8, 11])
    other(f'os.truncate({path!r}, 1)'), write(fd, b'own'), expect(path, tell(fd), 4)
    if write is os.write:
        other(f'add({path!r})'), os.pwrite(fd, b'own', 0), expect(path, tell(fd), 4)
        other(f'add({path!r})'), write(fd, b'own'), expect(path, os.read(fd, 99), b'')
    os.close(fd), os.unlink(path)

def in_pieces(path, fd, write):
    '''The daemon's signal waits from the first one on.'''
    other(f'add({path!r})'), expect(path, (write(fd, bytes(LONG)), tell(fd)), (LONG, LONG + 5))
    os.close(fd), os.unlink(path)

def at_once(path):
    fd, records = os.open(path, APPENDING), [b'%8d%4d' % (os.getpid(), count) for count in range(20)]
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
# The child stays with the authority.
move()
tree, volume = sys.argv[1:]
for way in WAYS: in_turn(*opened(tree, way))
in_turn(*opened(volume, 'write')), in_pieces(*opened(tree, 'write'))
for path in f'{tree}/both', f'{volume}/both': begin(f'at_once({path!r})'), at_once(path), os.read(done[0], 1)
cases = [opened(tree, way) for way in ('write', 'flag')]
with away():
    for case in cases: in_turn(*case)
os.close(orders[1]), print('ended with', os.waitpid(child, 0)[1])
