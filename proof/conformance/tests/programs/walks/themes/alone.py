"""Themes of one process, through all that a move has to make again. Of `<a;b>` in a step one is drawn."""
import re
from steps.linux import SLOTS
from steps.processes import ACTED
from walk import TURNS
from .theme import BYTES, CLOSED, Theme, looks


def one_of(values):
    return f"<{';'.join(map(str, values))}>"


class Alone(Theme):
    """Takes the step `FIRST`, then some of `STEPS`. It moves now and then and at the end, and reads back what is `SURVEYED`."""

    def turn(self, number, at):
        pick, is_last = self.dice.choice, at == TURNS - 1
        if at == 0:
            return [self.FIRST]
        if is_last or self.dice.random() < 0.05:
            # Not always: other calls are to be the first after a move, too.
            surveys = [f"survey({what})" for what in self.SURVEYED if is_last or self.dice.random() < 0.6]
            return ["move on" + pick(["", "", " --safe"])] + surveys
        has, page = self.walk.ask(number, "kinds()"), self.dice.randrange(9)
        fd, free = pick(list(has) or [0]), [slot for slot in SLOTS if slot not in has]
        # An epoll set has another error for files of the tree.
        other = pick([one for one in has if has[one] not in ("file", "memfd", "folder")] or [CLOSED])
        before, steps = self.choices(has, fd, free)
        step = re.sub("<([^<>]*)>", lambda found: pick(found[1].split(";")), pick(steps))
        words = dict(
            fd=fd, other=other, free=pick(free or SLOTS), data=b"%03d" % at,
            plain=pick([one for one in has if has[one] in ("pipe", "file", "eventfd", "memfd", "timerfd")] or [CLOSED]),
            page=page, pages=f"page({page}), {pick([1, 2, 4])} * PAGE",
        )
        return before + [step.format(**words)]

    def choices(self, has, fd, free):
        """The looks that come first, and the steps of which one is drawn."""
        return [], self.STEPS


class Memory(Alone):
    """Mappings of a file (descriptor 20; 21 only reads), of two memfds (22, which takes seals, and 23), and of nothing."""

    SURVEYED = "mappings", "contents", "descriptors"
    FIRST = (
        "put(SLOTS, os.open('file', os.O_CREAT | os.O_RDWR, 0o600), os.open('file', os.O_RDONLY), "
        "os.memfd_create('m', os.MFD_ALLOW_SEALING), os.memfd_create('n')), [os.ftruncate(fd, PAGES * PAGE) for fd in (20, 22, 23)]"
    )
    STEPS = [
        "call('mmap', {pages}, <RW;RW;RW;R;NONE>, MAP_FIXED | MAP_ANONYMOUS | MAP_<SHARED;PRIVATE;PRIVATE> | <0;0;MAP_LOCKED;MAP_NORESERVE>, -1)",
        # No private mapping of a memfd, which a move makes plain memory, and none beyond its end.
        "call('mmap', {pages}, <RW;RW;R;NONE>, MAP_FIXED | MAP_<SHARED, 20;PRIVATE, 20;SHARED, 21;PRIVATE, 21;SHARED, 22;SHARED, 23>, <0;1;4> * PAGE)",
        "call('mprotect', {pages}, <NONE;R;RW;RW>)",
        "call('madvise', {pages}, MADV_<NORMAL;RANDOM;SEQUENTIAL;DONTNEED;DONTNEED;DONTNEED;DONTFORK;DOFORK;"
        "HUGEPAGE;NOHUGEPAGE;DONTDUMP;DODUMP;WIPEONFORK;KEEPONFORK;COLD>)",
        "[tried(store, at, {data}) for at in range(<0;1;2>, PAGES, 3)].count(None)",
    ] * 3 + [
        "call('munmap', {pages})", "call('mlock', {pages}, <0;MLOCK_ONFAULT>)", "call('munlock', {pages})", "call('msync', {pages}, MS_SYNC)",
        "load({page})", "grow_heap(<16;8192>, {data})",
        # One page: what was parted during a move does not join again.
        "call('mremap', page({page}), PAGE, PAGE, REMAP_FIXED, page(<0;3;5;8;11>))",
        "call('mremap', page({page}), <0, PAGE, REMAP_FIXED;PAGE, PAGE, REMAP_DONTUNMAP>, page(<0;3;5;8;11>))",
        "call('fallocate', 22, PUNCH_HOLE, {page} * PAGE, PAGE)",
        # What may be spread is not sealed against writing.
        "fcntl.fcntl(22, fcntl.F_ADD_SEALS, fcntl.F_SEAL_<SEAL;SHRINK;GROW>)",
        "os.pwrite(<20;22;23>, {data}, {page} * PAGE)", "os.lseek(<20;22;23>, 1, os.SEEK_CUR)", "os.close(<21;23>)",
    ]


