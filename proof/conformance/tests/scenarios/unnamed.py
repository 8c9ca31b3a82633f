# What a process has by a name or a number that the next node does not know.
import ctypes, fcntl, mmap, os, select, socket, subprocess, sys, threading
from nodes import IS_FABRIC, move, next_node

def is_held(fd, at):
    """Whether a child is kept from locking a byte."""
    if (child := os.fork()) == 0:
        try: fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, at)
        except BlockingIOError: os._exit(7)
        os._exit(0)
    return {0: False, 7: True}[os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])]

def files():
    """fcntl(2): a lock of a file without a name holds until it is given up, or any descriptor of the file is closed."""
    both = os.open('file', os.O_RDWR | os.O_CREAT), os.open('.', os.O_RDWR | os.O_TMPFILE)
    other = os.open('file', os.O_RDONLY)
    for fd in both: fcntl.lockf(fd, fcntl.LOCK_EX, 1, 0)
    os.unlink('file')
    for _ in range(4):
        move(), print([(os.write(fd, b'x'), os.pread(fd, 9, 0), is_held(fd, 0)) for fd in both])
    print(os.readlink(f'/proc/self/fd/{other}').endswith('/file (deleted)'), is_held(both[0], 1))
    os.close(other), print([is_held(fd, 0) for fd in both])
    fcntl.lockf(both[1], fcntl.LOCK_UN), print(is_held(both[1], 0))

def memory():
    """fcntl(2): so does one of a memfd that is mapped."""
    os.ftruncate(fd := os.memfd_create('m'), 2 << 20)
    with mmap.mmap(fd, 0):
        fcntl.lockf(fd, fcntl.LOCK_EX, 1, 0)
        for _ in range(2): move(), print(is_held(fd, 0), is_held(fd, 1))
    print(is_held(fd, 0))

def shared():
    """mmap(2): a file stays mapped when it has lost its name, and is the same for all who have it."""
    temporary = os.open('.', os.O_RDWR | os.O_TMPFILE)
    cache = os.open('cache', os.O_RDWR | os.O_CREAT)
    os.ftruncate(temporary, 8192), os.write(cache, b'first'.ljust(8192))
    written, read = mmap.mmap(temporary, 8192), mmap.mmap(os.open('cache', os.O_RDONLY), 4096, prot=mmap.PROT_READ)
    # Of this one it has no descriptor.
    libc, long = ctypes.CDLL(None), ctypes.c_long
    libc.mmap.restype = long
    os.ftruncate(fd := os.open('only', os.O_RDWR | os.O_CREAT), 8192)
    only = (ctypes.c_char * 4).from_address(libc.mmap(None, long(4096), 3, mmap.MAP_SHARED, fd, long(4096)))
    os.close(fd), os.unlink('only'), os.mknod('new'), os.rename('new', 'cache')
    for at in range(4):
        written[4096 + at] = only[at] = 65 + at
        move()
        os.pwrite(cache, b'%d' % at, at), os.pwrite(temporary, b'%d' % at, at)
        print(written[:4], os.pread(temporary, 4, 4096), read[:5], only.raw)
    lines = [line.split(None, 5) for line in open('/proc/self/maps') if line.split()[1] in ('rw-s', 'r--s')]
    print(sum(int(line[4]) in (os.fstat(temporary).st_ino, os.fstat(cache).st_ino) and line[5].endswith('(deleted)\n') for line in lines))

def vast():
    """mmap(2): the kernel joins mappings to one that it would not give at once."""
    half = os.sysconf('SC_PHYS_PAGES') // 2 * 4096
    parts = [mmap.mmap(-1, half, flags=mmap.MAP_PRIVATE) for _ in range(8)]
    for at, part in enumerate(parts): part[-1] = at
    def longest(): return max(int(end, 16) - int(start, 16) for start, end in (line.split()[0].split('-') for line in open('/proc/self/maps')))
    move(), print([part[-1] for part in parts], longest() >= 7 * half)

def listed():
    """proc_pid_maps(5): a reader goes on behind the mapping that he was last told of, whatever has changed before that."""
    low = lambda at: ctypes.CDLL(None).mmap(ctypes.c_long(at), ctypes.c_long(4096), 1, 0x32, -1, ctypes.c_long(0))
    for at, name in (0x20000, 'maps'), (0x10000, 'smaps'):
        first = open(f'/proc/self/{name}', 'rb').readline().split()[:3]
        begun, done = os.open(f'/proc/self/{name}', os.O_RDONLY), os.open(f'/proc/self/{name}', os.O_RDONLY)
        read = os.read(begun, 5)
        while os.read(done, 4096): pass
        low(at), move()
        print((read + os.read(begun, 4096)).split()[:3] == first, os.read(done, 9))

def threads():
    """proc(5): a file about a thread stays that thread's, with one offset for its duplicates."""
    (thread := threading.Thread(target=threading.Event().wait, daemon=True)).start()
    path = f'/proc/self/task/{thread.native_id}/comm'
    its, own = os.open(path, os.O_RDWR), os.open('/proc/thread-self/comm', os.O_RDONLY)
    twin = os.dup2(its, 50)
    for name in b'abcdef', b'ghijkl':
        move()
        with open(path, 'wb') as file: file.write(name)
        print(os.read(its, 1), os.read(twin, 1), os.pread(own, 99, 0), os.get_inheritable(its), os.get_inheritable(twin))

def staying():
    """Such a file leads nobody out of a jail (chroot(2)), and loses no lock (flock(2))."""
    for bind in lambda _: os.chroot('.'), lambda fd: fcntl.flock(fd, fcntl.LOCK_EX):
        ours, theirs = socket.socketpair()
        if (child := os.fork()) == 0:
            ours.close(), bind(os.open('/proc/thread-self/comm', os.O_RDONLY))
            theirs.send(b'.'), theirs.recv(1), os._exit(0)
        theirs.close(), ours.recv(1)
        if IS_FABRIC:
            said = subprocess.run([os.environ['DUNIX'], 'move', str(child), next_node(child)], capture_output=True)
            assert b'one of its threads' in said.stdout + said.stderr, said
        ours.close(), print(os.waitpid(child, 0)[1])

def members():
    """epoll(7): a member stays in its set while a duplicate is open, whatever has become of its number."""
    watching, counters = select.epoll(), [os.eventfd(0) for _ in range(4)]
    for counter, number in zip(counters, [50, 51, 51, 52]): watching.register(os.dup2(counter, number, False), select.EPOLLIN)
    os.close(50), os.dup2(watching.fileno(), 52)
    for _ in range(2):
        move(), print(os.path.exists('/proc/self/fd/50'), os.get_inheritable(51), os.get_inheritable(52))
        for counter in counters: os.eventfd_write(counter, 1), print(watching.poll(10)), os.eventfd_read(counter)
    watching.unregister(51), watching.unregister(os.dup2(counters[0], 50))
    for counter in counters[:3]: os.eventfd_write(counter, 1)
    print(watching.poll(10))

globals()[sys.argv[1]]()
