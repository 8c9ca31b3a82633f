
MESSAGES = ("packets", "datagrams", "udp")
KINDS = ("pipe", "fifo", "stream", "tcp", *MESSAGES)
F_SETSIG, F_SETPIPE_SZ, F_GETPIPE_SZ, SIOCATMARK = 10, 1031, 1032, 0x8905
IPC_CREAT, IPC_NOWAIT = 0o1000, 0o4000
# A name and a key that nobody else on the host has.
NAME, KEY = f"posix-{os.getpid()}", 0x44000000 + os.getpid()


def ends(kind):
    """Two descriptors: what is written to the second is read from the first."""
    if kind == "pipe":
        return os.pipe()
    if kind == "fifo":
        tried(os.unlink, "fifo"), os.mkfifo("fifo")
        reads, writes = os.open("fifo", os.O_NONBLOCK), os.open("fifo", os.O_WRONLY)
        return os.set_blocking(reads, True) or (reads, writes)
    if kind == "tcp":
        server, client = socket(), socket()
        server.bind(("127.0.0.1", 0)), server.listen(), client.connect(server.getsockname())
        return server._accept()[0], client.detach()
    if kind == "udp":
        a, b = (socket(AF_INET, SOCK_DGRAM) for _ in "ab")
        a.bind(("127.0.0.1", 0)), b.connect(a.getsockname()), a.connect(b.getsockname())
        return a.detach(), b.detach()
    kinds = {"stream": SOCK_STREAM, "packets": SOCK_SEQPACKET, "datagrams": SOCK_DGRAM}
    return [end.detach() for end in socketpair(AF_UNIX, kinds[kind])]


def given(kinds, end=0):
    """For each kind a party, the end that it alone has, and this program's end."""
    for stays in False, True:
        pairs = {kind: ends(kind) for kind in kinds if (kind in MESSAGES) == stays}
        party = pairs and Party(*(pair[end] for pair in pairs.values()), stays=stays)
        [os.close(pair[end]) for pair in pairs.values()]
        yield from ((kind, party, pair[end], pair[1 - end]) for kind, pair in pairs.items())


def on(fd, method, *arguments):
    """Calls a method of the socket that a descriptor is."""
    sock = socket(fileno=fd)
    try:
        return tried(getattr(sock, method), *arguments)
    finally:
        sock.detach()


def number(fd, request):
    return tried(lambda: struct.unpack("i", fcntl.ioctl(fd, request, bytes(4)))[0])


def holds(fd, count):
    """Whether so many bytes come to wait in a pipe."""
    end = time.monotonic() + WAIT
    while number(fd, termios.FIONREAD) < count and time.monotonic() < end:
        time.sleep(0.001)
    return number(fd, termios.FIONREAD) == count


def signals(fd, number):
    """Has a descriptor signal this process."""
    fcntl.fcntl(fd, fcntl.F_SETOWN, os.getpid()), fcntl.fcntl(fd, F_SETSIG, number)
    fcntl.fcntl(fd, fcntl.F_SETFL, os.O_ASYNC)
    return fcntl.fcntl(fd, fcntl.F_GETOWN) == os.getpid()


def signalled(number):
    """Code, events and descriptor of a signal for input or output."""
    info = sigtimedwait([number], WAIT)
    return info and (info.si_code, info.si_band, info.si_status)


def sender(fd):
    """A message, and who has sent it."""
    data, control, _, _ = on(fd, "recvmsg", 9, 99)
    return (data, *struct.unpack("3i", control[0][2])) if control else (data, None)


def waits(fd):
    """Whether select(2), poll(2) and epoll(7) find something to read."""
    with select.epoll() as watch:
        watch.register(fd, select.EPOLLIN)
        return select.select([fd], [], [], 0)[0] == [fd], ready(fd, wait=0), [events for _, events in watch.poll(0)]


@case
def readiness():
    """select(2), poll(2), epoll(7), O_NONBLOCK, FIONREAD: without something to read, with it, and at the end."""
    for kind, a, its, mine in given(KINDS):
        say(f"{kind} empty", a(f"waits({its}), os.set_blocking({its}, False), tried(os.read, {its}, 9), number({its}, termios.FIONREAD)"))
        os.write(mine, b"12345")
        say(f"{kind} filled", a(f"ready({its}), waits({its}), number({its}, termios.FIONREAD), os.read({its}, 2), number({its}, termios.FIONREAD)"))
        a(f"tried(os.read, {its}, 9)"), os.close(mine)
        if kind not in ("datagrams", "udp"):
            say(f"{kind} ended", a(f"ready({its}, select.POLLIN | select.POLLRDHUP), os.read({its}, 9)"))


