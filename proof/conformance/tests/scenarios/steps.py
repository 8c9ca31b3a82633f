# Short programs, each run once without a move, once for each of its lines with a move before that line, and once with a move before all of them.
# Prints what the first run says, and whatever another one says otherwise. `python3 p.py sockets`: the cases of one group.
import ctypes, errno, fcntl, mmap, os, select, signal, socket, stat, struct, sys, tempfile, termios, threading, time, tty
from ctypes import create_string_buffer as room
from select import EPOLLIN, EPOLLONESHOT, POLLIN, POLLOUT
from socket import AF_UNIX, IPPROTO_TCP, SHUT_RD, SHUT_WR, SOCK_DGRAM, SOL_SOCKET
from nodes import move

GROUPS, said = {}, []
WAIT = 10
MPROTECT, GETDENTS, TIMER_CREATE, TIMER_SETTIME, TIMER_GETTIME, TIMER_GETOVERRUN, TIMER_DELETE = 10, 217, 222, 223, 224, 225, 226
SET_NAME, SET_CHILD_SUBREAPER, WIPE_ON_FORK = 15, 36, 18
libc = ctypes.CDLL(None, use_errno=True)


def case(group):
    return lambda function: GROUPS.setdefault(group, []).append(function)


def say(*things):
    said.append(f"{sys._getframe(1).f_lineno}: {things}")


def tried(function, *arguments):
    try:
        return function(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]


def call(number, *arguments):
    found = libc.syscall(number, *(ctypes.c_long(one) if isinstance(one, int) else one for one in arguments))
    return found if found != -1 else errno.errorcode[ctypes.get_errno()]


def block(*signals):
    signal.pthread_sigmask(signal.SIG_BLOCK, signals)


def info(heard):
    return heard and (heard.si_signo, heard.si_code, heard.si_pid == os.getpid(), heard.si_uid)


def ready(fd, events=POLLIN, wait=WAIT):
    poller = select.poll()
    poller.register(fd, events)
    return sum(found for _, found in poller.poll(wait * 1000))


def unread(fd):
    return struct.unpack("i", fcntl.ioctl(fd, termios.FIONREAD, bytes(4)))[0]


def listening():
    return socket.create_server(("127.0.0.1", 0))


def child(work):
    if (pid := os.fork()) == 0:
        sys.settrace(None), work(), os._exit(0)
    return pid


@case("sockets")
def accepted_late():
    listener, client = listening(), socket.socket()
    client.connect(listener.getsockname())
    client.send(b"hi"), client.shutdown(SHUT_WR)
    server, address = listener.accept()
    say(address == client.getsockname(), server.getsockname() == client.getpeername(), server.recv(9), server.recv(9))
    server.send(b"x"), server.close()
    say(client.recv(9), client.recv(9))


@case("sockets")
def never_accepted():
    listener, client = listening(), socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    client.connect_ex(listener.getsockname())
    say(ready(client, POLLOUT), client.getsockopt(SOL_SOCKET, socket.SO_ERROR))
    client.connect_ex(listener.getsockname())
    say(client.connect_ex(listener.getsockname()), tried(client.recv, 1))
    listener.close()
    say(bool(ready(client)), tried(client.recv, 1))
    say(tried(client.recv, 1), tried(client.send, b"x"))


@case("sockets")
def options():
    listener, client = listening(), socket.socket()
    listener.setsockopt(IPPROTO_TCP, socket.TCP_NODELAY, 1), client.setsockopt(IPPROTO_TCP, socket.TCP_KEEPIDLE, 77)
    client.bind(("127.0.0.5", 0))
    client.connect(listener.getsockname())
    server, address = listener.accept()
    say(address == client.getsockname(), server.getsockopt(IPPROTO_TCP, socket.TCP_NODELAY), client.getsockopt(IPPROTO_TCP, socket.TCP_KEEPIDLE))
    say(server.getsockopt(SOL_SOCKET, socket.SO_DOMAIN), server.getsockopt(IPPROTO_TCP, socket.TCP_INFO, 1), tried(client.listen))


