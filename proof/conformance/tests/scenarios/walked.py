# What walks of one process have led to, without the steps that do not matter. `python3 p.py CASE`
import contextlib, ctypes, fcntl, mmap, os, select, signal, socket, sys, termios, threading
from nodes import IS_FABRIC, away, move, outcome, stays

LIBC = ctypes.CDLL(None)


def cut():
    """ftruncate(2), fallocate(2): what is cut out of a file that has stayed behind is gone."""
    shortened, punched = os.memfd_create("shortened"), os.memfd_create("punched")
    os.ftruncate(shortened, 6), os.ftruncate(punched, 6)
    locked = os.open("locked", os.O_CREAT | os.O_RDWR)
    os.write(locked, b"abcdef"), os.lseek(locked, 0, os.SEEK_SET), fcntl.flock(locked, fcntl.LOCK_EX)
    move()
    one, other = mmap.mmap(shortened, 0), mmap.mmap(punched, 0)
    one[:] = other[:] = b"abcdef"
    os.ftruncate(shortened, 2), os.ftruncate(shortened, 6), print(one[:], os.pread(shortened, 9, 0))
    print(LIBC.fallocate(punched, 3, ctypes.c_long(1), ctypes.c_long(2)), other[:], os.pread(punched, 9, 0))
    os.ftruncate(locked, 2), print(fcntl.ioctl(locked, termios.FIONREAD, bytes(4)))


