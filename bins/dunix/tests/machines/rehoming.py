"""Processes of n1 and n3 keep using what was made at n2. Each line of input has all of them make some progress; at its end they check their work."""
import fcntl, itertools, os, select, socket, subprocess, sys, tempfile, time, traceback

DUNIX = sys.argv[1]
os.chdir(tempfile.mkdtemp(dir="/var/tmp"))
reports, report = os.pipe()
REPORTERS = 10
RUN = f"{DUNIX} run --node"
COUNT = "perl -e '$| = 1; until (-e q(end)) { print qq($ARGV[0] ), $n++, qq(\\n) for 1..20; select undef, undef, undef, 0.005 } print qq($ARGV[0] end\\n)'"
THREE = f"{RUN} n1 -- {COUNT} a & {RUN} n3 -- {COUNT} b & {COUNT} c; wait"


def start(node, work, *arguments):
    if os.fork() == 0:
        try:
            os.close(0)
            os.open(os.devnull, os.O_RDONLY)
            while f"Node:\t{node}" not in open("/proc/self/status").read():
                subprocess.run([DUNIX, "move", str(os.getpid()), node], capture_output=True)
            work(*arguments)
            join()
        except BaseException:
            os.write(report, b"!")
            traceback.print_exc()
            os._exit(1)
        os._exit(0)


def join():
    try:
        while True:
            assert os.wait()[1] == 0
    except ChildProcessError:
        pass


def reporting(steps, each=5):
    """Reports once for each file that the first process makes, some steps after it has seen that."""
    phase, has_seen = 0, False
    for number, step in enumerate(steps):
        yield step
        if number % each == 0:
            if has_seen:
                os.write(report, b".")
                phase += 1
            has_seen = os.path.exists(str(phase))


def rounds():
    return reporting(itertools.takewhile(lambda _: not (time.sleep(0.005) or os.path.exists("end")), itertools.count()))


def check_counts(lines, names):
    counts = dict.fromkeys(names, 0)
    for name, number in map(str.split, lines):
        assert number in ("end", str(counts[name])), (name, number, counts)
        counts[name] = None if number == "end" else counts[name] + 1
    assert set(counts.values()) == {None}, counts


def script(text, names):
    with subprocess.Popen(["bash", "-c", text, THREE], stdout=subprocess.PIPE, text=True) as shell:
        check_counts(reporting(shell.stdout, 500), names)
    assert shell.returncode == 0


def tokens():
    """As make's job server."""
    take, give = os.pipe()
    fcntl.fcntl(give, fcntl.F_SETPIPE_SZ, 8192)
    os.set_blocking(take, False)
    os.write(give, b"x")
    number = os.fstat(take).st_ino

    def use():
        ready = select.epoll()
        ready.register(take, select.EPOLLIN)
        for _ in rounds():
            assert ready.poll(60)
            try:
                os.write(give, os.read(take, 1))
            except BlockingIOError:
                pass

    start("n1", use), start("n3", use), join()
    assert (os.fstat(give).st_ino, fcntl.fcntl(give, fcntl.F_GETPIPE_SZ), os.get_blocking(take)) == (number, 8192, False)
    os.close(give)
    assert (os.read(take, 9), os.read(take, 9)) == (b"x", b"")


def log():
    """One offset; and a read, a poll and a write that wait all the time."""
    file = os.open("log", os.O_WRONLY | os.O_CREAT)
    (awaited, done), (unread, full), much = os.pipe(), os.pipe(), os.urandom(200_000)

    def write(name):
        for number in itertools.chain(rounds(), ["end"]):
            os.write(file, f"{name} {number}\n".encode())

    def fill():
        assert os.write(full, much) == len(much)

    start("n1", write, "a"), start("n3", write, "b"), os.close(done)
    start("n3", fill), os.close(full)
    start("n3", select.select, [awaited], [], [])
    assert os.read(awaited, 1) == b""
    assert open(unread, "rb").read() == much
    check_counts(open("log"), "ab")


def server():
    listener = socket.create_server(("", 0), family=socket.AF_INET6, dualstack_ipv6=True)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
    look = lambda: (listener.getsockname(), os.fstat(listener.fileno()).st_ino, listener.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR))
    before = look()

    def ask(host):
        listener.close()
        for word in itertools.chain(map(str, rounds()), ["end"]):
            with socket.create_connection((host, before[0][1])) as connection:
                connection.sendall(word.encode())
                assert connection.recv(9) == word.encode()

    start("n1", ask, "127.0.0.1"), start("n3", ask, "::1")
    ended = 0
    while ended < 2:
        with listener.accept()[0] as connection:
            connection.sendall(word := connection.recv(9))
            ended += word == b"end"
    assert look() == before


def reopened():
    """Only the kernel that has a pipe opens it anew, also for a process to which it has come."""
    read, write = os.pipe()

    def reopen():
        own = None
        for _ in rounds():
            if own is None and os.path.exists("1"):
                own = os.open(f"/proc/self/fd/{read}", os.O_RDONLY | os.O_NONBLOCK)
                assert (os.get_blocking(own), os.get_blocking(read)) == (False, True)
        os.write(write, b"x")
        assert os.read(own, 9) == b"x"

    start("n1", reopen)


for work in tokens, log, server, reopened:
    start("n2", work)
start("n1", script, f"{COUNT} a | {RUN} n2 cat | {RUN} n3 cat", "a")
start("n1", script, f'{RUN} n2 -- bash -c "$0"', "abc")
start("n2", script, 'eval "$0" | cat | DUNIX_PLACE=spread cat | DUNIX_PLACE=spread cat', "abc")
for phase, _ in enumerate(sys.stdin):
    open(str(phase), "w").close()
    for _ in range(REPORTERS):
        assert select.select([reports], [], [], 60)[0] and os.read(reports, 1) == b"."
    print("all work", flush=True)
open("end", "w").close()
join()
