"""A user makes files in mounts of his own that have the names or the numbers of what is root's, and moves: he gets nothing of root's by that."""
import ctypes, mmap, os, socket, subprocess, sys
from nodes import IS_FABRIC, USER, become, move, outcome

LIBC, PAGE = ctypes.CDLL(None), 4096
LIBC.shmat.restype = ctypes.c_void_p
NEW_USERS_AND_MOUNTS, MS_BIND, MNT_DETACH, OPEN_TREE, WHOLE_CLONE = 0x1002_0000, 4096, 2, 428, 0x8001

def apart(act):
    if (child := os.fork()) == 0: act(), sys.stdout.flush(), os._exit(0)
    return child

def forged(make):
    """The descriptor that `make` returns in a file system of the user's own, at `own`."""
    def there():
        assert LIBC.unshare(NEW_USERS_AND_MOUNTS) == 0
        for name, text in ('setgroups', 'deny'), ('uid_map', f'0 {USER} 1'), ('gid_map', f'0 {USER} 1'):
            with open('/proc/self/' + name, 'w') as file: file.write(text)
        assert LIBC.mount(b'own', b'own', b'tmpfs', 0, None) == 0
        socket.send_fds(theirs, [b'.'], [make()])
    ours, theirs = socket.socketpair()
    assert os.waitpid(apart(there), 0)[1] == 0
    return socket.recv_fds(ours, 1, 1)[1][0]

def numbered(name, number):
    while os.fstat(file := os.open(name, os.O_CREAT | os.O_RDWR)).st_ino < number: os.close(file), os.unlink(name)
    return file

def beside(attack):
    """Has the user `attack`; he is moved, if he can be, when that calls what it is given."""
    def wait(): os.write(tell, b'.'), os.read(moved, 1)
    (ready, tell), (moved, go) = os.pipe(), os.pipe()
    user = apart(lambda: (become(), attack(wait)))
    os.close(tell), os.read(ready, 1)
    try: move(user)
    except subprocess.CalledProcessError: pass
    os.write(go, b'.'), print(os.waitpid(user, 0)[1])

def segment():
    """The kernel shows a segment of System V as a removed file `/SYSVKEY`, whose number is the segment's."""
    def make():
        file = numbered('own/SYSV00000000', number)
        os.ftruncate(file, PAGE), os.unlink('own/SYSV00000000'), LIBC.umount2(b'own', MNT_DETACH)
        return file
    def attack(wait):
        LIBC.mmap.restype = ctypes.c_void_p
        his = LIBC.mmap(None, PAGE, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED, file := forged(make), 0)
        os.close(file), wait(), ctypes.memmove(his, b'user', 4)
    def victim():
        ctypes.memmove(roots := LIBC.shmat(number, None, 0), b'root', 4), os.write(tell, b'.'), os.read(ended, 1)
        print(ctypes.string_at(roots, 4))
    def get():
        *spare, last = [LIBC.shmget(0, PAGE, 0o600) for _ in range(3)]
        [LIBC.shmctl(it, 0, None) for it in spare], os.write(tell, b'%d' % last)
    if not IS_FABRIC: return print("0\nb'root'")  # Its numbers are beyond reach.
    (told, tell), (ended, end) = os.pipe(), os.pipe()
    os.waitpid(apart(get), 0)
    number = int(os.read(told, 20))
    root = apart(victim)
    os.read(told, 1), beside(attack), sys.stdout.flush(), os.write(end, b'.'), os.waitpid(root, 0)

def memfd():
    """A file that he may only read, bound to the name of a memfd."""
    def make():
        open(b'own/' + NAME, 'w').close()
        assert LIBC.mount(b'file', b'own/' + NAME, None, MS_BIND, None) == 0
        return LIBC.syscall(OPEN_TREE, -100, b'own', WHOLE_CLONE)
    def attack(wait):
        file = os.open(NAME, os.O_RDONLY, dir_fd=forged(make))
        LIBC.mmap(None, PAGE, mmap.PROT_READ, mmap.MAP_SHARED, file, 0), os.close(file)
        plain = os.open('file', os.O_RDONLY)
        wait(), print(outcome(lambda: os.write(os.open(f'/proc/self/fd/{plain}', os.O_RDWR), b'user')))
    def victim():
        os.write(file := os.open('file', os.O_CREAT | os.O_RDWR, 0o644), b'root'.ljust(PAGE))
        with mmap.mmap(file, 0) as roots: os.write(tell, b'.'), os.read(ended, 1), print(roots[:4])
    NAME, (told, tell), (ended, end) = b'memfd:x (deleted)', os.pipe(), os.pipe()
    root = apart(victim)
    os.read(told, 1), beside(attack), sys.stdout.flush(), os.write(end, b'.'), os.waitpid(root, 0)

def lease():
    """He says that he has a lease of root's file, and shows one of his own with that number."""
    def attack():
        become()
        file = forged(lambda: numbered('own/file', os.stat('file').st_ino if IS_FABRIC else 0))
        print(isinstance(outcome(os.getxattr, 'file', f'system.dunix.write-lease.{file}'), str))
    os.close(os.open('file', os.O_CREAT, 0o600)), os.waitpid(apart(attack), 0)

os.mkdir('own'), globals()[sys.argv[1]]()
