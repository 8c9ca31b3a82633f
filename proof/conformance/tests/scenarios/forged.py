"""A user tries to get at root's files by what nodes do for him."""
import ctypes, fcntl, mmap, os, shutil, socket, struct, subprocess, sys
from nodes import attempt, become, move, ring

LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.mmap.restype = ctypes.c_void_p
NEW_USERS, NEW_MOUNTS, BIND = 0x1000_0000, 0x2_0000, 0x1000
DUMPABLE, KEEP_CAPABILITIES = 4, 8

def of_root(path, mode):
    fd = os.open(path, os.O_RDWR | os.O_CREAT)
    os.fchmod(fd, mode), os.write(fd, b'root')
    return fd

def as_user(before, after=lambda given: given):
    """A child of the user is moved between two acts."""
    (told, telling), (heard, saying) = os.pipe(), os.pipe()
    if (pid := os.fork()) == 0:
        become()
        given = attempt(before)
        os.write(saying, b'.'), os.read(told, 1), print(attempt(after, given), flush=True), os._exit(0)
    os.read(heard, 1), move(pid), os.write(telling, b'.'), os.waitpid(pid, 0)

def paths():
    """A descriptor is of its file, whatever path that shows in its sender's mounts."""
    os.close(of_root('secret', 0o600))
    sender, receiver = socket.socketpair()
    def forge(_):
        with open('own', 'w') as own: own.write('own')
        assert LIBC.unshare(NEW_USERS | NEW_MOUNTS) == 0 and LIBC.mount(b'own', b'secret', None, BIND, None) == 0
        return socket.send_fds(sender, [b'.'], [os.open('secret', os.O_RDWR)])
    as_user(lambda: None, forge)
    print(os.pread(socket.recv_fds(receiver, 1, 1)[1][0], 9, 0))

def numbers():
    """Nor is it another's if it has that one's number, and a path of /dev that is a link at its receiver's node."""
    name, number = f'forged.{os.getpid()}', os.stat('/etc/passwd').st_ino
    os.symlink('/etc/passwd', '/dev/shm/' + name), os.mkdir('own')
    sender, receiver = socket.socketpair()
    def forge(_):
        ids = {'setgroups': 'deny', 'uid_map': f'0 {os.getuid()} 1', 'gid_map': f'0 {os.getgid()} 1'}
        assert LIBC.unshare(NEW_USERS | NEW_MOUNTS) == 0
        for file, text in ids.items():
            with open('/proc/self/' + file, 'w') as told: told.write(text)
        assert LIBC.mount(b'none', b'own', b'tmpfs', 0, None) == 0
        os.mkdir('own/a'), os.mkdir('own/b')
        # tmpfs(5) counts its files. The tree's first ones have small numbers.
        for count in range(os.stat('own/b').st_ino + 1, min(number, 2000)): os.mknod(f'own/{count}')
        with open('own/a/' + name, 'w') as own: own.write('own')
        assert LIBC.mount(b'none', b'/dev/shm', b'overlay', 0, b'lowerdir=own/a:own/b') == 0
        return socket.send_fds(sender, [b'.'], [os.open('/dev/shm/' + name, os.O_RDONLY)])
    as_user(lambda: None, forge), sender.close(), os.unlink('/dev/shm/' + name)
    print(os.pread(socket.recv_fds(receiver, 1, 1)[1][0], 4, 0))

def handles():
    """open(2): `O_PATH` gives no right to read."""
    master, slave = os.openpty()
    os.write(master, b'typed\n')
    as_user(lambda: os.open(os.ttyname(slave), os.O_PATH), lambda fd: os.read(fd, 9))
    print(os.read(slave, 9), flush=True)

def memory():
    """mprotect(2): what he may only read he cannot write to."""
    path = f'/dev/shm/forged.{os.getpid()}'
    of_root(path, 0o644)
    def unprotect(fd):
        at = LIBC.mmap(None, 4, mmap.PROT_READ, mmap.MAP_SHARED, fd, ctypes.c_long(0))
        if at == ctypes.c_void_p(-1).value: return 'not mapped'
        return ctypes.string_at(at, 4), LIBC.mprotect(ctypes.c_void_p(at), 4, mmap.PROT_READ | mmap.PROT_WRITE)
    for flags in os.O_RDONLY, os.O_PATH: as_user(lambda: os.open(path, flags), unprotect)
    os.unlink(path)

def modes():
    """He makes no program of a group that he is not in, and no link to what the kernel would refuse him."""
    os.mkdir('folder'), os.chown('folder', 0, 42), os.chmod('folder', 0o2777), os.close(of_root('secret', 0o600))
    def allow():
        fd = os.open('folder/program', os.O_WRONLY | os.O_CREAT, 0o2666)
        attempt(os.setxattr, fd, 'system.posix_acl_access', struct.pack('<I' + 'HHi' * 3, 2, 1, 7, -1, 4, 5, -1, 32, 5, -1))
        return os.fstat(fd).st_mode & 0o2010 == 0o2010
    def link():
        attempt(os.getxattr, 'secret', 'system.dunix.named'), attempt(os.mknod, 'folder/link', 0o107001)
        return os.stat('secret').st_nlink
    as_user(allow), as_user(link)