@case
def pipe_buf():
    """pipe(7), PIPE_BUF: small writes of several stay whole, also when the pipe is full."""
    for kind in "pipe", "fifo":
        reads, writes = ends(kind)
        parties = [Party(writes) for _ in "123"]
        os.close(writes)
        for party, sizes in zip(parties, ([3001], [4096, 128], [3, 700, 4095, 2048, 3072, 61])):
            records = f"[struct.pack('H', size) + bytes([size % 251]) * (size - 2) for size in {sizes} * 600]"
            party.tell(f"[os.write({writes}, record) for record in {records}] and os.close({writes})")
        with open(reads, "rb") as file:
            sizes = iter(lambda: int.from_bytes(file.read(2), "little"), 0)
            are_whole = [file.read(max(size - 2, 0)) == bytes([size % 251]) * (size - 2) for size in sizes]
        say(kind, len(are_whole), all(are_whole))
    # Who alone reads finds no part of a write either, however he has lagged.
    [(_, a, its, mine)] = given(["pipe"])
    a.tell(f"{{len(some) % 3001 for some in iter(lambda: time.sleep(0.005) or os.read({its}, 100 * 3001), b'')}}")
    [os.write(mine, bytes(3001)) for _ in range(1500)], os.close(mine)
    say("read", a.hear())


@case
def pipe_size():
    """fcntl(2), F_SETPIPE_SZ: a pipe has one size, whoever sets it, and holds so much."""
    for end in 0, 1:
        usual, wide = ends("pipe"), ends("pipe")
        fcntl.fcntl(wide[0], F_SETPIPE_SZ, 100000)
        a = Party(usual[end], wide[end])
        say("inherited", a(f"[fcntl.fcntl(fd, F_GETPIPE_SZ) for fd in {usual[end], wide[end]}]"))
    for kind, a, its, mine in [*given(["pipe", "fifo"]), *given(["pipe", "fifo"], 1)]:
        size = f"fcntl.fcntl({its}, F_GETPIPE_SZ)"
        say(kind, a(f"fcntl.fcntl({its}, F_SETPIPE_SZ, 100000), {size}"))
        say("by the other", fcntl.fcntl(mine, F_GETPIPE_SZ), fcntl.fcntl(mine, F_SETPIPE_SZ, 8192), a(size))
    # Neither is where the pipe was made.
    reads, writes = ends("pipe")
    a = Party(writes)
    b = Party(reads, beside=[a])
    os.close(reads), os.close(writes)
    say("apart", a(f"fcntl.fcntl({writes}, F_SETPIPE_SZ, 1 << 19)"), b(f"fcntl.fcntl({reads}, F_GETPIPE_SZ)"))
    a(f"os.write({writes}, bytes(300000))")
    say("holds", b(f"holds({reads}, 300000)"))
    say("too full", a(f"tried(fcntl.fcntl, {writes}, F_SETPIPE_SZ, 4096), fcntl.fcntl({writes}, F_GETPIPE_SZ)"))


@case
def pipeline_size():
    """The same between the stages of a shell's pipeline, of which the reader is alone at his end from his start."""
    writer = "fcntl(1, F_SETPIPE_SZ, 1 << 19), write(1, bytes(1)), read(3, 1), print(fcntl(1, F_GETPIPE_SZ))"
    reader = "read(0, 1), print(fcntl(0, F_GETPIPE_SZ), fcntl(0, F_SETPIPE_SZ, 8192), write(3, bytes(1)), input())"
    stages = (f"{sys.executable} -ISc 'from fcntl import *; from os import *; {text}' 3<>turn" for text in (writer, reader))
    os.mkfifo("turn"), os.system(" | ".join(stages) + " >told"), os.unlink("turn")
    with open("told") as told:
        say("by turns", *told.read().split())