class Objects(Alone):
    """What descriptors stand for, with what is queued in it and set of it."""

    SURVEYED = ("descriptors",)
    FIRST = "os.mkdir('folder', 0o700), os.mkdir('folder/a')"
    MAKERS = [
        "*os.pipe2(os.O_NONBLOCK | <0;0;os.O_DIRECT>)",
        "os.eventfd(<0;3>, os.O_NONBLOCK | <0;os.EFD_SEMAPHORE>)",
        *["c('epoll_create1', 0)"] * 2,
        "call('timerfd_create', CLOCK_<REALTIME;MONOTONIC;BOOTTIME>, os.O_NONBLOCK)",
        "call('signalfd', -1, [2**9], 8, os.O_NONBLOCK)",
        "os.memfd_create('m', <0;os.MFD_ALLOW_SEALING>)",
        "os.open('folder', <0;os.O_DIRECTORY>)",
        "os.open('file', os.O_CREAT | os.O_<RDONLY;WRONLY;RDWR> | <0;os.O_SYNC;os.O_NOFOLLOW>, 0o600)",
        *["*socketpair(AF_UNIX, SOCK_NONBLOCK | SOCK_<STREAM;STREAM;DGRAM;SEQPACKET>)"] * 3,
    ]
    ANY_USES = [
        "os.close({fd})", "os.dup2({fd}, {free}, <True;False>)", "fcntl.fcntl({fd}, fcntl.F_SETFD, <0;1>)",
        # `O_DIRECT` stays: without it a move forgets that the last bytes are a packet.
        "fcntl.fcntl({fd}, fcntl.F_SETFL, fcntl.fcntl({fd}, fcntl.F_GETFL) ^ os.O_APPEND | os.O_NONBLOCK)",
    ]
    # Not of files and folders, of which a move forgets it.
    OWN = "fcntl.fcntl({fd}, fcntl.<F_SETSIG, signal.SIGURG;F_SETOWN, os.getpid()>)"
    FILE_USES = ["os.write({fd}, {data}), past_append({fd})", "os.read({fd}, <2;99>)"] * 2 + [
        "os.lseek({fd}, <0;5>, os.SEEK_<SET;CUR;END>)", "os.ftruncate({fd}, <0;4>)",
        "fcntl.flock({fd}, fcntl.LOCK_NB | fcntl.LOCK_<SH;EX;UN>)", "lock({fd}, fcntl.F_<;OFD_>SETLK, fcntl.F_<RD;WR;UN>LCK, <0;4>, <0;4>)",
    ]
    SOCKET_USES = BYTES + [
        OWN, "on({fd}, 'recv', <2;99>, MSG_<PEEK;OOB>)", "on({fd}, 'send', <b'';{data}>, <0;MSG_OOB>)",
        "on({fd}, 'shutdown', SHUT_<RD;WR;RDWR>)", "give({fd}, {plain})", "take({fd}, {free})",
    ] + [
        "set_option({fd}, SO_<SNDBUF;RCVBUF;KEEPALIVE;OOBINLINE;PRIORITY;PASSCRED;RCVLOWAT;TIMESTAMP;PASSSEC;TIMESTAMPNS;PEEK_OFF;"
        "TIMESTAMP_NEW;TIMESTAMPNS_NEW;PASSPIDFD;PASSRIGHTS>, <0;1;1>)"
    ] * 3
    USES = {
        "pipe": BYTES + [OWN, "fcntl.fcntl({fd}, fcntl.F_SETPIPE_SZ, PAGE * <2;32>)"],
        "unix": SOCKET_USES,
        # With `SO_PASSCRED` the kernel names one of a pair.
        "mailbox": SOCKET_USES,
        "eventfd": ["os.eventfd_write({fd}, <1;2;2**63>)", "os.eventfd_read({fd})"] * 2,
        # In a long time, or long ago.
        "timerfd": [
            "call('timerfd_settime', {fd}, <0;TFD_ABSTIME>, [<0;2**32>, 0, <0;2**32>, 0])",
            "call('timerfd_settime', {fd}, TFD_ABSTIME | <0;TFD_CANCEL_ON_SET>, [<0;2**32>, 0, 0, 1]), select.select([{fd}], [], [])",
            "os.read({fd}, 8)",
        ] * 2,
        # The masks are those of the two signals.
        "signalfd": ["call('signalfd', {fd}, [<0;2**9;2**33>], 8)", "os.kill(os.getpid(), signal.SIG<USR1;RTMIN>)", "os.read({fd}, 128)[:12]"] * 2,
        # No edges: a move has them reported once more.
        "eventpoll": [
            "c('epoll_ctl', {fd}, EPOLL_CTL_<ADD;ADD;ADD;DEL;MOD>, {other}, "
            "struct.pack('=IQ', <EPOLLIN;EPOLLOUT;EPOLLIN | EPOLLOUT;EPOLLIN | EPOLLRDHUP> | <0;EPOLLONESHOT>, {other}))"
        ] * 8 + ["[*look_into({fd})]"] * 5,
        "file": FILE_USES,
        "memfd": FILE_USES + ["fcntl.fcntl({fd}, fcntl.F_ADD_SEALS, fcntl.F_SEAL_<SEAL;SHRINK;GROW;WRITE>)"],
        "folder": ["call('getdents', {fd}, bytes(24), 24)"] * 3 + ["os.lseek({fd}, 0, os.SEEK_SET)"],
    }

    def turn(self, number, at):
        # Such a lock of a memfd keeps the process, and the last move is to happen.
        unlock = "[lock(fd, fcntl.F_SETLK, fcntl.F_UNLCK, 0, 0) for fd, kind in kinds().items() if kind == 'memfd']"
        return [unlock] * (at == TURNS - 1) + super().turn(number, at)

    def choices(self, has, fd, free):
        if len(free) > 1 and self.dice.random() * len(has) ** 2 < 3:
            return [], [f"put({free[:2]}, {maker})" for maker in self.makers]
        return [] if has[fd] == "folder" else looks(has, fd), self.USES[has[fd]] + self.ANY_USES


