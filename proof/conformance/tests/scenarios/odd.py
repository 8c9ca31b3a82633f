"""Moves of who has odd names, directories and descriptors."""
import ctypes, errno, fcntl, itertools, json, mmap, os, resource, select, shutil, signal, socket, struct, subprocess, sys, threading, time
from nodes import IS_FABRIC, SHIM, attempt, away, move, next_node, node, stays, until_asleep

LIBC = ctypes.CDLL(None, use_errno=True)
IN_CREATE, PAGE = 0x100, 4096

def watch(queue, path):
    found = LIBC.inotify_add_watch(queue, path.encode(), IN_CREATE)
    return found if found >= 0 else os.strerror(ctypes.get_errno())

def descend():
    """To where no path leads that is shorter than PATH_MAX."""
    for _ in range(17): os.mkdir('d' * 250), os.chdir('d' * 250)

def names():
    """prctl(2) keeps 15 bytes of a name, which may end in half a letter."""
    def name(): LIBC.prctl(15, 'статистика'.encode(), 0, 0, 0)
    def work():
        name(), os.nice(7), os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0)), named.set(), moved.wait()
        print(os.nice(0), os.sched_getscheduler(0))
    named, moved = threading.Event(), threading.Event()
    (thread := threading.Thread(target=work)).start(), named.wait(), name()
    try: move(), print(open('/proc/self/comm', 'rb').read())
    finally: moved.set(), thread.join()

def personalities():
    """personality(2) is a thread's."""
    ASK, UNAME26, ADDR_NO_RANDOMIZE = -1, 0x20000, 0x40000
    def work(): LIBC.personality(UNAME26), changed.set(), moved.wait(), print(hex(LIBC.personality(ASK)))
    changed, moved = threading.Event(), threading.Event()
    (thread := threading.Thread(target=work)).start(), changed.wait(), LIBC.personality(ADDR_NO_RANDOMIZE)
    try: move(), print(hex(LIBC.personality(ASK)))
    finally: moved.set(), thread.join()

def directories():
    os.mkdir('mail (deleted)'), os.chdir('mail (deleted)'), move(), print(os.path.basename(os.getcwd()))
    descend(), shutil.copyfile('/bin/echo', 'echo'), os.chmod('echo', 0o755)
    print(attempt(subprocess.call, ['./echo', 'runs']))

def relisted():
    """getdents(2): who goes on to read a folder at another node, or is sent it there, finds no name that was gone when it was opened."""
    def read(fd): return LIBC.syscall(217, fd, ctypes.create_string_buffer(PAGE), PAGE)
    def emptied(folder):
        for name in 'abc': os.makedirs(f'{folder}/{name}')
        for name in os.listdir(folder): os.rmdir(f'{folder}/{name}')
    def begun(folder): return (fd := os.open(folder, os.O_RDONLY), read(fd))[0]
    emptied('moved'), move()
    fd = begun('moved')
    move(), move(), print(read(fd), flush=True)
    ours, theirs = socket.socketpair()
    emptied('sent')
    if (child := os.fork()) == 0: move(os.getpid()), socket.send_fds(theirs, [b'.'], [begun('sent')]), os._exit(0)
    print(read(socket.recv_fds(ours, 1, 1)[1][0])), os.waitpid(child, 0)

def homeless():
    """path_resolution(7): an absolute name needs no working directory."""
    top, queue = os.getcwd(), LIBC.inotify_init1(os.O_CLOEXEC)
    receiver, sender, bound = (socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) for _ in range(3))
    receiver.bind('log'), os.mkdir('gone'), os.chdir('gone')
    move()
    os.rmdir(top + '/gone')
    print(attempt(sender.sendto, b'x', top + '/log'), attempt(bound.bind, top + '/other'), watch(queue, top))

def removed():
    """rmdir(2): a descriptor of the directory finds no name in it but . and .., and makes none."""
    os.mkdir('gone')
    fd, file = os.open('gone', os.O_RDONLY), os.open('file', os.O_RDWR | os.O_CREAT)
    os.rmdir('gone'), open('other', 'w').close(), os.unlink('file'), move()
    acts = os.stat, os.mkdir, os.unlink, lambda name, **at: os.open(name, os.O_RDWR | os.O_CREAT, **at)
    for name, at in ('x', fd), ('x', file), (os.path.abspath('other/x'), fd):
        print({attempt(lambda: act(name, dir_fd=at)) for act in acts * 50})
    print(attempt(lambda: os.rename('other', 'x', dst_dir_fd=fd)))
    print(os.path.samestat(os.stat('.', dir_fd=fd), os.fstat(fd)))
    move()
    print(os.path.samestat(os.fstat(os.open('../other', os.O_RDONLY, dir_fd=fd)), os.stat('other')))

def entered():
    """fchdir(2) takes a directory that has been removed, and no file."""
    os.mkdir('gone')
    top, fd, file = os.open('.', os.O_RDONLY), os.open('gone', os.O_RDONLY), os.memfd_create('file')
    os.rmdir('gone')
    for _ in range(2):
        move(), print(attempt(os.fchdir, file), attempt(os.fchdir, fd), attempt(os.getcwd))
        print(os.path.samefile('.', fd), os.path.samefile('..', top))
        # Until its site is rewritten.
        for _ in range(200): os.fchdir(top)