@case("sockets")
def port_used_again():
    first = listening()
    say(tried(socket.socket().bind, address := first.getsockname()))
    first.close()
    second = socket.create_server(address)
    client = socket.create_connection(address)
    say(second.accept()[1] == client.getsockname())
    second.shutdown(SHUT_RD)
    say(tried(second.accept), socket.socket().connect_ex(address))


@case("sockets")
def datagrams():
    server = socket.socket(type=SOCK_DGRAM)
    server.bind(("127.0.0.1", 0))
    client = socket.socket(type=SOCK_DGRAM)
    client.connect(server.getsockname())
    client.send(b"one"), client.send(b"")
    data, sender = server.recvfrom(2)
    say(data, sender == client.getsockname(), server.recv(9))
    server.sendto(b"back", sender)
    say(client.recv(9, socket.MSG_PEEK), unread(client), client.recv(9))
    server.close()
    client.send(b"lost")
    say(tried(client.recv, 1))


@case("pairs")
def pair_of_datagrams():
    a, b = socket.socketpair(AF_UNIX, SOCK_DGRAM)
    a.send(b"1"), a.send(b""), a.send(b"22")
    say(b.recv(9), b.recv(9))
    a.close()
    say(b.recv(9), tried(b.recv, 9, socket.MSG_DONTWAIT))
    say(tried(b.send, b"x"))
    say(tried(b.send, b"x"))


@case("pairs")
def pair_shut_down():
    a, b = socket.socketpair()
    a.send(b"abc"), b.send(b"unread")
    b.shutdown(SHUT_RD)
    say(tried(a.send, b"x"), ready(b))
    a.close()
    say(ready(b), tried(b.recv, 9), tried(b.recv, 9))
    say(tried(b.recv, 9), b.getpeername())


@case("pairs")
def name_renamed():
    listener = socket.socket(AF_UNIX)
    listener.bind("old"), listener.listen(0)
    os.rename("old", "new")
    first, second = (socket.socket(AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) for _ in range(2))
    say(tried(first.connect, "old"), tried(first.connect, "new"))
    say(tried(second.connect, "new"), ready(listener), first.getpeername())
    listener.close()
    say(bool(ready(first)), tried(first.recv, 1), tried(second.connect, "new"))


@case("pairs")
def names_of_the_kernel():
    listener = socket.socket(AF_UNIX)
    listener.bind(""), listener.listen()
    client = socket.socket(AF_UNIX)
    client.bind("")
    client.connect(listener.getsockname())
    say(listener.accept()[1] == client.getsockname())


@case("pairs")
def descriptors_on_their_way():
    (a, b), (read, write) = socket.socketpair(), os.pipe()
    socket.send_fds(a, [b"x"], [write, b.fileno()])
    os.close(write)
    say(ready(read, wait=0))
    _, (write, other), *_ = socket.recv_fds(b, 9, 9)
    os.write(write, b"hi"), os.close(write)
    say(os.read(read, 9), os.read(read, 9), os.fstat(other).st_ino == os.fstat(b.fileno()).st_ino)


@case("pairs")
def full_pipe():
    read, write = os.pipe2(os.O_NONBLOCK)
    twin, _ = os.dup(write), fcntl.fcntl(write, fcntl.F_SETPIPE_SZ, 8192)
    say(os.write(write, bytes(20000)), tried(os.write, twin, b"y"), ready(write, POLLOUT, 0))
    os.set_blocking(write, True)
    say(os.get_blocking(twin), os.get_blocking(read), unread(read), fcntl.fcntl(read, fcntl.F_GETPIPE_SZ))
    os.close(write), say(len(os.read(read, 99999)), tried(os.read, read, 1))
    os.close(twin)
    say(ready(read), os.read(read, 1))


