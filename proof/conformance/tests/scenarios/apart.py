import ctypes, fcntl, mmap, os, re, resource, select, signal, socket, struct, subprocess, sys, termios, time
from concurrent.futures import ThreadPoolExecutor
from nodes import IS_FABRIC, attempt, move, next_node, stays

LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.shmat.restype = ctypes.c_void_p
IPC_PRIVATE, IPC_RMID, IPC_STAT, GETVAL = 0, 0, 2, 12

def elsewhere(act):
    """Forks a child that goes to the next node; what is returned has it act on some numbers, and waits for that."""
    told, telling = os.pipe()
    if (child := os.fork()) == 0:
        move(os.getpid())
        print(act(*map(int, os.read(told, 99).split())), flush=True)
        os._exit(0)
    def tell(*numbers):
        os.write(telling, ' '.join(map(str, numbers)).encode())
        return lambda: os.waitpid(child, 0)[1]
    return tell

def numbers():
    def write(segment): return ctypes.memmove(LIBC.shmat(segment, None, 0), b'there', 5) != 0
    raises = elsewhere(lambda semaphores: LIBC.semop(semaphores, struct.pack('Hhh', 0, 3, 0), 1))
    sends = elsewhere(lambda queue: LIBC.msgsnd(queue, struct.pack('q4s', 1, b'sent'), 4, 0))
    writes, removes = elsewhere(write), elsewhere(lambda queue: [LIBC.msgctl(queue, IPC_RMID, None) for _ in range(2)])
    semaphores, queue, segment = LIBC.semget(IPC_PRIVATE, 1, 0o600), LIBC.msgget(IPC_PRIVATE, 0o600), LIBC.shmget(IPC_PRIVATE, 4096, 0o600)
    print([raises(semaphores)(), sends(queue)(), writes(segment)()], flush=True)
    message = ctypes.create_string_buffer(12)
    print(LIBC.semctl(semaphores, 0, GETVAL), LIBC.msgrcv(queue, message, 4, 0, 0o4000), message.raw[8:], ctypes.string_at(LIBC.shmat(segment, None, 0)), flush=True)
    print(removes(queue)(), LIBC.msgctl(queue, IPC_RMID, None), LIBC.semctl(semaphores, 0, IPC_RMID), LIBC.shmctl(segment, IPC_RMID, None))

def threads():
    """svipc(7): threads of one process use objects that were made at different nodes, and wait for them at the same time."""
    def made(make):
        told, telling = os.pipe()
        if os.fork() == 0: move(os.getpid()), os.write(telling, struct.pack('i', make())), os._exit(0)
        return os.wait() and struct.unpack('i', os.read(told, 4))[0]
    def change(by): return LIBC.semop(semaphores, struct.pack('Hhh', 0, by, 0), 1)
    def receive(): return LIBC.msgrcv(queue, message := ctypes.create_string_buffer(12), 4, 0, 0), message.raw[8:]
    queue = made(lambda: LIBC.msgget(IPC_PRIVATE, 0o600))
    move()
    semaphores = made(lambda: LIBC.semget(IPC_PRIVATE, 1, 0o600))
    sends = elsewhere(lambda _: [LIBC.msgsnd(queue, struct.pack('q4s', 1, b'sent'), 4, 0) for _ in range(3)])
    raises = elsewhere(lambda _: change(1))
    with ThreadPoolExecutor(2) as pool:
        received = pool.submit(lambda: [receive() for _ in range(3)])
        print([(change(2), change(-2)) for _ in range(3)], flush=True)
        lowered = pool.submit(change, -1)
        print(raises(0)(), lowered.result(), flush=True)
        timed = pool.submit(lambda: (LIBC.semtimedop(semaphores, struct.pack('Hhh', 0, -1, 0), 1, struct.pack('qq', 0, 400_000_000)), ctypes.get_errno()))
        print(timed.result(), flush=True)
        print(sends(0)(), received.result())
    print(LIBC.msgctl(queue, IPC_RMID, None), LIBC.semctl(semaphores, 0, IPC_RMID))

