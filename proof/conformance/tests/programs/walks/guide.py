"""Random walks: a few processes make calls in turn, fork, execute and move. The fabric has to answer each step as the host did.

    guide.py draw THEME FIRST COUNT    prints walks of so many seeds, with the answers
    guide.py follow DUNIX < WALKS      takes their steps, and prints those that lead to another answer

A walk is its seed on a line, and a line for each step: the process, the step and the answer, with tabs between. Lines may be taken out by
hand to find those that matter.
"""
import ctypes, fcntl, os, random, select, signal, socket, subprocess, sys, tempfile, time

STEPS, PROCESSES_MAX, SLOTS = 70, 4, range(20, 28)
# How long anything is waited for that has to come.
WAIT = 10
ENDED = "it has ended"
WALKER = os.path.abspath(os.path.join(os.path.dirname(__file__), "walker.py"))


class Walk:
    """The processes of one walk, in a folder of their own. Without the command `dunix` none moves."""

    def __init__(self, seed, dunix=None):
        # Above those that the kernel chooses.
        port = 61000 + seed % 2000 * 2
        self.dunix, self.folder, self.connections, self.pids = dunix, tempfile.TemporaryDirectory(dir="."), {}, {}
        self.listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.listener.bind(f"\0guide{port}"), self.listener.listen(), self.listener.settimeout(WAIT), os.mkfifo(f"{self.folder.name}/pipe")
        self.first = subprocess.Popen([sys.executable, "-IS", WALKER, str(port)], cwd=self.folder.name, stdin=subprocess.DEVNULL, start_new_session=True)
        self.meet(0)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for number in list(self.connections):
            self.end(number)
        self.first.wait(), self.listener.close(), self.folder.cleanup()

    def meet(self, number):
        connection = self.listener.accept()[0]
        connection.settimeout(WAIT)
        self.connections[number], self.pids[number] = connection, int(connection.recv(99))
        with open(f"{self.folder.name}/pid{number}", "w") as file:
            file.write(str(self.pids[number]))

    def end(self, number):
        ended = os.pidfd_open(self.pids[number])
        self.connections.pop(number).close()
        assert select.select([ended], [], [], WAIT)[0], "a process does not end"
        os.close(ended)

    def take(self, number, step):
        """The answer to a step."""
        match step.split():
            case ["move", node] if self.dunix:
                move = subprocess.run([self.dunix, "move", str(self.pids[number]), node], capture_output=True, text=True)
                # It may stay for what it has, not for a call that has failed.
                return move.stderr.strip() if "errno" in move.stderr else ""
            case ["move", _]:
                pass
            case ["exit"]:
                self.end(number)
            case ["exec"]:
                self.connections[number].send(b"exec"), self.meet(number)
            case ["fork", child]:
                self.connections[number].send(b"fork"), self.meet(int(child))
            case _:
                self.connections[number].send(step.encode())
                return self.connections[number].recv(9999).decode() or ENDED
        return ""


