"""Processes that have not the tree's root, /proc or /dev."""
import ctypes, mmap, os, pty, select, shutil, socket, subprocess, sys
from nodes import IS_FABRIC, attempt, move, next_node

LIBC = ctypes.CDLL(None, use_errno=True)

def jail():
    os.makedirs('jail', exist_ok=True), os.chroot('jail'), os.chdir('/')

def moved(before, after):
    """A child does `before`, is moved, and does `after`."""
    ours, theirs = socket.socketpair()
    if (child := os.fork()) == 0:
        ours.close()
        kept = before()
        theirs.send(b'.'), theirs.recv(1), after(kept), sys.stdout.flush(), os._exit(0)
    theirs.close(), ours.recv(1), move(child), ours.send(b'.'), os.waitpid(child, 0)

def elsewhere(act):
    """Runs `act` in a child on another node."""
    moved(lambda: None, lambda _: act())

def memory():
    """shm_overview(7): a jail's /dev/shm is not the machine's."""
    name = f'/dev/shm/jails-{os.getpid()}'
    os.makedirs('jail/dev/shm')
    with open(name, 'w') as file: file.write('secret')
    def inside():
        jail()
        print(os.path.exists(name), attempt(lambda: open(name).read()))
        with open(name, 'w') as file: file.write('jailed')
    elsewhere(inside)
    print(open(name).read(), os.path.exists('jail' + name)), os.unlink(name)

def devices():
    """proc(5) with a /dev of one's own, as `bwrap --dev /dev` makes it."""
    if (child := os.fork()) == 0:
        assert LIBC.unshare(0x1002_0000) == 0 and LIBC.mount(b'none', b'/dev', b'tmpfs', 0, None) == 0
        print(attempt(lambda: len(os.listdir('/proc/self/task'))), attempt(lambda: bool(open(f'/proc/{os.getppid()}/stat').read())), flush=True)
        os._exit(0)
    os.waitpid(child, 0)

def descriptor():
    """fexecve(3) needs no /proc."""
    for path in [word for word in subprocess.getoutput('ldd /bin/echo').split() if word[0] == '/']:
        os.makedirs('jail' + os.path.dirname(path), exist_ok=True), shutil.copy(path, 'jail' + path)
    program = os.open('/bin/echo', os.O_RDONLY)
    jail(), print(attempt(os.execve, program, ['echo', 'executed'], {}))

def upgraded():
    """A library outside of the jail has been removed."""
    with open('library', 'w') as file: file.write('abc')
    def before():
        fd = os.open('library', os.O_RDONLY)
        LIBC.mmap.restype = ctypes.c_void_p
        at = LIBC.mmap(None, ctypes.c_long(3), mmap.PROT_READ, mmap.MAP_PRIVATE, fd, ctypes.c_long(0))
        os.close(fd), os.unlink('library'), jail()
        return at
    moved(before, lambda at: print(ctypes.string_at(at, 3)))

def outside():
    """chroot(2) does not change the working directory."""
    os.mkdir('jail')
    moved(lambda: os.chroot('jail'), lambda _: print('jail' in os.listdir('.')))

def unshared():
    """chroot(2): a root stays the one it is, also if other nodes have another folder by its name."""
    os.mkdir(folder := f'/dev/shm/root-{os.getpid()}'), os.mkdir(folder + '/inside')
    ours, theirs = socket.socketpair()
    if (child := os.fork()) == 0:
        os.chroot(folder), theirs.send(b'.'), theirs.recv(1), print(os.listdir('/'), flush=True), os._exit(0)
    ours.recv(1)
    if IS_FABRIC:
        asked = subprocess.run([os.environ['DUNIX'], 'move', str(child), next_node(child)], capture_output=True, text=True)
        assert 'a root directory in /dev' in asked.stderr, asked
    ours.send(b'.'), os.waitpid(child, 0), os.rmdir(folder + '/inside'), os.rmdir(folder)