def segments():
    """shmop(2): a number leads to its segment after that has moved with who has it attached."""
    def write(segment): return ctypes.memmove(LIBC.shmat(segment, None, 0), b'there', 5) != 0
    def ask(segment): return LIBC.shmctl(segment, IPC_STAT, ctypes.create_string_buffer(112))
    for use in ask, write:
        print(ask(segment := LIBC.shmget(IPC_PRIVATE, 4096, 0o600)), flush=True)
        (heard, saying), (told, telling) = os.pipe(), os.pipe()
        if (child := os.fork()) == 0:
            memory = LIBC.shmat(segment, None, 0)
            os.close(telling), move(os.getpid()), os.write(saying, b'.'), os.read(told, 1)
            print(ctypes.string_at(memory), flush=True), os._exit(0)
        os.close(saying), os.read(heard, 1), print(use(segment), flush=True), os.close(telling)
        print(os.waitpid(child, 0)[1], LIBC.shmctl(segment, IPC_RMID, None), ask(segment), flush=True)

def attachers():
    """shmat(2) of a segment that is here leaves a process with its semaphores."""
    segment, semaphores = LIBC.shmget(IPC_PRIVATE, 4096, 0o600), LIBC.semget(IPC_PRIVATE, 1, 0o600)
    LIBC.shmat(segment, None, 0), print(LIBC.shmctl(segment, IPC_RMID, None)), stays(b'System V IPC')
    print(LIBC.semctl(semaphores, 0, IPC_RMID))

def makers():
    """semget(2): sets that are made at the same time have numbers that count everywhere."""
    def make(_): return [LIBC.semget(IPC_PRIVATE, 1, 0o600) for _ in range(15)]
    with ThreadPoolExecutor(4) as pool: made = sum(pool.map(make, range(4)), [])
    # The bits that name the node.
    print(len(set(made)), not IS_FABRIC or len({number & 0x7f00 for number in made}) == 1)
    print({LIBC.semctl(number, 0, IPC_RMID) for number in made})

def talk(client, server):
    """The client gets the address."""
    calls = elsewhere(lambda port: client(socket.socket(), ('127.0.0.1', port)))
    listener = socket.create_server(('127.0.0.1', 0))
    ended = calls(listener.getsockname()[1])
    said = server(listener.accept()[0])
    print(ended(), said, flush=True)

def connections():
    def ask(end, address):
        end.connect(address), end.send(b'xy')
        # Until the server has gone.
        watched = select.poll()
        watched.register(end, select.POLLRDHUP), watched.poll()
        return attempt(end.recv, 9), attempt(end.recv, 9)
    def abort(end):
        end.recv(9), end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack('ii', 1, 0)), end.close()
    talk(ask, abort)
    talk(ask, lambda end: (end.recv(1), end.send(b'answer'), end.close()))

    def leave(act):
        """The client's bytes are relayed when it has moved."""
        def client(end, address):
            end.connect(address), move(os.getpid()), end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack('ii', 1, 0))
            return end.send(b'x'), end.recv(1), act(end)
        talk(client, lambda end: (end.recv(1), end.send(b'y'), attempt(end.recv, 1), attempt(end.send, b'z')))
    leave(lambda end: end.close())
    leave(lambda end: (end.shutdown(socket.SHUT_WR), end.recv(1)))

    def pass_on(listener):
        """One that was accepted from afar is a connection to who gets it in a message, too."""
        near, far = socket.socketpair()
        if (receiver := os.fork()) == 0:
            got = socket.socket(fileno=socket.recv_fds(far, 1, 1)[1][0])
            print(got.family.name, got.getsockname() == listener.getsockname(), got.recv(1), flush=True), os._exit(0)
        accepted = listener.accept()[0]
        return socket.send_fds(near, [b'x'], [accepted.fileno()]), os.waitpid(receiver, 0)[1]
    with socket.create_server(('127.0.0.1', 0)) as listener:
        passes = elsewhere(lambda _: pass_on(listener))(0)
        socket.create_connection(listener.getsockname()).send(b'y'), passes()

    def write_late(end, address):
        end.connect(address), end.recv(1), end.send(b'x')
        watched = select.poll()
        watched.register(end, 0)
        return bool(watched.poll(10_000)), attempt(end.send, b'x')
    talk(write_late, lambda end: end.close())

    def urge(end, address):
        end.connect(address), end.send(b'ab'), end.send(b'!', socket.MSG_OOB), end.send(b'cd')
        return end.recv(9)
    def be_urged(end):
        select.select([], [], [end], 10)
        return attempt(end.recv, 1, socket.MSG_OOB), end.recv(9), end.recv(9), end.send(b'heard')
    talk(urge, be_urged)
    talk(lambda end, address: attempt(end.sendto, b'x', socket.MSG_FASTOPEN, address), lambda end: end.recv(1))

