"""Random walks: a few processes make calls in turn, fork, execute and move. The fabric has to answer each step as the host did.

    guide.py draw THEME FIRST COUNT    prints walks of so many seeds, with the answers
    guide.py follow DUNIX < WALKS      takes their steps, and prints those that lead to another answer, and walks whose moves are all refused

A walk is its seed on a line, and a line for each step: the process, the step and the answer, with tabs between. Lines may be taken out by
hand to find those that matter. After `begin CALL` others go on; `finish` has its answer.
"""
import ctypes, fcntl, os, random, re, select, signal, socket, subprocess, sys, tempfile, time

STEPS, PROCESSES_MAX, SLOTS = 70, 4, range(20, 28)
# How long anything is waited for that has to come.
WAIT = 10
ENDED, SILENT = "it has ended", "nothing happens"
WALKER = os.path.abspath(os.path.join(os.path.dirname(__file__), "walker.py"))


class Walk:
    """The processes of one walk, in a folder of their own. Without the command `dunix` none moves."""

    def __init__(self, seed, dunix=None):
        # Above those that the kernel chooses.
        port = 61000 + seed % 2000 * 2
        self.dunix, self.folder, self.connections, self.pids = dunix, tempfile.TemporaryDirectory(dir="."), {}, {}
        self.moves, self.listener = [], socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.listener.bind(f"\0guide{os.getpid()}"), self.listener.listen(), self.listener.settimeout(WAIT), os.mkfifo(f"{self.folder.name}/pipe")
        command = [sys.executable, "-IS", WALKER, str(port), str(os.getpid())]
        self.first = subprocess.Popen(command, cwd=self.folder.name, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, start_new_session=True)
        self.meet(0)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for number in list(self.connections):
            assert not self.end(number, signal.SIGKILL), "a process does not end"
        self.first.wait(), self.listener.close(), self.folder.cleanup()

    def meet(self, number):
        connection = self.listener.accept()[0]
        connection.settimeout(WAIT)
        self.connections[number], self.pids[number] = connection, int(connection.recv(99))
        with open(f"{self.folder.name}/pid{number}", "w") as file:
            file.write(str(self.pids[number]))

    def end(self, number, by=0):
        ended = os.pidfd_open(self.pids[number])
        os.kill(self.pids[number], by), self.connections.pop(number).close()
        has_ended = select.select([ended], [], [], WAIT)[0]
        os.close(ended)
        return "" if has_ended else SILENT

    def waits(self, number):
        """Whether a step that has begun can end only by another one. For the host, where a call has woken others when it returns."""
        deadline = time.monotonic() + WAIT
        while open(f"/proc/{self.pids[number]}/stat").read().rpartition(") ")[2][0] != "S":
            assert time.monotonic() < deadline, "a process does not come to rest"
            os.sched_yield()
        return not select.select([self.connections[number]], [], [], 0)[0]

    def answer(self, number):
        try:
            return self.connections[number].recv(9999).decode() or ENDED
        except TimeoutError:
            return SILENT

    def take(self, number, step):
        """The answer to a step."""
        match step.split():
            case ["move", node, *how] if self.dunix:
                with open(f"/proc/{self.pids[number]}/status") as status:
                    here = status.read().split("Node:")[1].split()[0]
                if node == "on":
                    node = f"n{int(here[1:]) % 3 + 1}"
                move = subprocess.run([self.dunix, "move", *how, str(self.pids[number]), node], capture_output=True, text=True)
                if node != here:
                    self.moves.append(move)
                # It may stay for what it has, not for a call that has failed.
                return move.stderr.strip() if "errno" in move.stderr else ""
            case ["move", *_]:
                pass
            case ["exit"]:
                return self.end(number)
            case ["kill"]:
                return self.end(number, signal.SIGKILL)
            case ["begin", *call]:
                self.connections[number].send(" ".join(call).encode())
            case ["finish"]:
                return self.answer(number)
            case ["exec", _]:
                self.connections[number].send(step.encode()), self.meet(number)
            case ["fork", child]:
                self.connections[number].send(b"fork"), self.meet(int(child))
            case _:
                self.connections[number].send(step.encode())
                return self.answer(number)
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
        # A signal that waits loses its sender with an exec at another node, as the manual says.
        may_leave = theme == "processes" and signal.SIGUSR1 not in eval(walk.take(number, "look_for_signals()"))
        return [pick(["exec spread" if may_leave else "exec local"] + [f"fork {len(walk.pids)}"] * 3 * may_fork + ["exit"] * may_end)]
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
    if has[fd] in ("file", "memfd"):
        return [step.format(**words)] + [f"past_append({fd})"] * ("write" in step)
    looked_at = sorted(has, key=lambda one: has[one] == "eventpoll") if has[fd] == "eventpoll" else [fd]
    return [f"look_at({one})" for one in looked_at] + [step.format(**words)]