def afar():
    """bind(2), sendto(2) and inotify_add_watch(2) on what the caller has made, for a child of another node; each tells whether it has worked."""
    named, sender = (socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) for _ in range(2))
    queue = LIBC.inotify_init()
    return (lambda path: attempt(named.bind, path) is None, lambda path: attempt(sender.sendto, b'.', path) == 1,
        lambda path: LIBC.inotify_add_watch(queue, path.encode(), 0x100) >= 0)

def supplanted():
    """path_resolution(7): a root or a directory is not what has its path."""
    bind, send, watch = afar()
    os.mkdir('other'), (door := socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)).bind('other/door')
    def removed():
        os.mkdir('gone'), os.symlink('other', 'gone (deleted)'), os.chdir('gone'), os.rmdir('../gone')
        print(bind('new'), send('door'), watch('door'))
        os.chroot('.'), print(bind('/new'), send('/door'), watch('/door'))
    def outside():
        os.mkdir('jail'), os.chroot('jail'), print(bind('other/last'), send('other/door'), watch('other'))
    elsewhere(removed), elsewhere(outside), print(sorted(os.listdir('other')))

def linked():
    """proc(5): the links of a process are its own, not those of who makes a call for it."""
    bind, send, watch = afar()
    (door := socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)).bind('door')
    def inside():
        print(send('/proc/self/cwd/door'))
        os.closerange(10, 256)
        print([number for number in range(10, 64) if watch(f'/proc/self/fd/{number}/.') or bind(f'/proc/self/fd/{number}/new')])
        print(watch('/proc/self/root/tree') and not os.path.exists('/tree'))
        print(bind('/proc/self/cwd/last') == os.path.exists('last'))
    elsewhere(inside)

def overriding():
    """capabilities(7): root sends to a socket that is somebody else's alone; others do not."""
    (door := socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)).bind('door')
    sender = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    os.chown('door', 1, 1), os.chmod('door', 0o600), os.chmod('.', 0o755)
    def send(): print(attempt(sender.sendto, b'.', 'door'))
    elsewhere(lambda: (send(), os.setuid(2), send()))

def private():
    """unix(7): a descriptor is passed whoever may look its file up."""
    os.mkdir('own', 0o700), open('own/file', 'w').close(), os.chown('own', 1, 1)
    (door := socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)).bind('door'), door.setblocking(False)
    sender, sent = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM), [('own', os.O_RDONLY), ('own/file', os.O_PATH)]
    sender.connect('door')
    elsewhere(lambda: print([attempt(socket.send_fds, sender, [b'.'], [os.open(*what)]) for what in sent]))
    for name, _ in sent: print(os.path.samestat(os.fstat(socket.recv_fds(door, 1, 1)[1][0]), os.stat(name)))

def files():
    """Who has a file of his root open moves."""
    def before():
        jail(), os.write(fd := os.open('/file', os.O_RDWR | os.O_CREAT), b'abc')
        return fd
    moved(before, lambda fd: print(os.pread(fd, 9, 0)))

def watched():
    """epoll(7): a socket stays in its set when it is connected to one of another node."""
    os.mkdir('jail'), (listener := socket.socket(socket.AF_UNIX)).bind('jail/door'), listener.listen()
    def inside():
        jail()
        client, other, watch = socket.socket(socket.AF_UNIX), select.epoll(), select.epoll()
        watch.register(client, select.EPOLLOUT), client.connect('/door')
        print(watch.poll(5) == [(client.fileno(), select.EPOLLOUT)], attempt(watch.unregister, client), attempt(other.unregister, client))
    elsewhere(inside)

def terminal():
    """tty(4): a jail without /dev has no /dev/tty."""
    told, tell = os.pipe()
    child, master = pty.fork()
    if child == 0:
        jail()
        result = attempt(os.open, '/dev/tty', os.O_RDWR)
        os.write(tell, (result if isinstance(result, str) else 'opened').encode()), os._exit(0)
    os.close(tell), print(os.read(told, 99)), os.waitpid(child, 0)

globals()[sys.argv[1]]()