@case
def sigio():
    """fcntl(2), O_ASYNC, F_SETOWN, F_GETOWN, F_SETSIG: the reader is signalled, also after further moves, of which one is home."""
    all = list(given(KINDS))
    for kind, a, its, mine in all:
        say(kind, a(f"signals({its}, 0)"), os.write(mine, b"x"), a(f"signalled(SIGIO), os.read({its}, 9)"))
        a(f"signals({its}, SIGRTMIN)")
    for turn in "here", "on", "home":
        for a in {party for _, party, _, _ in all if PLACING in ("started", "moved") and turn != "here"}:
            to = node_of(os.getpid()) if turn == "home" else min(set(NODES) - {node_of(a.pid), node_of(os.getpid())})
            assert dunix("move", a.pid, to) == 0
        for kind, a, its, mine in all:
            a("[0 for _ in iter(lambda: caught(SIGRTMIN, 0), None)]"), os.write(mine, b"x")
            say(f"{kind} F_SETSIG {turn}", a(f"signalled(SIGRTMIN) == (1, 65, {its}), os.read({its}, 9), fcntl.fcntl({its}, fcntl.F_GETOWN) == os.getpid()"))
    source, _ = os.pipe()
    say("nobody", signals(source, 0), fcntl.fcntl(source, fcntl.F_SETOWN, 0), fcntl.fcntl(source, fcntl.F_GETOWN))


@case
def sigpipe():
    """write(2): EPIPE and SIGPIPE as soon as it is known that the reader has left."""
    for kind, a, its, mine in given(["pipe", "fifo", "stream", "packets"], 1):
        os.close(mine)
        say(kind, a(f"ready({its}, 0), tried(os.write, {its}, b'x'), bool(caught(SIGPIPE, 0))"))


@case
def shutdown():
    """shutdown(2): each half by itself."""
    for kind, a, its, mine in given(["stream", "packets", "tcp"]):
        a(f"os.write({its}, b'last'), on({its}, 'shutdown', SHUT_WR)")
        say(f"{kind} SHUT_WR", os.read(mine, 9), os.read(mine, 9), ready(mine, select.POLLRDHUP), a(f"on({its}, 'send', b'x')"))
        say(f"{kind} other half", os.write(mine, b"on"), a(f"os.read({its}, 9)"), on(mine, "shutdown", SHUT_WR), a(f"os.read({its}, 9), ready({its}, 0)"))
    for kind, a, its, mine in given(["stream", "packets", "tcp"]):
        say(f"{kind} SHUT_RD", a(f"on({its}, 'shutdown', SHUT_RD), os.read({its}, 9), os.write({its}, b'on')"), os.read(mine, 9), on(mine, "send", b"x"))


@case
def linger():
    """socket(7), SO_LINGER: a close without time resets; so does one with something unread."""
    [(_, a, its, mine)] = given(["tcp"])
    abort = struct.pack("2i", 1, 0)
    say("set", a(f"on({its}, 'setsockopt', SOL_SOCKET, SO_LINGER, {abort}), on({its}, 'getsockopt', SOL_SOCKET, SO_LINGER, 8), os.close({its})"))
    say("reset", on(mine, "recv", 9), on(mine, "recv", 9))
    for kind, a, its, mine in given(["tcp", "stream"]):
        os.write(mine, b"unread"), a(f"ready({its}), os.close({its})")
        say(f"{kind} unread", on(mine, "recv", 9))


@case
def out_of_band():
    """tcp(7), sockatmark(3): urgent bytes, their place and SIGURG."""
    [(_, a, its, mine)] = given(["tcp"])
    a(f"fcntl.fcntl({its}, fcntl.F_SETOWN, os.getpid())")
    os.write(mine, b"ab"), on(mine, "send", b"!", MSG_OOB)
    say("comes", a(f"ready({its}, select.POLLPRI), signalled(SIGURG), number({its}, SIOCATMARK)"))
    say("its place", a(f"os.read({its}, 9), number({its}, SIOCATMARK), on({its}, 'recv', 1, MSG_OOB)"))
    a(f"on({its}, 'send', b'?', MSG_OOB)")
    say("back", ready(mine, select.POLLPRI), on(mine, "recv", 1, MSG_OOB))


