# What of descriptors is easily overlooked when a process moves.
import errno, fcntl, mmap, os, select, socket, struct, sys, threading, time
from nodes import move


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
    """connect(2) a second time, names that the kernel chooses, packets in a pipe, a memfd that is mapped elsewhere and then sealed."""
    listener, client = socket.create_server(("127.0.0.1", 0)), socket.socket()
    client.setblocking(False), client.connect_ex(listener.getsockname()), select.select([], [client], [])
    behind, here, (read, write), memory = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX), os.pipe2(os.O_DIRECT), os.memfd_create("m", os.MFD_ALLOW_SEALING)
    here.bind(""), here.listen(), os.write(memory, b"abc")
    move()
    print([errno.errorcode.get(client.connect_ex(listener.getsockname())) for _ in range(2)])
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


def sleeper():
    """open(2): an offset is shared with one who has slept through other moves, and while the file got another name."""
    log, (woken, wake) = os.open("log", os.O_WRONLY | os.O_CREAT), os.pipe()
    if os.fork() == 0:
        os.read(woken, 1), os.write(log, b"second\n"), os._exit(0)
    for _ in range(3):
        # A node keeps what it has found of those who have not run for a second.
        time.sleep(0.6)
        if (other := os.fork()) == 0:
            os.open(__file__, os.O_RDONLY), move(os.getpid()), os._exit(0)
        os.waitpid(other, 0)
    os.rename("log", "old"), move()
    os.write(log, b"first\n"), os.write(wake, b"x"), os.wait()
    print(open("old").read())


globals()[sys.argv[1]]()
