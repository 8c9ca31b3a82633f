"""Sockets of processes on several nodes that have one port (socket(7), ip(7), ipv6(7))."""
import ctypes, errno, fcntl, os, select, signal, socket, struct, sys
from socket import AF_INET, AF_INET6, AF_UNIX, SOCK_DGRAM, SOCK_STREAM, SOL_SOCKET, SO_REUSEADDR, SO_REUSEPORT
from nodes import attempt, move

NOBODY = 65534

def made(kind=SOCK_STREAM, *options, family=AF_INET):
    end = socket.socket(family, kind)
    for option in options: end.setsockopt(SOL_SOCKET, option, 1)
    return end

def bind(end, *address):
    try: return end.bind(address) or end.getsockname()[:2] == address
    except OSError as error: return errno.errorcode[error.errno]

class Child:
    """Goes some nodes further, where `act` gets a port; says what that yields, one by one."""
    def __init__(self, act, moves=1):
        (told, self.telling), (heard, saying) = os.pipe(), os.pipe()
        self.pid = os.fork()
        if self.pid == 0:
            for _ in range(moves): move(os.getpid())
            for word in act(int(os.read(told, 99))): os.write(saying, f'{word}\n'.encode())
            os._exit(0)
        os.close(told), os.close(saying)
        self.heard = open(heard)
    def tell(self, port): return os.write(self.telling, b'%d' % port) and self.hear()
    def hear(self): return self.heard.readline().strip()
    def end(self): return os.kill(self.pid, 9) or os.waitpid(self.pid, 0)

def first(kind, *options, host='127.0.0.1'):
    end = made(kind, *options)
    end.bind((host, 0))
    return end, end.getsockname()[1]

def serve(end, name):
    while True:
        if end.type == SOCK_DGRAM: end.sendto(name, end.recvfrom(9)[1])
        else: end.accept()[0].send(name)

def ask(kind, *address):
    with made(kind, family=AF_INET6 if ':' in address[0] else AF_INET) as end:
        end.settimeout(10), end.connect(address)
        if kind == SOCK_DGRAM: end.send(b'?')
        return end.recv(9)

def workers(kind):
    """The kernel deals out what comes, and those that remain get all."""
    def worker(name):
        def act(port):
            end = made(kind, SO_REUSEPORT)
            yield bind(end, '127.0.0.1', port), kind == SOCK_DGRAM or end.listen()
            serve(end, name)
        return act
    children = [Child(worker(b'%d' % moves), moves) for moves in range(3)]
    held, port = first(kind, SO_REUSEPORT)
    print([child.tell(port) for child in children])
    held.close()
    while children:
        print(sorted({ask(kind, '127.0.0.1', port) for _ in range(60)}))
        children.pop(0).end()

def addresses():
    def act(port):
        ends = made(), made(family=AF_INET6)
        ends[1].setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        yield bind(ends[0], '127.0.0.2', port), bind(ends[1], '::', port), [end.listen() for end in ends]
        while True:
            for end in select.select(ends, [], [])[0]: end.accept()[0].send(b'%d' % ends.index(end))
    def client(port): yield ask(SOCK_STREAM, '127.0.0.2', port), ask(SOCK_STREAM, '::1', port)
    child, third = Child(act), Child(client, 2)
    held, port = first(SOCK_STREAM)
    print(child.tell(port), *client(port), third.tell(port))
    child.end(), third.end()

def datagram_addresses():
    """ip(7): all of 127.0.0.0/8 is loopback. A connected socket hears only its peer, and of its refusal."""
    def act(port):
        end = made(SOCK_DGRAM)
        yield bind(end, '127.0.0.53', port)
        while True:
            sender = end.recvfrom(9)[1]
            end.sendto(sender[0].encode(), sender)
    def client(port):
        for own, other in ('127.0.0.1', '127.0.0.53'), ('127.1.2.3', '127.0.0.53'), ('127.1.2.3', '127.0.0.54'):
            with first(SOCK_DGRAM, host=own)[0] as end:
                end.settimeout(10), end.connect((other, port)), end.send(b'?')
                try: yield end.recv(20)
                except ConnectionRefusedError: yield 'refused'
    child, third = Child(act), Child(client, 2)
    held, port = first(SOCK_STREAM)
    print(child.tell(port), *client(port), third.tell(port), third.hear(), third.hear())
    child.end(), third.end()

def refusals():
    def act(port):
        bound = first(SOCK_STREAM, SO_REUSEPORT)[0]
        yield [bind(made(SOCK_STREAM, *options), host, port) for options in ([], [SO_REUSEADDR]) for host in ('127.0.0.1', '0.0.0.0')]
        yield bind(bound, '127.0.0.1', port)
        low = made()
        move(os.getpid())
        os.setuid(NOBODY)
        yield bind(made(SOCK_STREAM, SO_REUSEPORT), '127.0.0.1', port), bind(low, '127.0.0.1', 1)
    def apart(port):
        """With a network of its own."""
        CLONE_NEWUSER, CLONE_NEWNET, SIOCSIFFLAGS, IFF_UP = 0x10000000, 0x40000000, 0x8914, 1
        assert ctypes.CDLL(None).unshare(CLONE_NEWUSER | CLONE_NEWNET) == 0
        fcntl.ioctl(made(), SIOCSIFFLAGS, struct.pack('16sh22x', b'lo', IFF_UP))
        own = made(SOCK_STREAM, SO_REUSEPORT)
        yield bind(own, '127.0.0.1', port), own.listen(), made().connect_ex(('127.0.0.1', port)), bool(select.select([own], [], [], 10)[0])
    child, other = Child(act), Child(apart)
    held, port = first(SOCK_STREAM, SO_REUSEPORT)
    held.listen()
    print(child.tell(port), child.hear(), child.hear(), other.tell(port))
    child.end(), other.end()