@case
def credentials():
    """unix(7), SO_PEERCRED, SO_PASSCRED, SCM_CREDENTIALS: asked for when the ends are apart already."""
    for kind, a, its, mine in given(["stream", "packets", "datagrams"]):
        say(f"{kind} peer", named((0, *struct.unpack("3i", a(f"on({its}, 'getsockopt', SOL_SOCKET, SO_PEERCRED, 12)")))))
        on(mine, "setsockopt", SOL_SOCKET, SO_PASSCRED, 1), a(f"os.write({its}, b'from')")
        say(f"{kind} who stayed asks", named(sender(mine), a=a.pid))
        a(f"on({its}, 'setsockopt', SOL_SOCKET, SO_PASSCRED, 1)"), os.write(mine, b"to")
        say(f"{kind} who left asks", named(a(f"sender({its})")))
        a(f"on({its}, 'sendmsg', [b'as'], [(SOL_SOCKET, SCM_CREDENTIALS, struct.pack('3i', os.getpid(), 0, 0))])")
        say(f"{kind} says who it is", named(sender(mine), a=a.pid))


@case
def abstract_names():
    """unix(7): datagrams between abstract names, of which one is the kernel's choice; connected or not. A client with such a name."""
    a, here, name = Party(), socket(AF_UNIX, SOCK_DGRAM), f"\0{NAME}".encode()
    here.bind(name), here.settimeout(WAIT)
    for whose, own in ("its own", name + b"-own"), ("the kernel's", b""):
        its = a(f"(s := socket(AF_UNIX, SOCK_DGRAM)).bind({own!r}), s.settimeout(WAIT), s.getsockname()")[2]
        say(whose, a(f"[s.sendto(b'one', {name}) for _ in '12']"), [tried(here.recvfrom, 9) == (b"one", its) for _ in "12"])
        say("answer", tried(here.sendto, b"two", its), a("s.recvfrom(9)") == (b"two", name))
        say("connected", a(f"s.connect({name})"), a("s.getpeername()") == name, a("s.send(b'three')"), tried(here.recvfrom, 9) == (b"three", its))
        say("answer", tried(here.sendto, b"four", its), a("s.recvfrom(9)") == (b"four", name))
        say("in use", a(f"socket(AF_UNIX, SOCK_DGRAM).bind({its})"), tried(socket(AF_UNIX, SOCK_DGRAM).bind, its))
    say("shut down", a(f"(s := socket(AF_UNIX, SOCK_DGRAM)).shutdown(1), s.sendto(b'five', {name})"))
    server = socket(AF_UNIX)
    server.bind(name), server.listen()
    say("a stream", a(f"(s := socket(AF_UNIX)).bind({name} + b'-own'), s.connect({name})"), on(server._accept()[0], "getpeername") == name + b"-own")


@case
def eventfd():
    """eventfd(2): one count."""
    count = os.eventfd(2, os.EFD_SEMAPHORE | os.EFD_NONBLOCK | os.EFD_CLOEXEC)
    a = Party(count, stays=True)
    say("taken", a(f"os.eventfd_read({count})"), os.eventfd_read(count), a(f"waits({count}), tried(os.eventfd_read, {count})"))
    a.tell(f"ready({count}), waits({count})"), os.eventfd_write(count, 1)
    say("given", a.hear())


@case
def splice():
    """splice(2), sendfile(2), lseek(2): between a file whose offset both have, pipes and sockets."""
    file = os.open("file", os.O_RDWR | os.O_CREAT)
    os.pwrite(file, b"0123456789", 0)
    (source, fills), (drains, sink), (mine, its) = ends("pipe"), ends("pipe"), ends("tcp")
    a = Party(file, source, sink, its)
    say("sendfile", a(f"os.sendfile({its}, {file}, None, 4)"), os.read(mine, 9), os.lseek(file, 2, os.SEEK_CUR))
    say("from a file", a(f"os.splice({file}, {sink}, 3)"), os.read(drains, 9), os.lseek(file, 0, os.SEEK_CUR))
    os.write(fills, b"abc")
    say("to a socket", a(f"os.splice({source}, {its}, 9)"), os.read(mine, 9))
    os.write(fills, bytes(range(200)) * 200)
    say("much to a file", a(f"os.splice({source}, {file}, 1 << 20, None, 0)"), os.pread(file, 1 << 20, 0) == bytes(range(200)) * 200)
    say("much to a pipe", a(f"os.splice({file}, {sink}, 1 << 20, 0)"), os.read(drains, 39800) == bytes(range(200)) * 199, len(os.read(drains, 200)))


