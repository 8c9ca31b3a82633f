# What of sockets is easily overlooked when a process moves.
import contextlib, ctypes, errno, fcntl, itertools, mmap, os, resource, select, signal, socket, struct, subprocess, sys, threading, time
from nodes import IS_FABRIC, amount, away, move, next_node, outcome


def unaccepted():
    """unix(7): a client that moves before it is accepted, and one whose server has closed."""
    for kind in socket.SOCK_STREAM, socket.SOCK_SEQPACKET:
        with socket.socket(socket.AF_UNIX, kind) as listener, socket.socket(socket.AF_UNIX, kind) as client:
            listener.bind(f"name{kind}"), listener.listen(), client.connect(f"name{kind}"), client.send(b"early")
            move()
            with listener.accept()[0] as server:
                client.send(b"later"), server.send(b"answer")
                print(server.recv(5), server.recv(5), client.recv(9), client.getpeername())
    with socket.socket(socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as client:
        listener.bind("closed"), listener.listen(), client.connect("closed"), listener.accept()[0].close()
        move()
        print(client.recv(1), client.getpeername())


def anywhere():
    """ip(7), ipv6(7): who connects or sends to the address that stands for any reaches a socket of the machine."""
    for family, address in (socket.AF_INET, "0.0.0.0"), (socket.AF_INET6, "::"), (socket.AF_INET6, "::ffff:0.0.0.0"):
        listener, receiver = socket.socket(family), socket.socket(family, socket.SOCK_DGRAM)
        listener.bind((address, 0)), listener.listen(), receiver.bind((address, 0))
        move()
        client = socket.create_connection(listener.getsockname()[:2])
        socket.socket(family, socket.SOCK_DGRAM).sendto(b"x", receiver.getsockname())
        print(client.getpeername()[0], listener.accept()[1][0], select.select([receiver], [], [], 10)[0] and receiver.recvfrom(1)[1][0])


def shut():
    """shutdown(2): a thread that waits for a datagram finds the end, and one that does not wait finds nothing."""
    for receive in (lambda it: it.recv(9)), (lambda it: it.recvmsg(9)[0]), (lambda it: os.read(it.fileno(), 9)):
        with socket.socket(type=socket.SOCK_DGRAM) as receiver:
            receiver.bind(("127.0.0.1", 0)), receiver.connect(receiver.getsockname())
            move()
            (later := threading.Timer(0.05, receiver.shutdown, [socket.SHUT_RD])).start()
            print(receive(receiver), later.join(), receive(receiver), outcome(receiver.recv, 9, socket.MSG_DONTWAIT))


def control():
    """ip(7), udp(7): a datagram's source, time to live and segments, by a socket that has stayed behind."""
    IP_PKTINFO, IP_RECVTTL, UDP_SEGMENT = 8, 12, 103
    server, client = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(2))
    server.bind(("127.0.0.1", 0)), server.setsockopt(socket.SOL_IP, IP_RECVTTL, 1)
    move()
    source = struct.pack("i4s4x", 0, socket.inet_aton("127.0.0.9"))
    along = [(socket.SOL_IP, IP_PKTINFO, source), (socket.SOL_IP, socket.IP_TTL, struct.pack("i", 3)), (socket.SOL_UDP, UDP_SEGMENT, struct.pack("H", 4))]
    client.sendmsg([b"one two"], along, 0, server.getsockname())
    data, told, _, (sender, _) = server.recvmsg(99, 99)
    print(data, told, sender)


def woken():
    """poll(2): of a socket that has stayed behind, while daemons make calls of their own at its home."""
    server = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    server.bind("server")
    move()
    client, stranger = (socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) for _ in range(2))
    client.bind("client"), client.connect("server")
    for send in [lambda: client.send(b"x"), lambda: stranger.sendto(b"y", "server")] * 20:
        send()
        assert select.select([server], [], [], 10)[0]
        print(server.recv(1))


def correspondents():
    """unix(7): a client with a path connects to a server of datagrams, wherever each of the two was bound, and is answered."""
    def bound(name):
        made = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        made.settimeout(10), made.bind(name)
        return made

    for at, (name, is_left) in enumerate(itertools.product(["server", "\0server/"], [False, True])):
        server = bound(name := f"{name}{at}")
        move()
        client = bound(f"client{at}")
        if is_left:
            move()
        print(outcome(client.connect, name + "none"))
        client.connect(name), client.send(b"question")
        print(asked := server.recvfrom(9))
        server.sendto(b"answer", asked[1])
        print(client.recv(9), outcome(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto, b"x", asked[1]))


