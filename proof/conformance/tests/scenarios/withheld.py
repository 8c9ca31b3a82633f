"""Writes to a pipe of another node point to a page that a user's server withholds: the node goes on, and so do they when it comes."""
import mmap, threading
from nodes import IS_FABRIC, away, become

CALLERS, NEW_USERS_AND_MOUNTS = 3, 0x1002_0000

def own_mounts():
    if IS_FABRIC: become()
    maps = {'setgroups': 'deny', 'uid_map': f'0 {os.getuid()} 1', 'gid_map': f'0 {os.getgid()} 1'}
    assert ctypes.CDLL(None).unshare(NEW_USERS_AND_MOUNTS) == 0
    for name, text in maps.items():
        with open('/proc/self/' + name, 'w') as file: file.write(text)

def withheld(pipe):
    (hears, asked), (waits, gives) = os.pipe(), os.pipe()
    server, file = served(lambda operation: operation != READ or os.write(asked, b'?') and os.read(waits, 1))
    page = memoryview(mmap.mmap(file, PAGE, mmap.MAP_PRIVATE))[:1]
    # The kernel asks a user's server nothing for the daemon, but has that wait for a page which is on its way.
    threading.Thread(target=os.pread, args=(file, 1, 0)).start(), os.read(hears, 1)
    (caller := threading.Thread(target=os.writev, args=(pipe[1], [page]))).start()
    yield caller.join(.02)
    os.write(gives, b'!'), caller.join()
    print(os.read(pipe[0], 1), flush=True)
    yield os.kill(server, signal.SIGKILL), os.waitpid(server, 0)

other, *pipes = [os.pipe() for _ in range(1 + CALLERS)]
with away():
    if (user := os.fork()) == 0:
        own_mounts()
        for steps in [withheld(pipe) for pipe in pipes] * 2:
            next(steps), os.write(other[1], b'.'), os.read(other[0], 1)
        os._exit(0)
    assert os.waitpid(user, 0)[1] == 0
