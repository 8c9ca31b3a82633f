"""Steps with sockets, their names, and descriptors that are sent."""
import os, struct, sys
# `socket` takes long to load, at each exec.
from _socket import *
from .linux import put

PORT = int(sys.argv[1])
# Those that the walk has set, of any socket.
OPTIONS = set()


def on(fd, method, *arguments):
    """Calls a method of the socket that a descriptor is."""
    sock = socket(fileno=fd)
    try:
        return getattr(sock, method)(*arguments)
    finally:
        sock.detach()


def set_option(fd, option, value):
    OPTIONS.add(option), on(fd, "setsockopt", SOL_SOCKET, option, value)


def address(name):
    """The family and the address that a walk means by `port0`, `abstract1` or another name, a path."""
    if name.startswith("port"):
        return AF_INET, ("127.0.0.1", PORT + int(name[-1]))
    return AF_UNIX, f"\0walk{PORT}{name}" if name.startswith("abstract") else name


def stream(name):
    sock = socket(address(name)[0])
    if sock.family == AF_INET:
        sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1), sock.setsockopt(IPPROTO_TCP, TCP_NODELAY, 1)
    return sock


def listener(name):
    sock = stream(name)
    sock.bind(address(name)[1]), sock.listen(99), sock.setblocking(False)
    return sock


def client(name):
    sock = stream(name)
    sock.connect(address(name)[1]), sock.setblocking(False)
    return sock


def accepted(fd):
    os.set_blocking(new := on(fd, "_accept")[0], False)
    return new


def server(family):
    """A listener with a name of the kernel's choice."""
    sock = socket(family)
    sock.bind(("127.0.0.1", 0) if family == AF_INET else ""), sock.listen(99)
    return sock


def connection(listening):
    """Both ends of a new connection to a listener."""
    sock = socket(listening.family)
    sock.connect(listening.getsockname())
    ends = sock, socket(fileno=listening._accept()[0])
    for end in ends * (sock.family == AF_INET):
        end.setsockopt(IPPROTO_TCP, TCP_NODELAY, 1)
    return ends


def mailbox(name):
    """A socket for datagrams, with a name."""
    sock = socket(address(name)[0], SOCK_DGRAM | SOCK_NONBLOCK)
    sock.bind(address(name)[1])
    return sock


def post(fd, data, name, which):
    """Sends a datagram to a name, or to a port if it is such a socket."""
    name = name if on(fd, "getsockopt", SOL_SOCKET, SO_DOMAIN) == AF_UNIX else "port"
    return on(fd, "sendto", data, address(f"{name}{which}")[1])


def give(fd, given, *to):
    """Sends a descriptor."""
    return on(fd, "sendmsg", [b"F"], [(SOL_SOCKET, SCM_RIGHTS, struct.pack("i", given))], 0, *to)


def hand(given, name):
    """Sends a descriptor to a mailbox."""
    sock = socket(AF_UNIX, SOCK_DGRAM)
    return give(sock.fileno(), given, name)


def take(fd, slot):
    """Receives a message, and numbers the descriptor that is in it."""
    data, along, flags, _ = on(fd, "recvmsg", 99, CMSG_LEN(4))
    put([slot], *(struct.unpack("i", rights)[0] for _, kind, rights in along if kind == SCM_RIGHTS))
    return data, len(along), flags