def lingers():
    """socket(7), SO_LINGER: the last close(2) waits until the peer has all or resets, the time is over, or a signal comes; not with unix(7)."""
    def case(seconds, moves, is_late, serve, family=socket.AF_INET):
        name = ('127.0.0.1', 0) if family == socket.AF_INET else f'\0lingers{os.getpid()}'
        with socket.create_server(name, family=family) as listener:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            (end := socket.socket(family)).connect(listener.getsockname())
            peer = listener.accept()[0]
        def linger(): end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack('ii', 1, seconds))
        heard, saying = os.pipe()
        if not is_late: linger()
        if (child := os.fork()) == 0:
            peer.close(), end.recv(1), [move(os.getpid()) for _ in range(moves)], signal.signal(signal.SIGUSR1, lambda *_: None)
            if is_late: linger()
            end.sendall(bytes(100_000)), end.dup().close(), os.write(saying, b'.')
            began = time.monotonic()
            end.close(), os.write(saying, b'%d' % (time.monotonic() - began >= 1)), os._exit(0)
        end.close(), peer.send(b'.'), os.read(heard, 1)
        def returns(within): return bool(select.select([heard], [], [], within)[0])
        print(serve(peer, child, returns), returns(20), seconds > 1 or os.read(heard, 1), os.waitpid(child, 0)[1], flush=True)
    def read(peer): return len(peer.makefile('rb').read())
    def write(peer, _, returns):
        while not returns(.1): attempt(peer.send, b'late')
    def interrupt(peer, child, returns):
        while not returns(.1): os.kill(child, signal.SIGUSR1)
        return read(peer)
    case(600, 1, False, lambda peer, _, returns: (returns(.2), read(peer)))
    case(600, 2, True, lambda peer, _, returns: (returns(.2), peer.close()))
    case(600, 1, False, write)
    case(1, 2, False, lambda peer, _, returns: (returns(20), read(peer)))
    case(600, 1, False, interrupt)
    case(600, 1, False, lambda peer, _, returns: (returns(20), read(peer)), socket.AF_UNIX)

def backlogs():
    """listen(2): a client waits while the queue is full, until there is room or no listener; not if another one at its address has room."""
    def filled(**how):
        listener = socket.create_server(('127.0.0.1', 0), backlog=0, **how)
        return listener, socket.create_connection(listener.getsockname()), select.select([listener], [], [])
    def call(port):
        end = socket.socket()
        end.setblocking(False), end.connect_ex(('127.0.0.1', port))
        return end
    def is_decided(end, seconds): return bool(select.select([], [end], [], seconds)[1])
    def wait(*ports):
        ends = list(map(call, ports))
        early = [is_decided(end, .1) for end in ends]
        os.write(saying, b'.')
        return early, [(is_decided(end, 20), attempt(end.send, b'x')) for end in ends]
    def crowd(*ports): return [any(is_decided(call(port), .02) for _ in range(40)) for port in ports]
    heard, saying = os.pipe()
    waits, crowds = elsewhere(wait), elsewhere(crowd)
    (slow, *_), (closed, *_) = filled(), filled()
    ended = waits(slow.getsockname()[1], closed.getsockname()[1])
    os.read(heard, 1), slow.accept(), closed.close()
    print(ended(), slow.accept()[0].recv(1), flush=True)
    stuck = [filled(reuse_port=True)[0] for _ in range(8)]
    spare = [socket.create_server(it.getsockname(), reuse_port=True) for it in stuck]
    crowds(*(it.getsockname()[1] for it in spare))()

