"""Servers of n2 that are found by a path, an abstract name or a port of UDP, also by multicast, with clients on n1 and n3. For each line of input all are asked some more."""
import os, select, socket, struct, subprocess, sys, tempfile, threading, traceback

DUNIX, SO_PEERGROUPS = sys.argv[1], 59
USER, GROUP, OTHER = 1000, 1001, 1002
MANY, IP_MULTICAST_ALL = "239.1.2.3", 49
os.chdir(tempfile.mkdtemp(dir="/var/tmp"))
os.chmod(".", 0o755)
NAMES = {"by path": socket.SOCK_STREAM, b"\0" + os.getcwdb(): socket.SOCK_SEQPACKET}


def fail(*error):
    traceback.print_exception(*error[:3])
    os._exit(1)


def start(node, work):
    (hears, tell), (hear, tells) = os.pipe(), os.pipe()
    if (pid := os.fork()) == 0:
        os.dup2(hears, 0), os.dup2(tells, 1), os.closerange(3, 99)
        if node != "n1":
            subprocess.run([DUNIX, "move", str(os.getpid()), node], check=True, stdout=subprocess.DEVNULL)
        work()
        os._exit(0)
    os.close(hears), os.close(tells)
    return pid, tell, hear


def accept(listener):
    look = lambda: (listener.getsockname(), os.fstat(listener.fileno()).st_ino, os.get_blocking(listener.fileno()))
    before = look()
    while True:
        with listener.accept()[0] as connection:
            assert look() == before
            connection.sendall(connection.recv(9) + connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))


def echo(receiver):
    while True:
        receiver.sendto(*receiver.recvfrom(9))


def serve():
    listeners = [socket.socket(socket.AF_UNIX, kind) for kind in NAMES.values()]
    for listener, name in zip(listeners, NAMES):
        listener.bind(name)
    listeners[0].settimeout(600)
    os.setgroups([OTHER]), os.setgid(GROUP), os.setuid(USER)
    for listener in listeners:
        listener.listen(1)
        threading.Thread(target=accept, args=[listener]).start()
    receiver = socket.socket(type=socket.SOCK_DGRAM)
    receiver.bind(("127.0.0.1", 0))
    member = socket.socket(type=socket.SOCK_DGRAM)
    member.bind((MANY, 0))
    member.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(MANY) + bytes(4))
    # Its own membership is to count, not its node's.
    member.setsockopt(socket.IPPROTO_IP, IP_MULTICAST_ALL, 0)
    for each in receiver, member:
        threading.Thread(target=echo, args=[each]).start()
    os.write(1, b"%d %d" % (receiver.getsockname()[1], member.getsockname()[1]))
    os.read(0, 1)


def connect():
    for name, kind in NAMES.items():
        with socket.socket(socket.AF_UNIX, kind) as connection:
            connection.connect(name)
            assert connection.getpeername() == name
            assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12) == struct.pack("3i", server, USER, GROUP)
            assert connection.getsockopt(socket.SOL_SOCKET, SO_PEERGROUPS, 64) == struct.pack("i", OTHER)
            connection.sendall(b"x")
            assert connection.recv(99) == b"x" + struct.pack("3i", os.getpid(), 0, 0)


def ask():
    """Connects all the time. Datagrams may be lost while a node is emptied, so they are sent in between."""
    while True:
        while not select.select([0], [], [], 0.005)[0]:
            connect()
        if not os.read(0, 1):
            return
        connect()
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            sender.settimeout(30), sender.sendto(b"all", (MANY, port_of_many))
            assert sender.recv(9) == b"all"
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            sender.settimeout(30), sender.connect(("127.0.0.1", port)), sender.send(b".")
            os.write(1, sender.recv(9))


sys.excepthook, threading.excepthook = fail, lambda error: fail(*error)
server, _, said = first = start("n2", serve)
port, port_of_many = map(int, os.read(said, 99).split())
clients = [start(node, ask) for node in ("n1", "n3")]
for _ in sys.stdin:
    for _, tell, hear in clients:
        os.write(tell, b".")
        assert os.read(hear, 1) == b"."
    print("all work", flush=True)
for pid, tell, _ in *clients, first:
    os.close(tell)
    assert os.waitpid(pid, 0)[1] == 0