@case
def system_v():
    """msgop(2), semop(2): found by their keys; who waits is woken; SEM_UNDO."""
    a, b = Party(), Party()
    queue, semaphores = c("msgget", KEY, IPC_CREAT | 0o600), c("semget", KEY, 1, IPC_CREAT | 0o600)
    a.tell(f"(q := c('msgget', {KEY}, 0)), c('msgrcv', q, m := ctypes.create_string_buffer(16), 8, 2, 0), m.raw[8:11]")
    [c("msgsnd", queue, struct.pack("l3s", *message), 3, 0) for message in ((1, b"one"), (2, b"two"))]
    say("msgrcv", a.hear() == (queue, 3, b"two"), c("msgctl", queue, 0, 0), a("c('msgrcv', q, m, 8, 0, IPC_NOWAIT)"))
    say("semop", b.leave()(f"c('semop', c('semget', {KEY}, 0, 0), struct.pack('3h', 0, 2, 0x1000), 1)"), c("semctl", semaphores, 0, 12), c("semctl", semaphores, 0, 11) == b.pid)
    b.end()
    say("SEM_UNDO", c("semctl", semaphores, 0, 12), c("semctl", semaphores, 0, 0))


@case
def semaphores_over_exec():
    """semop(2): what is to be undone is so at the end of the process, not at an exec, wherever programs start."""
    semaphores = c("semget", 0, 1, 0o600)
    a = Party()
    a(f"c('semop', {semaphores}, struct.pack('3h', 0, 2, 0x1000), 1)")
    for _ in NODES:
        a.tell("print(0, flush=True), os.execv(sys.executable, sys.orig_argv)"), a.hear(), a("None")
        say("kept", c("semctl", semaphores, 0, 12))
    a.end()
    say("undone", c("semctl", semaphores, 0, 12), c("semctl", semaphores, 0, 0))


@case
def system_v_of_several():
    """svipc(7): one process uses by turns objects that others have made, wherever these were."""
    a = Party()
    b = Party(beside=[a])
    queue, semaphores = a(f"c('msgget', {KEY}, IPC_CREAT | 0o600)"), b("c('semget', 0, 1, 0o600)")
    user = Party()
    sends = f"c('msgsnd', c('msgget', {KEY}, 0), struct.pack('l3s', 1, b'one'), 3, 0)"
    say("used", user(f"[({sends}, c('semop', {semaphores}, struct.pack('3h', 0, 1, 0), 1)) for _ in '123']"))
    takes = f"c('msgrcv', {queue}, ctypes.create_string_buffer(16), 8, 0, IPC_NOWAIT)"
    say("found", a(f"[{takes} for _ in '1234']"), b(f"c('semctl', {semaphores}, 0, 12)"))
    say("removed", user(f"c('msgctl', {queue}, 0, 0), c('semctl', {semaphores}, 0, 0)"))


@case
def message_queue():
    """mq_overview(7), mq_notify(3): found by its name; priorities; who has sent."""
    a, name = Party(), f"/{NAME}".encode()
    queue = c("mq_open", name, os.O_RDWR | os.O_CREAT, 0o600, None)
    c("mq_notify", queue, struct.pack("l2i48x", 5, SIGUSR1, 0))
    say("sent", a(f"(q := c('mq_open', {name}, os.O_WRONLY)) and [c('mq_send', q, m, 3, p) for m, p in ((b'low', 1), (b'top', 2))]"))
    room = ctypes.create_string_buffer(8192)
    say("taken", named(caught(SIGUSR1), a=a.pid), waits(queue), c("mq_receive", queue, room, 8192, None), room.value)
    say("removed", a(f"c('mq_unlink', {name})"), c("mq_open", name, os.O_RDWR), os.close(queue))


@case
def message_queues():
    """mq_overview(7): a server has a queue, and each client one of its own for the answer."""
    server = Party()
    clients = [Party(beside=[server]) for _ in "12"]
    name = lambda party: f"/{NAME}-{party.pid}".encode()
    send = lambda to: f"c('mq_send', c('mq_open', {name(to)}, os.O_WRONLY), b'word', 4, 0)"
    for party in server, *clients:
        party(f"(own := c('mq_open', {name(party)}, os.O_RDONLY | os.O_CREAT | os.O_NONBLOCK, 0o600, None))")
    say("sent", [(client(send(server)), server(send(client))) for client in clients])
    takes = "[c('mq_receive', own, ctypes.create_string_buffer(8192), 8192, None) for _ in '123']"
    say("taken", [party(f"{takes}, c('mq_unlink', {name(party)})") for party in (server, *clients)])