# Walks of one process, through all that a move has to make again. Of `<a;b>` one is drawn.
MEMORY_STEPS = [
    "call('mmap', {pages}, <3;3;3;1;0>, 0x30 | <1;2;2> | <0;0;0x2000;0x4000>, -1)",
    # No private mapping of a memfd, which a move makes plain memory, and none beyond its end.
    "call('mmap', {pages}, <3;3;1;0>, <0x11, 20;0x12, 20;0x11, 21;0x12, 21;0x11, 22;0x11, 23>, <0;1;4> * PAGE)",
    "call('mprotect', {pages}, <0;1;3;3>)", "call('madvise', {pages}, <0;1;2;4;4;4;10;11;14;15;16;17;18;19;20>)",
    "[tried(store, at, {data}) for at in range(<0;1;2>, PAGES, 3)].count(None)",
] * 3 + [
    "call('munmap', {pages})", "call('mlock', {pages}, <0;1>)", "call('munlock', {pages})", "call('msync', {pages}, 4)", "load({page})", "grow_heap(<16;8192>, {data})",
    # One page: what was parted during a move does not join again.
    "call('mremap', page({page}), PAGE, PAGE, 3, page(<0;3;5;8;11>))", "call('mremap', page({page}), <0, PAGE, 3;PAGE, PAGE, 7>, page(<0;3;5;8;11>))",
    # What may be spread is not sealed against writing.
    "call('fallocate', 22, 3, {page} * PAGE, PAGE)", "fcntl.fcntl(22, fcntl.F_ADD_SEALS, <1;2;4>)",
    "os.pwrite(<20;22;23>, {data}, {page} * PAGE)", "os.lseek(<20;22;23>, 1, 1)", "os.close(<21;23>)",
]
OBJECTS = [
    "*os.pipe2(os.O_NONBLOCK | <0;0;os.O_DIRECT>)", "os.eventfd(<0;3>, os.O_NONBLOCK | <0;1>)", "c('epoll_create1', 0)", "c('epoll_create1', 0)",
    "call('timerfd_create', <0;1;7>, os.O_NONBLOCK)", "call('signalfd', -1, [1 << 9], 8, os.O_NONBLOCK)", "os.memfd_create('m', <0;2>)", "os.open('folder', <0;os.O_DIRECTORY>)",
    "os.open('file', os.O_CREAT | <0;1;2> | <0;os.O_SYNC;os.O_NOFOLLOW>, 0o600)",
] + ["*socketpair(AF_UNIX, SOCK_NONBLOCK | SOCK_<STREAM;STREAM;DGRAM;SEQPACKET>)"] * 3
ANY_USES = [
    "os.close({fd})", "os.dup2({fd}, {free}, <True;False>)", "fcntl.fcntl({fd}, fcntl.F_SETFD, <0;1>)",
    # `O_DIRECT` stays: without it a move forgets that the last bytes are a packet.
    "fcntl.fcntl({fd}, fcntl.F_SETFL, fcntl.fcntl({fd}, fcntl.F_GETFL) ^ os.O_APPEND | os.O_NONBLOCK)",
]
# Not of files and folders, of which a move forgets it.
OWN = "fcntl.fcntl({fd}, fcntl.<F_SETSIG, 23;F_SETOWN, os.getpid()>)"
FILE_USES = ["os.write({fd}, {data}), past_append({fd})", "os.read({fd}, <2;99>)"] * 2 + ["os.lseek({fd}, <0;5>, <0;1;2>)", "os.ftruncate({fd}, <0;4>)", "fcntl.flock({fd}, fcntl.LOCK_NB | <1;2;8>)", "lock({fd}, fcntl.F_<;OFD_>SETLK, <0;1;2>, <0;4>, <0;4>)"]
OBJECT_USES = {
    "pipe": BYTES + [OWN, "fcntl.fcntl({fd}, fcntl.F_SETPIPE_SZ, PAGE * <2;32>)"],
    "unix": BYTES + [OWN, "on({fd}, 'recv', <2;99>, MSG_<PEEK;OOB>)", "on({fd}, 'send', <b'';{data}>, <0;MSG_OOB>)", "on({fd}, 'shutdown', <0;1;2>)", "give({fd}, {plain})", "take({fd}, {free})"]
    + ["set_option({fd}, <7;8;9;10;12;16;18;29;34;35;42;63;64;76;83>, <0;1;1>)"] * 3,
    "eventfd": ["os.eventfd_write({fd}, <1;2;2**63>)", "os.eventfd_read({fd})"] * 2,
    # Long ago or in a long time.
    "timerfd": ["call('timerfd_settime', {fd}, <0;1>, [<0;2**32>, 0, <0;2**32>, 0])", "call('timerfd_settime', {fd}, <1;3>, [<0;2**32>, 0, 0, 1]), select.select([{fd}], [], [])", "os.read({fd}, 8)"] * 2,
    "signalfd": ["call('signalfd', {fd}, [<0;2**9;2**33>], 8)", "os.kill(os.getpid(), <10;34>)", "os.read({fd}, 128)[:12]"] * 2,
    # No edges: a move has them reported once more.
    "eventpoll": ["c('epoll_ctl', {fd}, <1;1;1;2;3>, {other}, struct.pack('=IQ', <1;4;5;0x2001> | <0;2**30>, {other}))"] * 8 + ["[*look_into({fd})]"] * 5,
    "file": FILE_USES,
    "memfd": FILE_USES + ["fcntl.fcntl({fd}, fcntl.F_ADD_SEALS, <1;2;4;8>)"],
    "folder": ["call('getdents', {fd}, bytes(24), 24)"] * 3 + ["os.lseek({fd}, 0, 0)"],
}
# With `SO_PASSCRED` the kernel names it.
OBJECT_USES["mailbox"] = OBJECT_USES["unix"]
# These are blocked all the time.
QUEUED = "<1;10;13;17;18;20;23;34;34;64>"
SETTING_STEPS = [
    "call('sigaction', <1;4;7;10;11;13;17;18;20;23;31;34;64>, [<0;1;4096>, 0x4000000 | <0;1;2;4;2**27;2**28;2**30;2**31>, 8192, <0;5;-1>], 0, 8)",
    f"call(<'sigqueueinfo';'tgsigqueueinfo', os.getpid()>, os.getpid(), {QUEUED}, [0, <-1;-1;-4>, os.getpid(), {{page}}] + [0] * 12)",
    f"<os.kill(os.getpid(), ;signal.raise_signal(>{QUEUED})", "ask('3i12xi', 'sigtimedwait', [<-1;2**33;2**9>], ..., [0, 0], 8)", f"taken({QUEUED})",
    "call('prctl', <4;8;36;38;41;67>, <0;1>)",
] * 2 + [
    "call('sigprocmask', <0;1>, [2 ** <1;3;6;10;15;30;40>], 0, 8)", "call('sigaltstack', [page({page}), <0;2;2**31>, 65536])", "call('prctl', <1, 0;1, 23;15, {data};15, b'';29, 0;29, 777;33, 1, 1;33, 0;41, 1, 2>)",
    "os.umask({page})", "call('personality', <0;0x40000;0x20000;8;0x4000000>)", "os.sched_setscheduler(0, <0;3>, os.sched_param(0))", "signal.setitimer(<0;1;2>, <0;9999>, <0;7777>)[1]",
]
# By theme: the first step, the others, and what is surveyed.
ALONE = {
    "memory": (
        "put(SLOTS, os.open('file', os.O_CREAT | 2, 0o600), os.open('file', 0), os.memfd_create('m', 2), os.memfd_create('n')), [os.ftruncate(fd, PAGES * PAGE) for fd in (20, 22, 23)]",
        MEMORY_STEPS, ["mappings", "contents", "descriptors"],
    ),
    "objects": ("os.mkdir('folder', 0o700), os.mkdir('folder/a')", None, ["descriptors"]),
    "settings": (f"disinherit({QUEUED[1:-1].replace(';', ',')})", SETTING_STEPS, ["settings"]),
}