def refused():
    """udp(7): who waits for a datagram hears that his own was refused."""
    with socket.socket(type=socket.SOCK_DGRAM) as gone:
        gone.bind(("127.0.0.1", 0))
        (client := socket.socket(type=socket.SOCK_DGRAM)).connect(gone.getsockname())
    move()
    # The same is said if this comes before the wait.
    threading.Timer(0.2, client.send, [b"x"]).start()
    try:
        client.recv(1)
    except OSError as error:
        print(error)


def rare():
    """connect(2) a second time, names that the kernel chooses, packets in a pipe, accept(2) of what does not listen, a memfd that is mapped elsewhere and then sealed."""
    listener, client = socket.create_server(("127.0.0.1", 0)), socket.socket()
    client.setblocking(False), client.connect_ex(listener.getsockname()), select.select([], [client], [])
    behind, here, (read, write), memory = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX), os.pipe2(os.O_DIRECT), os.memfd_create("m", os.MFD_ALLOW_SEALING)
    here.bind(""), here.listen(), os.write(memory, b"abc")
    move()
    print([errno.errorcode.get(client.connect_ex(listener.getsockname())) for _ in range(2)])
    libc = ctypes.CDLL(None, use_errno=True)
    print([(libc.accept(fd, None, None), ctypes.get_errno()) for fd in (read, write, behind.fileno())])
    behind.bind(""), behind.listen()
    print([socket.socket(socket.AF_UNIX).connect_ex(server.getsockname()) for server in (here, behind)])
    os.write(write, b"ab"), os.write(write, b"cd")
    print(os.read(read, 9))
    with mmap.mmap(memory, 3) as mapped:
        mapped[0] = ord("A")
        print(os.pread(memory, 3, 0), os.pwrite(memory, b"B", 1), mapped[:])
        mapped[2] = ord("C")
    fcntl.fcntl(memory, fcntl.F_ADD_SEALS, fcntl.F_SEAL_WRITE)
    print(os.pread(memory, 3, 0))


def flood(fd, asks):
    """Writes what there is room for whenever it is asked, and answers how much that was."""
    os.set_blocking(fd, False)
    while os.read(asks, 1):
        written = 0
        while select.select([], [fd], [], 0.03)[1]:
            written += os.write(fd, bytes(4096))
        os.write(asks, b"%d" % written)


def stalled():
    """pipe(7), socket(7): who is not read from has to wait, however often he or his reader moves."""
    for kind, mover in ("pipe", "writer"), ("pair", "writer"), ("pair", "reader"):
        read, write = os.pipe() if kind == "pipe" else (end.detach() for end in socket.socketpair())
        (asks, asked), (woken, wake) = socket.socketpair(), os.pipe()
        # Only a program that starts at another node has a pipe of its own there.
        while True:
            writer = subprocess.Popen([sys.executable, __file__, "flood", str(write), str(asked.fileno())], pass_fds=[write, asked.fileno()], env={"DUNIX_PLACE": "spread"})
            if not IS_FABRIC or next_node(writer.pid) != next_node(os.getpid()):
                break
            writer.kill(), writer.wait()
        os.close(write), asked.close()
        if (reader := os.fork()) == 0:
            asks.close(), os.read(woken, 1), os.write(wake, b"%d" % len(open(read, "rb").read())), os._exit(0)
        os.close(read)
        written = []
        for _ in range(14):
            written.append((asks.send(b"?"), int(asks.recv(9)))[1])
            move(writer.pid if mover == "writer" else reader)
        os.write(wake, b"x"), asks.close(), writer.wait(), os.waitpid(reader, 0)
        print(kind, mover, sum(written[8:]) < 1 << 20 or written, int(os.read(woken, 99)) == sum(written))


def ahead():
    """tcp(7): who is not read from gets not much further with a peer at another node than with one of his own."""
    def room(end):
        end.settimeout(0.2)
        for count in itertools.count():
            try:
                end.sendall(bytes(1 << 16))
            except TimeoutError:
                return count << 16
    listener = socket.create_server(("127.0.0.1", 0))
    address, own = listener.getsockname(), (socket.create_connection(listener.getsockname()), listener.accept()[0])
    limit, (heard, say) = room(own[0]) + (3 << 20), os.pipe()
    if (child := os.fork()) == 0:
        listener.close(), move(os.getpid())
        os.write(say, b"%d" % room(end := socket.create_connection(address))), signal.pause()
    server = listener.accept()[0]
    print([found < limit or found for found in (int(os.read(heard, 99)), room(server))])
    os.kill(child, signal.SIGKILL), os.wait()


