# What of files, terminals and processes is easily overlooked when a process moves.
import contextlib, ctypes, fcntl, itertools, mmap, os, resource, select, signal, socket, struct, subprocess, sys, tempfile, threading, time
from nodes import IS_FABRIC, amount, away, move, next_node, outcome


def attached():
    """ptrace(2): who attaches to a process at any moment of its move, or of his own, finds it stopped."""
    ATTACH, found, statuses = 16, set(), set()
    for turn in (turn for turn in range(60) if turn % amount(4, 1) == 0 or 0 not in statuses):
        if (child := os.fork()) == 0:
            time.sleep(60), os._exit(0)
        who = os.getpid() if turn % 3 == 0 else child
        asks = [os.environ["DUNIX"], "move", str(who), next_node(who)] if IS_FABRIC else ["true"]
        with subprocess.Popen(asks, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as mover:
            time.sleep(turn / 2000)
            found.add(ctypes.CDLL(None).ptrace(ATTACH, child, 0, 0) or os.waitpid(child, 0)[1])
            os.kill(child, signal.SIGKILL), os.waitpid(child, 0)
        statuses.add(mover.returncode)
    print(found, 0 in statuses, ctypes.CDLL(None).ptrace(ATTACH, 0, 0, 0))


def computed():
    """clock_nanosleep(2): a sleep by the process's own CPU clock counts what was computed before a move."""
    def compute(until):
        while time.process_time() < until and sleeper.is_alive():
            pass
    start, span = time.process_time(), struct.pack("2l", 0, 600_000_000)
    (sleeper := threading.Thread(target=ctypes.CDLL(None).clock_nanosleep, args=(time.CLOCK_PROCESS_CPUTIME_ID, 0, span, None), daemon=True)).start()
    compute(start + 0.45), move(), compute(start + 1), sleeper.join(10)
    print(time.process_time() - start >= 0.6, sleeper.is_alive())
    # Until an instant of another thread's clock, which this node's kernel would reach much later.
    clock, start = time.pthread_getcpuclockid(threading.get_ident()), time.process_time()
    end = struct.pack("2l", *divmod(time.clock_gettime_ns(clock) + 100_000_000, 10**9))
    (sleeper := threading.Thread(target=lambda: print(ctypes.CDLL(None).clock_nanosleep(clock, 1, end, None)), daemon=True)).start()
    move(), compute(start + 0.5), sleeper.join(10)
    print(time.process_time() - start >= 0.1, sleeper.is_alive())


def gathered():
    """mmap(2), pread(2), pwrite(2): a memfd holds what was written to a mapping that has just ended, and what is written beside one that is in use."""
    files, found = [os.memfd_create("m", os.MFD_ALLOW_SEALING) for _ in range(amount(13, 41))], set()
    for file in files:
        os.ftruncate(file, 1 << 16)
    move()
    busy = files.pop()
    for file in files:
        with mmap.mmap(file, 0) as mapped:
            mapped[:] = b"x" * len(mapped)
        fcntl.fcntl(file, fcntl.F_ADD_SEALS, fcntl.F_SEAL_WRITE)
        found.update(os.pread(file, 1 << 16, 0))
    mapped = mmap.mmap(busy, 0)
    if (writer := os.fork()) == 0:
        while not mapped[2]:
            mapped[:: mmap.PAGESIZE] = bytes(16)
        os._exit(0)
    lost = [n for n in range(1, amount(20, 60)) if (os.pwrite(busy, bytes([n]), 1), os.pread(busy, 1, 1)[0]) != (1, n)]
    mapped[2] = 1
    print(found, lost, os.waitpid(writer, 0)[1])


def untold():
    """pread(2): a process that is traced reads what another has written to his mapping of a memfd."""
    os.ftruncate(file := os.memfd_create("m"), 4096)
    (traced, is_traced), (written, is_written) = os.pipe(), os.pipe()
    if (tracer := os.fork()) == 0:
        if (reader := os.fork()) == 0:
            os.close(is_written), os.write(is_traced, b"%d" % ctypes.CDLL(None).ptrace(0, 0, 0, 0))
            os.read(written, 1), print(os.pread(file, 4, 0), flush=True), os._exit(0)
        os.close(is_written), os.waitpid(reader, 0), os._exit(0)
    print(os.read(traced, 2), flush=True), move()
    with mmap.mmap(file, 0) as mapped:
        mapped[:4] = b"data"
        os.write(is_written, b"x"), os.waitpid(tracer, 0)


def timed():
    """wait4(2): a parent is told of all the time that its child has used, in pieces however short."""
    (woken, wake), (done, is_done) = os.pipe(), os.pipe()
    if (child := os.fork()) == 0:
        while os.read(woken, 1) == b"x":
            until = time.process_time() + 0.004
            while time.process_time() < until:
                pass
            os.write(is_done, b"x")
        os._exit(0)
    for _ in range(20):
        os.write(wake, b"x"), os.read(done, 1), move(child)
    os.write(wake, b".")
    print(sum(os.wait4(child, 0)[2][:2]) >= 20 * 0.004)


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


def unfollowed():
    """open(2), O_NOFOLLOW: who share memory, and so move together, share the offset of such a file."""
    log, (woken, wake) = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW), os.pipe()
    with mmap.mmap(-1, 4096):
        if os.fork() == 0:
            os.close(wake), os.read(woken, 1), os.write(log, b"second\n"), os._exit(0)
        move(), os.write(log, b"first\n"), os.close(wake), os.wait()
    print(open("log").read())


