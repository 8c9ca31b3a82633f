"""Calls on objects which the parent has, too, between moves and signals. Each case prints what has gone wrong."""
import ctypes, errno, fcntl, mmap, os, random, select, signal, socket, struct, subprocess, sys, termios, threading, time
from nodes import IS_FABRIC, amount

libc = ctypes.CDLL(None, use_errno=True)
room = ctypes.create_string_buffer(1 << 12)
WHOLE = struct.pack('hhqqi', fcntl.F_WRLCK, 0, 0, 0, 0)
PR_SET_NAME = 15
kept = []

def keep(thing):
    kept.append(thing)
    return thing

def full():
    _, end = os.pipe2(os.O_NONBLOCK)
    os.write(end, bytes(1 << 20))
    os.set_blocking(end, True)
    return end

def pair():
    return keep(socket.socketpair())[0].fileno()

def limited(fd, seconds):
    for option in socket.SO_RCVTIMEO, socket.SO_SNDTIMEO:
        libc.setsockopt(fd, socket.SOL_SOCKET, option, struct.pack('qq', seconds, 0), 16)
    return fd

def stuffed():
    fd = pair()
    while libc.send(fd, room, len(room), socket.MSG_DONTWAIT) > 0: pass
    return fd

def terminal(least, seconds):
    ends = os.openpty()
    modes = termios.tcgetattr(ends[1])
    modes[3] &= ~(termios.ICANON | termios.ECHO)
    modes[6][termios.VMIN], modes[6][termios.VTIME] = least, seconds * 10
    termios.tcsetattr(ends[1], termios.TCSANOW, modes)
    return ends

def listener():
    return keep(socket.create_server(('127.0.0.1', 0)))

def connection():
    server = listener()
    keep(socket.create_connection(server.getsockname()))
    return keep(server.accept()[0]).fileno()

def datagrams():
    end = keep(socket.socket(type=socket.SOCK_DGRAM))
    end.bind(('127.0.0.1', 0))
    return end.fileno()

def name():
    return f'file{len(keep(kept))}'.encode()

def locked(lock):
    path = name()
    lock(os.open(path, os.O_RDWR | os.O_CREAT))
    return os.open(path, os.O_RDWR)

def fifo():
    os.mkfifo(path := name())
    return path

def open_fifo():
    """Its node is settled, so that nothing but the kernel has a part in the next open."""
    keep(os.open(path := fifo(), os.O_RDONLY | os.O_NONBLOCK))
    return path

def crowded():
    server = keep(socket.socket(socket.AF_UNIX))
    server.bind(path := name())
    server.listen(0)
    keep(socket.socket(socket.AF_UNIX)).connect(path)
    return struct.pack('H108s', socket.AF_UNIX, path)