def uprooted():
    """getcwd(3): ENOENT, also if another node has removed the directory with the one above."""
    top = os.getcwd()
    os.makedirs('above/gone'), os.chdir('above/gone')
    if os.fork() == 0: os.chdir(top), move(os.getpid()), shutil.rmtree('above'), os._exit(0)
    print(os.wait()[1], attempt(os.getcwd))

def stranded():
    """rmdir(2): a removed working directory is empty, takes no names, and keeps its attributes and its `..`."""
    def facts(): return [(it.st_dev, it.st_ino, it.st_mode, it.st_uid, it.st_mtime_ns) for it in map(os.stat, ('.', '..', '../..'))]
    top = os.getcwd()
    os.makedirs('above/gone', 0o710), open('file', 'w').close(), os.chdir('above/gone'), shutil.rmtree(top + '/above')
    before = facts()
    for _ in range(3):
        move()
        print(os.readlink('/proc/self/cwd').removeprefix(top), attempt(os.getcwd), facts() == before, os.stat('.').st_nlink)
        print(os.listdir(), attempt(os.mkdir, 'x'), attempt(open, '../x', 'w'), attempt(os.rename, '../../file', 'x'), os.path.exists(top + '/above'))
    os.makedirs(top + '/above/gone'), move()
    print(attempt(os.getcwd), facts()[:2] == before[:2], attempt(os.mkdir, 'x'), os.listdir(top + '/above'))
    os.chdir('../..'), print(os.getcwd() == top)

def peaks():
    """proc_pid_status(5): VmPeak and VmHWM never fall; a child and a new program begin anew."""
    def show(pid='self'):
        print([int(line.split()[1]) >= 64 << 10 for line in open(f'/proc/{pid}/status') if line.startswith(('VmPeak', 'VmHWM'))], flush=True)
    if sys.argv[2:]: return show()
    mmap.mmap(-1, 64 << 20, mmap.MAP_PRIVATE | mmap.MAP_POPULATE).close()
    move(), move(), show()
    if os.fork() == 0: show(os.getppid()), show(), os._exit(0)
    os.wait(), os.execv(sys.executable, [sys.executable, *sys.argv, 'again'])

def counts():
    """proc_pid_stat(5), proc_pid_status(5): counts of faults and of switches never fall, whoever reads them."""
    def show(pid='self'):
        own, childrens = open(f'/proc/{pid}/stat').read().split()[9:11]
        switches = next(line.split()[1] for line in open(f'/proc/{pid}/status') if line.startswith('voluntary'))
        print(int(own) >= PAGES, int(childrens) >= PAGES, int(switches) >= SLEEPS, flush=True)
    def touch():
        with mmap.mmap(-1, PAGES * PAGE, mmap.MAP_PRIVATE) as memory:
            memory.madvise(mmap.MADV_NOHUGEPAGE)
            memory[::PAGE] = bytes(PAGES)
    PAGES, SLEEPS = 16384, 1000
    if os.fork() == 0: touch(), os._exit(0)
    os.wait(), touch()
    while resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw < SLEEPS: time.sleep(0.0001)
    move(), move(), show()
    if os.fork() == 0: show(os.getppid()), show(), os._exit(0)
    os.wait()

def program():
    """proc(5): /proc/self/exe leads to a program that is renamed before moves, and replaced after them."""
    shutil.copy('/usr/bin/python3', 'first')
    os.execv('first', ['/usr/bin/python3', sys.argv[0], 'renamed_program'])

def renamed_program():
    def look(): print(os.path.basename(os.readlink('/proc/self/exe')), os.stat('/proc/self/exe').st_ino == inode, flush=True)
    inode = os.stat('first').st_ino
    os.mkdir('folder'), os.rename('first', 'folder/second'), shutil.copy('/bin/true', 'first')
    for _ in range(2): move(), look()
    print(os.path.samefile(f'/proc/self/task/{os.getpid()}/exe', '/proc/self/exe'))
    os.rename('first', 'folder/second'), look()
    os.execv('/proc/self/exe', ['/usr/bin/python3', '-c', 'print("again")'])

def removed_program():
    """proc(5): /proc/self/exe is read and executed after moves, though the program has no name."""
    os.execv(shutil.copy('/usr/bin/python3', 'gone'), ['/usr/bin/python3', sys.argv[0], 'nameless_program', 'again'])

def memory_program():
    os.write(fd := os.memfd_create('program'), open('/usr/bin/python3', 'rb').read())
    os.execve(fd, ['/usr/bin/python3', sys.argv[0], 'nameless_program', 'again'], os.environ)

def nameless_program():
    attempt(os.unlink, 'gone'), move()
    print([os.path.basename(os.readlink(f'/proc/self/{link}')) for link in ('exe', f'task/{os.getpid()}/exe')])
    print(open('/proc/self/exe', 'rb').read() == open('/usr/bin/python3', 'rb').read(), os.stat('/proc/self/exe').st_mode, flush=True)
    if sys.argv[2:]: os.execv('/proc/self/exe', ['/usr/bin/python3', *sys.argv[:2]])

def forged_program():
    """memfd_create(2): no name lets a memfd pass for another file."""
    os.write(fd := os.memfd_create('dunix-exe:/usr/bin/su'), open('/usr/bin/cat', 'rb').read())
    with subprocess.Popen(['cat'], 0, f'/proc/self/fd/{fd}', subprocess.PIPE, subprocess.PIPE, pass_fds=[fd]) as child:
        child.stdin.write(b'.'), child.stdout.read(1)
        print(os.readlink(f'/proc/self/fd/{fd}'), os.readlink(f'/proc/{child.pid}/exe'))

