'''Works in a folder with others until its input ends. Each line of that is answered after some more work.'''
import fcntl, mmap, os, select, socket, sys
os.chdir(sys.argv[1])
me, other = sys.argv[2:]
os.mkdir(me), os.chdir(me), os.mkfifo('fifo')
log, own = (os.open(name, os.O_CREAT | os.O_WRONLY | os.O_APPEND) for name in ('../log', 'own'))
fifo, mapped = os.open('fifo', os.O_RDWR), os.open('mapped', os.O_CREAT | os.O_RDWR)
os.ftruncate(mapped, 8), fcntl.flock(own, fcntl.LOCK_EX), os.rename('own', 'renamed')
memory, server = mmap.mmap(mapped, 8), socket.socket(socket.AF_UNIX)
server.bind('socket'), server.listen()
lines = []
def work():
    lines.append(f'{me} {len(lines)}\n')
    os.write(log, lines[-1].encode()), os.write(own, lines[-1].encode())
    memory[:] = b'%8d' % len(lines)
    open('new', 'x').close(), os.rename('new', 'old'), os.unlink('old')
    open(f'../{other}/mapped').read()
print('ready', flush=True)
while sys.stdin.readline():
    work()
    try: fcntl.flock(open(f'../{other}/renamed'), fcntl.LOCK_EX | fcntl.LOCK_NB), sys.exit('not locked')
    except BlockingIOError: pass
    socket.socket(socket.AF_UNIX).connect(f'../{other}/socket')
    os.close(os.open(f'../{other}/fifo', os.O_WRONLY | os.O_NONBLOCK))
    print('works', flush=True)
    while not select.select([0], [], [], 0)[0]: work()
os.fsync(log), os.fsync(own), memory.flush()
assert [line for line in open('../log') if line.startswith(me)] == lines == list(open('renamed'))
assert int(open('mapped').read()) == len(lines)
print('all is there')
