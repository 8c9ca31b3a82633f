"""A process of a walk: it evaluates the steps that it is sent, and answers with what came of each. Only those of a family wait.

Its descriptors are numbered by the walk, from `SLOTS`; processes are named by their numbers in the walk.
"""
import ctypes, errno, fcntl, os, select, signal, stat, struct, sys, termios, zlib
from _socket import *

LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.mmap.restype = LIBC.syscall.restype = LIBC.sbrk.restype = ctypes.c_long
SLOTS = range(20, 28)
HELD = signal.SIGUSR1, signal.SIGCHLD, signal.SIGRTMIN
ACTED = 1, 4, 7, 10, 11, 13, 17, 18, 20, 23, 31, 34, 64
MAPPED, SURVEYED, HEAP, OPTIONS = {}, {}, [], set()
# Pages that are the walk's to map.
FIELD, PAGES, PAGE = 1 << 44, 12, 4096


def tried(call, *arguments):
    """What a call returns, or the name of its error."""
    try:
        return call(*arguments)
    except OSError as error:
        return errno.errorcode.get(error.errno, repr(error))


def c(name, *arguments):
    if (result := getattr(LIBC, name)(*arguments)) == -1:
        raise OSError(ctypes.get_errno(), name)
    return result


def put(slots, *made):
    """Gives new descriptors or sockets their numbers."""
    for slot, fd in zip(slots, made):
        fd = fd if isinstance(fd, int) else fd.detach()
        os.dup2(fd, slot), os.close(fd)


def on(fd, method, *arguments):
    """Calls a method of the socket that a descriptor is."""
    sock = socket(fileno=fd)
    try:
        return getattr(sock, method)(*arguments)
    finally:
        sock.detach()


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


def mailbox(name):
    sock = socket(address(name)[0], SOCK_DGRAM | SOCK_NONBLOCK)
    sock.bind(address(name)[1])
    return sock


def post(fd, data, name, which):
    """Sends a datagram to a name, or to a port if it is such a socket."""
    name = name if on(fd, "getsockopt", SOL_SOCKET, SO_DOMAIN) == AF_UNIX else "port"
    return on(fd, "sendto", data, address(f"{name}{which}")[1])


def give(fd, given, *to):
    return on(fd, "sendmsg", [b"F"], [(SOL_SOCKET, SCM_RIGHTS, struct.pack("i", given))], 0, *to)


def hand(given, name):
    sock = socket(AF_UNIX, SOCK_DGRAM)
    return give(sock.fileno(), given, name)


def take(fd, slot):
    data, along, flags, _ = on(fd, "recvmsg", 99, CMSG_LEN(4))
    put([slot], *(struct.unpack("i", rights)[0] for _, kind, rights in along if kind == SCM_RIGHTS))
    return data, len(along), flags


def drop(*fds):
    """Closes descriptors. The numbers of standard streams stay taken."""
    for fd in fds:
        os.close(fd) if fd > 1 else put([fd], os.open("/dev/null", os.O_RDWR))


def fifo(access):
    os.set_blocking(fd := os.open("pipe", os.O_NONBLOCK | access), True)
    return fd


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


def pour(fd, mark, count, piece):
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
    return fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_APPEND and os.lseek(fd, 0, os.SEEK_END)


def map_shared(fd, which):
    """Has a file mapped in the place of what was."""
    os.ftruncate(fd, 16)
    at = c("mmap", None, ctypes.c_size_t(16), 3, 1, fd, ctypes.c_long(0))
    if which in MAPPED:
        c("munmap", ctypes.c_long(MAPPED[which]), ctypes.c_size_t(16))
    MAPPED[which] = at


def peek(which):
    return which in MAPPED and ctypes.string_at(MAPPED[which], 16)


def poke(which, at, data):
    return which in MAPPED and bool(ctypes.memmove(MAPPED[which] + at, data, len(data)))


def pid(number):
    with open(f"pid{number}") as file:
        return int(file.read())


def named(found):
    return next((int(name[3:]) for name in os.listdir() if name.startswith("pid") and pid(name[3:]) == found), "other")


def taken(number):
    info = signal.sigtimedwait([number], 0)
    return info and (info.si_code, named(info.si_pid))


def waited(number, flags):
    info = os.waitid(os.P_PID, pid(number), flags | os.WNOHANG)
    return info and (info.si_code, info.si_status)


# Looks change nothing, and may be repeated until what is under way has arrived.
def look_at(fd):
    poller = select.poll()
    poller.register(fd, select.POLLIN | select.POLLOUT | select.POLLRDHUP)
    return sum(events for _, events in poller.poll(0)), tried(lambda: struct.unpack("i", fcntl.ioctl(fd, termios.FIONREAD, bytes(4)))[0])


def look_for_end(fd):
    return bool(look_at(fd)[0] & (select.POLLERR | select.POLLHUP))


def look_into(epoll):
    room = ctypes.create_string_buffer(12 * 99)
    return sorted(struct.unpack_from("=IQ", room, 12 * at) for at in range(c("epoll_wait", epoll, room, 99, 0)))


def look_for_signals():
    return sorted(map(int, signal.sigpending()))


def look_for_child(number, flags):
    return waited(number, flags | os.WNOWAIT)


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


