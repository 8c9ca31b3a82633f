# What of descriptors is easily overlooked when a process moves.
import os, socket, struct, sys, time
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