def replaced():
    """mmap(2), chdir(2), renameat2(2): a mapping shows its file, and a process is in its directory, whichever has the name by the time that it has moved."""
    HERE, EXCHANGE = -100, 2
    libc, same, pid, (stopped, stop) = ctypes.CDLL(None), set(), os.getpid(), os.pipe()
    libc.mmap.restype = ctypes.c_void_p
    for name in "one", "other":
        os.mkdir(name), open(f"{name}.txt", "w").write(name)
    if os.fork() == 0:
        for first, second in itertools.cycle([(b"one", b"other"), (b"one.txt", b"other.txt")]):
            libc.renameat2(HERE, first, HERE, second, EXCHANGE)
            if select.select([stopped], [], [], 0.003)[0]:
                os._exit(0)
    moves, tell = os.pipe()
    if (mover := os.fork()) == 0:
        # A move is refused if a name changes on the way.
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
        for turn in range(200):
            with contextlib.suppress(subprocess.CalledProcessError):
                move(pid), os.write(tell, b"x")
                if turn >= amount(15, 60):
                    break
        os._exit(0)
    os.close(tell)
    top = os.getcwd()
    while not same or not os.waitpid(mover, os.WNOHANG)[0]:
        with open(f"{top}/one.txt", "rb") as file:
            content, at = file.read(), libc.mmap(None, 4096, mmap.PROT_READ, mmap.MAP_PRIVATE, file.fileno(), 0)
        os.chdir(f"{top}/one")
        directory, _ = os.stat(".").st_ino, time.sleep(0.002)
        same.add((ctypes.string_at(at) == content, os.stat(".").st_ino == directory))
        libc.munmap(ctypes.c_void_p(at), 4096)
    os.write(stop, b"x"), os.wait()
    print(sorted(same), os.read(moves, 1))


def managed():
    """prlimit(2), sched_setaffinity(2), process_vm_writev(2): what is done to a process while it moves stays done."""
    libc, word, same = ctypes.CDLL(None), ctypes.c_long(), set()
    if (other := os.fork()) == 0:
        signal.pause()
    if (mover := os.fork()) == 0:
        for _ in range(amount(12, 40)):
            move(other)
        os._exit(0)
    place, processors = struct.pack("QQ", ctypes.addressof(word), 8), sorted(os.sched_getaffinity(0))
    for turn in itertools.count(1):
        word.value, processor = turn, {processors[turn % len(processors)]}
        resource.prlimit(other, resource.RLIMIT_MSGQUEUE, (turn, 10_000)), os.sched_setaffinity(other, processor)
        libc.process_vm_writev(other, place, 1, place, 1, 0)
        word.value, _ = 0, time.sleep(0.004)
        libc.process_vm_readv(other, place, 1, place, 1, 0)
        same.add((resource.prlimit(other, resource.RLIMIT_MSGQUEUE)[0] == turn, os.sched_getaffinity(other) == processor, word.value == turn))
        if os.waitpid(mover, os.WNOHANG)[0]:
            break
    os.kill(other, signal.SIGKILL), os.wait()
    print(sorted(same))


def renamed():
    """rename(2): a directory and a locked, mapped file that somebody has given other names at another node."""
    os.makedirs("above/folder"), open("above/folder/name", "w").close(), open("old", "w").write("text")
    folder, file = os.open("above/folder", os.O_RDONLY), os.open("old", os.O_RDWR)
    mapped, _ = mmap.mmap(file, 0), fcntl.lockf(file, fcntl.LOCK_EX)
    if os.fork() == 0:
        mapped.close(), move(os.getpid())
        os.rename("above", "beside"), os.rename("old", "new"), open("old", "w").write("other"), os._exit(0)
    os.wait(), move()
    mapped[0] = ord("n")
    print(os.stat("name", dir_fd=folder).st_size, open("new").read(), open("old").read())


def carried():
    """rename(2), getcwd(3): the directories that a process works in and has open, which somebody at another node has moved to other parents."""
    top = os.getcwd()
    os.makedirs("one/work/inside"), os.makedirs("other/open"), os.makedirs("third/deep"), open("third/deep/mark", "w").close()
    folder = os.open("other/open", os.O_RDONLY)
    os.chdir("one/work/inside")
    for old, new in ("one/work", "other/work"), ("other/open", "third/deep/open"), ("other/work/inside", "third/inside"):
        if os.fork() == 0:
            move(os.getpid()), os.rename(f"{top}/{old}", f"{top}/{new}"), os._exit(0)
        os.wait(), old != "one/work" and move()
        print(os.getcwd().removeprefix(top), sorted(os.listdir("..")), os.access("../mark", os.F_OK, dir_fd=folder))
    with contextlib.suppress(OSError):
        print(os.getxattr(".", "system.dunix.path"))


def nameless():
    """proc(5), fexecve(3), fcntl(2): files without a name that have stayed behind are opened anew, executed and locked."""
    program, text, (woken, wake) = os.memfd_create("program"), tempfile.TemporaryFile(dir=".", buffering=0), os.pipe()
    os.write(program, open("/bin/false", "rb").read()), text.write(b"text")
    move()
    print(open(f"/dev/fd/{text.fileno()}").read(), text.tell())
    move()
    print(open(f"/proc/{os.getpid()}/fd/{text.fileno()}").read())
    print(os.readlink(f"/proc/{os.getpid()}/fd/{os.open('/dev/zero', os.O_RDONLY)}"))
    for name in program, f"/proc/self/fd/{program}":
        if os.fork() == 0:
            move(os.getpid()), os.execve(name, ["false"], {})
        print(os.wait()[1])
    if os.fork() == 0:
        os.read(woken, 1)
        with contextlib.suppress(BlockingIOError):
            fcntl.lockf(text, fcntl.LOCK_EX | fcntl.LOCK_NB), os._exit(1)
        os._exit(0)
    move(), fcntl.lockf(text, fcntl.LOCK_EX), os.write(wake, b"x")
    print(os.wait()[1])