def halved():
    """shutdown(2), poll(2): a socket that has stayed behind, whose peer sends no more, has room again and hangs up."""
    def shown(wanted, wait=10_000):
        (poller := select.poll()).register(end, wanted)
        return sum(events for _, events in poller.poll(wait))
    (end, peer), (told, tell) = socket.socketpair(), os.pipe()
    if os.fork() == 0:
        os.close(tell), peer.shutdown(socket.SHUT_WR)
        while count := os.read(told, 99):
            peer.recv(int(count), socket.MSG_WAITALL)
        os._exit(0)
    peer.close(), end.setblocking(False), move(), print(shown(select.POLLRDHUP))
    for _ in range(3):
        count = 0
        with contextlib.suppress(BlockingIOError):
            while True:
                count += end.send(bytes(1 << 16))
        print(shown(select.POLLOUT, 0)), os.write(tell, b"%d" % count), print(shown(select.POLLOUT))
    os.close(tell), print(shown(0)), os.wait()


def hung_up():
    """unix(7), poll(2): the end of a pair that a program was started with hangs up when it is closed, at once or after its half; so does its peer."""
    ENDS = "import os, select, socket; end, hang_up = socket.socket(fileno=0), select.poll(); hang_up.register(0, 0)\n"
    for steps in "end.close()", "end.shutdown(2)", "end.shutdown(1), end.recv(1), end.close()", "end.shutdown(1), print(hang_up.poll(10_000), flush=True)":
        (mine, its), (closed, close) = socket.socketpair(), os.pipe()
        if (child := os.fork()) == 0:
            mine.close(), os.close(close), os.read(closed, 1), os.dup2(its.detach(), 0)
            os.execve(sys.executable, ["python3", "-c", f"{ENDS}end.send(b'last'), {steps}, os.kill(os.getpid(), 19)"], {"DUNIX_PLACE": "spread"})
        its.close(), os.close(close), (hang_up := select.poll()).register(mine, 0)
        print(mine.recv(9), mine.recv(9), [events for _, events in hang_up.poll(0)], flush=True)
        if "print" in steps:
            mine.close()
        else:
            "recv" in steps and print(mine.send(b"x"), [events for _, events in hang_up.poll(10_000)])
            try:
                print(mine.send(b"x"))
            except OSError as error:
                print(error)
        os.waitpid(child, os.WUNTRACED), os.kill(child, signal.SIGKILL), os.wait()


def left():
    """unix(7), tcp(7): the peer of a connection that has moved and is closed then hangs up, or is reset for what it sends. One whose peer is closed keeps its names."""
    for family, name in (socket.AF_UNIX, "name"), (socket.AF_INET, ("127.0.0.1", 0)):
        (listener := socket.socket(family)).bind(name), listener.listen()
        if os.fork() == 0:
            (client := socket.socket(family)).connect(listener.getsockname()), listener.close()
            move(os.getpid()), client.send(b"last"), os._exit(0)
        server, hang_up = (os.wait(), listener.accept()[0])[1], select.poll()
        print(server.recv(9), server.recv(9), family == socket.AF_INET and server.send(b"x"))
        hang_up.register(server, 0), print([events for _, events in hang_up.poll(10_000)])
    (listener := socket.socket(socket.AF_UNIX)).bind("stays"), listener.listen()
    if os.fork() == 0:
        (client := socket.socket(socket.AF_UNIX)).connect("stays"), listener.close()
        move(os.getpid()), client.send(b"x")
        print(client.recv(1), {client.getpeername() for _ in range(200)}, flush=True), os._exit(0)
    with listener.accept()[0] as server:
        server.recv(1)
    os.wait()


def freed():
    """unix(7): an abstract name is free once its listener is closed, whatever it has accepted; a client's is not. A path that is left takes nothing."""
    server, own = (f"\0{whose}-{os.getpid()}" for whose in ("server", "client"))
    listener, client = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX)
    listener.bind(server), listener.listen(), client.bind(own), client.connect(server)
    with listener.accept()[0]:
        listener.close(), move()
        for name in server, own:
            try:
                print(socket.socket(socket.AF_UNIX).bind(name))
            except OSError as error:
                print(error)
    gone, sender = (socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) for _ in range(2))
    gone.bind("gone"), gone.close(), sender.bind("")
    for _ in range(2):
        try:
            sender.sendto(b"x", "gone")
        except OSError as error:
            print(error), move()