class Settings(Alone):
    """Actions, masks and queues of signals, and what else a process sets of itself."""

    SURVEYED = ("settings",)
    # The signals that are sent are blocked all the time, so no handler is called: 4096 stands for one, 8192 for its restorer.
    SENT = 1, 10, 13, 17, 18, 20, 23, 34, 34, 64
    FIRST = f"disinherit{SENT}"
    STEPS = [
        f"call('sigaction', {one_of(ACTED)}, [<signal.SIG_DFL;signal.SIG_IGN;4096>, "
        "SA_RESTORER | <0;SA_NOCLDSTOP;SA_NOCLDWAIT;SA_SIGINFO;SA_ONSTACK;SA_RESTART;SA_NODEFER;SA_RESETHAND>, 8192, <0;5;-1>], 0, 8)",
        f"call(<'sigqueueinfo';'tgsigqueueinfo', os.getpid()>, os.getpid(), {one_of(SENT)}, "
        "[0, SI_<QUEUE;QUEUE;ASYNCIO>, os.getpid(), {page}] + [0] * 12)",
        f"<os.kill(os.getpid(), ;signal.raise_signal(>{one_of(SENT)})",
        "ask('3i12xi', 'sigtimedwait', [<-1;2**33;2**9>], ..., [0, 0], 8)",
        f"taken({one_of(SENT)})",
        "call('prctl', PR_SET_<DUMPABLE;KEEPCAPS;CHILD_SUBREAPER;NO_NEW_PRIVS;THP_DISABLE;MEMORY_MERGE>, <0;1>)",
    ] * 2 + [
        "call('sigprocmask', signal.SIG_<BLOCK;UNBLOCK>, [2 ** <1;3;6;10;15;30;40>], 0, 8)",
        "call('sigaltstack', [page({page}), <0;SS_DISABLE;SS_AUTODISARM>, 65536])",
        "call('prctl', PR_<SET_PDEATHSIG, 0;SET_PDEATHSIG, signal.SIGURG;SET_NAME, {data};SET_NAME, b'';"
        "SET_TIMERSLACK, 0;SET_TIMERSLACK, 777;MCE_KILL, 1, 1;MCE_KILL, 0;SET_THP_DISABLE, 1, 2>)",
        "os.umask({page})",
        "call('personality', <0;ADDR_NO_RANDOMIZE;UNAME26;PER_LINUX32;STICKY_TIMEOUTS>)",
        "os.sched_setscheduler(0, os.SCHED_<OTHER;BATCH>, os.sched_param(0))",
        "signal.setitimer(signal.ITIMER_<REAL;VIRTUAL;PROF>, <0;9999>, <0;7777>)[1]",
    ]