def flooded():
    keep(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)).bind(path := name())
    address, sender = struct.pack('H108s', socket.AF_UNIX, path), keep(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
    while libc.sendto(sender.fileno(), room, 1, socket.MSG_DONTWAIT, address, 110) > 0: pass
    return address

def send_descriptor(fd):
    vector = keep((ctypes.c_size_t * 2)(ctypes.addressof(room), 8))
    control = ctypes.create_string_buffer(struct.pack('qiii', 20, socket.SOL_SOCKET, socket.SCM_RIGHTS, 2), 24)
    return libc.sendmsg(fd, (ctypes.c_size_t * 7)(0, 0, ctypes.addressof(vector), 1, ctypes.addressof(control), 24), 0)

def read(fd): return libc.read(fd, room, 8)
def receive(fd): return libc.recv(fd, room, 8, 0)
def receive_message(fd, flags=0):
    vector = keep((ctypes.c_size_t * 2)(ctypes.addressof(room), 8))
    return libc.recvmsg(fd, (ctypes.c_size_t * 7)(0, 0, ctypes.addressof(vector), 1), flags)
def wait_for_events(fd):
    poller = select.epoll()
    poller.register(fd, select.EPOLLIN)
    return libc.epoll_wait(poller.fileno(), room, 1, -1)
def wait_for_child(_):
    return libc.waitpid(subprocess.Popen(['cat'], stdin=subprocess.PIPE).pid, None, 0)

# What the parent makes, and the child's call. A handler with SA_RESTART would not end these.
RESTARTABLE = {
    'read': (lambda: os.pipe()[0], read),
    'write': (full, lambda fd: libc.write(fd, room, 8)),
    'eventfd': (lambda: os.eventfd(0), read),
    'terminal': (lambda: os.openpty()[1], read),
    'recv': (pair, receive),
    'recvmsg': (pair, receive_message),
    'tcp': (connection, receive),
    'udp': (datagrams, receive),
    'accept': (lambda: listener().fileno(), lambda fd: libc.accept(fd, None, None)),
    'connect': (crowded, lambda to: libc.connect(libc.socket(socket.AF_UNIX, socket.SOCK_STREAM, 0), to, len(to))),
    'splice': (lambda: (os.pipe()[0], os.pipe()[1]), lambda ends: libc.splice(ends[0], None, ends[1], None, 8, 0)),
    'fifo': (fifo, lambda path: libc.open(path, os.O_RDONLY)),
    'open fifo': (open_fifo, lambda path: libc.open(path, os.O_RDONLY)),
    'letter': (flooded, lambda address: libc.sendto(libc.socket(socket.AF_UNIX, socket.SOCK_DGRAM, 0), room, 8, 0, address, 110)),
    'descriptor': (stuffed, send_descriptor),
    'flock': (lambda: locked(lambda fd: fcntl.flock(fd, fcntl.LOCK_EX)), lambda fd: libc.flock(fd, fcntl.LOCK_EX)),
    'lockf': (lambda: locked(lambda fd: fcntl.lockf(fd, fcntl.LOCK_EX)), lambda fd: libc.fcntl(fd, fcntl.F_SETLKW, WHOLE)),
    'ofd': (lambda: locked(lambda fd: fcntl.fcntl(fd, fcntl.F_OFD_SETLK, WHOLE)), lambda fd: libc.fcntl(fd, fcntl.F_OFD_SETLKW, WHOLE)),
    'waitpid': (lambda: None, wait_for_child),
}
# Any handler ends these.
FINAL = {
    'limited recv': (lambda: limited(pair(), 600), receive),
    'poll': (lambda: os.pipe()[0], lambda fd: libc.poll(struct.pack('ihh', fd, select.POLLIN, 0), 1, -1)),
    'select': (lambda: os.pipe()[0], lambda fd: libc.select(fd + 1, (1 << fd).to_bytes(128, 'little'), None, None, None)),
    'epoll_wait': (lambda: os.pipe()[0], wait_for_events),
    'nanosleep': (lambda: None, lambda _: libc.nanosleep(struct.pack('qq', 600, 0), None)),
    'pause': (lambda: None, lambda _: libc.pause()),
}

# These wait for two seconds, but the last one not at all.
LIMITED = {
    'read': (lambda: limited(pair(), 2), read),
    'send': (lambda: limited(stuffed(), 2), lambda fd: libc.send(fd, room, 8, 0)),
    'tcp': (lambda: limited(connection(), 2), receive),
    'accept': (lambda: limited(listener().fileno(), 2), RESTARTABLE['accept'][1]),
    'terminal': (lambda: terminal(0, 2)[1], read),
    'hasty': (lambda: limited(pair(), 600), lambda fd: receive_message(fd, socket.MSG_DONTWAIT)),
}

def move(pid, node, check=True):
    return not IS_FABRIC or not subprocess.run([os.environ['DUNIX'], 'move', '--safe', str(pid), node], stdout=subprocess.DEVNULL, stderr=None if check else subprocess.DEVNULL, check=check).returncode

def status(pid):
    facts = dict(line.split(':', 1) for line in open(f'/proc/{pid}/status'))
    return facts['Name'].strip(), facts['State'].split()[0], facts.get('voluntary_ctxt_switches')

def start(kind, first):
    make, call = (RESTARTABLE | FINAL)[kind]
    thing = make()
    if child := os.fork(): return child
    signal.signal(signal.SIGUSR1, lambda *_: None)
    signal.siginterrupt(signal.SIGUSR1, kind in RESTARTABLE)
    if first != home: move(os.getpid(), first)
    libc.prctl(PR_SET_NAME, b'calling')
    os._exit(ctypes.get_errno() if call(thing) < 0 else 0)

def until_asleep(children):
    """In their calls, or ended: nothing else takes them so long."""
    before = None
    while (now := [status(child) for child in children]) != before or any(it[0] != 'calling' or it[1] not in 'SZ' for it in now):
        before = now
        time.sleep(0.2)

def end(child, late):
    while not (found := os.waitid(os.P_PID, child, os.WEXITED | os.WNOHANG)):
        if time.monotonic() > late:
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)
            return 'waits on'
        time.sleep(0.005)
    return errno.errorcode.get(found.si_status, 'returned')