def listeners():
    """More of them, one after the other, than a node stands in for at a time; every second is for the interface of loopback only."""
    (told, telling), (heard, saying) = os.pipe(), os.pipe()
    def call_all(_):
        os.close(telling)
        while port := os.read(told, 9):
            with socket.socket() as client: os.write(saying, bytes([client.connect_ex(('127.0.0.1', int(port)))]))
    ended, errors = elsewhere(call_all)(0), set()
    for turn in range(1200):
        with socket.socket() as listener:
            if turn % 2: listener.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b'lo')
            listener.bind(('127.0.0.1', 0)), listener.listen()
            os.write(telling, b'%d' % listener.getsockname()[1])
            errors.add(os.read(heard, 1)[0])
    os.close(telling)
    print(ended(), errors)

def senders():
    """A connected socket keeps its receiver while datagrams come from more ports than a node has stand-ins; and these get their answers,
    though a third node has had some of their ports before."""
    def bind_many(count):
        move(os.getpid())
        for _ in range(count):
            with socket.socket(type=socket.SOCK_DGRAM) as end: end.bind(('127.0.0.1', 0))
    elsewhere(bind_many)(300)()
    far, near = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(2))
    near.bind(('127.0.0.1', 0)), near.settimeout(20)
    def serve(port):
        with socket.socket(type=socket.SOCK_DGRAM) as server:
            server.bind(('127.0.0.1', 0)), server.settimeout(20)
            for _ in range(1300):
                with socket.socket(type=socket.SOCK_DGRAM) as sender:
                    sender.settimeout(20), sender.sendto(b'%d' % server.getsockname()[1], ('127.0.0.1', port)), sender.recv(1)
            return server.recv(9)
    ended = elsewhere(serve)(near.getsockname()[1])
    for turn in range(1300):
        port, sender = near.recvfrom(9)
        if turn == 0: far.connect(('127.0.0.1', int(port)))
        near.sendto(b'.', sender)
    far.send(b'late')
    print(ended())

def fifos():
    """More of them, one after the other, than a node keeps at a time; among other files that come and go."""
    def use_all(count):
        for _ in range(count):
            os.mkfifo('fifo'), os.close(os.open('fifo', os.O_RDWR)), os.unlink('fifo')
            for name in 'abc': os.mknod(name), os.unlink(name)
    print(elsewhere(use_all)(10_000)())

def rivals():
    """unix(7): an abstract name is one socket's at a time, so it serves as a lock."""
    def contend(turns):
        while turns:
            with socket.socket(socket.AF_UNIX) as lock:
                if attempt(lock.bind, name): continue
                os.mkdir('inside'), os.rmdir('inside')
            turns -= 1
    def contend_further(turns): return move(os.getpid()) or contend(turns)
    name = b'\0rivals%d' % os.getpid()
    print([ended() for ended in [tell(150) for tell in map(elsewhere, (contend, contend_further))]])