def returning_program():
    """A node does not copy again what it has had a moment ago, by whichever way that comes."""
    if not sys.argv[2:]: os.execv(shutil.copy('/usr/bin/python3', 'gone'), ['/usr/bin/python3', *sys.argv, 'again'])
    os.unlink('gone')
    numbers = [move() or os.stat('/proc/self/exe').st_ino for _ in range(4)]
    print(numbers[0] == numbers[3])

def overruns():
    """timer_getoverrun(2): the count of the last signal, however that was taken, holds until the timer is set again."""
    def start(timer, seconds): LIBC.timer_settime(timer, 1, struct.pack('4q', 1000, 0, int(time.time()) + seconds, 0), None)
    def handle():
        signal.pthread_sigmask(signal.SIG_UNBLOCK, alarm), signal.pthread_sigmask(signal.SIG_BLOCK, alarm)
    alarm, timers = [signal.SIGALRM], []
    signal.signal(signal.SIGALRM, lambda *_: None), signal.pthread_sigmask(signal.SIG_BLOCK, alarm)
    fd = LIBC.signalfd(-1, struct.pack('Q120x', 1 << signal.SIGALRM - 1), os.O_CLOEXEC)
    for take in handle, lambda: signal.sigwait(alarm), lambda: os.read(fd, 128):
        LIBC.timer_create(time.CLOCK_REALTIME, None, ctypes.byref(timer := ctypes.c_void_p())), timers.append(timer)
        start(timer, -500 - 1000 * len(timers)), select.select([fd], [], []), take()
    for act in move, lambda: start(timers[0], 500), lambda: LIBC.timer_delete(timers[1]), move:
        act(), print([LIBC.timer_getoverrun(timer) for timer in timers])

def given_to_thread():
    """unix(7): a descriptor that one thread has got from another node is the same to all."""
    ours, theirs = socket.socketpair()
    if not os.fork():
        move(os.getpid()), os.write(file := os.memfd_create('far'), b'bytes')
        socket.send_fds(theirs, [b'x'], [file]), os._exit(0)
    def take(): got.extend(socket.recv_fds(ours, 1, 1)[1]), taken.set(), moved.wait()
    got, taken, moved = [], threading.Event(), threading.Event()
    theirs.close(), (thread := threading.Thread(target=take)).start()
    while thread.is_alive() and not taken.is_set(): ours.getsockname()  # Begins to trap meanwhile.
    os.wait()
    try: print(os.pread(got[0], 9, 1)), move()
    finally: moved.set(), thread.join()

def given_to_sandbox():
    """seccomp(2): what a filter refuses stays refused for who gets a descriptor of another node."""
    ours, theirs = socket.socketpair()
    if not os.fork():
        move(os.getpid()), socket.send_fds(theirs, [b'x'], [os.memfd_create('far')]), os._exit(0)
    LOAD, IF_EQUAL, RETURN, PREAD, REFUSE, ALLOW, PR_SET_SECCOMP = 0x20, 0x15, 6, 17, 0x50000, 0x7fff0000, 22
    lines = (LOAD, 0, 0, 0), (IF_EQUAL, 0, 1, PREAD), (RETURN, 0, 0, REFUSE | errno.EDOM), (RETURN, 0, 0, ALLOW)
    code = ctypes.create_string_buffer(b''.join(struct.pack('HBBI', *line) for line in lines))
    LIBC.prctl(PR_SET_NO_NEW_PRIVS := 38, *map(ctypes.c_long, (1, 0, 0, 0)))
    assert LIBC.prctl(PR_SET_SECCOMP, 2, struct.pack('HP', len(lines), ctypes.addressof(code))) == 0
    theirs.close(), os.wait()
    for file in socket.recv_fds(ours, 1, 1)[1][0], os.memfd_create('near'):
        print(LIBC.pread(file, code, 1, 0), ctypes.get_errno())

def names_in_messages():
    """unix(7): a relayed connection has its names for who receives it, at its relay's node or another, though its sender has ended."""
    listener = socket.create_server(('127.0.0.1', 0))
    clients = [socket.create_connection(listener.getsockname()) for _ in range(2)]
    if os.fork(): return os.wait()
    names = [(it.getsockname(), it.close())[0] for it in clients]
    move(os.getpid())
    ours, theirs = socket.socketpair()
    if not os.fork():
        for it, _ in [listener.accept() for _ in names]: socket.send_fds(theirs, [b'x'], [it.fileno()])
        os._exit(0)
    def receive():
        with socket.socket(fileno=socket.recv_fds(ours, 1, 1)[1][0]) as it: print(it.getpeername() in names)
    theirs.close(), os.wait(), receive(), move(os.getpid()), receive()

def locked_proc():
    """flock(2): a lock of a file of /proc/self lasts until it is given up."""
    fcntl.flock(held := open('/proc/self/statm'), fcntl.LOCK_EX), stays(b'locked')
    print(attempt(fcntl.flock, open('/proc/self/statm'), fcntl.LOCK_EX | fcntl.LOCK_NB))
    fcntl.flock(held, fcntl.LOCK_UN), move()