def past():
    """inotify(7): a watch hears nothing of what another process did before it began."""
    libc, IN_CREATE = ctypes.CDLL(None), 0x100
    os.mkdir("watched"), libc.inotify_add_watch(libc.inotify_init(), b"watched", IN_CREATE)
    if os.fork() == 0:
        move(os.getpid())
        makers = [threading.Thread(target=lambda n=n: [os.mkdir(f"watched/{n}-{m}") for m in range(100)]) for n in range(8)]
        [maker.start() for maker in makers], [maker.join() for maker in makers], os._exit(0)
    os.wait()
    libc.inotify_add_watch(later := libc.inotify_init(), b"watched", IN_CREATE)
    os.mkdir("watched/new")
    print(os.read(later, 4096)[16:].rstrip(b"\0"))


def unfinished():
    """inotify(7): a file is not reported as written while its writer has it open, wherever he goes; and his lock of it holds."""
    libc, IN_CLOSE_WRITE = ctypes.CDLL(None), 8
    os.mkdir("watched"), libc.inotify_add_watch(watch := libc.inotify_init1(os.O_CLOEXEC), b"watched", IN_CLOSE_WRITE)
    def closed():
        return [name for name in os.read(watch, 4096).split(b"\0") if len(name) > 3]
    def so_far():
        """All up to a mark. A new watch waits for what its node has heard of others."""
        libc.inotify_add_watch(watch, b"watched", IN_CLOSE_WRITE), open("watched/mark", "w").close()
        return closed()
    (told, tell), (heard, say) = os.pipe(), os.pipe()
    if (child := os.fork()) == 0:
        os.close(watch), os.write(out := os.open("watched/moved", os.O_WRONLY | os.O_CREAT), b"one"), os.write(say, b"!")
        os.read(told, 1), os.write(out, b"two"), fcntl.lockf(out, fcntl.LOCK_EX), os.write(say, b"!"), signal.pause()
    os.read(heard, 1), move(child), move(child), print(so_far())
    os.write(tell, b"!"), os.read(heard, 1), print((text := open("watched/moved")).read())
    with contextlib.suppress(BlockingIOError):
        fcntl.lockf(text, fcntl.LOCK_SH | fcntl.LOCK_NB), print("not locked")
    os.kill(child, signal.SIGKILL), os.wait(), print(closed())
    for _ in range(3):
        command = "exec sed -u 'w /dev/stderr' > watched/started"
        writer = subprocess.Popen(["sh", "-c", command], stdin=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=0, env={"DUNIX_PLACE": "spread"})
        writer.stdin.write(b"line\n"), writer.stderr.readline(), print(so_far())
        writer.communicate(), print(closed())


def followed():
    """mmap(2) of a file that another node has mapped, by who has little memory that is open there, too."""
    memory, file, (mapped, has_mapped) = os.memfd_create("m"), open("file", "w+b"), os.pipe()
    os.ftruncate(memory, 16), file.truncate(16)
    if (child := os.fork()) == 0:
        move(os.getpid())
        with mmap.mmap(file.fileno(), 0) as shown:
            shown[:5] = b"child"
            os.write(has_mapped, b"!"), signal.pause()
    os.read(mapped, 1)
    with mmap.mmap(memory, 0), mmap.mmap(file.fileno(), 0) as shown:
        print(shown[:5])
    os.kill(child, signal.SIGKILL), os.wait()


def mistaken():
    """epoll(7): a set goes on watching a counter whose number another one has got, also after its process was asked to move."""
    watching, counter = select.epoll(), os.eventfd(1)
    watching.register(counter, select.EPOLLIN), move()
    first = os.dup(counter)
    os.dup2(os.eventfd(0), counter)
    with contextlib.suppress(subprocess.CalledProcessError):
        move(stderr=subprocess.DEVNULL)
    print([events for _, events in watching.poll(0)])
    os.close(first), move()


def inherited_set():
    """epoll(7): parent and child have one set after either has moved, also if one of them lacks a member."""
    watching, (told, tell), pipes = select.epoll(), os.pipe(), [os.pipe(), [end.detach() for end in socket.socketpair()], os.pipe()]
    def ready():
        return sorted([out for out, _ in pipes].index(fd) for fd, _ in watching.poll(10))
    for out, into in pipes:
        os.write(into, b"!"), watching.register(out, select.EPOLLIN)
    if (child := os.fork()) == 0:
        os.close(tell), os.read(told, 1), watching.unregister(pipes[1][0]), watching.unregister(pipes[0][0]), os._exit(0)
    move(child), print(ready())
    os.close(pipes[0][0]), move(), print(ready())
    os.close(tell), print(os.wait()[1], ready())