# What makes descriptors, by theme. A walk has up to three of these.
MAKERS = {
    "streams": ["*os.pipe2(os.O_NONBLOCK)", "os.open('pipe', os.O_NONBLOCK | {access})", "os.eventfd(0, os.O_NONBLOCK | {bit})", "c('epoll_create1', 0)"]
    + [f"*socketpair(AF_UNIX, SOCK_NONBLOCK | SOCK_{kind})" for kind in ("STREAM", "DGRAM", "SEQPACKET")],
    "names": [f"(listener if {{bit}} else client)('{name}')" for name in ("port0", "path", "abstract")]
    + [f"mailbox('{name}{{bit}}')" for name in ("port", "path", "abstract")],
    "files": [f"os.open('file{{bit}}', os.O_CREAT | {flags})" for flags in ("{access}", "os.O_RDWR", "os.O_WRONLY | os.O_APPEND", "os.O_RDWR | os.O_TRUNC")]
    + ["*socketpair(AF_UNIX, SOCK_NONBLOCK | SOCK_STREAM)"],
    "mappings": ["os.memfd_create('m')", "os.open('file{bit}', os.O_CREAT | os.O_RDWR)"],
}
# What is done with each kind of descriptor.
BYTES = ["os.write({fd}, {data})", "os.read({fd}, 2)", "os.read({fd}, 99)", "os.write({fd}, {data})"] * 2
USES = {
    "pipe": BYTES + ["status({fd})"],
    "tcp": BYTES + ["on({fd}, 'recv', 99, MSG_PEEK)"],
    "unix": BYTES + ["on({fd}, 'recv', 99, MSG_PEEK)", "on({fd}, 'shutdown', {access})"] + ["give({fd}, {plain})", "take({fd}, {free})"] * 2,
    "listener": ["put([{free}], accepted({fd}))"] * 4,
    "mailbox": ["on({fd}, 'recv', 99)"] * 4 + ["post({fd}, {data}, '{box}', {bit})"] * 4,
    "eventfd": ["os.eventfd_write({fd}, 1 + {bit})", "os.eventfd_read({fd})"] * 3,
    "eventpoll": ["c('epoll_ctl', {fd}, 1 + {bit} * {access}, {other}, struct.pack('=IQ', 1 + 4 * {bit}, {other}))", "look_into({fd})"] * 4,
    "file": BYTES + ["os.lseek({fd}, 0, {access})", "status({fd})", "os.pread({fd}, 99, 0)", "os.ftruncate({fd}, 4 * {bit})", "os.unlink('file{bit}')"]
    + ["fcntl.fcntl({fd}, fcntl.F_SETFL, os.O_APPEND * {bit})", "fcntl.flock({fd}, fcntl.LOCK_NB | [1, 2, 8][{access}])"]
    + ["lock({fd}, {locking}, {access}, 4 * {bit}, 4)"] * 3,
}
MAPPED_USES = ["map_shared({fd}, {bit})", "peek({bit})", "poke({bit}, 4 * {access}, {data}[:3])"] * 3
PROCESS_STEPS = [
    "bool(os.setsid())", "c('prctl', 36, 1)", "named(os.getppid())", "named(os.getpgid(pid({one}))), named(os.getsid(pid({one})))", "os.setpgid(0, 0)",
    "os.setpgid(pid({one}), pid({another}))", "os.setpgid(0, pid({one}))", "os.kill(pid({one}), {signal})", "os.kill(-pid({one}), {signal})",
    "os.kill(0, {signal})", "taken({signal})", "taken({signal})", "waited({one}, os.WEXITED)", "waited({one}, os.WSTOPPED)",
]
# Few names, so that each is used by many.
PATHS = ["a", "b", "c", "a/a", "b/a"]
TREE_STEPS = [
    "os.mkdir({one})", "os.mkdir({one})", "os.rmdir({one})", "append({one}, {data})", "append({one}, {data})", "os.unlink({one})", "os.symlink({another}, {one})",
    "os.link({one}, {another}, follow_symlinks=False)", "os.truncate({one}, {way})", "os.chmod({one}, 0o700 + {way})", "os.utime({one}, ({way}, {way}))",
    "os.setxattr({one}, 'user.a/{way}', {data})", "os.removexattr({one}, 'user.a/{way}')",
] + ["c('renameat2', -100, {one}, -100, {another}, {way})"] * 6


def steps_in_tree(dice, at):
    """Changes of names and what they lead to, and looks at some: a kernel keeps what it has seen."""
    def change():
        one, another = (path.encode() for path in dice.choices(PATHS, k=2))
        return dice.choice(TREE_STEPS).format(one=one, another=another, way=dice.randrange(3), data=b"%03d" % at)

    return [change() if dice.random() < 0.6 else f"[tried(described, path) for path in {dice.sample(PATHS, k=3)}]" for _ in range(3)]