def locked_memory():
    """flock(2), fcntl(2): descriptions of mapped memory, which a child has too, keep their locks until they are closed."""
    def whole(fd, kind): fcntl.flock(fd, kind | fcntl.LOCK_NB)
    def part(fd, kind, at): fcntl.fcntl(fd, fcntl.F_OFD_SETLK, struct.pack('4q', kind, at, 2, 0))
    def look():
        for fd in files:
            print([attempt(whole, fd, kind) for kind in (fcntl.LOCK_SH, fcntl.LOCK_EX, fcntl.LOCK_UN)],
                  [attempt(part, fd, kind, at) for at in range(9) for kind in (fcntl.F_RDLCK, fcntl.F_WRLCK, fcntl.F_UNLCK)])
    name, mapped, held = f'/dev/shm/locked-{os.urandom(8).hex()}', [], []
    files = os.memfd_create('locked'), os.open(name, os.O_RDWR | os.O_CREAT)
    for fd, kind in zip(files, (fcntl.LOCK_SH, fcntl.LOCK_EX)):
        # Too much to be spread.
        os.ftruncate(fd, 2 << 20), mapped.append(mmap.mmap(fd, 0))
        held.append(own := os.open(f'/proc/self/fd/{fd}', os.O_RDWR))
        whole(own, kind), part(own, fcntl.F_RDLCK, 2), part(own, fcntl.F_WRLCK, 6)
    told, tell = os.pipe()
    if not os.fork(): os.close(tell), os.read(told, 1), os._exit(0)
    try: move(), look(), move(), [os.close(fd) for fd in held], look()
    finally: os.close(tell), os.wait(), os.unlink(name)
    look()

def watching():
    """proc(5): the folders of another process stay that one's, as lsns(8) and lsof(8) hold them."""
    child = subprocess.Popen(['cat'], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    child.stdin.write(b'x'), child.stdout.read(1)
    folder, numbers = (os.open(f'/proc/{child.pid}{rest}', os.O_RDONLY) for rest in ('', '/fd'))
    move()
    print(os.read(os.open('comm', os.O_RDONLY, dir_fd=folder), 9), '0' in os.listdir(numbers))
    os.close(os.open('ns/uts', os.O_RDONLY, dir_fd=folder)), child.communicate()

def indirect():
    """inotify_add_watch(2) by the name of a descriptor, as systemd's libraries do."""
    os.mkdir('watched')
    queue, folder = LIBC.inotify_init1(os.O_CLOEXEC), os.open('watched', os.O_PATH)
    move()
    print(watch(queue, f'/proc/self/fd/{folder}'))
    open('watched/new', 'w').close()
    print(bool(select.select([queue], [], [], 20)[0]))

def noticed():
    """inotify(7), O_ASYNC."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
    os.mkdir('watched')
    queue = LIBC.inotify_init1(os.O_CLOEXEC)
    watch(queue, 'watched')
    fcntl.fcntl(queue, fcntl.F_SETOWN, os.getpid()), fcntl.fcntl(queue, fcntl.F_SETFL, os.O_ASYNC)
    move()
    open('watched/new', 'w').close()
    print(signal.sigtimedwait([signal.SIGIO], 20) is not None, fcntl.fcntl(queue, fcntl.F_GETOWN) == os.getpid())

def vast():
    """mmap(2): whoever reserves more than lies above the shim gets memory that is his, in large and in small pieces, also after moves."""
    LIBC.mmap.restype, size = ctypes.c_long, ctypes.c_size_t
    def reserve(count): return LIBC.mmap(None, size(count), 0, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS, -1, size(0))
    def is_usable(at): return LIBC.mprotect(size(at), size(PAGE), 3) == 0 and ctypes.memset(at, ctypes.string_at(at, 1)[0] + 1, 1) == at
    marked = []
    for _ in range(3):
        for count in 1 << 40, 8 << 30, 64 << 20, 512 << 10, PAGE:
            # From the top downwards, so the last ones are next to the shim.
            pieces = list(itertools.takewhile(lambda at: at >= SHIM, iter(lambda: reserve(count), -1)))
            marked += pieces[-2:]
        print(all(map(is_usable, marked)))
        (thread := threading.Thread(target=move)).start(), thread.join()
    print(ctypes.string_at(marked[0], 1), all(ctypes.string_at(at, 1)[0] for at in marked))

def exhausted():
    """Who may map nothing more cannot move, and hears nothing of it."""
    if (child := os.fork()) == 0:
        os.dup2(1, 2), resource.setrlimit(resource.RLIMIT_AS, (0, 0)), signal.pause()
    until_asleep(child), stays(b'', child), os.kill(child, signal.SIGKILL), print(os.wait()[1])

def duplicated():
    """dup(2): thousands of numbers of one description are that after a move, and so are those of the next file."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
    files = [os.open(name, os.O_RDWR | os.O_CREAT) for name in 'ab']
    numbers = [os.dup(fd) for fd in files for _ in range(1500)]
    move()
    print(sum(os.write(fd, b'.') for fd in numbers), [os.lseek(fd, 0, os.SEEK_CUR) for fd in files])

def memory_files():
    """memfd_create(2): one that is open for writing only stays so, and keeps its size, bytes and seals."""
    both = os.memfd_create('m', os.MFD_CLOEXEC | os.MFD_ALLOW_SEALING)
    os.pwrite(both, b'end', 4 << 20), fcntl.fcntl(both, fcntl.F_ADD_SEALS, fcntl.F_SEAL_SHRINK)
    LIBC.mmap(None, ctypes.c_long(2 << 20), 3, 1, both, ctypes.c_long(0))
    only = os.open(f'/proc/self/fd/{both}', os.O_WRONLY)
    os.close(both), move(), print(attempt(os.read, only, 1), os.fstat(only).st_size, fcntl.fcntl(only, fcntl.F_GET_SEALS))
    print(os.pread(os.open(f'/proc/self/fd/{only}', os.O_RDONLY), 3, 4 << 20))

def deep_mapping():
    """Who shares memory with one that is asked to move goes on sharing it, though it maps a file whose path cannot be told."""
    shared, (ours, theirs) = mmap.mmap(-1, 4 << 20), socket.socketpair()
    if os.fork() == 0:
        top = os.getcwd()
        descend(), os.ftruncate(fd := os.open('f', os.O_RDWR | os.O_CREAT), PAGE), (kept := mmap.mmap(fd, PAGE)), os.chdir(top)
        theirs.send(b'.'), theirs.recv(1), print(shared[:3], flush=True), os._exit(0)
    theirs.close(), ours.recv(1)
    try: move(stderr=subprocess.DEVNULL)
    except subprocess.CalledProcessError: pass
    shared[:3] = b'new'
    ours.send(b'.'), os.wait()

def sockets():
    """Options of UDP, and a connect(2) that runs out of time, of sockets that have stayed behind."""
    datagrams, listener, client = socket.socket(type=socket.SOCK_DGRAM), socket.create_server(('127.0.0.1', 0), backlog=0), socket.socket()
    first = socket.create_connection(listener.getsockname())
    client.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, struct.pack('ll', 0, 100_000)), move()
    print(attempt(datagrams.setsockopt, socket.SOL_UDP, 103, 1200), attempt(datagrams.getsockopt, socket.SOL_UDP, 103))
    print(attempt(client.connect, listener.getsockname()))