def steps_alone(walk, theme, makers, dice, at):
    """A step after a look at what it depends on, or a move on to the next node."""
    first, steps, surveyed = ALONE[theme]
    if at == 0:
        return [first]
    if at == STEPS - 1 or dice.random() < 0.05:
        # Not always: other calls are to be the first after a move, too.
        surveys = [f"survey({what})" for what in surveyed if at == STEPS - 1 or dice.random() < 0.6]
        return ["move on" + dice.choice(["", "", " --safe"])] + surveys
    has, pick, page, looks = eval(walk.take(0, "kinds()")), dice.choice, dice.randrange(9), []
    # An epoll set has another error for files of the tree.
    fd, other = pick(list(has) or [0]), pick([fd for fd in has if has[fd] not in ("file", "memfd", "folder")] or [99])
    free = [slot for slot in SLOTS if slot not in has]
    if not steps and len(free) > 1 and dice.random() * len(has) ** 2 < 3:
        steps = [f"put({free[:2]}, {maker})" for maker in makers]
    elif not steps:
        steps, looks = OBJECT_USES[has[fd]] + ANY_USES, sorted(has, key=lambda one: has[one] == "eventpoll") if has[fd] == "eventpoll" else [fd] * (has[fd] != "folder")
    step = re.sub("<([^<>]*)>", lambda found: pick(found[1].split(";")), pick(steps))
    words = dict(fd=fd, other=other, free=pick(free or SLOTS), plain=pick([fd for fd in has if has[fd] in ("pipe", "file", "eventfd", "memfd", "timerfd")] or [99]))
    return [f"look_at({one})" for one in looks] + [step.format(**words, page=page, pages=f"page({page}), {pick([1, 2, 4])} * PAGE", data=b"%03d" % at)]


