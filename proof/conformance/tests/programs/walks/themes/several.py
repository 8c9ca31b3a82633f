"""Themes of a few processes that fork, execute, exit and move between calls that never wait.

What the manual lists as different is kept out: halves and ends of relayed connections, the offset after an append, and what is shown as
ready although another node has just taken it.
"""
import fcntl, select, signal
from steps.linux import SLOTS
from walk import PROCESSES_MAX
from .theme import BYTES, CLOSED, Theme, looks

# What is done with each kind of descriptor.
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


class Several(Theme):
    # A turn's luck, from 0 to 1, means a move below the first, else a fork, an exec or an exit below the second, else calls.
    MOVES, LIVES = 0.15, 0.25
    USES = USES

    def turn(self, number, at):
        has, luck = self.walk.ask(number, "kinds()"), self.dice.random()
        unused = [slot for slot in SLOTS if slot not in has]
        free = self.dice.sample(unused, k=min(2, len(unused))) + self.dice.sample(SLOTS, k=2)
        if luck < self.MOVES:
            return [f"move n{self.dice.choice('123')}"]
        if luck < self.LIVES:
            alive = len(self.walk.connections)
            forks = [f"fork {len(self.walk.pids)}"] * 3 * (alive < PROCESSES_MAX)
            return [self.dice.choice([f"exec {self.placement(number)}"] + forks + ["exit"] * (alive > 1))]
        if self.makers[0] and (not has or luck < (0.5 if len(has) < 3 else 0.3)):
            words = self.words(has, free, at)
            return [f"put({list(dict.fromkeys(free))[:2]}, {self.dice.choice(self.makers).format(**words)})"]
        return self.calls(number, has, free, at)

    def placement(self, number):
        return "local"

    def words(self, has, free, at):
        pick, fds, processes = self.dice.choice, list(has) or [0], list(self.walk.pids)
        return dict(
            fd=pick(fds), other=pick(fds), free=free[0], bit=pick([0, 1]), access=pick([0, 1, 2]), data=b"%03d" % at * pick([1, 3]),
            # Sockets that wait in each other's messages end when the kernel collects them, which is whenever it likes.
            plain=pick([fd for fd, kind in has.items() if kind not in ("unix", "eventpoll")] or [CLOSED]),
            box=pick(["path", "abstract"]),
            one=pick(processes), another=pick(processes), signal=pick([signal.SIGUSR1.value, signal.SIGRTMIN.value]),
            locking=pick([fcntl.F_GETLK, fcntl.F_SETLK, fcntl.F_SETLK, fcntl.F_OFD_GETLK, fcntl.F_OFD_SETLK, fcntl.F_OFD_SETLK]),
        )

    def calls(self, number, has, free, at):
        words = self.words(has, free, at)
        step = self.dice.choice(self.USES[has[words["fd"]]] + ["os.close({fd})", "os.dup2({fd}, {free})"])
        return self.guarded(number, has, words["fd"], step.format(**words))

    def guarded(self, number, has, fd, step):
        """A use of a descriptor, with the steps that keep known differences out."""
        if has[fd] in ("file", "memfd"):
            return [step] + [f"past_append({fd})"] * ("write" in step)
        return looks(has, fd) + [step]


class Streams(Several):
    """Pipes, a FIFO, pairs of sockets, eventfds and epoll sets."""

    MAKERS = [
        "*os.pipe2(os.O_NONBLOCK)", "os.open('pipe', os.O_NONBLOCK | {access})", "os.eventfd(0, os.O_NONBLOCK | {bit})", "c('epoll_create1', 0)",
        *(f"*socketpair(AF_UNIX, SOCK_NONBLOCK | SOCK_{kind})" for kind in ("STREAM", "DGRAM", "SEQPACKET")),
    ]