def next_steps(walk, number, theme, makers, dice, at):
    """A step of a process, after a look at what it depends on."""
    has, pick, luck = eval(walk.take(number, "kinds()")), dice.choice, dice.random()
    free = dice.sample([slot for slot in SLOTS if slot not in has], k=min(2, len(SLOTS) - len(has))) + dice.sample(SLOTS, k=2)
    if luck < 0.15:
        return [f"move n{pick('123')}"]
    if theme == "tree" and luck > 0.25:
        return steps_in_tree(dice, at)
    if luck < (0.35 if theme == "processes" else 0.25):
        may_fork, may_end = len(walk.connections) < PROCESSES_MAX, len(walk.connections) > 1
        return [pick(["exec"] + [f"fork {len(walk.pids)}"] * 3 * may_fork + ["exit"] * may_end)]
    fd = pick(list(has) or [0])
    words = dict(fd=fd, other=pick(list(has) or [0]), free=free[0], bit=pick([0, 1]), access=pick([0, 1, 2]), data=b"%03d" % at * pick([1, 3]))
    # Sockets that wait in each other's messages end when the kernel collects them, which is whenever it likes.
    words.update(plain=pick([fd for fd, kind in has.items() if kind not in ("unix", "eventpoll")] or [99]), box=pick(["path", "abstract"]))
    words.update(one=pick(list(walk.pids)), another=pick(list(walk.pids)), signal=pick([signal.SIGUSR1.value, signal.SIGRTMIN.value]))
    words.update(locking=pick([fcntl.F_GETLK, fcntl.F_SETLK, fcntl.F_SETLK, fcntl.F_OFD_GETLK, fcntl.F_OFD_SETLK, fcntl.F_OFD_SETLK]))
    if theme == "processes":
        step = pick(PROCESS_STEPS).format(**words)
        return [step.replace("waited", "look_for_child")] * step.startswith("waited") + ["look_for_signals()"] * step.startswith("taken") + [step]
    if not has or luck < (0.5 if len(has) < 3 else 0.3):
        return [f"put({list(dict.fromkeys(free))[:2]}, {pick(makers).format(**words)})"]
    step = pick((MAPPED_USES if theme == "mappings" else USES[has[fd]]) + ["os.close({fd})", "os.dup2({fd}, {free})"])
    # What the manual lists as different is kept out: halves and ends of relayed connections, the offset after an append, and what
    # is shown as ready although another node has just taken it.
    if theme == "names" and "shutdown" in step:
        return []
    if theme == "names" and eval(walk.take(number, f"look_at({fd})"))[0] & select.POLLRDHUP:
        return [f"os.close({fd})"]
    if has[fd] == "file":
        return [step.format(**words)] + [f"past_append({fd})"] * ("write" in step)
    looked_at = sorted(has, key=lambda one: has[one] == "eventpoll") if has[fd] == "eventpoll" else [fd]
    return [f"look_at({one})" for one in looked_at] + [step.format(**words)]


def draw(theme, seed):
    dice = random.Random(seed)
    makers = dice.choices(MAKERS.get(theme, [None]), k=3)
    print(seed)
    with Walk(seed) as walk:
        for at in range(STEPS):
            number = dice.choice(list(walk.connections))
            for step in next_steps(walk, number, theme, makers, dice, at):
                answer = walk.take(number, step)
                assert answer != ENDED, step
                # Which of several faults is named is not looked at.
                if answer != "'EBADF'":
                    print(number, step, answer, sep="\t")
    print()


def follow(dunix, seed, *lines):
    with Walk(int(seed), dunix) as walk:
        for at, (number, step, wanted) in enumerate(line.split("\t") for line in lines):
            found, deadline = walk.take(int(number), step), time.monotonic() + WAIT
            while found != wanted and step.startswith("look_") and time.monotonic() < deadline:
                found = walk.take(int(number), step)
            if found != wanted:
                return print(seed, *lines[: at + 1], f"but here: {found}", sep="\n")
    print(seed, "alike")


# Orphans stay zombies: how soon process 1 reaps them is the host's own.
ctypes.CDLL(None).prctl(36, 1)
if sys.argv[1] == "draw":
    for seed in range(int(sys.argv[3]), int(sys.argv[3]) + int(sys.argv[4])):
        draw(sys.argv[2], seed)
else:
    for walk in sys.stdin.read().strip("\n").split("\n\n"):
        follow(sys.argv[2], *walk.split("\n"))