FAMILY_SLOTS = [0, 1, *SLOTS[:3]]
FAMILY_MAKERS = ["*os.pipe()"] * 4 + ["*socketpair()"] * 3 + ["*connection(server(AF_INET))"] * 2 + [
    "fifo(os.O_RDONLY), fifo(os.O_WRONLY)", "server(AF_INET)", "server(AF_UNIX)", "os.eventfd(0, 0)", "*(os.open('file', os.O_CREAT | os.O_RDWR) for _ in 'ab')",
]


class Family:
    """Steps of processes that share few descriptors, which block and may be standard streams. One at a time waits in a call while the others go on."""

    def __init__(self, walk, dice):
        self.walk, self.dice, self.makers, self.waiter = walk, dice, dice.choices(FAMILY_MAKERS, k=2), None
        # By pipe: the process that wrote last, unless it has exited, and by which descriptor.
        self.writers = {}

    def ask(self, number, question):
        return eval(self.walk.take(number, question))

    def steps(self, number, at):
        for who, step in self.turn(number, at):
            yield who, step
            if step == "exit":
                self.writers = {pipe: last for pipe, last in self.writers.items() if last[0] != who}
            if step.startswith("begin"):
                self.waiter = who
            if self.waiter is not None and not self.walk.waits(self.waiter):
                yield self.waiter, "finish"
                self.waiter = None

    def turn(self, number, at):
        pick, luck = self.dice.choice, self.dice.random()
        others = [other for other in self.walk.connections if other not in (number, self.waiter)]
        if luck < 0.14:
            yield number, f"move n{pick('123')}" + pick(["", "", " --with-children"])
        elif number == self.waiter:
            if luck < 0.2:
                self.waiter = None
                yield number, "kill"
        elif not (has := self.ask(number, "kinds()")) or luck < 0.17:
            yield number, f"put({self.dice.sample(FAMILY_SLOTS, k=2)}, {pick(self.makers)})"
        elif luck < (0.23 if others else 0.5) and len(self.walk.connections) < PROCESSES_MAX:
            yield from self.spawn(number, has)
        elif luck < 0.26 and others:
            yield number, pick(["exit", "kill"])
        elif luck < 0.3:
            yield number, "exec spread"
        elif luck < 0.37 and others:
            yield from self.hand(number, pick(list(has)), pick(others), at)
        elif luck < 0.42:
            yield number, pick(["drop({})", "os.dup2({}, {})"]).format(pick(list(has)), pick(FAMILY_SLOTS))
        else:
            for fd in self.dice.sample(list(has), k=len(has)):
                if number != self.waiter:
                    yield from ((number, step) for step in self.use(number, fd, bool(others) and self.waiter is None, at))

    def spawn(self, parent, has):
        """As a shell does it: each descriptor is left to one or to both, and the parent closes before the exec or after it."""
        child = len(self.walk.pids)
        closers = {fd: self.dice.choice([parent, child] * 2 + [None]) for fd in has}
        first, second = ((who, f"drop(*{[fd for fd in has if closers[fd] == who]})") for who in (child, parent))
        leave = child, self.dice.choice(["exec spread", f"move n{self.dice.choice('123')}"])
        return [(parent, f"fork {child}"), first, *self.dice.sample([second, leave], k=2)]

    def hand(self, giver, fd, taker, at):
        yield taker, f"put([19], mailbox('box{at}')), os.set_blocking(19, True)"
        yield giver, f"hand({fd}, 'box{at}')"
        meanwhile = [(giver, f"drop({fd})"), (self.dice.choice([giver, taker]), f"move n{self.dice.choice('123')}")]
        yield from self.dice.sample(meanwhile, k=self.dice.randrange(3))
        yield taker, f"take(19, {self.dice.choice(FAMILY_SLOTS)}), drop(19)"

    def use(self, number, fd, may_wait, at):
        pick, kind = self.dice.choice, self.ask(number, f"kind_of({fd})")
        (events, due), flags = self.ask(number, f"look_at({fd}), status({fd})[3]")
        if kind == "listener":
            return [f"put({self.dice.sample(FAMILY_SLOTS, k=2)}, *connection(socket(fileno=os.dup({fd}))))"]
        if kind == "eventfd":
            return [pick([f"os.eventfd_write({fd}, {at + 1})"] + [f"begin os.eventfd_read({fd})"] * may_wait)]
        if kind == "file":
            step = pick(USES["file"]).format(fd=fd, data=b"%03d" % at, bit=pick([0, 1]), access=pick([0, 1, 2]), locking=pick([fcntl.F_SETLK, fcntl.F_OFD_SETLK]))
            # Nobody knows when a wait begins, so its description must have no lock of flock(2), which it would give up then.
            if "flock" in step and self.waiter is not None:
                return [f"fcntl.flock({fd}, 8)"]
            if "lock" in step and may_wait and pick([0, 1]):
                return pick([[f"begin lock({fd}, {pick([fcntl.F_SETLKW, fcntl.F_OFD_SETLKW])}, 1, 0, 8)"], [f"fcntl.flock({fd}, 8)", f"begin fcntl.flock({fd}, 2)"]])
            return [step] + [f"past_append({fd})"] * ("write" in step)
        # A relay may come with the 256th read.
        count, piece = pick([(5, 5), (5, 5), (9, 3), (5000, 5000), (300, 100)])
        if flags & os.O_WRONLY or flags & os.O_RDWR and pick([0, 1]):
            # Which of the two errors a relayed connection gives is listed as different.
            if events & (select.POLLERR | select.POLLHUP):
                return [f"look_for_end({fd})", f"tried(os.write, {fd}, b'x') in ('EPIPE', 'ECONNRESET')", f"drop({fd})"]
            if kind != "pipe" and self.dice.random() < 0.1:
                return [f"on({fd}, 'shutdown', SHUT_WR)"]
            # So is a write to a closed connection of TCP, and how much fits.
            if kind == "tcp" and events & select.POLLRDHUP or not events & select.POLLOUT or due > 15000:
                return []
            # And that bytes arrive after write(2) has returned: another writer of a pipe may overtake them.
            if (pipe := os.readlink(f"/proc/{self.walk.pids[number]}/fd/{fd}")).startswith("pipe:"):
                if due and self.writers.get(pipe, (number, fd)) != (number, fd):
                    return []
                self.writers[pipe] = number, fd
            return [f"pour({fd}, {at}, {count}, {piece})"]
        if due:
            return [f"drink({fd}, {pick([due, min(count, due)])}, {1 if due < 400 and fd == 0 else 4000})"]
        if events & (select.POLLHUP | select.POLLRDHUP):
            return [f"drink({fd}, 1, 1)", f"drop({fd})"]
        return [pick([f"begin drink({fd}, 3, 3)", f"begin select.select([{fd}], [], [])"])] * may_wait