def bystanding_set():
    """epoll(7), unix(7): a set moves while another descriptor waits in a socket; one that waits there itself remains one set."""
    watching, (one, other) = select.epoll(), socket.socketpair()
    watching.register(other, select.EPOLLIN), socket.send_fds(one, [b"!"], [os.eventfd(7)]), move()
    print(len(watching.poll(10)), os.eventfd_read(socket.recv_fds(other, 1, 1)[1][0]))
    # Each at a node where none was sent before. Control messages of other levels are ignored.
    for padding in [], [(socket.IPPROTO_IP, 0, bytes(4096))]:
        watching, (one, other) = select.epoll(), socket.socketpair()
        one.sendmsg([b"!"], [*padding, (socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", watching.fileno()))])
        with contextlib.suppress(subprocess.CalledProcessError):
            move(stderr=subprocess.DEVNULL)
        with select.epoll.fromfd(socket.recv_fds(other, 1, 1)[1][0]) as received:
            watching.register(one, select.EPOLLOUT), print(len(received.poll(0)))
        watching.close(), move()


def held():
    """fcntl(2): a lock of a memfd excludes others, also after its holder was asked to move."""
    fcntl.lockf(memory := os.memfd_create("m"), fcntl.LOCK_EX)
    with contextlib.suppress(subprocess.CalledProcessError):
        move(stderr=subprocess.DEVNULL)
    if os.fork() == 0:
        with contextlib.suppress(BlockingIOError):
            fcntl.lockf(memory, fcntl.LOCK_EX | fcntl.LOCK_NB), os._exit(1)
        os._exit(0)
    print(os.wait()[1])
    fcntl.lockf(memory, fcntl.LOCK_UN), move()


def long():
    """read(2), write(2): a regular file gives and takes all that is asked for in one call, wherever it is."""
    data = b"".join(n.to_bytes(4, "little") for n in range(200_000))
    halves = [data[:300_001], data[300_001:]]
    file = os.memfd_create("m")
    move()
    print(os.write(file, data), os.writev(file, halves), os.pwrite(file, data, 1_600_000), os.pwritev(file, halves, 2_400_000))
    os.lseek(file, 0, os.SEEK_SET)
    parts = [bytearray(len(half)) for half in halves]
    print(os.read(file, len(data)) == data, os.readv(file, parts), parts == halves, os.pread(file, 1 << 20, 2_400_000) == data)
    print(os.preadv(file, parts[::-1], 1_600_000), parts[1] + parts[0] == data, len(os.pread(file, 1 << 20, 3_200_000 - (1 << 18))))


def limited():
    """getrlimit(2), RLIMIT_FSIZE: files that have stayed behind get no longer than others."""
    files = [os.memfd_create("m"), os.open("shared", os.O_RDWR | os.O_CREAT), os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)]
    signals = []
    signal.signal(signal.SIGXFSZ, lambda *_: signals.append(1))
    with away():
        resource.setrlimit(resource.RLIMIT_FSIZE, (5000, resource.RLIM_INFINITY))
        for file in files:
            calls = [(os.write, bytes(3000)), (os.writev, [b"", bytes(3000)]), (os.write, b"x"), (os.write, b""), (os.pwrite, b"abc", 4999)]
            calls += [(os.pwritev, [b"abc"], 5000), (os.ftruncate, 5001), (os.posix_fallocate, 4000, 1001), (os.ftruncate, 10)]
            print([outcome(call, file, *arguments) for call, *arguments in calls], len(signals))


def faulty():
    """read(2), write(2), EFAULT: a buffer that ends early makes a short count, and a read that fails leaves its bytes."""
    libc, PAGE = ctypes.CDLL(None, use_errno=True), mmap.PAGESIZE
    def call(name, *words):
        result = getattr(libc, name)(*map(ctypes.c_long, words))
        return result if result >= 0 else os.strerror(ctypes.get_errno())
    files = [os.memfd_create("m"), os.open("shared", os.O_RDWR | os.O_CREAT)]
    (source, sink), (near, far), letters = os.pipe(), socket.socketpair(), socket.socketpair(type=socket.SOCK_DGRAM)
    memory = mmap.mmap(-1, 103 * PAGE, mmap.MAP_PRIVATE)
    start = ctypes.addressof(ctypes.c_char.from_buffer(memory))
    end, constant = start + 100 * PAGE, start + 102 * PAGE
    call("mprotect", end, 2 * PAGE, 0), call("mprotect", constant, PAGE, mmap.PROT_READ)
    vector = (ctypes.c_long * 6)(start, 5, end - 64, 200, start, 5)
    with away():
        for file in files:
            print([call("write", file, at, count) for at, count in [(end, 1), (end - PAGE, 2 * PAGE), (start, 101 * PAGE)]], call("read", file, 0, 1), os.lseek(file, 0, 0))
            print([call("read", file, at, count) for at, count in [(0, 1), (constant, 1), (end - 64, 200), (start, 101 * PAGE)]], os.lseek(file, 0, os.SEEK_CUR))
            print(call("readv", file, ctypes.addressof(vector), 3), call("pread", file, end - 64, 200, 0), call("pread", file, end, 1, 0), os.lseek(file, 0, os.SEEK_CUR))
        print(call("write", sink, end - 9, 99), call("write", sink, end - PAGE - 9, 2 * PAGE), len(os.read(source, 3 * PAGE)), call("read", sink, 0, 1))
        for reader, writer in (source, sink), (near.fileno(), far.fileno()):
            threading.Timer(0.1, os.write, (writer, b"late")).start()
            print(call("read", reader, 0, 9), call("read", reader, constant, 9), call("read", reader, end - 9, 99), ctypes.string_at(end - 9, 4))
            # Linux says EFAULT, or gives a part.
            os.write(writer, bytes(99))
            print(libc.read(reader, ctypes.c_long(end - 9), 99) in (-1, 9) and len(os.read(reader, 999)) in (90, 99))
            os.set_blocking(reader, False), print(call("read", reader, 0, 1))
        far.shutdown(socket.SHUT_WR), print(call("recv", near.fileno(), 0, 1, 0))
        letters[0].send(bytes(99)), letters[0].send(b"next")
        print(call("recv", letters[1].fileno(), end - 9, 99, 0), letters[1].recv(999))


def member():
    """proc_pid_status(5): all of it, whatever the number of groups."""
    os.setgroups(range(10_000, 12_000))
    move()
    status = dict(line.split(":", 1) for line in open("/proc/self/status"))
    print(len(status["Groups"].split()), status["Threads"].strip(), len(os.getgroups()))


def forbidden():
    """getrlimit(2): who may write no file still reads what is said of him, and moves."""
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL), resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))
    move()
    print(open("/proc/self/stat").read().split()[0] == str(os.getpid()), "Threads:" in open("/proc/self/status").read(), " / " in open("/proc/self/mountinfo").read())