def wide():
    """unix(7): a datagram is one, as long as the sender's buffer allows; and a message has 253 descriptors at most."""
    data = b"".join(n.to_bytes(4, "little") for n in range(100_000))
    pairs = [socket.socketpair(type=kind) for kind in (socket.SOCK_DGRAM, socket.SOCK_SEQPACKET)]
    server = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    server.bind("server")
    with away():
        client = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        client.connect("server")
        for sender, receiver in [*pairs, (client, server)]:
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 212_992)
            print(outcome(sender.send, data * 2), sender.send(data), receiver.recv(1 << 20) == data)
            print(os.write(sender.fileno(), data), os.read(receiver.fileno(), 1 << 20) == data)
        stranger = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        stranger.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 212_992)
        print(outcome(stranger.sendto, data * 2, "server"), stranger.sendto(data, "server"), server.recv(1 << 20) == data)
        print(outcome(socket.send_fds, pairs[0][0], [b"x"], [0] * 254))


def known():
    """unix(7): sockets that have stayed behind bind, listen, connect and send as who uses them, not as a daemon."""
    SO_PEERGROUPS = 59
    os.chmod(".", 0o755), os.mkdir("club"), os.chown("club", 0, 77), os.chmod("club", 0o770)
    listener, client, stranger = (socket.socket(socket.AF_UNIX) for _ in range(3))
    ours, theirs = socket.socketpair()
    theirs.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    shown = lambda ucred: [number == os.getpid() or number for number in struct.unpack("3i", ucred)]
    peer = lambda end: (shown(end.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)), end.getsockopt(socket.SOL_SOCKET, SO_PEERGROUPS, 64))

    def send_as(*ucred):
        ours.sendmsg([b"x"], [(socket.SOL_SOCKET, socket.SCM_CREDENTIALS, struct.pack("3i", *ucred))])
        return shown(theirs.recvmsg(1, 99)[1][0][2])

    with away():
        print(send_as(os.getpid(), 5005, 6006))
        os.setgroups([77]), os.setegid(6006), os.seteuid(5005), os.umask(0o007)
        listener.bind("club/door"), listener.listen(), client.connect("club/door")
        print(oct(os.stat("club/door").st_mode), peer(client), peer(listener.accept()[0]))
        with socket.socket(socket.AF_UNIX) as new:
            new.connect("club/door"), print(peer(listener.accept()[0]))
        print([outcome(send_as, *ucred) for ucred in [(os.getpid(), 5005, 0), (os.getpid(), 7007, 0), (os.getpid(), 0, 77), (1, 0, 0)]])
        os.seteuid(0), os.setgroups([]), os.setegid(8008), os.seteuid(7007)
        print(outcome(stranger.connect, "club/door"))
        os.seteuid(0)


def full():
    """accept(2): who has no descriptor free leaves the connection in its queue."""
    with socket.create_server(("127.0.0.1", 0)) as listener, away(), socket.create_connection(listener.getsockname()):
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
        refusal = outcome(listener.accept)
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        print(refusal, select.select([listener], [], [], 10)[0] and listener.accept()[1][0])


def owned():
    """socket(7): who is named the owner of a socket by ioctl(2) is told of urgent data."""
    FIOSETOWN, SIOCGPGRP = 0x8901, 0x8904
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGURG])
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as client, listener.accept()[0] as server:
        fcntl.ioctl(server, FIOSETOWN, own := struct.pack("i", os.getpid()))
        client.send(b"!", socket.MSG_OOB)
        print(fcntl.ioctl(server, SIOCGPGRP, b"none") == own, signal.sigtimedwait([signal.SIGURG], 10).si_signo, outcome(fcntl.ioctl, os.pipe()[0], FIOSETOWN, own))