def signals(*routes):
    """Each is sent one while it stands still. A route: where the call begins, where it goes by, where it is moved with the signal."""
    kinds = list(RESTARTABLE | FINAL)
    for at, route in enumerate(routes):
        first, *by, last = route.split(',')
        children = {kind: start(kind, first) for kind in amount(kinds[at::len(routes)], kinds)}
        until_asleep(children.values())
        for child in children.values():
            for node in by: move(child, node)
            os.kill(child, signal.SIGSTOP)
            os.waitid(os.P_PID, child, os.WSTOPPED)
            os.kill(child, signal.SIGUSR1)
            move(child, last)
            os.kill(child, signal.SIGCONT)
        late = time.monotonic() + 20
        print(route, {kind: result for kind, child in children.items() if (result := end(child, late)) != 'EINTR'})

def gusts(rounds):
    """Each is sent one at some instant of a move, as far as timing can choose that: about as many come before its end as after."""
    dice, span = random.Random(0), 0.03
    for _ in range(int(rounds)):
        first, last = dice.sample(['n1', 'n2', 'n3'], 2)
        children = {kind: start(kind, first) for kind in RESTARTABLE | FINAL}
        until_asleep(children.values())
        for child in children.values():
            mover = threading.Thread(target=move, args=(child, last, False))
            mover.start()
            time.sleep(dice.random() * span)
            os.kill(child, signal.SIGUSR1)
            span *= 1.03 if mover.is_alive() else 0.9
            mover.join()
        late = time.monotonic() + 20
        print(first, last, {kind: result for kind, child in children.items() if (result := end(child, late)) != 'EINTR'})

def limits():
    """They end, and not early, although they are moved more often than that and never to their objects."""
    CLOCK_MONOTONIC_COARSE, children = 6, {}
    for kind, (make, call) in LIMITED.items():
        thing = make()
        if (child := os.fork()) == 0:
            move(os.getpid(), 'n2', check=False)
            # The kernel counts from its last tick, which is long ago if the processor that counts them stands still.
            begin = time.clock_gettime(CLOCK_MONOTONIC_COARSE)
            has_failed = call(thing) < 0
            is_early = kind != 'hasty' and time.monotonic() - begin < 1.99
            os._exit(errno.ETIME if is_early else ctypes.get_errno() if has_failed else 0)
        children[kind] = child
    late, node, moved = time.monotonic() + 20, 'n2', set()
    while time.monotonic() < late:
        waiting = [child for child in children.values() if not os.waitid(os.P_PID, child, os.WEXITED | os.WNOHANG | os.WNOWAIT)]
        if not waiting: break
        node = 'n3' if node == 'n2' else 'n2'
        moved.update([child for child in waiting if move(child, node, check=False)])
        time.sleep(0.1)
    print({kind: end(child, late) for kind, child in children.items()}, len(moved) > 0)

def rain():
    """What does not wait comes to its end between 2,000 signals a second, and is not interrupted."""
    nameless = os.open('.', os.O_TMPFILE | os.O_RDWR)
    os.write(nameless, b'x' * (2 << 20))
    server = socket.socket(socket.AF_UNIX)
    server.bind(path := name())
    server.listen(256)
    def work():
        move(os.getpid(), 'n2')
        signal.signal(signal.SIGALRM, lambda *_: None)
        signal.siginterrupt(signal.SIGALRM, True)
        signal.setitimer(signal.ITIMER_REAL, 0.0005, 0.0005)
        for _ in range(200):
            with socket.socket(socket.AF_UNIX) as client:
                if libc.connect(client.fileno(), struct.pack('H108s', socket.AF_UNIX, path), 110) < 0: return ctypes.get_errno()
        # For this the process goes to the file.
        return 0 if mmap.mmap(nameless, 0, mmap.MAP_PRIVATE)[-1:] == b'x' else errno.EIO
    if (child := os.fork()) == 0: os._exit(work())
    print(end(child, time.monotonic() + 20))