def appended():
    """pwritev2(2): `RWF_APPEND` by turns at two nodes, and `RWF_NOAPPEND`; each holds for its call alone."""
    NOAPPEND = 0x20
    opened = lambda: [os.open("f", os.O_WRONLY | os.O_CREAT | flag) for flag in (0, os.O_APPEND)]
    far = opened()
    with away():
        both = far, opened()
        for letter, (plain, _) in zip(b"abcdefgh", both * 4):
            os.pwritev(plain, [bytes([letter])], 0, os.RWF_APPEND)
        print(open("f").read())
        for at, (plain, appending) in enumerate(both):
            os.pwrite(plain, b"P", at), outcome(os.pwritev, appending, [b"N"], 2 + at, NOAPPEND), os.write(appending, b"E")
        print(open("f").read())


def flagged():
    """pwritev2(2): its flags hold for files that have stayed behind; read(2) of no bytes waits for none."""
    files, (reader, writer), counter = [os.memfd_create("m"), os.open("f", os.O_RDWR | os.O_CREAT)], os.pipe(), os.eventfd(0)
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with away():
        for file in files:
            os.write(file, b"abc"), os.lseek(file, 1, os.SEEK_SET)
            os.pwritev(file, [b"X"], 0, os.RWF_APPEND), os.pwritev(file, [b"Y"], -1, os.RWF_APPEND), os.pwritev(file, [b"Z"], 1, os.RWF_DSYNC)
            print(os.pread(file, 9, 0), os.lseek(file, 0, os.SEEK_CUR), outcome(os.pwritev, file, [b"Q"], -1, 1 << 30))
        print(os.pwritev(writer, [b"x"], -1, os.RWF_APPEND), outcome(os.pwritev, writer, [b"x"], 0, os.RWF_APPEND), os.read(reader, 9))
        print(outcome(os.read, counter, 0), os.read(reader, 0), os.writev(ours.fileno(), [b""]), ours.send(b"x"), theirs.recv(1))
        print(os.pwritev(ours.fileno(), [b""], -1, os.RWF_DSYNC), ours.send(b"y"), theirs.recv(1))
        print(outcome(os.writev, reader, [b""]), outcome(os.readv, writer, [bytearray()]), os.readv(reader, [bytearray()]))


def borrowed():
    """proc_pid_fd(5): what another process has left behind is opened by the name of its descriptor."""
    files, (reader, writer) = [os.memfd_create("m"), os.open(".", os.O_TMPFILE | os.O_RDWR)], os.pipe()
    if (holder := os.fork()) == 0:
        signal.pause()
    for file in files:
        os.write(file, b"abc")
    before = os.listdir("/proc/self/fd")
    move(holder)
    for turn in range(3):
        with open(f"/proc/{holder}/fd/{writer}", "wb") as pipe:
            print(pipe.write(b"%d" % turn), pipe.fileno() - writer)
        print(os.read(reader, 9), [open(f"/proc/{holder}/fd/{file}").read() for file in files], os.listdir("/proc/self/fd") == before)
        move(holder), move()
    os.kill(holder, signal.SIGKILL), os.wait()


def snatched():
    """pidfd_getfd(2): what is taken while its holder closes it is whole."""
    PIDFD_GETFD = 438
    counters, (reader, writer) = [os.eventfd(0) for _ in range(100)], os.pipe()
    if (holder := os.fork()) == 0:
        for counter in counters:
            os.read(reader, 1), os.close(counter)
        signal.pause()
    move(holder)
    for counter in counters:
        os.close(counter)
    move(), move()
    process, take, found = os.pidfd_open(holder), ctypes.CDLL(None).syscall, set()
    for counter in counters:
        for turn in itertools.count():
            if (taken := take(PIDFD_GETFD, process, counter, 0)) < 0:
                break
            found.add((outcome(os.eventfd_write, taken, 7), outcome(os.read, taken, 8))), os.close(taken)
            if turn == 0:
                os.write(writer, b"x")
    print(found)
    os.kill(holder, signal.SIGKILL), os.wait()


def endless():
    """setitimer(2): timers that are never to expire move, and stop no others."""
    signal.alarm(1000)
    for which in [signal.ITIMER_VIRTUAL, signal.ITIMER_PROF] * 2:
        # For a tick from now the kernel tells of less than nothing.
        assert ctypes.CDLL(None).setitimer(which, struct.pack("4l", 0, 0, 2**63 - 1, 0), None) == 0
        move()
    print(signal.alarm(0) > 900)


