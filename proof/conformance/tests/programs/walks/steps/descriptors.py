"""Steps with descriptors of any kind, and with files."""
import ctypes, fcntl, os, select, stat, struct, termios, zlib
from .linux import *
from .sockets import *


def kinds():
    """What the process has, by descriptor."""
    return {fd: kind for fd in (0, 1, *SLOTS) if (kind := tried(kind_of, fd)) not in ("ENOENT", "null")}


def kind_of(fd):
    link = os.path.basename(os.readlink(f"/proc/self/fd/{fd}"))
    if not link.startswith("socket:"):
        return next((kind for kind in ("pipe", "eventfd", "eventpoll", "timerfd", "signalfd", "memfd", "folder", "null") if kind in link), "file")
    listens, family, kind = (on(fd, "getsockopt", SOL_SOCKET, option) for option in (SO_ACCEPTCONN, SO_DOMAIN, SO_TYPE))
    is_mailbox = kind == SOCK_DGRAM and on(fd, "getsockname")
    return "listener" if listens else "mailbox" if is_mailbox else "unix" if family == AF_UNIX else "tcp"


def drop(*fds):
    """Closes descriptors. The numbers of standard streams stay taken."""
    for fd in fds:
        os.close(fd) if fd > 1 else put([fd], os.open("/dev/null", os.O_RDWR))


def fifo(access):
    os.set_blocking(fd := os.open("pipe", os.O_NONBLOCK | access), True)
    return fd


def pour(fd, mark, count, piece):
    """Writes so many bytes, which tell their place, piece by piece."""
    data = b"".join(b"%d.%d " % (mark, at) for at in range(count // 4 + 1))[:count]
    return sum(os.write(fd, data[at : at + piece]) for at in range(0, count, piece))


def drink(fd, count, piece):
    """Reads so many bytes, or up to the end, in whatever parts they arrive. Whether the end is a reset is listed as different."""
    data = b""
    while len(data) < count and (part := tried(os.read, fd, min(piece, count - len(data)))) not in (b"", "ECONNRESET"):
        if isinstance(part, str):
            return part
        data += part
    return len(data), data[:12], zlib.crc32(data)


def lock(fd, command, kind, first, length):
    """fcntl(2); of a question, whether something is in the way."""
    answer = fcntl.fcntl(fd, command, struct.pack("hhqqi4x", kind, 0, first, length, 0))
    return command in (fcntl.F_GETLK, fcntl.F_OFD_GETLK) and struct.unpack_from("h", answer)[0] != fcntl.F_UNLCK


def status(fd):
    found = os.fstat(fd)
    return stat.S_IFMT(found.st_mode), found.st_size, found.st_nlink, fcntl.fcntl(fd, fcntl.F_GETFL) & (os.O_ACCMODE | os.O_APPEND | os.O_NONBLOCK)


def past_append(fd):
    """Sets the offset after an append, which is listed as different in some cases."""
    return fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_APPEND and os.lseek(fd, 0, os.SEEK_END)


def append(path, data):
    with open(path, "ab") as file:
        file.write(data)


def described(path):
    """All that is alike on every file system. Only a time that was set is told."""
    found = os.lstat(path)
    if stat.S_ISLNK(found.st_mode):
        return os.readlink(path), found.st_nlink
    told = oct(found.st_mode), min(found.st_mtime, 9), {name: os.getxattr(path, name) for name in sorted(os.listxattr(path)) if name.startswith("user.")}
    if stat.S_ISDIR(found.st_mode):
        return told, sorted(os.listdir(path))
    with open(path, "rb") as file:
        return told, found.st_nlink, found.st_size, file.read()


def look_at(fd):
    """The events of poll(2), and how many bytes wait."""
    poller = select.poll()
    poller.register(fd, select.POLLIN | select.POLLOUT | select.POLLRDHUP)
    return sum(events for _, events in poller.poll(0)), tried(lambda: struct.unpack("i", fcntl.ioctl(fd, termios.FIONREAD, bytes(4)))[0])


def look_for_end(fd):
    return bool(look_at(fd)[0] & (select.POLLERR | select.POLLHUP))


def look_into(epoll):
    room = ctypes.create_string_buffer(12 * 99)
    return sorted(struct.unpack_from("=IQ", room, 12 * at) for at in range(c("epoll_wait", epoll, room, 99, 0)))


def descriptors():
    """For a survey."""
    for fd, kind in kinds().items():
        name = f"{kind} {fd}"
        yield f"{name} status", kind == "folder" or status(fd)
        yield f"{name} flags", [tried(fcntl.fcntl, fd, command) for command in (fcntl.F_GETFD, fcntl.F_GETFL)]
        yield f"{name} signal", fcntl.fcntl(fd, fcntl.F_GETSIG)
        yield f"{name} owner", fcntl.fcntl(fd, fcntl.F_GETOWN) == os.getpid()
        if kind == "pipe":
            yield f"{name} size", fcntl.fcntl(fd, fcntl.F_GETPIPE_SZ)
        elif kind == "unix":
            yield from ((f"{name} option {option}", tried(ask, "i", "getsockopt", fd, SOL_SOCKET, option, ..., [4])) for option in sorted(OPTIONS))
        elif kind == "timerfd":
            interval, left = ask("q8xq", "timerfd_gettime", fd, ...)
            yield f"{name} time", (interval, left > 0)
        elif kind in ("file", "memfd"):
            yield f"{name} offset", os.lseek(fd, 0, os.SEEK_CUR)
            yield f"{name} seals", kind == "memfd" and fcntl.fcntl(fd, fcntl.F_GET_SEALS)
            yield f"{name} locked", lock(fd, fcntl.F_OFD_GETLK, fcntl.F_WRLCK, 0, 0)