@case("pairs")
def sets_in_sets():
    outer, inner, listener = select.epoll(), select.epoll(), listening()
    inner.register(listener, EPOLLIN | EPOLLONESHOT), outer.register(inner, EPOLLIN)
    say(outer.poll(0))
    client = socket.create_connection(listener.getsockname())
    say(len(outer.poll(WAIT)), ready(outer), len(inner.poll(0)))
    say(inner.poll(0), outer.poll(0)), inner.modify(listener, EPOLLIN)
    say(len(inner.poll(WAIT)), client.getpeername() == listener.getsockname())


@case("files")
def names_lost():
    fd = os.open("first", os.O_RDWR | os.O_CREAT, 0o400)
    twin, *_ = os.dup(fd), os.write(fd, b"hello"), os.link("first", "second")
    os.unlink("first")
    say(os.lseek(twin, 0, os.SEEK_CUR), os.fstat(fd).st_nlink, os.pread(fd, 9, 0))
    fcntl.fcntl(fd, fcntl.F_SETFL, os.O_APPEND), os.lseek(fd, 0, os.SEEK_SET)
    os.write(twin, b"!"), say(os.lseek(fd, 0, os.SEEK_CUR), open("second").read())
    os.unlink("second")
    os.ftruncate(fd, 2), os.fchmod(fd, 0o640)
    say(stat.filemode(os.fstat(fd).st_mode), os.fstat(fd).st_nlink, os.pread(twin, 9, 0))


@case("files")
def offset_of_two():
    fd, (woken, wake) = os.open("file", os.O_RDWR | os.O_CREAT), os.pipe()
    other = child(lambda: (os.read(woken, 1), os.write(fd, b"child")))
    os.write(fd, b"a")
    os.write(wake, b"x"), os.waitpid(other, 0)
    say(os.lseek(fd, 0, os.SEEK_CUR), os.writev(fd, [b"x", b"y"]), os.lseek(fd, 1, os.SEEK_SET))
    copy = os.open("copy", os.O_RDWR | os.O_CREAT)
    say(os.copy_file_range(fd, copy, 3), os.lseek(fd, 0, os.SEEK_CUR), os.pread(copy, 9, 0))


@case("files")
def mappings():
    os.ftruncate(fd := os.open("file", os.O_RDWR | os.O_CREAT), 8192)
    shared, private = mmap.mmap(fd, 8192), mmap.mmap(fd, 8192, mmap.MAP_PRIVATE)
    shared[:2], private[4096] = b"ab", 65
    say(os.pread(fd, 2, 0), private[:2], shared[4096])
    os.pwrite(fd, b"cd", 0)
    say(shared[:2], private[:2])


@case("files")
def locks():
    first, second = (os.open("file", os.O_RDWR | os.O_CREAT) for _ in range(2))
    in_the_way = lambda: struct.unpack("hhqqi", fcntl.fcntl(second, fcntl.F_OFD_GETLK, struct.pack("hhqqi", fcntl.F_WRLCK, 0, 0, 9, 0)))[:4]
    fcntl.flock(first, fcntl.LOCK_SH)
    say(tried(fcntl.flock, second, fcntl.LOCK_EX | fcntl.LOCK_NB))
    os.close(first)
    say(tried(fcntl.flock, second, fcntl.LOCK_EX | fcntl.LOCK_NB))
    fcntl.lockf(third := os.open("file", os.O_RDWR), fcntl.LOCK_EX, 5, 0)
    say(in_the_way())
    os.close(third)
    say(in_the_way())


@case("files")
def fifo():
    os.mkfifo("fifo")
    say(tried(os.open, "fifo", os.O_WRONLY | os.O_NONBLOCK))
    read = os.open("fifo", os.O_RDONLY | os.O_NONBLOCK)
    say(ready(read, wait=0), os.read(read, 1))
    write = os.open("fifo", os.O_WRONLY)
    os.write(write, b"hi"), os.unlink("fifo")
    os.close(write)
    say(os.read(read, 9), ready(read), os.fstat(read).st_nlink)