def scripted():
    """execveat(2): an interpreter finds its script by the descriptor, unless that is closed. Only regular files are executed."""
    EXECVEAT, AT_EMPTY_PATH, libc = 322, 0x1000, ctypes.CDLL(None, use_errno=True)
    def execute(fd, path):
        if (child := os.fork()) == 0:
            libc.syscall(EXECVEAT, fd, path, (ctypes.c_char_p * 2)(b"name"), None, 0 if path else AT_EMPTY_PATH)
            os._exit(ctypes.get_errno())
        print(os.waitpid(child, 0)[1] >> 8, flush=True)
    os.mkdir("below"), os.mkfifo("below/fifo", 0o755), socket.socket(socket.AF_UNIX).bind("below/socket")
    with open("below/script", "w") as script:
        script.write("#!/bin/sh\necho $0\n"), os.fchmod(script.fileno(), 0o755)
    for inheritable in True, False:
        execute(os.dup2(os.open("below/script", os.O_RDONLY), 7, inheritable), b"")
        execute(os.dup2(os.open("below", os.O_RDONLY), 8, inheritable), b"script")
    execute(8, b"fifo"), execute(8, b"socket")


def requeued():
    """futex(2): who waits for a condition has its lock, which inherits priority, when he is woken. The upper half of a call's number does not count."""
    FUTEX, UNLOCK, WAIT, WAKE, libc = ctypes.c_long(1 << 32 | 202), 128 + 7, 128 + 11, 128 + 12, ctypes.CDLL(None)
    condition, lock, found = ctypes.c_uint(), ctypes.c_uint(), []
    def wait():
        result = libc.syscall(FUTEX, ctypes.byref(condition), WAIT, 0, None, ctypes.byref(lock), 0)
        found.append((result, lock.value & 0x3FFFFFFF == threading.get_native_id(), libc.syscall(FUTEX, ctypes.byref(lock), UNLOCK, 0, None, None, 0)))
    waiters = [threading.Thread(target=wait) for _ in range(3)]
    [waiter.start() for waiter in waiters], move()
    while any(waiter.is_alive() for waiter in waiters):
        assert libc.syscall(FUTEX, ctypes.byref(condition), WAKE, 1, ctypes.c_long(9), ctypes.byref(lock), 0) >= 0
    print(found)


def unreaped():
    """wait(2), sigaction(2): if the last child leaves no zombie, the wait says that there is none, although a handler runs."""
    SA_NOCLDWAIT, libc, handler = 2, ctypes.CDLL(None, use_errno=True), ctypes.cast(ctypes.CDLL(None).getpid, ctypes.c_void_p)
    libc.sigaction(signal.SIGCHLD, struct.pack("P128xi12x", handler.value, SA_NOCLDWAIT), None)
    found = set()
    for _ in range(20):
        if os.fork() == 0:
            os._exit(0)
        found.add((libc.wait(None), ctypes.get_errno()))
    print(found)


def semaphore():
    """sem_open(3), link(2): a semaphore that has moved along is the same when it is opened again, and no file that has stayed behind takes its name."""
    libc, name = ctypes.CDLL(None), f"/again{os.getpid()}"
    libc.sem_open.restype = ctypes.c_void_p
    first = libc.sem_open(name.encode(), os.O_CREAT, 0o600, 1)
    with tempfile.NamedTemporaryFile(dir="/dev/shm") as other:
        for _ in range(3):
            move()
            print(libc.sem_open(name.encode(), 0) == first, outcome(os.link, other.name, f"/dev/shm/sem.{name[1:]}"))
    print(libc.sem_unlink(name.encode()))


def deserted():
    """pty(7): who waits at a master that has stayed behind hears that its slave is closed, and no longer when that is open again."""
    master, slave = os.openpty()
    name = os.ttyname(slave)
    move(), (waits := select.epoll()).register(master, select.EPOLLIN), (polls := select.poll()).register(master, select.POLLIN)
    for last in b"", b"x", b"":
        print(waits.poll(0.05), polls.poll(0))
        threading.Timer(0.05, lambda: (os.write(slave, last), os.close(slave))).start()
        print(len(waits.poll(10)), outcome(os.read, master, 9), len(waits.poll(10)), polls.poll(10000)[0][1], outcome(os.read, master, 9))
        slave = os.open(name, os.O_RDWR | os.O_NOCTTY)
        os.write(slave, b"y"), os.read(master, 9)


def reraised():
    """rt_sigqueueinfo(2): a thread may send itself, and nobody else, a signal as the kernel would; that is no fault."""
    TO_PROCESS, TO_THREAD, libc = 129, 297, ctypes.CDLL(None, use_errno=True)
    def send(number, code, *to):
        return libc.syscall(TO_THREAD if to[1:] else TO_PROCESS, *to, number, struct.pack("iiiiQ104x", number, 0, code, 0, 0)) and ctypes.get_errno()
    move()
    for number in signal.SIGSEGV, signal.SIGILL, signal.SIGSYS, signal.SIGUSR1:
        for to in [os.getpid()], [os.getpid()] * 2:
            signal.pthread_sigmask(signal.SIG_BLOCK, [number])
            print(send(number, 1, *to), signal.sigtimedwait([number], 10).si_code, send(number, 1, *[os.getppid()] * len(to)), flush=True)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [number])
        if os.fork() == 0:
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0)), send(number, 1, os.getpid(), os.getpid()), os._exit(0)
        print(os.wait()[1] & 127)