class Names(Several):
    """Sockets that find each other by ports, paths and abstract names."""

    MAKERS = [
        *(f"(listener if {{bit}} else client)('{name}')" for name in ("port0", "path", "abstract")),
        *(f"mailbox('{name}{{bit}}')" for name in ("port", "path", "abstract")),
    ]

    def guarded(self, number, has, fd, step):
        if "shutdown" in step:
            return []
        if self.walk.ask(number, f"look_at({fd})")[0] & select.POLLRDHUP:
            return [f"os.close({fd})"]
        return super().guarded(number, has, fd, step)


class Files(Several):
    """Offsets and locks of two files, and sockets to send them by."""

    FLAGS = "{access}", "os.O_RDWR", "os.O_WRONLY | os.O_APPEND", "os.O_RDWR | os.O_TRUNC"
    MAKERS = [f"os.open('file{{bit}}', os.O_CREAT | {flags})" for flags in FLAGS] + ["*socketpair(AF_UNIX, SOCK_NONBLOCK | SOCK_STREAM)"]


class Mappings(Several):
    """Memory that is shared."""

    MAKERS = ["os.memfd_create('m')", "os.open('file{bit}', os.O_CREAT | os.O_RDWR)"]
    USES = dict.fromkeys(["file", "memfd"], ["map_shared({fd}, {bit})", "peek({bit})", "poke({bit}, 4 * {access}, {data}[:3])"] * 3)


class Processes(Several):
    """Groups, sessions, signals and children."""

    LIVES = 0.35
    STEPS = [
        "bool(os.setsid())", "c('prctl', PR_SET_CHILD_SUBREAPER, 1)",
        "named(os.getppid())", "named(os.getpgid(pid({one}))), named(os.getsid(pid({one})))", "os.setpgid(0, 0)",
        "os.setpgid(pid({one}), pid({another}))", "os.setpgid(0, pid({one}))", "os.kill(pid({one}), {signal})", "os.kill(-pid({one}), {signal})",
        "os.kill(0, {signal})", "taken({signal})", "taken({signal})", "waited({one}, os.WEXITED)", "waited({one}, os.WSTOPPED)",
    ]

    def placement(self, number):
        # A signal that waits loses its sender with an exec at another node, as the manual says.
        return "local" if signal.SIGUSR1 in self.walk.ask(number, "look_for_signals()") else "spread"

    def calls(self, number, has, free, at):
        words = self.words(has, free, at)
        step = self.dice.choice(self.STEPS).format(**words)
        if step.startswith("waited"):
            return [step.replace("waited", "look_for_child"), step]
        return ["look_for_signals()", step] if step.startswith("taken") else [step]


class Tree(Several):
    """Changes of names and what they lead to, and looks at some: a kernel keeps what it has seen."""

    # Few names, so that each is used by many.
    PATHS = ["a", "b", "c", "a/a", "b/a"]
    STEPS = [
        "os.mkdir({one})", "os.mkdir({one})", "os.rmdir({one})", "append({one}, {data})", "append({one}, {data})",
        "os.unlink({one})", "os.symlink({another}, {one})",
        "os.link({one}, {another}, follow_symlinks=False)", "os.truncate({one}, {way})", "os.chmod({one}, 0o700 + {way})", "os.utime({one}, ({way}, {way}))",
        "os.setxattr({one}, 'user.a/{way}', {data})", "os.removexattr({one}, 'user.a/{way}')",
    ] + ["c('renameat2', AT_FDCWD, {one}, AT_FDCWD, {another}, {way})"] * 6

    def calls(self, number, has, free, at):
        return [self.change(at) if self.dice.random() < 0.6 else self.describe() for _ in range(3)]

    def change(self, at):
        one, another = (path.encode() for path in self.dice.choices(self.PATHS, k=2))
        return self.dice.choice(self.STEPS).format(one=one, another=another, way=self.dice.randrange(3), data=b"%03d" % at)

    def describe(self):
        return f"[tried(described, path) for path in {self.dice.sample(self.PATHS, k=3)}]"