def rights():
    """What is at another node is not changed by its daemon's rights."""
    NOBODY, GROUP, SO_MARK, IP_TRANSPARENT, RTM_NEWLINK, REQUEST_WITH_ANSWER = 65534, 7, 36, 19, 16, 5
    path = f'/dev/shm/rights-{os.urandom(8).hex()}'
    os.close(os.open(path, os.O_CREAT, 0o644))
    tcp, routes = socket.socket(), socket.socket(socket.AF_NETLINK, socket.SOCK_RAW)
    def mark(fd): return attempt(os.setxattr, fd, 'user.a', b'b'), attempt(os.getxattr, fd, 'user.a'), attempt(os.listxattr, fd), attempt(os.removexattr, fd, 'user.a')
    def change(fd): return [attempt(os.fchmod, fd, 0o664), attempt(os.fchown, fd, -1, GROUP), attempt(os.utime, fd, (1, 2)), attempt(os.utime, fd), mark(fd)]
    def by_others(fd):
        os.setgroups([GROUP]), os.setgid(NOBODY), os.setuid(NOBODY)
        # About an interface that there is not, for whoever may ask.
        routes.sendto(struct.pack('IHHII4xi8x', 32, RTM_NEWLINK, REQUEST_WITH_ANSWER, 1, 0, 9999), (0, 0))
        options = [attempt(tcp.setsockopt, *option, 1) for option in ((socket.SOL_SOCKET, SO_MARK), (socket.IPPROTO_IP, IP_TRANSPARENT))]
        return change(fd), options, struct.unpack_from('i', routes.recv(999), 16)
    def by_root(fd): return change(fd), attempt(os.fchown, fd, NOBODY, -1), attempt(os.utime, fd, (3, 4))
    for act in by_others, by_root, by_others:
        elsewhere(lambda _: act(os.open(path, os.O_RDONLY)))(0)()
        status = os.stat(path)
        print(oct(status.st_mode), status.st_uid, status.st_gid, status.st_mtime == 4, flush=True)
    os.unlink(path)
    # Nor does it withhold any.
    client, server = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX)
    server.bind('server'), server.listen(), os.chown('server', NOBODY, NOBODY), os.chmod('server', 0o600)
    elsewhere(lambda _: attempt(client.connect, 'server'))(0)()

def names():
    """A descriptor's name, or an empty one, means its object."""
    FCHOWNAT, AT_EMPTY_PATH, NOBODY = 260, 0x1000, 65534
    def change(fd):
        name = f'/dev/fd/{fd}'
        done = [attempt(os.chmod, name, 0o641), attempt(os.chown, name, 7, 8), attempt(os.truncate, name, 3), attempt(os.utime, name, (1, 2))]
        done.append(LIBC.syscall(FCHOWNAT, fd, b'', 9, -1, AT_EMPTY_PATH))
        def may(user, groups):
            os.setgroups(groups), os.seteuid(user)
            told = [os.access(name, how, effective_ids=True) for how in (os.R_OK, os.W_OK, os.X_OK)]
            os.seteuid(0)
            return told
        return done, [may(*who) for who in ((0, []), (9, []), (NOBODY, [8]), (NOBODY, []))], oct(os.stat('/dev/null').st_mode)
    for fd in os.memfd_create('m'), os.pipe()[1]:
        elsewhere(change)(fd)()
        status = os.fstat(fd)
        print(oct(status.st_mode), status.st_uid, status.st_gid, status.st_size, status.st_mtime, flush=True)
    # Unless it is not followed.
    link = f'/dev/fd/{os.pipe()[0]}'
    elsewhere(lambda _: (attempt(os.open, link, os.O_NOFOLLOW), os.fstat(os.open(link, os.O_PATH | os.O_NOFOLLOW)).st_mode >> 12))(0)()