def reset():
    """recvmsg(2), MSG_WAITALL: an error behind a part is for the next call."""
    listener = socket.create_server(('127.0.0.1', 0))
    near, far = socket.create_connection(listener.getsockname()), listener.accept()[0]
    far.send(b'part'), far.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack('ii', 1, 0)), far.close()
    (watch := select.poll()).register(near, 0), watch.poll()
    print(near.recvmsg(100, 0, socket.MSG_WAITALL)[0], attempt(near.recv, 9))

def errors():
    """recv(2), recvmsg(2), MSG_ERRQUEUE: the bytes of TCP are no errors; unix(7) does not look at the flag."""
    with socket.create_server(('127.0.0.1', 0)) as listener:
        pairs = (socket.create_connection(listener.getsockname()), listener.accept()[0]), socket.socketpair()
    if os.fork() == 0:
        [near.close() for near, _ in pairs], [far.send(b'!bytes') for _, far in pairs], pairs[0][1].recv(1), os._exit(0)
    for near, far in pairs: far.close(), near.recv(1)
    move()
    for near, _ in pairs:
        select.select([near], [], [], 20)
        print({attempt(near.recv, 1, socket.MSG_ERRQUEUE | socket.MSG_PEEK) for _ in range(200)})
        print({attempt(lambda: near.recvmsg(1, room, socket.MSG_ERRQUEUE | socket.MSG_PEEK)[0]) for room in [0, 99] * 100}, near.recv(9))
    pairs[0][0].send(b'.'), os.wait()

def unseekable():
    """lseek(2), isatty(3) of a pipe and a socket that have stayed behind."""
    (hear, tell), pair = os.pipe(), socket.socketpair()
    if (child := os.fork()) == 0: os.read(hear, 1), os._exit(0)
    move()
    for fd in hear, pair[0].fileno():
        print(attempt(fcntl.ioctl, fd, 0x5401, bytes(64)), [attempt(os.lseek, fd, 0, whence) for whence in (0, 4, 5)])
    os.write(tell, b'.'), os.waitpid(child, 0)

def misused():
    """read(2) and write(2) that counters and inotify refuse, which have stayed behind and are not ready for them."""
    empty, full, timer, queue = os.eventfd(0), os.eventfd(0), LIBC.timerfd_create(time.CLOCK_MONOTONIC, 0), LIBC.inotify_init()
    os.eventfd_write(full, (1 << 64) - 2)
    with away():
        print([attempt(os.read, fd, count) for fd in (empty, timer) for count in (0, 1, 7)])
        print([attempt(os.write, fd, bytes(count)) for fd in (full, timer, queue) for count in (0, 1, 7)])
        print([attempt(os.write, fd, bytes(8)) for fd in (timer, queue)])

def teed():
    """tee(2) from, to and between pipes that have stayed behind: it takes nothing, and waits unless it is told not to."""
    def tee(source, sink, count=1 << 30, flags=0):
        copied = LIBC.tee(source, sink, ctypes.c_size_t(count), flags)
        return copied if copied >= 0 else os.strerror(ctypes.get_errno())
    far, other, (hear, tell) = os.pipe(), os.pipe(), os.pipe()
    if (child := os.fork()) == 0:
        os.read(hear, 1), until_asleep(os.getppid()), os.write(far[1], b'late'), os._exit(0)
    move()
    near, file = os.pipe(), os.open('file', os.O_RDWR | os.O_CREAT)
    for (source, feed), (drain, sink) in (far, near), (near, far), (far, other):
        print(tee(source, sink, flags=os.SPLICE_F_NONBLOCK), os.write(feed, b'bytes'), tee(source, sink, 2), tee(source, sink))
        print(tee(source, feed), tee(feed, sink), tee(source, drain), tee(source, file), tee(source, sink, 0), tee(source, sink, flags=16))
        print(os.read(drain, 99), os.read(source, 99))
    os.close(far[1]), os.write(tell, b'.')
    print(tee(far[0], near[1]), os.read(near[0], 99), os.read(far[0], 99), tee(far[0], near[1])), os.waitpid(child, 0)