def onlookers():
    """ptrace(2), "access mode checking": being a process's user is not enough to look into it."""
    def be(uids=(1000,) * 3, gid=1000, capabilities=0):
        os.setgroups([]), LIBC.prctl(KEEP_CAPABILITIES, 1, 0, 0, 0), os.setresgid(gid, gid, gid), os.setresuid(*uids)
        assert LIBC.capset(struct.pack('Ii', 0x20080522, 0), struct.pack('6I', capabilities, capabilities, 0, 0, 0, 0)) == 0
        LIBC.prctl(DUMPABLE, 1, 0, 0, 0)
    def shows(look, path):
        try: return bool(look(path))
        except PermissionError: return False
    for its, is_apart in ({}, False), ({}, True), ({'uids': (1000, 1000, 0)}, False), ({'gid': 42}, False), ({'capabilities': 1}, False):
        (heard, saying), (told, telling) = os.pipe(), os.pipe()
        if (pid := os.fork()) == 0:
            os.close(telling), be(**its), os.write(saying, b'.'), os.read(told, 1), os._exit(0)
        os.close(saying), os.read(heard, 1)
        if (onlooker := os.fork()) == 0:
            be(), is_apart and LIBC.unshare(NEW_USERS)
            print(its, is_apart, shows(lambda path: open(path, 'rb').read(1), f'/proc/{pid}/maps'), shows(os.readlink, f'/proc/{pid}/exe'), flush=True)
            os._exit(0)
        os.waitpid(onlooker, 0), os.close(telling), os.waitpid(pid, 0)

def texts():
    """proc(5): files that he has opened of his own child say nothing of it once it is root's."""
    shutil.copy('/bin/cat', 'cat'), os.chmod('cat', 0o4755), become()
    child = subprocess.Popen(['sh', '-c', 'echo; read line; exec ./cat'], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    child.stdout.read(1)
    files = [os.open(f'/proc/{child.pid}/{name}', os.O_RDONLY) for name in ('maps', 'environ')]
    print([len(os.pread(fd, 1, 0)) for fd in files])
    child.stdin.write(b'\n.'), child.stdout.read(1)
    print(b'/cat\n' in os.pread(files[0], 1 << 16, 0), os.pread(files[1], 99, 0))

def locks():
    """fcntl(2): he locks no file that he cannot open, whatever he asks his node for."""
    fd, (heard, saying), (told, telling) = of_root('secret', 0o600), os.pipe(), os.pipe()
    if (pid := os.fork()) == 0:
        os.close(fd), become(), ring(40, os.open('secret', os.O_PATH), struct.pack('QQII', 0, 2**63 - 1, 1, 0))
        os.write(saying, b'.'), os.read(told, 1), os._exit(0)
    os.read(heard, 1), print(attempt(fcntl.lockf, fd, fcntl.LOCK_EX | fcntl.LOCK_NB)), os.write(telling, b'.'), os.waitpid(pid, 0)

def uncopied():
    """What he sends without a copy (`MSG_ZEROCOPY`) is his own bytes, however late the kernel reads them."""
    with socket.create_server(('127.0.0.1', 0)) as server: sender, receiver = socket.create_connection(server.getsockname()), server.accept()[0]
    sender.setsockopt(socket.SOL_SOCKET, 60, 1), sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
    own = b'A' * 2000
    def send(_):
        sender.send(own, 0x400_0000)
        for _ in range(20): receiver.send(b'B' * len(own))
        sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 0)
        return receiver.recv(len(own), socket.MSG_WAITALL) == own
    as_user(lambda: None, send)

def events():
    """netlink(7): he has the kernel announce no event of a device. It would not understand this one."""
    def announce(kernel):
        kernel.sendto(struct.pack('IHHII', 16 + 4096, 16, 5, 1, 0) + bytes(4096), (0, 0))
        return os.strerror(-struct.unpack_from('i', kernel.recv(8192), 16)[0])
    as_user(lambda: socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 15), announce)

def networks():
    """rtnetlink(7): a socket of a network that another has made gives him no rights in that."""
    NEW_NETWORK, SET_LINK, UP = 0x4000_0000, 19, 1
    sender, receiver = socket.socketpair()
    if (pid := os.fork()) == 0:
        assert LIBC.unshare(NEW_USERS | NEW_NETWORK) == 0
        made = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW)
        socket.send_fds(sender, [b'.'], [made.fileno()]), os._exit(0)
    sender.close(), os.waitpid(pid, 0)
    kernel = socket.socket(fileno=socket.recv_fds(receiver, 1, 1)[1][0])
    def switch_on(*address):
        (kernel.sendto if address else kernel.send)(struct.pack('IHHIIBBHiII', 32, SET_LINK, 5, 1, 0, 0, 0, 0, 1, UP, UP), *address)
        return os.strerror(-struct.unpack_from('i', kernel.recv(8192), 16)[0])
    as_user(lambda: None, lambda _: (attempt(switch_on), attempt(switch_on, (0, 0))))

def unnoticed():
    """fcntl(2): `O_NOATIME` is for a file's owner."""
    theirs = os.memfd_create('root')
    as_user(lambda: os.memfd_create('own'), lambda own: [attempt(fcntl.fcntl, fd, fcntl.F_SETFL, os.O_NOATIME) for fd in (theirs, own)])

def probes():
    """ioctl(2): the value of `TIOCSIG` is no address at a file's home, where `EFAULT` would tell what the daemon has mapped."""
    own = ctypes.c_int()
    def nameless():
        fd = os.open('probed', os.O_RDWR | os.O_CREAT)
        return os.unlink('probed') or fd
    as_user(nameless, lambda fd: (LIBC.ioctl(fd, 0x4004_5436, ctypes.byref(own)), os.strerror(ctypes.get_errno())))

os.chmod('.', 0o777)
globals()[sys.argv[1]]()