def lists():
    """proc(5), sock_diag(7): lsof(8), ss(8) and ipcs(1) tell of what a process has at other nodes, and of nothing that carries its bytes."""
    def rows(*command): return [row.split() for row in subprocess.run(command, capture_output=True, text=True, env={**os.environ, 'DUNIX_PLACE': 'local'}).stdout.splitlines()]
    os.closerange(3, 100)
    (ready, is_ready), behind = os.pipe(), socket.create_server(('127.0.0.1', 0))
    if (child := os.fork()) == 0:
        move(os.getpid())
        listener, datagrams, named = socket.create_server(('127.0.0.1', 0)), socket.socket(type=socket.SOCK_DGRAM), socket.socket(socket.AF_UNIX)
        datagrams.bind(('127.0.0.1', 0)), named.bind('named'), named.listen()
        locked, gone = open('locked', 'w'), open('gone', 'w')
        fcntl.lockf(locked, fcntl.LOCK_EX), os.unlink('gone'), LIBC.msgsnd(queue := LIBC.msgget(IPC_PRIVATE, 0o600), struct.pack('qx', 1), 1, 0)
        os.write(is_ready, b'%d %d %d' % (listener.getsockname()[1], datagrams.getsockname()[1], queue))
        accepted = behind.accept(), listener.accept()
        os.write(is_ready, b'accepted'), signal.pause()
    *ports, queue = map(int, os.read(ready, 99).split())
    ports.append(behind.getsockname()[1]), behind.close()
    clients = [socket.create_connection(('127.0.0.1', port)) for port in (ports[2], ports[0])]
    os.read(ready, 99)
    names = {str(child): 'child', str(os.getpid()): 'parent'}
    print([(row[3], row[4]) for row in rows('lsof', '-nP', '-a', '-p', str(child), '-d', '3-99')[1:]])
    for port, protocol in zip(ports, ('tcp', 'udp', 'tcp')):
        # Others may have the number, with another address; and what others have closed lingers, for nobody.
        print(sorted((names[row[1]], row[7], row[9:]) for row in rows('lsof', '-nP', f'-i{protocol}@127.0.0.1:{port}')[1:]))
        found = rows('ss', '-Hantup', 'exclude', 'time-wait', 'src', f'127.0.0.1:{port}')
        print(sorted((row[1], names[re.search(r'pid=(\d+)', row[6])[1]]) for row in found if row[0] == protocol))
    print([row[8:] for row in rows('lsof', '-a', '-U', '-p', str(child), '-d', '3-99')[1:]])
    print([(row[1:4], row[5].split(':')[2] == str(os.stat('locked').st_ino)) for row in map(str.split, open('/proc/locks')) if row[4] == str(child)])
    print([(names[row[5]], row[7]) for row in map(str.split, open('/proc/sysvipc/msg')) if row[1] == str(queue)])
    os.kill(child, signal.SIGKILL), os.waitpid(child, 0), LIBC.msgctl(queue, IPC_RMID, None)

def theirs():
    """proc_pid_fd(5), proc_pid_mem(5): what a process has open is opened by its name, wherever that process is, and the object."""
    def filled(fd, text): return os.write(fd, text) and fd
    log, word, (ready, is_ready) = filled(os.open('log', os.O_WRONLY | os.O_CREAT), b'log'), ctypes.create_string_buffer(b'ours'), os.pipe()
    if (child := os.fork()) == 0:
        move(os.getpid())
        pipe, gone, word.value = os.pipe(), filled(os.open('gone', os.O_WRONLY | os.O_CREAT), b'gone'), b'mine'
        os.unlink('gone'), os.write(is_ready, b'%d %d %d %d %d %d' % (os.open('log', os.O_RDONLY), gone, filled(os.memfd_create('m'), b'memory'), *pipe, os.openpty()[1]))
        signal.pause()
    own_log, gone, memory, read, write, terminal = map(int, os.read(ready, 99).split())
    def opened(name, flags, act):
        """By a process that is at another node than the child."""
        if (asker := os.fork()) == 0:
            while IS_FABRIC and next_node(os.getpid()) == next_node(child): move(os.getpid())
            print(attempt(lambda: act(os.open(f'/proc/{child}/{name}', flags))), flush=True), os._exit(0)
        os.waitpid(asker, 0)
    opened('', os.O_DIRECTORY, lambda folder: [os.stat(f'fd/{fd}', dir_fd=folder).st_mode >> 12 for fd in (memory, read, terminal)])
    opened(f'fd/{write}', os.O_WRONLY, lambda fd: os.write(fd, b'piped'))
    for fd in log, gone, memory, read, 99: opened(f'fd/{fd}', os.O_RDONLY, lambda fd: os.read(fd, 9))
    opened(f'fd/{terminal}', os.O_WRONLY | os.O_NOCTTY, os.isatty)
    opened('mem', os.O_RDONLY, lambda fd: os.pread(fd, 4, ctypes.addressof(word)))
    opened('oom_score_adj', os.O_WRONLY, lambda fd: os.write(fd, b'900')), opened('oom_score_adj', os.O_RDONLY, lambda fd: os.read(fd, 9))
    opened('', os.O_DIRECTORY, lambda folder: os.write(os.open('oom_score_adj', os.O_WRONLY, dir_fd=folder), b'950'))
    opened('', os.O_DIRECTORY, lambda folder: os.pread(os.open('mem', os.O_RDONLY, dir_fd=folder), 4, ctypes.addressof(word)))
    opened('fd', os.O_RDONLY, lambda folder: [os.stat(str(fd), dir_fd=folder).st_mode >> 12 for fd in (log, gone, memory, read)])
    os.mkdir('old'), os.rename('log', 'old/log'), filled(os.open('log', os.O_WRONLY | os.O_CREAT), b'new')
    opened(f'fd/{own_log}', os.O_RDONLY, lambda fd: os.read(fd, 9))
    os.kill(child, signal.SIGKILL), os.waitpid(child, 0)