MIB, MUCH = 1 << 20, bytes(range(251)) * 4178

def wide_pipe(content=b''):
    read, write = os.pipe()
    fcntl.fcntl(write, fcntl.F_SETPIPE_SZ, MIB), os.write(write, content)
    return read, write

def holds(pipe, content):
    with open(pipe[0], 'rb', closefd=False) as reader: return reader.read(len(content)) == content

def emptied():
    """tee(2), splice(2): all that is in a pipe goes at once where there is room for it, wherever the two are."""
    far, other = wide_pipe(), wide_pipe()
    with away():
        near, null = wide_pipe(), os.open('/dev/null', os.O_WRONLY)
        for source, sink in (far, near), (near, far), (far, other):
            os.write(source[1], MUCH[:MIB])
            print(LIBC.tee(source[0], sink[1], MIB, 0), holds(sink, MUCH[:MIB]))
            print(os.write(sink[1], b'first'), os.splice(source[0], sink[1], 100_000), holds(sink, b'first' + MUCH[:100_000]))
            print(os.splice(source[0], null, 2 * MIB))

def laden():
    """Full pipes of the greatest size go along with their process."""
    pipes = [wide_pipe(MUCH[start:][:MIB]) for start in range(2)]
    for _ in range(3):
        move()
        told = subprocess.run([os.environ['DUNIX'], 'explain', '--json', str(os.getpid())], capture_output=True) if IS_FABRIC else None
        assert not told or all(it['home'] is None for it in json.loads(told.stdout)['descriptors'] if it['fd'] in sum(pipes, ())), told
    print([holds(pipe, MUCH[start:][:MIB]) for start, pipe in enumerate(pipes)])

def impatient():
    """socket(7): the time limits of a client hold while it connects to a Unix socket of another node, and afterwards."""
    listener = socket.socket(socket.AF_UNIX)
    listener.bind('door'), listener.listen(0), move()
    first, second = (socket.socket(socket.AF_UNIX) for _ in range(2))
    limits = socket.SO_RCVTIMEO, socket.SO_SNDTIMEO
    for client in first, second:
        for limit in limits: client.setsockopt(socket.SOL_SOCKET, limit, struct.pack('ll', 0, 20_000))
        print(attempt(client.connect, 'door'), [client.getsockopt(socket.SOL_SOCKET, limit, 16) for limit in limits])
    print(attempt(first.recv, 1))

def shut():
    """shutdown(2) of one direction, at either end, wakes who waits to write to a full Unix socket that has stayed behind."""
    pairs, (hear, tell) = [socket.socketpair() for _ in range(2)], os.pipe()
    if (child := os.fork()) == 0:
        for end, how in (pairs[0][0], socket.SHUT_WR), (pairs[1][1], socket.SHUT_RD):
            os.read(hear, 1), until_asleep(os.getppid()), end.shutdown(how)
        os.read(hear, 1), os._exit(0)
    for ours, _ in pairs:
        while isinstance(attempt(ours.send, bytes(1 << 16), socket.MSG_DONTWAIT), int): pass
    move()
    for ours, _ in pairs: os.write(tell, b'.'), print(attempt(ours.send, b'x'))
    os.write(tell, b'.'), os.waitpid(child, 0)

def hung_up():
    """pty(7): a read that waits when the master is closed fails, and the next one finds the end."""
    (master, slave), (hear, tell) = os.openpty(), os.pipe()
    if (child := os.fork()) == 0:
        os.read(hear, 1), until_asleep(os.getppid()), os._exit(0)
    os.close(master), move(), os.write(tell, b'.')
    print(attempt(os.read, slave, 1), attempt(os.read, slave, 1)), os.waitpid(child, 0)

def no_core():
    with open('/proc/self/coredump_filter', 'w') as file: file.write('0')
    move(), print(open('/proc/self/coredump_filter').read())

def filled():
    memory = mmap.mmap(-1, 128 << 20, mmap.MAP_PRIVATE)
    for _ in range(128): memory.write(b'x' * (1 << 20))
    return memory

def late_in(memory):
    return ctypes.addressof(ctypes.c_char.from_buffer(memory)) + (120 << 20)

def send_ahead(pid):
    if not IS_FABRIC: return
    to = next_node(pid)
    mover = subprocess.Popen([os.environ['DUNIX'], 'move', '--no-wait', str(pid), to], stdout=subprocess.DEVNULL)
    while node(pid) != to and not mover.poll(): pass

def following():
    """Moves, and returns memory that is still to come."""
    memory = filled()
    send_ahead(os.getpid())
    return memory

def following_child():
    """Returns a child that has just come to this one's node, and an address of its that is still to come."""
    with filled() as memory:
        at, (end, life) = late_in(memory), os.pipe()
        if not (child := os.fork()): os.close(life), os.read(end, 1), os._exit(0)
    move(), send_ahead(child)
    return child, at

def remapped():
    """mremap(2) makes locked memory longer at another place, while pages are still to come."""
    LIBC.mremap.restype, long, MAYMOVE = ctypes.c_long, ctypes.c_long, 1
    at = long(ctypes.addressof(ctypes.c_char.from_buffer(memory := following())))
    print(LIBC.mlock(at, long(PAGE)), ctypes.string_at(LIBC.mremap(at, long(PAGE), long(2 * PAGE), MAYMOVE) + PAGE - 1, 2), memory[-1], flush=True), os._exit(0)