@case("files")
def terminal():
    (master, slave), *_ = os.openpty(), os.setsid(), signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP, signal.SIGINT])
    fcntl.ioctl(slave, termios.TIOCSCTTY, 0)
    own = os.open("/dev/tty", os.O_RDWR | os.O_NONBLOCK)
    say(tried(os.read, own, 1), os.get_blocking(slave), os.tcgetpgrp(own) == os.getpid())
    os.write(master, b"\3")
    say(bool(signal.sigtimedwait([signal.SIGINT], WAIT)))
    os.write(master, b"half"), tty.setraw(own, termios.TCSANOW)
    say(ready(own), os.read(own, 9))
    os.close(master)
    say(bool(signal.sigtimedwait([signal.SIGHUP], WAIT)), tried(os.read, slave, 1), tried(os.write, slave, b"x"))


@case("files")
def children():
    read, write = os.pipe()
    pid = child(lambda: (os.close(write), os.read(read, 1), os._exit(3)))
    fd = os.pidfd_open(pid)
    os.kill(pid, signal.SIGSTOP)
    say(os.waitid(os.P_PID, pid, os.WSTOPPED | os.WNOWAIT).si_code, ready(fd, wait=0))
    signal.pidfd_send_signal(fd, signal.SIGCONT)
    say(os.waitpid(pid, os.WCONTINUED)[1])
    os.close(write)
    say(ready(fd) & POLLIN, os.getpgid(pid) == os.getpgrp())
    say(os.waitid(os.P_PIDFD, fd, os.WEXITED).si_status, tried(signal.pidfd_send_signal, fd, 0))


@case("signals")
def pending_kinds():
    block(signal.SIGUSR1, signal.SIGRTMIN + 1, signal.SIGCHLD, signal.SIGPIPE)
    signal.pthread_kill(threading.get_ident(), signal.SIGUSR1), os.kill(os.getpid(), signal.SIGUSR1)
    libc.sigqueue(os.getpid(), signal.SIGRTMIN + 1, 7), libc.sigqueue(os.getpid(), signal.SIGRTMIN + 1, 8)
    say(sorted(signal.sigpending()), info(signal.sigtimedwait([signal.SIGUSR1], 0)))
    say(info(signal.sigtimedwait([signal.SIGUSR1], 0)), info(signal.sigtimedwait([signal.SIGUSR1], 0)))
    fd = libc.signalfd(-1, struct.pack("Q", 1 << signal.SIGRTMIN) + bytes(120), os.O_NONBLOCK)
    say(struct.unpack_from("IiiI", d := os.read(fd, 128))[3] == os.getpid(), struct.unpack_from("i", d, 44), ready(fd, wait=0))
    signal.signal(signal.SIGRTMIN + 1, signal.SIG_IGN)
    say(tried(os.read, fd, 128), sorted(signal.sigpending()))


@case("signals")
def broken_pipe_pending():
    block(signal.SIGPIPE), signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    read, write = os.pipe()
    other = child(lambda: (os.close(write), os.read(read, 1)))
    os.close(read), os.write(write, b"x"), os.waitpid(other, 0)
    # RWF_NOSIGNAL, which kernels before 6.18 refuse.
    say(tried(os.pwritev, write, [b"x"], -1, 0x100) != 1, signal.sigpending())
    say(tried(os.write, write, b"x"))
    say(info(signal.sigtimedwait([signal.SIGPIPE], 0)), ready(write, POLLOUT, 0))


@case("signals")
def posix_timer():
    block(signal.SIGUSR1)
    timer = ctypes.c_int()
    say(call(TIMER_CREATE, 1, struct.pack("qii", 99, signal.SIGUSR1, 0) + bytes(48), ctypes.byref(timer)), timer.value)
    call(TIMER_SETTIME, timer.value, 0, struct.pack("4q", 0, 0, 0, 1000), None)
    say((i := signal.sigtimedwait([signal.SIGUSR1], WAIT)).si_code, i.si_status, call(TIMER_GETOVERRUN, timer.value))
    call(TIMER_SETTIME, timer.value, 1, struct.pack("4q", 7, 0, int(time.monotonic()) + 1000, 0), None)
    say(call(TIMER_GETTIME, timer.value, left := room(32)), struct.unpack("4q", left)[0], 980 < struct.unpack("4q", left)[2] <= 1000)
    say(call(TIMER_CREATE, 2, None, ctypes.byref(timer)), timer.value, call(TIMER_DELETE, 0))
    say(call(TIMER_CREATE, 0, None, ctypes.byref(timer)), timer.value, call(TIMER_DELETE, 0))