def kind_of(fd):
    link = os.readlink(f"/proc/self/fd/{fd}")
    if not link.startswith("socket:"):
        return next((kind for kind in ("pipe", "eventfd", "eventpoll", "timerfd", "signalfd", "memfd", "folder", "/dev/null") if kind in link), "file")
    listens, family, kind = (on(fd, "getsockopt", SOL_SOCKET, option) for option in (SO_ACCEPTCONN, SO_DOMAIN, SO_TYPE))
    is_mailbox = kind == SOCK_DGRAM and on(fd, "getsockname")
    return "listener" if listens else "mailbox" if is_mailbox else "unix" if family == AF_UNIX else "tcp"


def kinds():
    return {fd: kind for fd in (0, 1, *SLOTS) if (kind := tried(kind_of, fd)) not in ("ENOENT", "/dev/null")}


CALLS = dict(
    mmap=9, mprotect=10, munmap=11, sigaction=13, sigprocmask=14, mremap=25, msync=26, madvise=28, getsockopt=55, sigtimedwait=128, sigqueueinfo=129,
    sigaltstack=131, personality=135, munlock=150, prctl=157, getdents=217, signalfd=289, timerfd_create=283,
    fallocate=285, timerfd_settime=286, timerfd_gettime=287, tgsigqueueinfo=297, mlock=325,
)


def call(name, *arguments):
    """A system call; a list is a structure of words."""
    word = lambda it: ctypes.c_long(it) if isinstance(it, int) else struct.pack(f"{len(it)}q", *it) if isinstance(it, list) else it
    return c("syscall", CALLS[name], *map(word, (*arguments, 0, 0, 0, 0, 0, 0)[:6]))


def ask(form, name, *arguments):
    """What a system call puts where `...` is."""
    room = ctypes.create_string_buffer(128)
    call(name, *(room if it is ... else it for it in arguments))
    return struct.unpack_from(form, room)


def page(number):
    return FIELD + number * PAGE


def copy(source, target):
    """Three bytes by way of the kernel, which has an error for a fault."""
    out, into = os.pipe()
    try:
        c("write", into, source, 3), c("read", out, target, 3)
    finally:
        os.close(out), os.close(into)


def store(number, data):
    copy(data, ctypes.c_long(page(number)))


def load(number):
    copy(ctypes.c_long(page(number)), room := ctypes.create_string_buffer(3))
    return room.value


def grow_heap(size, data):
    HEAP.append(ctypes.memmove(c("sbrk", size), data, 3))


def mappings():
    """Page by page: where a mapping is parted is not looked at, nor whether it is locked on fault only."""
    with open("/proc/self/smaps") as file:
        for words in map(str.split, file):
            if not words[0].endswith(":"):
                (first, end), protection = ((int(at, 16) - FIELD) // PAGE for at in words[0].split("-")), words[1]
                if first >= PAGES:
                    return
            elif words[0] == "VmFlags:":
                flags = [flag for flag in words if flag in "mw lo nr dd dc wf hg nh sr rr".split()]
                yield from ((f"mapping {number}", " ".join([protection, *flags])) for number in range(max(first, 0), end))


def contents():
    yield from ((f"page {number}", tried(load, number)) for number in range(PAGES))
    yield from ((f"heap {number}", ctypes.string_at(at, 3)) for number, at in enumerate(HEAP))
    for fd in kinds():
        yield f"bytes {fd}", b",".join(os.pread(fd, 3, at * PAGE).strip(b"\0") for at in range(PAGES))


def descriptors():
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


def set_option(fd, option, value):
    OPTIONS.add(option), on(fd, "setsockopt", SOL_SOCKET, option, value)


def disinherit(*blocked):
    """Sets what depends on who has started the walk."""
    os.umask(0), signal.pthread_sigmask(signal.SIG_SETMASK, blocked), os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
    for number in ACTED:
        call("sigaction", number, [0] * 4, 0, 8)


def settings():
    yield from ((f"action {number}", ask("4q", "sigaction", number, 0, ..., 8)) for number in ACTED)
    yield from ((f"prctl {option}", tried(call, "prctl", option)) for option in (3, 7, 27, 30, 34, 39, 42, 66, 68))
    yield from ((f"prctl {option}", ask("q", "prctl", option, ...)) for option in (2, 16, 37))
    yield "mask", ask("q", "sigprocmask", 0, 0, ..., 8)
    yield "pending", look_for_signals()
    yield "stack", ask("qiq", "sigaltstack", 0, ...)
    yield "personality", call("personality", 0xFFFFFFFF)
    yield "policy", os.sched_getscheduler(0)
    yield from ((f"timer {which}", signal.getitimer(which)[1]) for which in range(3))


def survey(what):
    """What is otherwise than at the last time."""
    before, now = SURVEYED.get(what, {}), dict(what())
    SURVEYED[what] = now
    return {name: now.get(name) for name in before | now if (before.get(name) or 0) != (now.get(name) or 0)}


def serve():
    """Each process, and each program of one, has a connection of its own."""
    guide = socket(AF_UNIX, SOCK_SEQPACKET)
    guide.connect(f"\0guide{sys.argv[2]}"), guide.send(b"%d" % os.getpid())
    while step := guide.recv(999).decode():
        if step.startswith("exec "):
            os.execve(sys.executable, sys.orig_argv, os.environ | {"DUNIX_PLACE": step.split()[1]})
        elif step != "fork":
            guide.send(repr(tried(eval, step, globals())).encode())
        elif os.fork() == 0:
            return guide.close()
    os._exit(0)


PORT = int(sys.argv[1])
signal.pthread_sigmask(signal.SIG_BLOCK, HELD)
while True:
    serve()