def regrown():
    """mremap(2): threads make memory longer that is still to come, and get places that others have just left."""
    LIBC.mremap.restype, long, MAYMOVE, PART = ctypes.c_long, ctypes.c_long, 1, 16 * PAGE
    def grow(first):
        moved.wait()
        for at in range(first, first + 32 * PART, PART):
            to = LIBC.mremap(long(at), long(PART), long(2 * PART), MAYMOVE)
            found.append(ctypes.string_at(to, 2 * PART) == b'x' * PART + bytes(PART)), LIBC.munmap(long(to), long(2 * PART))
    memory, moved, found = filled(), threading.Event(), []
    threads = [threading.Thread(target=grow, args=[late_in(memory) + index * 32 * PART]) for index in range(4)]
    for thread in threads: thread.start()
    send_ahead(os.getpid()), moved.set()
    for thread in threads: thread.join()
    print(sum(found), set(memory[:120 << 20:PAGE]), flush=True), os._exit(0)

def discarding():
    """madvise(2): pages come though threads do nothing but discard others."""
    subprocess.run(['cc', '-w', '-shared', '-fPIC', '-o', 'd.so', '-xc', '-'], input=b'void discard(char *at) { for (;;) madvise(at, 4096L, 4); }', check=True)
    discard, memory = ctypes.CDLL('./d.so').discard, filled()
    for _ in range(4): threading.Thread(target=discard, args=[ctypes.byref(ctypes.c_char.from_buffer(memory))], daemon=True).start()
    move(), print(set(memory[PAGE::PAGE]), flush=True), os._exit(0)

def own_memory():
    """proc_pid_mem(5), opened after a move."""
    at = late_in(memory := following())
    print(attempt(os.pread, os.open('/proc/self/mem', os.O_RDONLY), 1, at), memory[0])

def memory_in_folder():
    """The same by openat(2)."""
    at = late_in(memory := following())
    print(attempt(os.pread, os.open('mem', os.O_RDONLY, dir_fd=os.open('/proc/self', os.O_RDONLY)), 1, at), memory[0])

def open_memory():
    """The same, opened before."""
    file, memory = os.open('/proc/self/mem', os.O_RDONLY), following()
    print(attempt(os.pread, file, 1, late_in(memory)))

def other_memory():
    """The same of another process."""
    child, at = following_child()
    print(attempt(os.pread, os.open(f'/proc/{child}/mem', os.O_RDONLY), 1, at))

def peeked():
    """ptrace(2) reads a page that is still to come."""
    (child, at), PEEKDATA, ATTACH = following_child(), 2, 16
    if LIBC.ptrace(ATTACH, child, None, None) == 0: os.waitpid(child, 0)
    print(LIBC.ptrace(PEEKDATA, child, ctypes.c_long(at), None)), os.kill(child, signal.SIGKILL)

def cleared():
    """set_tid_address(2) of a word that is still to come."""
    at, SET_TID_ADDRESS = late_in(memory := following()), 218
    threading.Thread(target=LIBC.syscall, args=(SET_TID_ADDRESS, ctypes.c_long(at))).start()
    while len(os.listdir('/proc/self/task')) > 1: pass
    FUTEX, WAIT, PATIENCE = 202, 0, struct.pack('qq', 10, 0)
    LIBC.syscall(FUTEX, ctypes.c_long(at), WAIT, 0x78787878, PATIENCE)
    print(ctypes.string_at(at, 5), memory[0])

def collapsed():
    """madvise(2) makes a huge page of which parts are still to come. It may fail for other reasons."""
    memory, COLLAPSE, HUGE = following(), 25, 2 << 20
    at = late_in(memory) & -HUGE
    print(ctypes.string_at(at, 1), LIBC.madvise(ctypes.c_long(at), HUGE, COLLAPSE) != 0 and ctypes.get_errno() == errno.EBUSY)

def guarded():
    """madvise(2): a guard discards a page, also one that is still to come. A kernel before Linux 6.13 has none."""
    memory = following()
    print([attempt(memory.madvise, advice, 127 << 20, PAGE) for advice in (102, 103)], memory[127 << 20])

def guarded_file():
    """madvise(2): a guard in a private mapping of a file without a name costs nothing that is behind it, or under it."""
    os.write(fd := os.memfd_create('m'), b'x' * 3 * PAGE)
    memory = mmap.mmap(fd, 3 * PAGE, mmap.MAP_PRIVATE)
    memory[2 * PAGE] = ord('y')
    print(attempt(memory.madvise, 102, PAGE, PAGE))
    try: move(stderr=subprocess.DEVNULL)
    except subprocess.CalledProcessError: pass
    print(attempt(memory.madvise, 103, PAGE, PAGE), memory[::PAGE])

