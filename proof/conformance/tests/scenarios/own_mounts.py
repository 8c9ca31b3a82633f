"""A user locks files of many mounts of his own, from another node than theirs: the locks of others hold as before."""
import ctypes, fcntl, os, socket
from nodes import USER, become, move, outcome

LIBC, NEW_USERS_AND_MOUNTS = ctypes.CDLL(None), 0x1002_0000

def apart(act):
    if os.fork() == 0: act(), os._exit(0)
    assert os.wait()[1] == 0

def send_files(to):
    assert LIBC.unshare(NEW_USERS_AND_MOUNTS) == 0
    for name, text in ('setgroups', 'deny'), ('uid_map', f'0 {USER} 1'), ('gid_map', f'0 {USER} 1'):
        with open('/proc/self/' + name, 'w') as file: file.write(text)
    def mounted():
        assert LIBC.mount(b'own', b'place', b'ramfs', 0, None) == 0
        return os.open('place/file', os.O_CREAT | os.O_RDWR)
    socket.send_fds(to, [b'.'], [mounted() for _ in range(200)])

def lock_own():
    ours, theirs = socket.socketpair()
    become(), apart(lambda: send_files(theirs))
    files = socket.recv_fds(ours, 1, 200)[1]
    os.write(tell, b'.'), os.read(moved, 1)
    for file in files: fcntl.flock(file, fcntl.LOCK_EX)

def lock(): return outcome(fcntl.flock, os.open('file', os.O_CREAT | os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB)

(ready, tell), (moved, go) = os.pipe(), os.pipe()
os.mkdir('place')
if (user := os.fork()) == 0: lock_own(), os._exit(0)
os.close(tell), os.read(ready, 1), move(user), os.write(go, b'.')
print(os.wait()[1], lock(), flush=True)
apart(lambda: (move(os.getpid()), print(lock(), flush=True)))