def ending():
    """proc(5): a process is there until it is waited for, also if it has ended elsewhere while what it wrote is on its way."""
    with subprocess.Popen(["head", "-c200000", "/dev/zero"], stdout=subprocess.PIPE) as writer:
        select.select([writer.stdout], [], [])
        print({time.sleep(0.002) or open(f"/proc/{writer.pid}/comm").read() for _ in range(100)}, len(writer.stdout.read()))


def identified():
    """pidfd_getpid(3): what is told of a descriptor for a process names that, until it has been waited for."""
    def named():
        return [int(line.split()[1]) for line in open(f"/proc/self/fdinfo/{handle}") if line.startswith(("Pid:", "NSpid:"))]
    if (child := os.fork()) == 0:
        signal.pause()
    handle = os.pidfd_open(child)
    print(named() == [child] * 2), move(), print(named() == [child] * 2)
    os.kill(child, signal.SIGKILL), select.select([handle], [], [])
    print(named() == [child] * 2, os.wait()[1], named())


def prodded():
    """fcntl(2): a terminal that has stayed behind signals its owner, and nobody else."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    for end, other in os.openpty(), os.openpty()[::-1]:
        move(), fcntl.fcntl(end, fcntl.F_SETOWN, os.getpid()), fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGUSR1), fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)
        os.write(other, b"x\n")
        print(signal.sigtimedwait([signal.SIGUSR1], 10).si_signo, fcntl.fcntl(end, fcntl.F_GETFL) & os.O_ASYNC, os.read(end, 1))


def turned():
    """proc(5): a pipe that has stayed behind is opened by its descriptor's name for the other direction, and with flags of its own."""
    for flags in os.O_RDWR, os.O_WRONLY, os.O_RDONLY | os.O_NONBLOCK:
        reading, writing = os.pipe()
        if (child := os.fork()) == 0:
            signal.pause()
        os.close(writing), move()
        again = os.open(f"/dev/fd/{reading}", flags)
        print(outcome(os.read, again, 1) if flags & os.O_NONBLOCK else os.read(reading, os.write(again, b"x")), os.get_blocking(reading), flush=True)
        os.kill(child, signal.SIGKILL), os.wait(), os.close(reading), os.close(again)