def hasty():
    """setitimer(2): a timer goes on though it has expired again whenever it is looked at."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM]), signal.setitimer(signal.ITIMER_REAL, 2e-6, 2e-6), move()
    print([signal.sigtimedwait([signal.SIGALRM], 5) is not None for _ in range(3)], signal.setitimer(signal.ITIMER_REAL, 0)[1])

def stage():
    """Copies its input in small pieces, and says whether its pipes have stayed the same and its kernel has made most of the calls."""
    def pipes(): return [os.fstat(fd)[:2] + os.fstat(fd)[4:6] for fd in (0, 1)]
    before = pipes()
    while piece := os.read(0, PAGE): os.write(1, piece)
    counts = dict(line.split(': ') for line in open('/proc/self/io'))
    print(pipes() == before, [int(counts[name]) > 3 << 20 for name in sys.argv[2:]], file=sys.stderr)

def pipelines():
    """pipe(7): a stage passes all on in its order, moved in the middle of its work or started by `dunix run`."""
    data, elsewhere = os.urandom(8 << 20), [os.environ['DUNIX'], 'run', '--node', next_node(os.getpid()), '--'] if IS_FABRIC else []
    for way, moves, counts in ([], 4, ['wchar']), (elsewhere, 0, ['wchar', 'rchar']):
        child = subprocess.Popen([*way, sys.executable, sys.argv[0], 'stage', *counts], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=1)
        threading.Thread(target=lambda to: (to.write(data), to.close()), args=[child.stdin]).start()
        got = child.stdout.read(1200 << 10)
        for _ in range(moves): move(child.pid); got += child.stdout.read(100_000)
        got += child.stdout.read()
        print(child.wait(), got == data, flush=True)

def unread():
    """Who is told to end does so, though nobody reads what he wrote: he dies, exits, or may have written all by then."""
    start, endless = 'import os, signal\n', 'while True: os.write(1, bytes(4096))'
    handler = 'signal.signal(signal.SIGTERM, lambda *_: os._exit(0))\n'
    children = []
    for text in endless, handler + endless, handler + 'for _ in range(500): os.write(1, bytes(4096))\nos._exit(0)':
        children.append(child := subprocess.Popen([sys.executable, '-c', start + text], stdout=subprocess.PIPE))
        child.stdout.read(1200 << 10), move(child.pid), child.stdout.read(300 << 10)
    for child in children: child.terminate()
    print([child.wait(20) for child in children])

def short_segment():
    """shmget(2) rounds a size up to whole pages."""
    LIBC.shmat.restype = ctypes.POINTER(ctypes.c_byte)
    memory = LIBC.shmat(number := LIBC.shmget(0, 100, 0o600), None, 0)
    memory[PAGE - 1] = 7
    try: move(), print(memory[PAGE - 1])
    finally: LIBC.shmctl(number, 0, None)

def said_to(number, *words):
    words = [ctypes.c_long(word) if isinstance(word, int) else word for word in words]
    return LIBC.syscall(number, *words) >= 0 or errno.errorcode[ctypes.get_errno()]

def arguments():
    """Of an `int` the upper half does not count, and what is wrong with the rest is found before anything is done."""
    ACCEPT4, BIND, EXECVEAT, SECCOMP, SIGACTION, UPPER = 288, 49, 322, 317, 13, 1 << 40
    print(said_to(SIGACTION, UPPER | signal.SIGUSR1, 0, 0, 8), said_to(EXECVEAT, -100, b'nothing', 0, 0, UPPER))
    print([said_to(SECCOMP, 1, flag, 0) for flag in (1, 1 << 30)])
    print([attempt(os.open, f'/proc/self/{name}', os.O_DIRECTORY) for name in ('stat', 'status', 'mountinfo')])
    listener, address = socket.socket(), struct.pack('H200x', socket.AF_INET)
    print([said_to(BIND, listener.fileno(), address, length) for length in (129, -1, UPPER | 16)])
    listener.listen(), listener.setblocking(False)
    with away():
        print([said_to(ACCEPT4, listener.fileno(), 0, 0, flags) for flags in (1, UPPER)])
        print(attempt(listener.setsockopt, 777, 1, 1))

def first_process():
    """Its thread is found, and no other."""
    TKILL, TGKILL = 200, 234
    print(said_to(TKILL, 1, 0), said_to(TGKILL, 1, 1, 0), said_to(TGKILL, 1, os.getpid(), 0))

def first_root():
    """Process 1 has the root and the mounts of who has not changed his, and is not taken to have those of who has. The host's may be anything."""
    print(os.readlink('/proc/self/root'))
    if not IS_FABRIC: return
    first, ischroot = os.open('/proc/1', os.O_RDONLY), ['/usr/bin/ischroot']
    assert os.path.samefile('/proc/1/root', '/') and os.readlink('/proc/1/cwd') == '/'
    assert [subprocess.call(ischroot), subprocess.call(ischroot, user=1000)] == [1, 1]
    with open('/proc/1/mounts') as mounts: assert mounts.read() == (mounts.seek(0), mounts.read())[1] and mounts.tell() > 0
    os.chroot('.')
    assert attempt(lambda: os.readlink('root', dir_fd=first)) == attempt(lambda: os.open('mountinfo', 0, dir_fd=first)) == os.strerror(errno.ENOENT)

def addresses():
    """Processes with other privileges do not get their new mappings at the same place, though they come to the same node."""
    def place(**how):
        child = subprocess.Popen([sys.executable, '-c', MAPS_LATER], stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd='/', **how)
        child.stdout.readline(), move(child.pid)
        return child.communicate()[0]
    MAPS_LATER = 'import ctypes, mmap, sys; print(flush=True); sys.stdin.read(); print(ctypes.addressof(ctypes.c_char.from_buffer(mmap.mmap(-1, 1 << 26, mmap.MAP_PRIVATE))))'
    print(len({int(place(**how)) for how in ({}, {'user': 1000}, {'user': 1001}, {'user': 1001, 'group': 1001})}))

globals()[sys.argv[1]]()