def kept(moves):
    """What was set before is as it was; also of a socket that was made at another node."""
    OPTIONS = [(SOL_SOCKET, socket.SO_RCVBUF, 20000), (SOL_SOCKET, socket.SO_KEEPALIVE, 1), (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 77)]
    def act(port):
        end, watched = made(SOCK_STREAM, SO_REUSEPORT), select.epoll()
        for option in OPTIONS: end.setsockopt(*option)
        end.setblocking(False), watched.register(end, select.EPOLLIN)
        for _ in range(moves): move(os.getpid())
        said = bind(end, '127.0.0.3', port), end.listen()
        yield said, [end.getsockopt(*option[:2]) for option in OPTIONS], os.get_blocking(end.fileno()), end.get_inheritable()
        while (end.fileno(), select.EPOLLIN) not in watched.poll(): pass
        end.accept()[0].send(b'here')
        yield 'served'
    child = Child(act)
    held, port = first(SOCK_STREAM)
    print(child.tell(port), ask(SOCK_STREAM, '127.0.0.3', port), child.hear())
    child.end()

def shared():
    for kind in SOCK_STREAM, SOCK_DGRAM: workers(kind)
    addresses(), datagram_addresses(), refusals()
    for moves in range(3): kept(moves)

def taken():
    libc = ctypes.CDLL(None, use_errno=True)
    def rival(port):
        """Of one that is bound and does not listen yet."""
        yield bind(made(), '127.0.0.1', port), bind(end := made(SOCK_STREAM, SO_REUSEADDR), '127.0.0.1', port), end.listen()
        signal.pause()
    child = Child(rival)
    held, port = first(SOCK_STREAM, SO_REUSEADDR)
    print(child.tell(port), attempt(held.listen)), child.end()

    def nobody(port):
        """`AF_UNSPEC` is as good as `AF_INET`."""
        os.setuid(NOBODY)
        yield libc.bind((end := made()).fileno(), struct.pack('!HH12x', 0, port), 16), ctypes.get_errno()
    print(Child(nobody).tell(81))

    def confined(number):
        """network_namespaces(7)"""
        assert libc.unshare(0x5000_0000) == 0
        yield [attempt(act, f'\0door{number}') for act in (made(family=AF_UNIX).connect, made(SOCK_DGRAM, family=AF_UNIX).connect, made(family=AF_UNIX).bind)]
    child, doors = Child(confined), [made(kind, family=AF_UNIX) for kind in (SOCK_STREAM, SOCK_DGRAM)]
    [door.bind(f'\0door{port}') for door in doors], doors[0].listen(), print(child.tell(port))

    def roundabout(_):
        (end := made(SOCK_DGRAM, family=AF_UNIX)).bind('folder/../client')
        yield attempt(end.sendto, b'x', 'server')
    child, server = Child(roundabout), made(SOCK_DGRAM, family=AF_UNIX)
    os.mkdir('folder'), server.bind('server'), print(child.tell(0), server.recvfrom(9, socket.MSG_DONTWAIT))

def client_at(wish, port):
    """A client of `port` to which its kernel gives the port `wish`, if it could by chance."""
    IP_LOCAL_PORT_RANGE = 51
    end = made(SOCK_DGRAM)
    try: end.setsockopt(socket.IPPROTO_IP, IP_LOCAL_PORT_RANGE, struct.pack('HH', wish, wish)), end.connect(('127.0.0.1', port))
    except OSError: (end := made(SOCK_DGRAM)).connect(('127.0.0.1', port))
    end.settimeout(10)
    return end

def namesakes():
    """Clients that have one port on three nodes get their own answers."""
    server, port = first(SOCK_DGRAM)
    def act(wish):
        yield (end := client_at(wish, port)).send(own := b'%d' % os.getpid())
        yield end.recv(20) == own
    children = [Child(act, moves) for moves in (1, 2)]
    (end := client_at(0, port)).send(b'here'), server.settimeout(10)
    for child in children: child.tell(end.getsockname()[1])
    for asked in [server.recvfrom(20) for _ in range(3)]: server.sendto(*asked)
    print(end.recv(20), [child.hear() for child in children])

def successor():
    """A server is reached when a client that had its port has gone."""
    def act(port):
        yield (is_bound := bind(end := made(SOCK_DGRAM), '127.0.0.1', port))
        os.read(gone, 1)
        yield is_bound is True or bind(end, '127.0.0.1', port)
        serve(end, b'served')
    gone, going = os.pipe()
    child = Child(act)
    with client_at(0, 9) as end:
        address = end.getsockname()
        made(SOCK_DGRAM).connect(address), child.tell(address[1]), made(SOCK_DGRAM).connect(address)
    os.write(going, b'.')
    try: print(child.hear(), ask(SOCK_DGRAM, *address))
    finally: child.end()

def distinct():
    """No client gets the port that was chosen for a server."""
    def act(_):
        end, port = first(SOCK_DGRAM)
        yield port
        serve(end, b'served')
    child = Child(act)
    port = int(child.tell(0))
    try: (end := client_at(port, 9)).connect(('127.0.0.1', port)), end.send(b'?'), print(end.recv(9))
    finally: child.end()

def chosen():
    namesakes(), successor(), distinct()

globals()[sys.argv[1]]()