def bereaved():
    """wait(2): who is killed at any moment of a move that takes him along is waited for."""
    shared, found, visited = mmap.mmap(-1, 4 << 20), set(), set()
    for turn in (turn for turn in range(80) if turn % amount(4, 1) == 0 or IS_FABRIC and len(visited) < 2):
        if (child := os.fork()) == 0:
            signal.pause()
        if (killer := os.fork()) == 0:
            shared.close()
            asks = [os.environ["DUNIX"], "move", str(os.getppid()), next_node(os.getppid())] if IS_FABRIC else ["true"]
            with subprocess.Popen(asks, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
                time.sleep(turn / 2000), os.kill(child, signal.SIGKILL)
            os._exit(0)
        signal.alarm(20), found.add((os.waitpid(child, 0)[1], os.waitpid(killer, 0)[1]))
        visited.add(IS_FABRIC and next_node(os.getpid()))
    print(found, not IS_FABRIC or len(visited) > 1)


def locked_folder():
    """openat(2): names are found in a locked directory that another node has given another parent between two moves."""
    os.makedirs("folder/a"), os.mkdir("above")
    folder, (told, tell), (heard, say) = os.open("folder", os.O_RDONLY), os.pipe(), os.pipe()
    fcntl.flock(folder, fcntl.LOCK_EX)
    if os.fork() == 0:
        os.close(tell), move(os.getpid()), os.write(say, b"."), os.read(told, 1), move(os.getpid())
        print(os.access("a", os.F_OK, dir_fd=folder), flush=True), os._exit(0)
    os.close(say), os.read(heard, 1), os.rename("folder", "above/folder"), os.write(tell, b"."), os.wait()


def own_folder():
    """proc(5): an open /proc/self/fd lists the descriptors after a move, while somebody else has one waiting in a socket."""
    told, tell = os.pipe()
    if os.fork() == 0:
        folder = os.open("/proc/self/fd", os.O_RDONLY)
        os.close(tell), os.read(told, 1), move(os.getpid()), os.dup2(told, 77)
        print("77" in os.listdir(folder), flush=True), os._exit(0)
    pair = socket.socketpair()
    socket.send_fds(pair[0], [b"."], [os.open(os.devnull, os.O_RDONLY)]), os.write(tell, b"."), os.wait()


def overruled():
    """svipc(7): root looks at and removes what others keep to themselves."""
    REMOVE, LOOK, libc, (told, tell) = 0, 2, ctypes.CDLL(None), os.pipe()
    if os.fork() == 0:
        os.setuid(1), os.write(tell, struct.pack("ii", libc.shmget(0, 4096, 0o600), libc.msgget(0, 0o600))), os._exit(0)
    os.wait(), move()
    for control, number in zip((libc.shmctl, libc.msgctl), struct.unpack("ii", os.read(told, 8))):
        print(control(number, LOOK, ctypes.create_string_buffer(256)), control(number, REMOVE, None), control(number, REMOVE, None))


def writes_heard(path, write, count, event=2):
    """Says how many of so many events (IN_MODIFY) come, of what another node does."""
    libc, heard = ctypes.CDLL(None), 0
    queue = libc.inotify_init()
    libc.inotify_add_watch(queue, path, event)
    if os.fork() == 0:
        os.close(queue), move(os.getpid()), write(), os._exit(0)
    os.wait()
    while heard < count and select.select([queue], [], [], 10)[0]:
        heard += bool(os.read(queue, 32))
    print(heard)


def saved():
    """inotify(7): a file is written under its first name, however soon it loses that."""
    def write():
        for name in range(20):
            with open(f"saved/{name}", "w") as file: file.write("x")
            os.rename(f"saved/{name}", "saved/file")
    os.mkdir("saved"), writes_heard(b"saved", write, 20)


def linked_watch():
    """inotify_add_watch(2) follows symbolic links to other folders."""
    os.mkdir("links"), os.mkdir("data"), open("data/file", "w").close()
    os.symlink("../data/file", "links/file"), os.symlink(os.path.abspath("links/file"), "link")
    writes_heard(b"link", lambda: os.truncate("data/file", 1), 1)


def unlisted():
    """removexattr(2): a list of access need not be there."""
    print([outcome(os.removexattr, ".", f"system.posix_acl_{kind}") for kind in ("access", "default")])


def copied():
    """copy_file_range(2) reads nothing that it has written; it and sendfile(2) look at their target even if there is nothing to copy."""
    file, reading, appending = (os.open("copied", os.O_CREAT | how) for how in (os.O_RDWR, os.O_RDONLY, os.O_WRONLY | os.O_APPEND))
    os.write(file, bytes(100))
    with away():
        print(os.copy_file_range(os.open("copied", os.O_RDONLY), file, 4096))
        print([outcome(os.copy_file_range, file, file, 50, *places) for places in ((0, 49), (49, 0), (0, 50), (190, 200), (9999, 9999))])
        print([outcome(os.copy_file_range, file, to, 1, 99999) for to in (reading, appending, os.open(".", os.O_RDONLY), os.pipe()[1], 999)])
        print([outcome(os.sendfile, to, file, 99999, 1) for to in (reading, file, 999)])


def listed_afar():
    """acl(5): a list names the same users at every node, and only the owner changes it."""
    name, file = "system.posix_acl_access", os.open("listed", os.O_CREAT | os.O_RDWR)
    os.unlink("listed")  # No other node can open it by its path.
    entries = struct.pack("<I" + "HHi" * 6, 2, 1, 6, -1, 2, 6, 1000, 4, 4, -1, 8, 4, 0, 16, 6, -1, 32, 0, -1)
    os.setxattr(file, name, entries)
    with away():
        print(outcome(os.getxattr, file, name) == entries, outcome(os.setxattr, file, name, entries), outcome(os.getxattr, file, name) == entries)
        os.seteuid(1000)
        print(outcome(os.setxattr, file, name, entries), outcome(os.removexattr, file, name))
        os.seteuid(0)
        print(outcome(os.removexattr, file, name), outcome(os.getxattr, file, name))


def constants():
    """tty_ioctl(4): what a request sets may lie in memory that can only be read."""
    libc, (master, _) = ctypes.CDLL(None), os.openpty()
    TCGETS, TCSETS, TIOCGWINSZ, TIOCSWINSZ, TIOCPKT = 0x5401, 0x5402, 0x5413, 0x5414, 0x5420
    def sets(request, data):
        (page := mmap.mmap(-1, 4096, mmap.MAP_PRIVATE)).write(data)
        libc.mprotect(at := ctypes.byref(ctypes.c_char.from_buffer(page)), 4096, mmap.PROT_READ)
        return libc.ioctl(master, request, at)
    with away():
        print(sets(TCSETS, fcntl.ioctl(master, TCGETS, bytes(36))), sets(TIOCSWINSZ, b"sizes..."), sets(TIOCPKT, b"\1"))
        print(fcntl.ioctl(master, TIOCGWINSZ, bytes(8)), sets(TIOCGWINSZ, b""))


def entered():
    """setns(2): a descriptor for a process leads into its namespaces, as one of `/proc` does."""
    libc, NEW_USERS, NEW_NAMES, (hears, tells) = ctypes.CDLL(None, use_errno=True), 0x1000_0000, 0x400_0000, os.pipe()
    def enter(fd, kinds): return libc.setns(fd, kinds) and os.strerror(ctypes.get_errno())
    if (child := os.fork()) == 0:
        libc.unshare(NEW_USERS | NEW_NAMES), socket.sethostname("inside"), os.write(tells, b"."), signal.pause()
    os.close(tells), os.read(hears, 1), move()
    process = os.pidfd_open(child)
    print(enter(hears, NEW_NAMES), enter(process, 0), enter(process, NEW_USERS | NEW_NAMES), socket.gethostname())
    print(enter(os.open("/proc/self/ns/uts", os.O_RDONLY), 0))
    os.kill(child, signal.SIGKILL), os.wait(), print(enter(process, NEW_NAMES))


def short_lived():
    """inotify(7): IN_CREATE comes for a name of any kind, however soon it is gone."""
    def make():
        kinds = os.mkdir, os.mkdir, os.mkfifo, os.mknod, lambda name: os.symlink("x", name)
        for turn, kind in enumerate(kinds * 12):
            kind(name := f"brief/{turn}")
            os.rename(name, name + "x") if turn % 2 else os.rmdir(name) if kind is os.mkdir else os.unlink(name)
    os.mkdir("brief"), writes_heard(b"brief", make, 60, event=0x100)


globals()[sys.argv[1]](*map(int, sys.argv[2:]))
