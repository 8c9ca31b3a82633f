# How a stream ends for who reads or writes it while its peer leaves: every kind, every way to leave, wherever the two are.
# Usage: WAY KIND, how they wait and what for. With further arguments it is one of the two, started anew.
import errno, itertools, os, select, signal, socket, sys, time, tty
from nodes import move

WAY, KIND, PATIENCE, NAMES = *sys.argv[1:3], 20, (f"name{number}" for number in itertools.count())


def call(transfer, event, end, argument):
    """What read(2) or write(2) returns at last, or its error. Which of two a cut connection gives depends on the instant."""
    signal.alarm(PATIENCE), os.set_blocking(end, WAY == "blocking")
    with select.epoll() as waits:
        waits.register(end, event | (select.EPOLLET if WAY == "edges" else 0))
        while True:
            try:
                return transfer(end, argument)
            except BlockingIOError:
                waits.poll()
            except OSError as error:
                return "cut" if error.errno in (errno.EPIPE, errno.ECONNRESET) else errno.errorcode[error.errno]


def read(end, count=1 << 16):
    return call(os.read, select.EPOLLIN, end, count)


def write(end, count):
    return call(os.write, select.EPOLLOUT, end, bytes(count))


def read_all(end, pause=0):
    count = 0
    while isinstance(found := read(end), bytes) and found:
        count += len(found)
        time.sleep(pause)
    return count, found


def write_all(end, count, piece=50_000):
    while count:
        count -= write(end, min(count, piece))


def flood(end, piece=1 << 14):
    while isinstance(result := write(end, piece), int):
        pass
    return result


def fill(end):
    os.set_blocking(end, False)
    for _ in range(40):
        try:
            while True:
                os.write(end, bytes(1 << 14))
        except BlockingIOError:
            time.sleep(0.004)


def die():
    os.kill(os.getpid(), signal.SIGKILL)


# What the one does whose result counts, and what his peer does before he ends.
READS = {
    "much": (read_all, lambda end: write_all(end, 600_000)),
    "slowly": (lambda end: read_all(end, 0.002), lambda end: (write_all(end, 300_000), die())),
    "late": (lambda end: time.sleep(0.05) or read_all(end), lambda end: (write_all(end, 3000), die())),
    "bytes": (read_all, lambda end: write_all(end, 500, 1)),
    "nothing": (read_all, lambda end: time.sleep(0.01)),
}
WRITES = {
    "unread": (flood, lambda end: time.sleep(0.15)),
    "little": (lambda end: flood(end, 3), lambda end: read(end, 1)),
    "midway": (flood, lambda end: ([read(end) for _ in range(20)], die())),
}
STUCK = {"stuck": (flood, fill)}
ANSWERED = {"answered": (lambda end: (flood(end, 7), read(end)), lambda end: (read(end, 7), write(end, 6)))}
SOCKETS = READS | WRITES | STUCK | ANSWERED


def connection(family):
    with socket.socket(family) as listener, socket.socket(family) as client:
        listener.bind(next(NAMES) if family == socket.AF_UNIX else ("127.0.0.1", 0)), listener.listen()
        client.connect(listener.getsockname())
        return client.detach(), listener.accept()[0].detach()


def fifo():
    os.mkfifo(name := next(NAMES))
    return os.open(name, os.O_RDONLY | os.O_NONBLOCK), os.open(name, os.O_WRONLY)


def terminal():
    master, slave = os.openpty()
    tty.setraw(slave)
    return master, slave


MAKE, STORIES = {
    "tcp": (lambda: connection(socket.AF_INET), SOCKETS),
    "unix": (lambda: connection(socket.AF_UNIX), SOCKETS),
    "pair": (lambda: [end.detach() for end in socket.socketpair()], SOCKETS),
    "from-pipe": (os.pipe, READS),
    "to-pipe": (lambda: os.pipe()[::-1], WRITES),
    "from-fifo": (fifo, READS),
    "to-fifo": (lambda: fifo()[::-1], WRITES),
    "master": (terminal, READS),
    "slave": (lambda: terminal()[::-1], WRITES | STUCK),
}[KIND]
# Who moves while his parent has both ends, too, leaves his behind; else it is relayed.
PLACES = ("alone", "here"), ("here", "alone"), ("alone", "further"), ("early", "here"), ("here", "early"), ("anew", "here"), ("here", "anew")
MOVES = {"here": 0, "anew": 0, "alone": 1, "early": 1, "further": 2}


def act(story, role, end):
    result = STORIES[story][role](end)
    if role == 0:
        print(result, flush=True)
    os._exit(0)


def start(story, role, place, ends):
    """Forks one of the two; returns it, and a socket by which it is let to move, says that it has, and is let to act."""
    ours, its = socket.socketpair()
    if child := os.fork():
        its.close()
        return child, ours
    os.close(ends[1 - role]), its.recv(1)
    for _ in range(MOVES[place]):
        move(os.getpid())
    its.send(b"!"), its.recv(1)
    if place == "anew":
        os.set_inheritable(ends[role], True)
        os.execve(sys.executable, ["python3", *sys.argv, story, str(role), str(ends[role])], {"DUNIX_PLACE": "spread"})
    act(story, role, ends[role])


def tell(story, places):
    print(story, *places, end=": ", flush=True)
    ends = MAKE()
    both = [start(story, role, place, ends) for role, place in enumerate(places)]
    def send_off(are_early):
        for (_, line), place in zip(both, places):
            if (place == "early") == are_early:
                line.send(b"!"), line.recv(1)
    send_off(True), os.close(ends[0]), os.close(ends[1]), send_off(False)
    for _, line in both:
        line.send(b"!")
    if [os.waitpid(child, 0)[1] for child, _ in both][0]:
        print("waited in vain", flush=True)


signal.signal(signal.SIGHUP, signal.SIG_IGN)
if sys.argv[3:]:
    act(sys.argv[3], *map(int, sys.argv[4:]))
for story, places in itertools.product(STORIES, PLACES):
    tell(story, places)