def deleted():
    """proc_pid_fd(5): the link of a file that has lost its last name says so, wherever it was removed and whoever reads it."""
    shared, (ready, is_ready) = os.open('shared', os.O_WRONLY | os.O_CREAT), os.pipe()
    if (child := os.fork()) == 0:
        move(os.getpid())
        os.write(is_ready, b'%d %d' % (os.open('own', os.O_RDONLY | os.O_CREAT), os.open('kept', os.O_RDONLY | os.O_CREAT)))
        signal.pause()
    numbers = shared, *map(int, os.read(ready, 99).split())
    def look(): print([os.path.basename(os.readlink(f'/proc/{child}/fd/{fd}')) for fd in numbers], flush=True)
    move(), move(), os.unlink('shared'), os.unlink('own')
    print(os.path.basename(os.readlink(f'/proc/self/fd/{shared}')))
    look(), move(), look(), move(), look()
    os.kill(child, signal.SIGKILL), os.waitpid(child, 0)

def queues():
    """sigqueue(3): no signal is lost for lack of room; its sender is told."""
    (ready, is_ready), (told, tell) = os.pipe(), os.pipe()
    if (child := os.fork()) == 0:
        move(os.getpid())
        # The limit is for all signals of a user, and other tests queue some as root.
        os.setuid(54321)
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN]), resource.setrlimit(resource.RLIMIT_SIGPENDING, (50, 50))
        os.write(is_ready, b'x')
        sent = int(os.read(told, 99))
        print(len(list(iter(lambda: signal.sigtimedwait([signal.SIGRTMIN], 0), None))) == sent, flush=True)
        os._exit(0)
    os.read(ready, 1)
    errors = [LIBC.sigqueue(child, signal.SIGRTMIN, n) and ctypes.get_errno() for n in range(80)]
    os.write(tell, b'%d' % errors.count(0)), os.waitpid(child, 0)
    print(sorted(set(errors)))

def masters():
    """POSIX XBD 11.1.4: who is in the background is stopped by his controlling terminal alone, as it is set now, and not by masters (`expect &`)."""
    def job(own_master, own, moves, told):
        os.setpgid(0, 0)
        if moves: move(os.getpid())
        child, master = os.forkpty()
        if child == 0: os.write(1, b'x'), os.read(0, 1), os._exit(0)
        os.write(told, os.read(master, 1)), termios.tcsetattr(master, termios.TCSANOW, termios.tcgetattr(master))
        os.write(master, b'\n'), os.waitpid(child, 0)
        os.write(told, os.read(own_master, 1)), os.write(own_master, b'z'), os.write(told, b'done')
        os.write(own, b'stops')
    for moves in False, True:
        (master, slave), (heard, told) = os.openpty(), os.pipe()
        if (leader := os.fork()) == 0:
            os.setsid(), fcntl.ioctl(slave, termios.TIOCSCTTY, 0), os.write(slave, b'y')
            settings = termios.tcgetattr(slave)
            settings[3] |= termios.TOSTOP
            termios.tcsetattr(slave, termios.TCSANOW, settings)
            if (worker := os.fork()) == 0: job(master, slave, moves, told), os._exit(0)
            stopped_by = os.WSTOPSIG(os.waitpid(worker, os.WUNTRACED)[1])
            os.kill(worker, signal.SIGKILL), os.waitpid(worker, 0), os._exit(stopped_by)
        os.close(told)
        print(os.WEXITSTATUS(os.waitpid(leader, 0)[1]), open(heard, 'rb').read(), flush=True)

