"""Holds what servers and long jobs do, tells its PID and a port, and after a line looks whether all is as it was."""
import fcntl, mmap, os, select, socket, sqlite3, struct, sys, tempfile

os.mkdir(sys.argv[1])
os.chdir(sys.argv[1])


def part(fd):
    fcntl.fcntl(fd, fcntl.F_OFD_SETLK, struct.pack("4q", fcntl.F_WRLCK, 3, 4, 0))


def whole(fd):
    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)


def is_free(name, lock):
    try:
        lock(os.open(name, os.O_RDONLY if name == "." else os.O_RDWR))
    except BlockingIOError:
        return False
    return True


# A child has these, too.
shared = os.open("shared", os.O_RDWR | os.O_CREAT)
whole(shared)
server = socket.create_server(("127.0.0.1", 0))
server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
scratch = tempfile.TemporaryFile(dir=".", buffering=0)
os.pwrite(scratch.fileno(), b"far", 1 << 20)
scratch.write(b"ab")
hear, say = os.pipe()
if not os.fork():
    os.close(say)
    if os.read(hear, 1):
        scratch.write(b"c")
        server.accept()[0].send(b"served")
    os._exit(0)

whole(os.open(".", os.O_RDONLY))
part(os.open("part", os.O_RDWR | os.O_CREAT))
fcntl.lockf(os.open("own", os.O_RDWR | os.O_CREAT), fcntl.LOCK_EX)
base = sqlite3.connect("base", isolation_level=None)
base.executescript("pragma synchronous=0; pragma journal_mode=wal; create table t(a); insert into t values(1)")
sealed, empty = os.memfd_create("sealed", os.MFD_ALLOW_SEALING), os.memfd_create("empty")
os.write(sealed, b"kept")
fcntl.fcntl(sealed, fcntl.F_ADD_SEALS, fcntl.F_SEAL_WRITE)
datagrams = socket.socket(type=socket.SOCK_DGRAM)
datagrams.bind(("127.0.0.1", 0))
member = socket.socket(type=socket.SOCK_DGRAM)
member.bind(("239.1.2.3", 0))
member.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton("239.1.2.3") + bytes(4))
member.setsockopt(socket.IPPROTO_IP, IP_MULTICAST_ALL := 49, 0)
member.settimeout(20)
events = select.epoll()
events.register(server, select.EPOLLIN)
memory = os.open("/proc/meminfo", os.O_RDONLY)
addresses = server.getsockname(), datagrams.getsockname(), member.getsockname()

print(os.getpid(), addresses[0][1], sep="\n", flush=True)
input()

assert not events.poll(0) and not server.get_inheritable()
assert server.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
client = socket.create_connection(addresses[0])
assert events.poll(20) == [(server.fileno(), select.EPOLLIN)]
os.write(say, b"x")
assert client.recv(9) == b"served" and os.wait()[1] == 0
for receiver, address in zip([datagrams, member], addresses[1:]):
    socket.socket(type=socket.SOCK_DGRAM).sendto(b"word", address)
    assert receiver.recv(9) == b"word"
assert scratch.tell() == 3 and mmap.mmap(scratch.fileno(), 0)[:] == b"abc".ljust(1 << 20, b"\0") + b"far"
assert os.pread(sealed, 9, 0) == b"kept" and fcntl.fcntl(sealed, fcntl.F_GET_SEALS) & fcntl.F_SEAL_WRITE
assert os.read(empty, 9) == b"" and os.read(memory, 8) == b"MemTotal"
base.execute("insert into t values(2)")
assert base.execute("select sum(a) from t").fetchone() == (3,)
for name, lock in ("shared", whole), (".", whole), ("part", part), ("own", part):
    assert not is_free(name, lock), name
os.close(shared)
assert is_free("shared", whole)
print("all is there", flush=True)