def ghosts():
    """A read(2) at another node takes nothing when its thread is stopped, or is gone by another one's exec."""
    for how in 'stopped', 'executed':
        (source, sink), (told, telling) = os.pipe(), os.pipe()
        if (child := os.fork()) == 0:
            move(os.getpid(), 'n2')
            os.dup2(telling, 1)
            if how == 'executed': signal.signal(signal.SIGUSR1, lambda *_: os.execvp('sh', ['sh', '-c', 'echo; exec sleep 60']))
            threading.Thread(target=lambda: os.write(1, os.read(source, 8))).start()
            libc.prctl(PR_SET_NAME, b'calling')
            while True: signal.pause()
        until_asleep([child])
        if how == 'stopped':
            os.kill(child, signal.SIGSTOP)
            os.waitid(os.P_PID, child, os.WSTOPPED)
        else:
            os.kill(child, signal.SIGUSR1)
            os.read(told, 1)
        # There is nothing to wait for but that nothing happens. Each look takes both daemons, so no time counts in which one stalls.
        for _ in range(30): status(child), time.sleep(0.01)
        os.write(sink, b'left')
        time.sleep(0.3)
        print(how, select.select([source], [], [], 0)[0] == [source])
        if how == 'stopped':
            os.kill(child, signal.SIGCONT)
            print(os.read(told, 8))
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)

def parts():
    """Calls that are content with less than would make their object ready, or with more only."""
    def pair(kind): return [end.fileno() for end in keep(socket.socketpair(type=kind))]
    def messages(fd):
        vector = (ctypes.c_size_t * 2)(ctypes.addressof(room), 8)
        three = (ctypes.c_size_t * 24)(*[0, 0, ctypes.addressof(vector), 1, 0, 0, 0, 0] * 3)
        return libc.recvmmsg(fd, three, 3, 0, (ctypes.c_long * 2)(0, 1))
    for kind, (sink, source), call, sent in [
        ('short read', terminal(6, 0), lambda fd: len(os.read(fd, 2)), [b'ab']),
        ('long read', terminal(4, 20), read, [b'ab', b'cd']),
        ('all bytes', pair(socket.SOCK_STREAM), lambda fd: receive_message(fd, socket.MSG_WAITALL), [b'abcd', b'efgh']),
        ('late message', pair(socket.SOCK_DGRAM), messages, [b'ab']),
    ]:
        if (child := os.fork()) == 0:
            move(os.getpid(), 'n2')
            libc.prctl(PR_SET_NAME, b'calling')
            print(kind, call(source), flush=True)
            os._exit(0)
        until_asleep([child])
        os.write(sink, sent[0])
        for part in sent[1:]:
            until_asleep([child])
            if kind == 'all bytes': move(child, 'n3')
            os.write(sink, part)
        print(end(child, time.monotonic() + 20), flush=True)

def floods():
    """Writes to masters of terminals that nobody reads yet, more of them than the daemon at their home has threads."""
    ends, size = [terminal(1, 0) for _ in range(min(os.cpu_count(), 16) + 2)], 1 << 18
    children = []
    for master, _ in ends:
        if (child := os.fork()) == 0:
            move(os.getpid(), 'n2')
            libc.prctl(PR_SET_NAME, b'calling')
            os._exit(0 if os.write(master, b'x' * size) == size else errno.EIO)
        children.append(child)
    until_asleep(children)
    for master, slave in ends:
        count = 0
        while count < size: count += len(os.read(slave, size))
    print({end(child, time.monotonic() + 20) for child in children})

def masters():
    """The master of a terminal signals its foreground (ioctl_tty(2), TIOCSIG) from any node."""
    TIOCSIG = 0x40045436
    child, master = os.forkpty()
    if child == 0:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        print(flush=True)
        signal.pause()
    os.read(master, 8)
    move(os.getpid(), 'n2')
    fcntl.ioctl(master, TIOCSIG, signal.SIGINT)
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))

home = 'n1'
if IS_FABRIC and 'Node:\tn1' not in open('/proc/self/status').read(): move(os.getpid(), home)
globals()[sys.argv[1]](*sys.argv[2:])