def draw(theme, seed):
    dice = random.Random(seed)
    makers = dice.choices(MAKERS.get(theme, OBJECTS), k=3)
    print(seed)
    with Walk(seed) as walk:
        family = theme == "family" and Family(walk, dice)
        for at in range(STEPS):
            one = dice.choice(list(walk.connections))
            if family:
                steps = family.steps(one, at)
            else:
                steps = [(one, step) for step in (steps_alone(walk, theme, makers, dice, at) if theme in ALONE else next_steps(walk, one, theme, makers, dice, at))]
            for number, step in steps:
                answer = walk.take(number, step)
                assert answer not in (ENDED, SILENT), step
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
    if walk.moves and all(move.returncode for move in walk.moves):
        return print(seed, "has never moved:", *(move.stderr.strip() for move in walk.moves), sep="\n")
    print(seed, "alike")


# Orphans stay zombies: how soon process 1 reaps them is the host's own.
ctypes.CDLL(None).prctl(36, 1)
if sys.argv[1] == "draw":
    for seed in range(int(sys.argv[3]), int(sys.argv[3]) + int(sys.argv[4])):
        draw(sys.argv[2], seed)
else:
    for walk in sys.stdin.read().strip("\n").split("\n\n"):
        follow(sys.argv[2], *walk.split("\n"))
