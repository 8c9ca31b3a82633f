"""Files change while their watcher is told what another node has done to them, in the folders given. Prints what is amiss."""
import ctypes, mmap, os, select, sys
from nodes import amount, move

libc, IN_DELETE, PAGE = ctypes.CDLL(None), 0x200, 4096
(told, tell), (heard, say) = os.pipe(), os.pipe()
def begin(step): os.write(tell, step.encode())
def hear(): os.read(heard, 1) or sys.exit('alone')
def watch(folder):
    """Waits until all is reported that this node has heard of."""
    libc.inotify_add_watch(queue, folder.encode(), IN_DELETE)

def removed(folder):
    """A mapped file grows as soon as it has lost its name."""
    for turn in range(amount(12, 200)):
        path, new = f'{folder}/{turn}', f'{folder}/new'
        open(new, 'w').close(), os.ftruncate(fd := os.open(path, os.O_RDWR | os.O_CREAT), PAGE)
        with mmap.mmap(fd, PAGE) as memory:
            os.ftruncate(fd, 1), begin(f'os.rename({new!r}, {path!r})' if turn % 4 else f'os.unlink({path!r})')
            while os.fstat(fd).st_nlink and not select.select([heard], [], [], 0)[0]: pass
            os.ftruncate(fd, PAGE), memory.write(PAGE * b'm'), hear(), watch(folder)
            if memory[-1:] != b'm': print(path, 'has lost a store')
        os.close(fd)

def emptied(folder):
    fd = os.open(path := f'{folder}/log', os.O_RDWR | os.O_CREAT)
    begin(f'log = os.open({path!r}, os.O_WRONLY | os.O_APPEND)'), hear()
    for _ in range(amount(30, 600)):
        begin('os.write(log, b"a"), os.write(say, b"."), os.write(log, b"a")'), hear()
        os.close(os.open(path, os.O_WRONLY | os.O_TRUNC)), hear()
        if os.fstat(fd).st_size != len(os.pread(fd, PAGE, 0)): print(path, 'has a wrong size')
    os.close(fd)

if (other := os.fork()) == 0:
    os.close(tell)
    while step := os.read(told, PAGE): exec(step), os.write(say, b'.')
    os._exit(0)
os.close(say), move(other)
queue = libc.inotify_init()
for folder in sys.argv[1:]: watch(folder), emptied(folder), removed(folder)
os.close(tell), print('ended with', os.waitpid(other, 0)[1])