def suspends():
    """POSIX XSH 2.4.3: ^Z stops a shell's job with all its processes, but not who leads a terminal himself (`ssh -t host vim`)."""
    def suspend(moves):
        if (child := os.fork()) == 0:
            if moves: move(os.getpid())
            os.kill(os.getpid(), signal.SIGTSTP), os._exit(0)
        status = os.waitpid(child, os.WUNTRACED)[1]
        if os.WIFSTOPPED(status): os.kill(child, signal.SIGCONT), os.waitpid(child, 0)
        return status
    for moves in False, True:
        master, slave = os.openpty()
        if (leader := os.fork()) == 0:
            os.setsid(), fcntl.ioctl(slave, termios.TIOCSCTTY, 0), os.kill(0, signal.SIGTSTP)
            print(suspend(moves), flush=True)
            if (job := os.fork()) == 0: os.setpgid(0, 0), print(suspend(moves), flush=True), os._exit(0)
            os.waitpid(job, 0), os._exit(0)
        print(status := os.waitpid(leader, os.WUNTRACED)[1], flush=True)
        if status: os.killpg(leader, signal.SIGKILL), os.waitpid(leader, 0)

def detaches():
    """tty(4): children of who has given his terminal up have none."""
    master, slave = os.openpty()
    def opens(): return print(attempt(lambda: os.close(os.open('/dev/tty', os.O_RDWR))), flush=True)
    def in_child(*acts):
        if (child := os.fork()) == 0: [act() for act in acts], os._exit(0)
        os.waitpid(child, 0)
    def detach(): fcntl.ioctl(slave, termios.TIOCNOTTY), opens(), in_child(opens, lambda: print(attempt(os.tcgetpgrp, slave), flush=True))
    in_child(os.setsid, lambda: fcntl.ioctl(slave, termios.TIOCSCTTY, 0), lambda: in_child(opens, detach), opens)

def hangs_up():
    """POSIX XBD 11.1.10: the leader hears of a hang-up, and the foreground when he has ended; not when he moves."""
    for moves_before, moves_after in (0, 0), (1, 0), (0, 1), (1, 2):
        (master, slave), (heard, saying) = os.openpty(), os.pipe()
        if (leader := os.fork()) == 0:
            os.close(master), os.setsid(), fcntl.ioctl(slave, termios.TIOCSCTTY, 0)
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
            if (job := os.fork()) == 0:
                os.write(saying, b'job %d\n' % bool(signal.sigtimedwait([signal.SIGHUP], 10))), os._exit(0)
            os.setpgid(job, job), os.tcsetpgrp(slave, job)
            for _ in range(moves_before): move(os.getpid())
            os.write(saying, b'.'), signal.sigwait([signal.SIGHUP])
            for _ in range(moves_after): move(os.getpid())
            os.write(saying, b'leader\n'), os._exit(0)
        os.close(saying), os.close(slave), os.read(heard, 1), os.close(master)
        with open(heard) as said: print(said.read().split(), os.waitpid(leader, 0)[1], flush=True)

def texts():
    """proc(5): those of thousands of mappings have megabytes."""
    mappings = [mmap.mmap(-1, 4096, mmap.MAP_PRIVATE, prot=1 + 2 * (number % 2)) for number in range(3000)]
    for _ in range(2): print(subprocess.check_output(['cat', f'/proc/{os.getpid()}/smaps']).count(b'VmFlags:') > len(mappings))

def unqueued():
    """kill(2): a real-time signal comes also where none may wait."""
    heard, saying = os.pipe()
    if (child := os.fork()) == 0:
        move(os.getpid()), resource.setrlimit(resource.RLIMIT_SIGPENDING, (0, 0)), os.write(saying, b'.'), select.select([], [], [], 10), os._exit(0)
    os.read(heard, 1), os.kill(child, signal.SIGRTMIN), print(os.waitpid(child, 0)[1])

globals()[sys.argv[1]]()
