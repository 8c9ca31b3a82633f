"""The theme of processes that share few descriptors, which block and may be standard streams: those get relays."""
import fcntl, os, select
from steps.linux import SLOTS
from walk import PROCESSES_MAX
from .several import USES
from .theme import Theme

FAMILY_SLOTS = [0, 1, *SLOTS[:3]]


class Family(Theme):
    """One at a time, the `waiter`, waits in a call while the others go on. Each step is taken before the next is drawn."""

    MAKERS_MAX = 2
    MAKERS = ["*os.pipe()"] * 4 + ["*socketpair()"] * 3 + ["*connection(server(AF_INET))"] * 2 + [
        "fifo(os.O_RDONLY), fifo(os.O_WRONLY)", "server(AF_INET)", "server(AF_UNIX)", "os.eventfd(0, 0)",
        "*(os.open('file', os.O_CREAT | os.O_RDWR) for _ in 'ab')",
    ]

    def __init__(self, walk, dice):
        super().__init__(walk, dice)
        self.waiter = None
        # By pipe: the process that wrote last, unless it has exited, and by which descriptor.
        self.writers = {}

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
        elif not (has := self.walk.ask(number, "kinds()")) or luck < 0.17:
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
        """Sends a descriptor to a mailbox outside the slots. Either may move while it is under way."""
        yield taker, f"put([19], mailbox('box{at}')), os.set_blocking(19, True)"
        yield giver, f"hand({fd}, 'box{at}')"
        meanwhile = [(giver, f"drop({fd})"), (self.dice.choice([giver, taker]), f"move n{self.dice.choice('123')}")]
        yield from self.dice.sample(meanwhile, k=self.dice.randrange(3))
        yield taker, f"take(19, {self.dice.choice(FAMILY_SLOTS)}), drop(19)"

    def use(self, number, fd, may_wait, at):
        pick, kind = self.dice.choice, self.walk.ask(number, f"kind_of({fd})")
        (events, due), flags = self.walk.ask(number, f"look_at({fd}), status({fd})[3]")
        if kind == "listener":
            return [f"put({self.dice.sample(FAMILY_SLOTS, k=2)}, *connection(socket(fileno=os.dup({fd}))))"]
        if kind == "eventfd":
            return [pick([f"os.eventfd_write({fd}, {at + 1})"] + [f"begin os.eventfd_read({fd})"] * may_wait)]
        if kind == "file":
            return self.use_file(fd, may_wait, at)
        # A relay may come with the 256th read.
        count, piece = pick([(5, 5), (5, 5), (9, 3), (5000, 5000), (300, 100)])
        if flags & os.O_WRONLY or flags & os.O_RDWR and pick([0, 1]):
            return self.write(number, fd, kind, events, due, f"pour({fd}, {at}, {count}, {piece})")
        if due:
            return [f"drink({fd}, {pick([due, min(count, due)])}, {1 if due < 400 and fd == 0 else 4000})"]
        if events & (select.POLLHUP | select.POLLRDHUP):
            return [f"drink({fd}, 1, 1)", f"drop({fd})"]
        return [pick([f"begin drink({fd}, 3, 3)", f"begin select.select([{fd}], [], [])"])] * may_wait

    def write(self, number, fd, kind, events, due, step):
        """The step that writes, or what is done in its place. `events`, `due`: what `look_at` says."""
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
        return [step]

    def use_file(self, fd, may_wait, at):
        pick, unlock = self.dice.choice, f"fcntl.flock({fd}, fcntl.LOCK_UN)"
        step = pick(USES["file"]).format(
            fd=fd, data=b"%03d" % at, bit=pick([0, 1]), access=pick([0, 1, 2]), locking=pick([fcntl.F_SETLK, fcntl.F_OFD_SETLK])
        )
        # Nobody knows when a wait begins, so its description must have no lock of flock(2), which it would give up then.
        if "flock" in step and self.waiter is not None:
            return [unlock]
        if "lock" in step and may_wait and pick([0, 1]):
            of_range = f"begin lock({fd}, fcntl.{pick(['F_SETLKW', 'F_OFD_SETLKW'])}, fcntl.F_WRLCK, 0, 8)"
            return pick([[of_range], [unlock, f"begin fcntl.flock({fd}, fcntl.LOCK_EX)"]])
        return [step] + [f"past_append({fd})"] * ("write" in step)
