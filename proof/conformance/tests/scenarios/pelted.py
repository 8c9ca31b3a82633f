"""Calls about what another node has, between signals that come faster than its answers. Each case prints what has gone wrong."""
import ctypes, errno, fcntl, mmap, os, random, select, signal, socket, struct, subprocess, sys
from nodes import IS_FABRIC

libc = ctypes.CDLL(None, use_errno=True)
PERIOD, WAIT = 0.0001, 20


def c(name, *arguments):
    """Python's own functions would hide `EINTR`."""
    if (result := getattr(libc, name)(*arguments)) == -1:
        raise OSError(ctypes.get_errno(), name)
    return result


def move(node):
    if IS_FABRIC and f'Node:\t{node}' not in open('/proc/self/status').read():
        subprocess.run([os.environ['DUNIX'], 'move', str(os.getpid()), node], stdout=subprocess.DEVNULL, check=True)


def pelted(work):
    """A child that does some work at n2, between signals that interrupt whatever they may."""
    if child := os.fork(): return child
    move('n2')
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, PERIOD, PERIOD)
    try:
        work()
    except OSError as error:
        os._exit(error.errno)
    os._exit(0)


def outcome(child):
    if not select.select([ended := os.pidfd_open(child)], [], [], WAIT)[0]: os.kill(child, signal.SIGKILL)
    os.close(ended)
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    return 'never ends' if status < 0 else errno.errorcode.get(status, 'done')


def connect(port, flags=0):
    # It may wait for an instant, unless it is told not to.
    signal.siginterrupt(signal.SIGALRM, bool(flags))
    with socket.socket(type=socket.SOCK_STREAM | flags) as client:
        c('connect', client.fileno(), struct.pack('=H', socket.AF_INET) + struct.pack('!HI8x', port, 0x7f000001), 16)


def far_file():
    """A description that has stayed with a child at n2, which is not the tree's node."""
    file, (ended, lives) = os.open('far', os.O_RDWR | os.O_CREAT), os.pipe()
    if os.fork() == 0: os.close(lives), os.read(ended, 1), os._exit(0)
    move('n3')
    return file


def prompt():
    """signal(7): what does not wait ends, and not with `EINTR`."""
    server, idle = socket.create_server(('127.0.0.1', 0)), socket.socket()
    idle.bind(('127.0.0.1', 0))
    memory, file = f'/dev/shm/pelted{os.getpid()}'.encode(), os.open('file', os.O_RDWR | os.O_CREAT)
    os.ftruncate(file, 4096)
    calls = {
        'connect': lambda: connect(server.getsockname()[1]),
        'refused': lambda: connect(idle.getsockname()[1]),
        'at once': lambda: connect(server.getsockname()[1], socket.SOCK_NONBLOCK),
        'bind': lambda: socket.socket().bind(server.getsockname()),
        'no memory': lambda: c('open', memory, os.O_RDONLY),
        'new memory': lambda: (c('open', memory, os.O_RDWR | os.O_CREAT, 0o600), c('unlink', memory)),
        'folder': lambda: (c('mkdir', memory, 0o700), c('rmdir', memory)),
        'terminal': lambda: c('open', b'/dev/pts/999', os.O_RDWR),
        'key': lambda: c('semget', 0x70656c74, 1, 0),
        'mmap': lambda: mmap.mmap(os.open('file', os.O_RDWR), 0),
        'flock': lambda: [c('flock', file, how) for how in (fcntl.LOCK_EX | fcntl.LOCK_NB, fcntl.LOCK_UN) * 20],
        'free lock': lambda: c('flock', far_file(), fcntl.LOCK_EX),
        'watch': lambda: c('inotify_add_watch', c('inotify_init'), b'.', 0x100),
    }
    for name, call in calls.items(): print(name, outcome(pelted(call)))


def copies():
    """sendfile(2), splice(2): each byte of a file goes once, whether that and the pipe are the caller's node's or not."""
    data = random.Random(0).randbytes(60_000)
    with open('data', 'wb') as file: file.write(data)
    calls = {'sendfile': lambda file, pipe: libc.sendfile(pipe, file, None, 1000), 'splice': lambda file, pipe: libc.splice(file, None, pipe, None, 1000, 0)}

    def copy(call, file, pipe):
        # Not more than the pipe holds, even if some go twice.
        for _ in range(len(data) // 1000):
            while call(file, pipe) < 0:
                if ctypes.get_errno() != errno.EINTR: raise OSError(ctypes.get_errno(), 'copy')

    for name, call in calls.items():
        for is_shared in False, True:
            (source, sink), shared = os.pipe(), os.open('data', os.O_RDONLY)
            fcntl.fcntl(sink, fcntl.F_SETPIPE_SZ, 1 << 20)
            ended = outcome(pelted(lambda: copy(call, shared if is_shared else os.open('data', os.O_RDONLY), sink)))
            os.close(sink)
            print(name, is_shared, ended, os.read(source, 1 << 20) == data)


def sets():
    """select(2) leaves its sets as they are when it fails, also if it has been about to report what another has just taken."""
    source, sink = os.pipe2(os.O_NONBLOCK)

    def wait():
        for _ in range(3000):
            bits = ctypes.c_uint64(1 << source)
            if libc.select(source + 1, ctypes.byref(bits), None, None, None) < 0 and not bits.value: raise OSError(errno.EBADF, 'set')

    ended = os.pidfd_open(child := pelted(wait))
    while not select.select([ended], [], [], 0.0002)[0]: os.write(sink, b'x'), os.read(source, 1)
    print(outcome(child))


move('n1')
globals()[sys.argv[1]]()