@contextlib.contextmanager
def mapped_afar(fd):
    """A child at another node has the file as `mapped`: gives what has it evaluate a text."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    if (child := os.fork()) == 0:
        ours.close(), move(os.getpid())
        mapped = mmap.mmap(fd, 0)
        while text := theirs.recv(999):
            theirs.send(repr(eval(text)).encode())
        os._exit(0)
    theirs.close()
    yield lambda text, meanwhile=int: (ours.send(text.encode()), meanwhile(), ours.recv(999).decode())[2]
    ours.close(), os.waitpid(child, 0)


def cut_at_home():
    """truncate(2), open(2), fallocate(2): what is cut out of a file is gone from all of its mappings."""
    fd = os.memfd_create("cut")
    os.ftruncate(fd, 6), os.symlink(path := f"/proc/self/fd/{fd}", "link")
    cuts = [(os.ftruncate, fd, 2), (LIBC.fallocate, fd, 3, ctypes.c_long(1), ctypes.c_long(2))]
    for name in path, f"/proc/{os.getpid()}/fd/{fd}", "link":
        cuts += [(os.truncate, name, 3), (os.open, name, os.O_RDWR | os.O_TRUNC)]
    with mapped_afar(fd) as ask:
        for act, *arguments in cuts:
            ask("mapped.seek(0), mapped.write(b'abcdef')"), act(*arguments)
            # Before it grows, which brings the pages home, too. Where Linux has SIGBUS, other nodes read zeros.
            print(ask("mapped[:]") if IS_FABRIC or os.fstat(fd).st_size else bytes(6))
            os.posix_fallocate(fd, 0, 6)
            print(ask("mapped[:]"), os.pread(fd, 9, 0))
    os.unlink("link")


def regrown():
    """truncate(2), open(2): what is cut out does not come back if the file grows before the call has returned."""
    fd, size = os.memfd_create("regrown"), 32 * mmap.PAGESIZE
    os.ftruncate(fd, size), (path := f"/proc/self/fd/{fd}")
    with mapped_afar(fd) as ask:
        for cut in lambda: os.truncate(path, 0), lambda: os.open(path, os.O_RDWR | os.O_TRUNC):
            for grow in lambda: os.truncate(path, size), lambda: os.posix_fallocate(fd, 0, size):
                ask(f"mapped.seek(0), mapped.write(b'x' * {size})")
                (cutter := threading.Thread(target=cut)).start()
                while os.fstat(fd).st_size: pass
                grow(), cutter.join(), print(os.pread(fd, size, 0).count(b"x"))


def allocated():
    """fallocate(2): it changes no byte that the file has."""
    fd = os.memfd_create("allocated")
    os.ftruncate(fd, 6)
    with mapped_afar(fd) as ask:
        # Only once it is spread: else both would move.
        ask("0"), (mapped := mmap.mmap(fd, 0))
        for offset in 0, 6:
            ask(f"mapped.seek(0), mapped.write(b'from {offset}')"), os.posix_fallocate(fd, offset, 6), print(mapped[:])


def emptied():
    """open(2), proc(5): `O_TRUNC` empties a file that is opened by the name of its descriptor, as in `> /dev/stdout`."""
    def rewrite(fd):
        os.write(fd, b"abcdef")
        os.close(os.open(path := f"/proc/self/fd/{fd}", os.O_PATH | os.O_TRUNC)), print(os.fstat(fd).st_size)
        os.write(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC), b"x"), print(os.fstat(fd).st_size)

    # In a folder that is watched it is open only at its home.
    IN_CLOSE_WRITE = 8
    LIBC.inotify_add_watch(LIBC.inotify_init(), b".", IN_CLOSE_WRITE)
    named = os.open("watched", os.O_CREAT | os.O_WRONLY)
    with away():
        rewrite(named), print(os.lseek(named, 0, os.SEEK_CUR))
    nameless = os.memfd_create("emptied")
    with away():
        # This keeps the process from going back.
        fcntl.fcntl(os.open(".", os.O_RDONLY), fcntl.F_SETOWN, os.getpid())
        rewrite(nameless), print(os.pread(nameless, 9, 0))


def reopened():
    """creat(2), openat2(2): they find by the name of a descriptor what open(2) does."""
    libc, NO_MAGICLINKS = ctypes.CDLL(None, use_errno=True), 2
    def openat2(flags, mode=0, resolve=0):
        return lambda path: libc.syscall(437, -100, path, (ctypes.c_long * 3)(os.O_WRONLY | flags, mode, resolve), ctypes.c_long(24))

    ways = [lambda path: libc.syscall(85, path, 0o600), openat2(os.O_TRUNC)]
    ways += [openat2(os.O_NOFOLLOW), openat2(0, mode=0o600), openat2(0, resolve=NO_MAGICLINKS)]
    fd = os.memfd_create("reopened")
    with away():
        # This keeps the process from going back.
        fcntl.fcntl(os.open(".", os.O_RDONLY), fcntl.F_SETOWN, os.getpid())
        os.dup2(fd, 0)
        for path in b"/proc/self/fd/%d" % fd, b"/dev/fd/%d" % fd, b"/dev/stdin":
            for way in ways:
                os.pwrite(fd, b"abcdef", 0)
                print(-ctypes.get_errno() if (new := way(path)) < 0 else os.write(new, b"x"), os.pread(fd, 9, 0))


def seal(fd):
    F_SEAL_FUTURE_WRITE = 16
    return outcome(fcntl.fcntl, fd, fcntl.F_ADD_SEALS, F_SEAL_FUTURE_WRITE)


def sealed():
    """fcntl(2): what is stored by a mapping is in the file, whatever becomes of a later seal by either node."""
    fd = os.memfd_create("sealed", os.MFD_ALLOW_SEALING)
    os.ftruncate(fd, 6)
    with mapped_afar(fd) as ask:
        ask("mapped.write(b'abc')")
        print(ask("seal(fd) in (0, 'EBUSY')", lambda: print(seal(fd) in (0, "EBUSY"))))
        ask("mapped.write(b'def'), mapped.close()")
        print(seal(fd), os.pread(fd, 9, 0), outcome(os.write, fd, b"x"))


def refused():
    """A move that is refused names what keeps the process."""
    memory, folder = os.memfd_create("handled"), os.open(".", os.O_RDONLY)
    fcntl.fcntl(folder, fcntl.F_SETOWN, os.getpid()), stays(b"F_SETOWN"), os.close(folder)
    os.ftruncate(memory, 6)
    with mmap.mmap(memory, 0):
        handle = os.open(f"/proc/self/fd/{memory}", os.O_PATH)
        stays(b"O_PATH"), os.close(handle), move(), print("moved")


def queued():
    """pipe(2), unix(7): packets stay apart, urgent bytes urgent, and what is shut down stays so."""
    SIOCATMARK = 0x8905
    read, write = os.pipe2(os.O_DIRECT)
    os.write(write, b"ab"), os.write(write, b"cd"), fcntl.fcntl(write, fcntl.F_SETFL, 0)
    sender, receiver = socket.socketpair()
    receiver.setsockopt(socket.SOL_SOCKET, socket.SO_OOBINLINE, 1), outcome(sender.send, b"!", socket.MSG_OOB)
    shut, closed = socket.socketpair(type=socket.SOCK_DGRAM)
    shut.shutdown(socket.SHUT_WR), closed.close()
    move()
    print(os.read(read, 9), outcome(fcntl.ioctl, receiver, SIOCATMARK, bytes(4)), outcome(shut.send, b"x"))


def settings():
    """socket(7), fcntl(2), setitimer(2): also what few programs use is told as it was set."""
    options = dict.fromkeys([34, 63, 64, 76], 1) | {83: 0}
    pair = socket.socketpair()
    for option, value in options.items():
        outcome(pair[0].setsockopt, socket.SOL_SOCKET, option, value)
    objects = select.epoll(), os.eventfd(0), LIBC.timerfd_create(1, 0), LIBC.signalfd(-1, bytes(128), 0)
    for one in objects:
        fcntl.fcntl(one, fcntl.F_SETFL, os.O_NONBLOCK | os.O_APPEND)
    signal.setitimer(signal.ITIMER_PROF, 0, 7)
    move()
    print([outcome(end.getsockopt, socket.SOL_SOCKET, option) for end in pair for option in options])
    print([fcntl.fcntl(one, fcntl.F_GETFL) for one in objects], signal.getitimer(signal.ITIMER_PROF))


globals()[sys.argv[1]]()