@case("signals")
def signal_driven():
    block(signal.SIGIO, signal.SIGRTMIN + 2)
    read, write = os.pipe()
    fcntl.fcntl(read, fcntl.F_SETOWN, os.getpid()), fcntl.fcntl(read, fcntl.F_SETFL, os.O_ASYNC)
    os.write(write, b"x")
    say(bool(signal.sigtimedwait([signal.SIGIO], WAIT)), fcntl.fcntl(read, fcntl.F_GETOWN) == os.getpid(), os.read(read, 1))
    fcntl.fcntl(read, fcntl.F_SETSIG, signal.SIGRTMIN + 2)
    os.write(write, b"x")
    say((i := signal.sigtimedwait([signal.SIGRTMIN + 2], WAIT)) and (i.si_code, i.si_band), fcntl.fcntl(read, fcntl.F_GETSIG))


@case("signals")
def threads():
    block(signal.SIGUSR1)
    named, go, heard = threading.Event(), threading.Event(), []
    thread = threading.Thread(target=lambda: (libc.prctl(SET_NAME, b"worker"), named.set(), go.wait(), heard.append(info(signal.sigtimedwait([signal.SIGUSR1], 0)))))
    thread.start(), named.wait()
    signal.pthread_kill(thread.ident, signal.SIGUSR1), os.setpriority(0, thread.native_id, 3)
    say(sorted(signal.sigpending()), open(f"/proc/self/task/{thread.native_id}/comm").read(), sorted(map(int, os.listdir("/proc/self/task"))) == sorted([os.getpid(), thread.native_id]))
    say(os.getpriority(0, thread.native_id), os.getpriority(0, 0), time.clock_gettime(time.pthread_getcpuclockid(thread.ident)) < 1, tried(os.kill, thread.native_id, 0))
    go.set(), thread.join()
    say(heard)


@case("processes")
def child_news():
    block(signal.SIGCHLD)
    pid = child(lambda: os._exit(5))
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
    say((i := signal.sigtimedwait([signal.SIGCHLD], WAIT)).si_pid == pid, i.si_status, i.si_code)
    say(tried(os.kill, pid, 0), open(f"/proc/{pid}/stat").read().split()[2], tried(os.getsid, pid) == os.getsid(0))
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    say(tried(os.waitpid, pid, 0) == (pid, 5 << 8))
    pid = child(lambda: 0)
    say(tried(os.waitpid, pid, 0), tried(os.kill, pid, 0))