def edged():
    """epoll(7): who has read all there was, by a socket that has stayed behind, is told of the next bytes, however soon they come."""
    left, (ours, theirs) = 20000, socket.socketpair()
    if os.fork() == 0:
        theirs.recv(1)
        for turn in range(left):
            theirs.send(b"x"), sum(range(turn % 100 * 20))
        theirs.recv(1), os._exit(0)
    move(), ours.setblocking(False), (waits := select.epoll()).register(ours, select.EPOLLIN | select.EPOLLET), ours.send(b"?")
    while left and waits.poll(10):
        left -= len(found) if (found := outcome(ours.recv, 1 << 16)) != "EAGAIN" else 0
    print(left, flush=True), ours.shutdown(socket.SHUT_RDWR), os.wait()


def peeked():
    """epoll(7), recv(2): who has peeked at too few bytes, by a socket that has stayed behind, is told of each further one."""
    ours, theirs = socket.socketpair()
    if os.fork() == 0:
        while theirs.recv(1):
            theirs.send(b"x")
        os._exit(0)
    move(), (waits := select.epoll()).register(ours, select.EPOLLIN | select.EPOLLET)
    for seen in range(20):
        ours.send(b"?")
        while (woken := waits.poll(10)) and len(ours.recv(99, socket.MSG_PEEK)) == seen:
            pass
        assert woken, seen
    print(ours.recv(99), flush=True), ours.shutdown(socket.SHUT_RDWR), os.wait()


def dismissed():
    """tcp(7), unix(7): who is cut off while he writes still reads what he was told before."""
    def serve(listener):
        while True:
            with listener.accept()[0] as server:
                server.recv(2000, socket.MSG_WAITALL), server.send(b"enough")
    for family, address in (socket.AF_INET, ("127.0.0.1", 0)), (socket.AF_UNIX, "door"):
        listener, told = socket.socket(family), set()
        listener.bind(address), listener.listen()
        if (child := os.fork()) == 0:
            serve(listener)
        address = listener.getsockname()
        listener.close(), move()
        for turn in range(amount(12, 60)):
            with socket.socket(family) as client:
                client.connect(address), turn % 4 or move()
                while isinstance(outcome(client.send, bytes(7 if turn % 3 else 1 << 16)), int):
                    pass
                told.add(outcome(client.recv, 9))
        print(told, flush=True), os.kill(child, signal.SIGKILL), os.wait()


def stuck():
    """tcp(7), unix(7): who waits to write is cut off when his peer closes, however much of that one's bytes he has left unread."""
    def fill(peer):
        peer.setblocking(False)
        for _ in range(40):
            while outcome(peer.send, bytes(1 << 16)) != "EAGAIN":
                pass
            time.sleep(0.005)
    for family, address, mover in (socket.AF_INET, ("127.0.0.1", 0), "writer"), (socket.AF_INET, ("127.0.0.1", 0), "peer"), (socket.AF_UNIX, "one", "writer"), (socket.AF_UNIX, "other", "peer"):
        with socket.socket(family) as listener, socket.socket(family) as writer:
            listener.bind(address), listener.listen(), writer.connect(listener.getsockname())
            if (child := os.fork()) == 0:
                writer.close()
                peer = listener.accept()[0]
                listener.close(), mover == "peer" and move(os.getpid()), peer.send(b"!"), peer.recv(1), fill(peer), os._exit(0)
            listener.close(), writer.recv(1), mover == "writer" and move()
            writer.settimeout(10)
            while isinstance(ended := outcome(writer.send, bytes(1 << 16)), int):
                pass
            print(ended in ("EPIPE", "ECONNRESET"), writer.recv(1), os.wait()[1], flush=True)


def forsaken():
    """poll(2), unix(7), tcp(7): a socket hangs up when its peer is gone, in whatever way, and keeps its names after that."""
    def leave(theirs, way):
        theirs.send(b"!"), theirs.recv(1), theirs.send(b"last")
        way == "shut" and theirs.shutdown(socket.SHUT_WR)
        way == "close" or theirs.recv(1, socket.MSG_PEEK if way == "reset" else 0)
    for family, address in (socket.AF_UNIX, "door"), (socket.AF_INET, ("127.0.0.1", 0)):
        with socket.socket(family) as listener:
            listener.bind(address), listener.listen()
            for way in "close", "shut", "reset":
                with socket.socket(family) as ours:
                    ours.connect(listener.getsockname())
                    theirs, name = listener.accept()[0], ours.getsockname()
                    if os.fork() == 0:
                        ours.close(), leave(theirs, way), os._exit(0)
                    theirs.close(), ours.recv(1), move(), ours.send(b"?"), ours.recv(4)
                    way == "shut" and ours.recv(1), way == "close" or ours.send(b"?"), os.wait()
                    # That a peer of TCP has closed shows when it is sent something.
                    family == socket.AF_INET and way != "reset" and ours.send(b"?")
                    (polls := select.poll()).register(ours, 0)
                    print([events & select.POLLHUP for _, events in polls.poll(10000)], outcome(ours.send, b"x") in ("EPIPE", "ECONNRESET"))
                    for _ in range(2):
                        move(), print(ours.getsockname() == name, ours.getsockopt(socket.SOL_SOCKET, socket.SO_DOMAIN), outcome(ours.getpeername))