@case("processes")
def orphans():
    libc.prctl(SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    read, write = os.pipe()
    middle = child(lambda: (child(lambda: (os.close(write), os.read(read, 1), os._exit(7))), os._exit(1)))
    say(os.waitpid(middle, 0)[1], os.waitpid(-1, os.WNOHANG))
    say(len(open(f"/proc/self/task/{os.getpid()}/children").read().split()))
    os.close(write)
    say(os.wait()[1], tried(os.wait))


@case("processes")
def groups():
    os.setpgid(0, 0), block(signal.SIGUSR1)
    pid = child(lambda: os._exit(signal.sigwait([signal.SIGUSR1])))
    say(tried(os.setsid), tried(os.setpgid, pid, pid), tried(os.killpg, pid, 0))
    say(tried(os.setpgid, 0, pid), tried(os.waitpid, -os.getpid(), os.WNOHANG))
    os.kill(0, signal.SIGUSR1)
    say(os.waitpid(0, 0)[1], sorted(signal.sigpending()))


@case("processes")
def counters():
    fd = os.eventfd(2, os.EFD_SEMAPHORE | os.EFD_NONBLOCK)
    read, write = os.pipe()
    other = child(lambda: (os.read(read, 1), os.eventfd_write(fd, 2**64 - 3)))
    say(os.eventfd_read(fd), tried(os.read, fd, 4), tried(os.eventfd_write, fd, 2**64 - 1))
    os.write(write, b"x"), os.waitpid(other, 0)
    say(ready(fd, POLLIN | POLLOUT), tried(os.eventfd_write, fd, 1), os.eventfd_read(fd), ready(fd, POLLIN | POLLOUT))


@case("processes")
def listing():
    for n in range(6): os.close(os.open(f"f{n}", os.O_CREAT))
    fd = os.open(".", os.O_RDONLY)
    n = call(GETDENTS, fd, b := room(100), 100)
    place = os.lseek(fd, 0, os.SEEK_CUR)
    m = call(GETDENTS, fd, c := room(999), 999)
    os.lseek(fd, place, os.SEEK_SET)
    say(n + m, call(GETDENTS, fd, d := room(999), 999) == m, c.raw == d.raw, call(GETDENTS, fd, d, 999))


@case("processes")
def folders_of_the_kernel():
    processes, devices, settings = (os.open(path, os.O_RDONLY) for path in ["/proc", "/dev", "/proc/sys/kernel"])
    names = os.scandir("/proc")
    next(names), say(os.stat("null", dir_fd=devices).st_rdev)
    say({"1", str(os.getpid()), str(os.getppid())} <= {entry.name for entry in names} & set(os.listdir(processes)))
    say(os.read(os.open(f"{os.getppid()}/comm", os.O_RDONLY, dir_fd=processes), 99), os.read(os.open("ostype", os.O_RDONLY, dir_fd=settings), 99))


@case("processes")
def memory():
    m = mmap.mmap(-1, 5 * 4096, mmap.MAP_PRIVATE)
    at = ctypes.addressof(ctypes.c_char.from_buffer(m))
    m[:] = b"x" * len(m)
    call(MPROTECT, at, 4096, 0), m.madvise(WIPE_ON_FORK, 4096, 4096), m.madvise(mmap.MADV_DONTFORK, 8192, 4096)
    say(os.waitpid(child(lambda: os._exit(m[4096])), 0)[1], os.waitpid(child(lambda: os._exit(m[8192])), 0)[1] & 127)
    m.madvise(mmap.MADV_DONTNEED, 3 * 4096, 4096)
    say(call(MPROTECT, at, 4096, 3), m[0], m[3 * 4096], m[4 * 4096])


def run(function, moves):
    """What a case says in a process and a folder of its own, which moves when it first comes to each of these lines."""

    def on_line(frame, event, _):
        if event == "line" and frame.f_lineno in moves:
            moves.remove(frame.f_lineno)
            # By its parent: a child of its own would show.
            own.send(b"?"), own.recv(1)
        return on_line

    def work():
        os.chdir(tempfile.mkdtemp(dir=".")), signal.alarm(2 * WAIT)
        sys.settrace(lambda frame, *_: on_line if frame.f_code is function.__code__ else None)
        try:
            function()
        except OSError as error:
            said.append(repr(error))
        own.send("\n".join(said).encode())

    parents, own = socket.socketpair(AF_UNIX, socket.SOCK_SEQPACKET)
    pid, _ = child(work), own.close()
    with parents:
        while (answer := parents.recv(9999)) == b"?":
            move(pid), parents.send(b"!")
    return answer.decode(), os.waitpid(pid, 0)[1]


for function in GROUPS[sys.argv[1]]:
    lines = {line for *_, line in function.__code__.co_lines() if line and line > function.__code__.co_firstlineno + 1}
    print(function.__name__, unmoved := run(function, set()))
    for moves in [{line} for line in sorted(lines)] + [lines]:
        if (moved := run(function, set(moves))) != unmoved:
            print("  but with moves before", moves, moved)