def unheard():
    """shutdown(2): who writes to a Unix socket whose peer reads no more is cut off, and goes on reading."""
    for mover in "writer", "peer":
        ours, theirs = socket.socketpair()
        if os.fork() == 0:
            ours.close(), theirs.recv(1), mover == "peer" and move(os.getpid()), theirs.shutdown(socket.SHUT_RD), theirs.send(b"!")
            (polls := select.poll()).register(theirs, 0), polls.poll(), os._exit(0)
        theirs.close(), mover == "writer" and move(), ours.send(b"?"), ours.settimeout(10), ours.recv(1, socket.MSG_PEEK)
        while isinstance(ended := outcome(ours.send, bytes(1 << 12)), int):
            pass
        print(ended, ours.recv(1), flush=True), ours.close(), os.wait()


def deafened():
    """shutdown(2), socket(7): what a process has done to a connection holds after further moves: it reads no more, an error waits."""
    def connected():
        with socket.create_server(("127.0.0.1", 0)) as listener:
            ours = socket.create_connection(listener.getsockname())
            with listener.accept()[0] as theirs:
                if os.fork() == 0:
                    ours.close(), theirs.send(b"!"), theirs.recv(1, socket.MSG_PEEK), os._exit(0)
        ours.recv(1), move()
        return ours
    with connected() as ours:
        ours.shutdown(socket.SHUT_RD)
        print([move() or outcome(ours.recv, 1, socket.MSG_DONTWAIT) for _ in range(3)])
    with connected() as ours:
        ours.send(b"?"), select.select([ours], [], [], 10), move()
        print([ours.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) for _ in range(2)], os.wait()[1], os.wait()[1])


def introduced():
    """unix(7): who asks for senders only when his connection has followed him is told of each."""
    ours, theirs = socket.socketpair()
    for user in range(1, 5):
        if os.fork() == 0:
            ours.close(), os.setuid(user), theirs.send(b"!"), theirs.recv(1), theirs.send(b"%d" % os.getpid()), signal.pause()
        ours.recv(1)
    theirs.close(), move(), ours.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    found = set()
    for turn in range(4):
        ours.send(b"?")
        said, [(_, _, sender)], *_ = ours.recvmsg(99, 99)
        found.add((struct.unpack("3i", sender)[0] == int(said), *struct.unpack("3i", sender)[1:])), turn and move()
        os.kill(int(said), signal.SIGKILL), os.wait()
    print(sorted(found))


def selected():
    """select(2): a socket that another has emptied is not ready, and a timer beside it is waited for, whichever is beyond an `fd_set`."""
    libc, (ours, theirs) = ctypes.CDLL(None), socket.socketpair()
    resource.setrlimit(resource.RLIMIT_NOFILE, (2048, 2048)), signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    if (child := os.fork()) == 0:
        # By signals: the answer to any call would tell what is ready at the home.
        while signal.sigwait([signal.SIGUSR1]): ours.recv(1), os.kill(os.getppid(), signal.SIGUSR1)
    move()
    for emptied, timer in (100, 1500), (1500, 100):
        os.dup2(ours.fileno(), emptied), os.dup2(libc.timerfd_create(time.CLOCK_MONOTONIC, 0), timer)
        theirs.send(b"!"), select.select([ours], [], []), os.kill(child, signal.SIGUSR1), signal.sigwait([signal.SIGUSR1])
        bits = ctypes.create_string_buffer((1 << emptied | 1 << timer).to_bytes(256, "little"))
        libc.timerfd_settime(timer, 0, struct.pack("4q", 0, 0, 0, 100_000_000), None)
        print(libc.select(2048, bits, None, None, (ctypes.c_long * 2)(5)), int.from_bytes(bits, "little") == 1 << timer)
    os.kill(child, signal.SIGKILL), os.wait()


globals()[sys.argv[1]](*map(int, sys.argv[2:]))
