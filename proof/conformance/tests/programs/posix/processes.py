
# A user that nobody else on the host is.
USER = 20000 + os.getpid() % 20000
SYS_TGKILL, SYS_IOPRIO_SET, SYS_IOPRIO_GET, SYS_RT_TGSIGQUEUEINFO = 234, 251, 252, 297
SYS_UTIME, SYS_GETDENTS64, SYS_UTIMES = 132, 217, 235
BEST_EFFORT = 2 << 13


def compute(seconds):
    while time.process_time() < seconds:
        pass


def death_signal():
    number = ctypes.c_int()
    return c("prctl", 2, ctypes.byref(number)) or number.value


def thread(work):
    """Starts a thread; its number, and a pipe by which comes what it has found."""
    found, says = os.pipe()
    start_new_thread(lambda: [os.write(says, b"%r\n" % (tell(),)) for tell in (get_native_id, work)], ())
    found = open(found)
    return int(found.readline()), found


@case
def wait4():
    """wait4(2), exit(3): each change once; by PID, by group, of any child."""
    a = Party(setpgroup=0)
    changed = lambda whom, flags: (lambda pid, status, _: (pid == a.pid, hex(status)))(*os.wait4(whom, flags))
    say("WNOHANG", os.wait4(a.pid, os.WNOHANG)[:2], "own group", tried(os.wait4, 0, os.WNOHANG))
    os.kill(a.pid, SIGSTOP)
    say("WUNTRACED", changed(-a.pid, os.WUNTRACED), changed(a.pid, os.WUNTRACED | os.WNOHANG))
    os.kill(a.pid, SIGCONT)
    say("WCONTINUED", changed(-1, os.WCONTINUED), changed(-1, os.WCONTINUED | os.WNOHANG))
    a.tell("os._exit(0x1234)")
    say("exit", changed(-a.pid, 0), tried(os.wait4, a.pid, 0), tried(os.wait4, -1, 0), tried(os.wait4, -1, 0x100))


@case
def waitid():
    """waitid(2): each way to name a child, each change, WNOWAIT."""
    a = Party(setpgroup=0)
    a("become(1000)")
    pidfd, at_once = os.pidfd_open(a.pid), os.pidfd_open(a.pid, os.O_NONBLOCK)
    ways = {"P_PID": a.pid, "P_PGID": a.pid, "P_PIDFD": pidfd, "P_ALL": 0}
    say("PIDFD_NONBLOCK", tried(os.waitid, os.P_PIDFD, at_once, os.WEXITED), "no change", tried(os.waitid, os.P_ALL, 0, 0))
    for number, flag in (SIGSTOP, "WSTOPPED"), (SIGCONT, "WCONTINUED"), (SIGTERM, "WEXITED"):
        os.kill(a.pid, number)
        for way, whom in ways.items():
            info = os.waitid(getattr(os, way), whom, getattr(os, flag) | os.WNOWAIT)
            say(f"{way} {flag}", info.si_pid == a.pid, info[1:])
        say(f"{flag}, but asked for a stop", str(tried(os.waitid, os.P_PID, a.pid, os.WSTOPPED | os.WNOHANG | os.WNOWAIT))[:6])
        say(f"{flag} once", [bool(tried(os.waitid, os.P_PID, a.pid, getattr(os, flag) | os.WNOHANG)) for _ in "12"])
    say("gone", [tried(os.waitid, getattr(os, way), whom, os.WEXITED) for way, whom in ways.items()])


@case
def sigchld():
    """sigaction(2): what SIGCHLD tells; nothing is left of a child if it is ignored."""
    a = Party()
    a("become(1000)")
    for number in SIGSTOP, SIGCONT, SIGKILL:
        os.kill(a.pid, number)
        say(number.name, named(caught(SIGCHLD), a=a.pid))
    a.end()
    a = Party()
    signal(SIGCHLD, SIG_IGN)
    a.tell("os._exit(1)")
    waited, end = tried(os.wait), time.monotonic() + WAIT
    # Linux ends the wait a moment before it frees the PID.
    while not tried(os.kill, a.pid, 0) and time.monotonic() < end:
        os.sched_yield()
    say("ignored", waited, tried(os.kill, a.pid, 0))
    signal(SIGCHLD, SIG_DFL)


@case
def exit_group():
    """exit_group(2), _exit(2): any thread ends all; the first one ends itself alone."""
    a, b = Party(), Party()
    a.tell("thread(lambda: os._exit(5)), pause()")
    b.tell("thread(lambda: (caught(SIGUSR1), os._exit(6))), print(1, flush=True), c('syscall', 60, 9)")
    say("of a thread", os.waitpid(a.pid, 0)[1] >> 8)
    say("first thread", b.hear(), os.waitpid(b.pid, os.WNOHANG), os.kill(b.pid, SIGUSR1), os.waitpid(b.pid, 0)[1] >> 8)


@case
def posix_spawn():
    """posix_spawn(3), vfork(2), execve(2): errors reach the parent, and leave no child."""
    for name, mode, text in ("closed", 0o644, "#!/bin/sh"), ("text", 0o755, "no program"), ("lost", 0o755, "#!/none"):
        with open(name, "w") as file:
            file.write(text), os.fchmod(file.fileno(), mode)
    for name in "none", "closed", "text", "lost":
        say(name, {tried(os.posix_spawn, name, [name], {}) for _ in NODES}, tried(os.wait))


@case
def kill():
    """kill(2): a process, a group, the caller's group, everybody; who has sent."""
    a = Party(setpgroup=0)
    b = Party(beside=[a], setpgroup=a.pid)
    both = lambda wait=WAIT: [named(p(f"caught(SIGWINCH, {wait})"), a=a.pid) for p in (a, b)]
    say("process", os.kill(a.pid, SIGWINCH), named(a("caught(SIGWINCH)")), both(0))
    say("group", os.kill(-a.pid, SIGWINCH), both())
    say("0", a("os.kill(0, SIGWINCH)"), both(), caught(SIGWINCH, 0))
    a(f"become({USER})")
    say("-1, none of its own", a("os.kill(-1, SIGWINCH)"), both(0))
    say("group, in part its own", a("os.kill(0, SIGWINCH)"), a("caught(SIGWINCH)[0]"), both(0))
    b(f"become({USER})")
    say("-1", a("os.kill(-1, SIGWINCH)"), b(f"caught(SIGWINCH)[1:3] == {a.pid, USER}"), both(0), caught(SIGWINCH, 0))
    say("no signal", tried(os.kill, a.pid, 65))
    os.kill(-a.pid, SIGKILL), [os.waitid(os.P_PID, p.pid, os.WEXITED | os.WNOWAIT) for p in (a, b)]
    say("zombies", os.kill(a.pid, 0), os.kill(-a.pid, 0), os.getpgid(b.pid) == a.pid)
    a.end(), b.end()
    say("gone", tried(os.kill, a.pid, 0), tried(os.kill, -a.pid, 0))


@case
def tgkill():
    """tgkill(2), rt_tgsigqueueinfo(2); kill(2) by a thread's number."""
    a = Party()
    tid = a("(t := thread(lambda: [caught(SIGRTMIN) for _ in '12']))[0]")
    info = struct.pack("3i4x3i100x", SIGRTMIN, 0, -1, os.getpid(), 0, 77)
    say("sent", c("syscall", SYS_TGKILL, a.pid, tid, SIGRTMIN), c("syscall", SYS_RT_TGSIGQUEUEINFO, a.pid, tid, SIGRTMIN, info))
    say("taken", a("caught(SIGRTMIN, 0)"), [named(one) for one in a("eval(t[1].readline())")])
    tid = a("thread(pause)[0]")
    say("not its thread", c("syscall", SYS_TGKILL, os.getpid(), tid, 0), c("syscall", SYS_TGKILL, a.pid, os.getpid(), 0))
    say("by its number", tried(os.kill, tid, SIGUSR1), named(a("caught(SIGUSR1)")))
    say("its group", tried(os.getpgid, tid) == os.getpgrp(), tried(os.getsid, tid) == os.getsid(0))


@case
def sigqueue():
    """sigqueue(3): values, in their order."""
    a = Party()
    say("sent", [c("sigqueue", a.pid, SIGRTMIN, value) for value in (7, 8, 9)])
    say("taken", [named(a("caught(SIGRTMIN)")) for _ in range(3)])


@case
def pidfd():
    """pidfd_open(2), pidfd_send_signal(2): of a process that is no child, too."""
    a = Party()
    b = Party(beside=[a])
    fd = b(f"os.pidfd_open({a.pid})")
    say("alive", b(f"ready({fd}, wait=0), pidfd_send_signal({fd}, SIGUSR1)"), named(a("caught(SIGUSR1)"), b=b.pid))
    say("no child", b(f"os.waitid(os.P_PIDFD, {fd}, os.WEXITED)"))
    os.kill(a.pid, SIGKILL)
    say("ended", b(f"ready({fd}), pidfd_send_signal({fd}, 0)"))
    a.end()
    say("gone", b(f"pidfd_send_signal({fd}, 0)"), b(f"os.pidfd_open({a.pid})"))


@case
def setpgid():
    """setpgid(2), setsid(2), getpgid(2), getsid(2)."""
    a = Party()
    b = Party(beside=[a])
    say("after exec", tried(os.setpgid, a.pid, 0), "no child", b(f"os.setpgid({a.pid}, 0)"))
    say("no such group", b(f"os.setpgid(0, {a.pid})"), "made", a("os.setpgid(0, 0)"), "joined", b(f"os.setpgid(0, {a.pid})"))
    say("seen", os.getpgid(b.pid) == a.pid, "leader", a("os.setsid()"))
    say("its number is a group's", a(f"os.setpgid(0, {os.getpgrp()})"), a("os.setsid()"))
    say("session", b("os.setsid()"), os.getsid(b.pid) == a(f"os.getpgid({b.pid})") == b.pid, b("os.setpgid(0, 0)"))
    say("another session's group", a(f"os.setpgid(0, {b.pid})"), "group is gone", a("os.setsid()"))


@case
def orphaned_group():
    """_exit(2): a group with a stopped member that loses its last parent outside gets SIGHUP and SIGCONT, once."""
    c("prctl", 36, 1)  # PR_SET_CHILD_SUBREAPER
    found, says = os.pipe()
    a = Party(says, setsid=True)
    b = a(f"(b := Party({says}, setpgroup=0)).pid")
    a(f"b.tell('os.kill(0, SIGSTOP), os.write({says}, repr([caught(*s) for s in [(SIGHUP,), (SIGCONT,), (SIGHUP, 0)]]).encode()), os._exit(3)')")
    a("os.waitpid(b.pid, os.WUNTRACED)"), a.end()
    say("signals", ready(found) and os.read(found, 99), "PR_SET_CHILD_SUBREAPER", os.waitpid(b, 0)[1] >> 8)
    c("prctl", 36, 0)


@case
def parent_death_signal():
    """prctl(2), PR_SET_PDEATHSIG: it is kept over exec, not for a child or another user; getppid(2) afterwards."""
    c("prctl", 36, 1)
    found, says = os.pipe()
    a = Party(says)
    b, other = a(f"(b := Party({says})).pid, (other := Party({says})).pid")
    asks = "c('prctl', 1, SIGUSR1), death_signal()"
    say("set", a(f"b({asks!r}), other({asks!r}), other('become(1000), death_signal()'), b('c(\"prctl\", 1, 65)')"))
    say("a child's", a("b('os.waitpid(os.fork() or os._exit(death_signal()), 0)[1]')"))
    a("b.tell('print(0, flush=True), os.execv(sys.executable, sys.orig_argv)'), b.hear(), b('None')")
    a(f"b.tell('os.write({says}, repr((caught(SIGUSR1), os.getppid())).encode()), os._exit(3)')"), a.end()
    info, parent = eval(os.read(found, 99))
    say("signal", named(info, a=a.pid), parent == os.getpid(), [os.waitpid(pid, 0)[1] >> 8 for pid in (b, other)])
    c("prctl", 36, 0)


@case
def priority():
    """getpriority(2), setpriority(2), ioprio_get(2), ioprio_set(2): of a process, of a group and of a user, on three nodes."""
    a = Party(setpgroup=0)
    b = Party(beside=[a], setpgroup=a.pid)
    [p(f"become({USER})") for p in (a, b)]
    both = lambda expression: [party(expression) for party in (a.leave(), b.leave(a))]
    own = "os.nice(0), c('syscall', SYS_IOPRIO_GET, 1, 0) & 7"
    for nice, (name, whom) in enumerate({"PRIO_PGRP": a.pid, "PRIO_USER": USER}.items(), os.nice(0) + 1):
        which = getattr(os, name)
        say(name, tried(os.setpriority, which, whom, nice), both(own))
        say(f"{name} at disks", a(f"c('syscall', SYS_IOPRIO_SET, {which + 1}, {whom}, BEST_EFFORT | {which})"), both(own))
    strongest = "[(os.getpriority(which, 0), c('syscall', SYS_IOPRIO_GET, which + 1, 0) & 7) for which in (1, 2)]"
    for level, party in (4, a), (5, b):
        os.setpriority(os.PRIO_PROCESS, party.pid, os.nice(0) + level), party(f"c('syscall', SYS_IOPRIO_SET, 1, 0, BEST_EFFORT | {level})")
        say("the strongest", both(strongest), os.getpriority(os.PRIO_PGRP, a.pid), os.getpriority(os.PRIO_USER, USER))
    say("by a member", a("os.setpriority(os.PRIO_PGRP, 0, 18)"), both(own))
    stranger = Party(setpgroup=a.pid)
    say("in part another's", a("os.setpriority(os.PRIO_PGRP, 0, 19)"), both(own), stranger("os.nice(0)") == os.nice(0))
    say("no such", tried(os.getpriority, os.PRIO_PGRP, b.pid), tried(os.setpriority, os.PRIO_USER, USER + 1, 19))


@case
def prlimit():
    """prlimit(2), sched_setaffinity(2), sched_getaffinity(2)."""
    a = Party()
    a("resource.setrlimit(resource.RLIMIT_NOFILE, (100, 200))")
    say("limit", resource.prlimit(a.pid, resource.RLIMIT_NOFILE, (50, 60)), a("resource.getrlimit(resource.RLIMIT_NOFILE)"))
    first = {min(a.leave()("os.sched_getaffinity(0)"))}
    say("affinity", os.sched_setaffinity(a.pid, first), a.leave()("os.sched_getaffinity(0)") == os.sched_getaffinity(a.pid) == first)
    a("become(1000)")
    say("another's", a(f"resource.prlimit({os.getpid()}, 7)"), a.leave()(f"os.sched_setaffinity({os.getpid()}, {first})"))


@case
def getrusage():
    """getrusage(2), times(2): what children and theirs have used counts when they are waited for."""
    used = lambda: (sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]), sum(os.times()[2:4]))
    a = Party()
    a("(b := Party())('compute(0.2), len(b\"x\" * (64 << 20))'), b.end()")
    before = used()
    a.tell("os._exit(0)"), os.waitid(os.P_PID, a.pid, os.WEXITED | os.WNOWAIT)
    say("not waited for", used() == before)
    usage = os.wait4(a.pid, 0)[2]
    say("wait4", sum(usage[:2]) >= 0.2, usage.ru_maxrss >= 64 << 10, usage.ru_minflt > 0)
    say("RUSAGE_CHILDREN, times", [abs(now - then - sum(usage[:2])) < 0.03 for now, then in zip(used(), before)])


@case
def times_over_exec():
    """getrusage(2), times(2), clock_gettime(2): a new program goes on from what its process and the children have used."""
    used = "time.process_time(), time.thread_time(), sum(os.times()[:2]), sum(os.times()[2:4]), resource.getrusage(0).ru_minflt"
    a = Party()
    a("compute(0.2), (b := Party())('compute(0.2)'), b.end()")
    before = a.leave()(used)
    a("os.execv('/bin/sh', ['sh', '-c', 'echo None; exec \"$@\"', 'sh', *sys.orig_argv])")
    after = a(used)
    say("not less", [now >= then >= 0.15 for now, then in zip(after, before)])
    say("the children's is the same", after[3] == before[3])


@case
def clock_getcpuclockid():
    """clock_getcpuclockid(3): anybody reads how long a process has computed, wherever that was."""
    a, clock = Party(), ctypes.c_int()
    say("found", c("clock_getcpuclockid", a.pid, ctypes.byref(clock)), time.clock_getres(clock.value))
    a("compute(0.2)")
    before = time.clock_gettime(clock.value)
    if PLACING in ("started", "moved"):
        assert dunix("move", a.pid, node_of(os.getpid())) == 0
    say("counts", 0.2 <= before <= time.clock_gettime(clock.value) < a("time.process_time()") + 0.1)
    a.end()
    say("gone", tried(time.clock_gettime, clock.value), errno.errorcode[c("clock_getcpuclockid", a.pid, ctypes.byref(clock))])


@case
def terminal():
    """termios(3), tcsetpgrp(3), tty_ioctl(4): keys, size, who is in the background, hang-up."""
    master, tty = os.openpty()
    a = Party(tty, setsid=True)
    a(f"fcntl.ioctl({tty}, termios.TIOCSCTTY, 0), bool(signal(SIGTTOU, SIG_IGN))")
    say("/dev/tty", a("os.close(os.open('/dev/tty', os.O_RDWR))"))
    b = a(f"(b := Party({tty}, setpgroup=0)).pid")
    a(f"b.tell('os.read({tty}, 9)')")
    say("background", a("os.waitpid(b.pid, os.WUNTRACED)[1] >> 8"), os.tcgetpgrp(master) == a.pid)
    a(f"os.tcsetpgrp({tty}, b.pid), os.kill(b.pid, SIGCONT)"), os.write(master, b"line\n")
    say("foreground", a("b.hear()"), os.tcgetpgrp(master) == b)
    os.write(master, b"\3"), termios.tcsetwinsize(master, (11, 77))
    say("^C, size", a(f"b('caught(SIGINT), caught(SIGWINCH), termios.tcgetwinsize({tty})')"), a("caught(SIGINT, 0)"))
    a(f"b.tell('sum(bool(termios.tcsetwinsize({tty}, (12, n)) or caught(SIGWINCH, 0)) for n in range(20))')")
    say("the signal is there when the call returns", a("b.hear()"))
    os.write(master, b"\x1a")
    say("^Z", a("os.waitpid(b.pid, os.WUNTRACED)[1] >> 8"), a("b.end()"))
    a(f"(b := Party({tty})).pid")
    say("a group to come", a(f"os.tcsetpgrp({tty}, b.pid), b('os.setpgid(0, 0), os.tcgetpgrp({tty}) == os.getpgrp()'), b.end()"))
    os.close(master), os.close(tty)
    say("hang-up", a(f"caught(SIGHUP), tried(os.write, {tty}, b'x')"))


@case
def terminal_writes():
    """write(2) to a terminal is not mixed with those of others, also when it has to wait for room."""
    master, tty = os.openpty()
    parties = [Party(tty) for _ in "123"]
    os.close(tty)
    for letter, party in zip(b"abc", parties):
        party.tell(f"[os.write({tty}, bytes([{letter}]) * 701) for _ in range(200)] and os.close({tty})")
    shown = b"".join(iter(lambda: time.sleep(0.002) or tried(os.read, master, 4096), "EIO"))
    say("whole", len(shown), all(len(set(shown[at : at + 701])) == 1 for at in range(0, len(shown), 701)))
    os.close(master)


@case
def terminal_names():
    """pts(4), ttyname(3): terminals have numbers of their own, and anybody finds them by these."""
    a = Party()
    b = Party(beside=[a])
    master, tty = os.openpty()
    names = [os.ttyname(tty), *(p("os.ttyname((pair := os.openpty())[1])") for p in (a, b))]
    mine, its = map(repr, names[:2])
    say("apart", len(set(names)), a("fcntl.fcntl(pair[0], fcntl.F_GETFD), os.get_blocking(pair[0])"))
    folder, numbers = os.open("/dev/pts", os.O_RDONLY), [os.path.basename(name) for name in names]
    listed = os.listdir(folder)
    say("listed", [listed.count(name) for name in (*numbers, "ptmx")], [os.stat(n, dir_fd=folder).st_rdev for n in numbers] == [os.stat(n).st_rdev for n in names])
    os.close(folder)
    say("written", b(f"os.write(fd := os.open({its}, os.O_WRONLY | os.O_NOCTTY), b'hello')"), a("os.read(pair[0], 9)"))
    say("opened", b(f"os.ttyname(fd) == {its}, os.fstat(fd)[:6] == os.lstat({its})[:6], tried(os.read, fd, 1)"))
    say("not made", b(f"tried(os.open, {its}, os.O_CREAT | os.O_EXCL), tried(os.readlink, {its})"))
    leader = Party(setsid=True)
    say("controls", leader(f"os.tcgetpgrp(os.open({mine}, os.O_RDWR))") == os.tcgetpgrp(master) == leader.pid)
    b(f"become({USER})")
    may = f"os.access({its}, os.W_OK), tried(lambda: os.close(os.open({its}, os.O_WRONLY)))"
    say("another user's", b(may), b(f"tried(os.chmod, {its}, 0o666)"))
    leader(f"os.chmod({its}, 0o622)"), b.leave(a)
    say("allowed", b(may))
    a("[os.close(fd) for fd in pair]")
    say("gone", b(f"tried(os.stat, {its}), tried(os.open, {its}, os.O_RDONLY)"))
    os.close(master), os.close(tty)


def thread_knows_itself():
    numbers = [get_native_id(), os.getpid(), os.getppid()]
    with open("/proc/thread-self/stat") as stat, open("/proc/thread-self/status") as status:
        stat, status = stat.read().split(), dict(line.split(":", 1) for line in status)
    in_status = [int(status[name]) for name in ("Pid", "Tgid", "PPid")]
    return in_status == numbers, [int(stat[at]) for at in (0, 3, 4)] == [*numbers[::2], os.getpgrp()]


@case
def thread_self():
    """proc(5): `/proc/thread-self` has the numbers that the thread knows."""
    a = Party()
    say("first", a("thread_knows_itself()"), "second", a("eval(thread(thread_knows_itself)[1].readline())"))
    with open("/proc/thread-self/children") as children:
        say("children", str(a.pid) in children.read().split())


@case
def zombie():
    """proc(5): a zombie is what it was, but that the leader of a session has given its terminal up."""
    master, tty = os.openpty()
    a = Party(tty, setsid=True)
    a(f"fcntl.ioctl({tty}, termios.TIOCSCTTY, 0), os.setgid(1234)")
    child = a("os.waitid(os.P_PID, os.posix_spawn('/bin/true', ['true'], os.environ), os.WEXITED | os.WNOWAIT).si_pid")
    stat = lambda pid: open(f"/proc/{pid}/stat").read().split()
    say("terminal", stat(child)[2], stat(child)[6:8] == [str(os.fstat(tty).st_rdev), str(a.pid)])
    say("group", os.stat(f"/proc/{child}").st_gid, [line.split() for line in open(f"/proc/{child}/status") if line[1:4] == "id:" and line[0] in "UG"])
    a("os.wait()"), os.kill(a.pid, SIGKILL), os.waitid(os.P_PID, a.pid, os.WEXITED | os.WNOWAIT)
    say("leader", stat(a.pid)[2], stat(a.pid)[6:8])
    os.close(master), os.close(tty)


@case
def namespaces():
    """namespaces(7): others see those that a process sees, by a path as ps(1) does, or from its folder as lsns(8) does."""
    a, node = Party(), node_of(os.getpid())
    folder = os.open(f"/proc/{a.pid}", os.O_RDONLY)
    for kind in "ns/pid", "ns/net":
        its = a(f"os.readlink('/proc/self/{kind}'), os.stat('/proc/self/{kind}')[:2]")
        ways = (f"/proc/{a.pid}/{kind}", None), (kind, folder)
        say(kind, [(os.readlink(path, dir_fd=fd), os.stat(path, dir_fd=fd)[:2]) == its for path, fd in ways])
    say("listed", "ns" in os.listdir(folder), {"mnt", "uts"} < set(os.listdir(f"/proc/{a.pid}/ns")), tried(os.stat, f"/proc/{a.pid}/ns/none"))
    say("stayed", node_of(os.getpid()) == node)
    a(f"become({USER})")
    say("another user's", a(f"[tried(look, '/proc/{os.getpid()}/ns/pid') for look in (os.readlink, os.stat)]"))
    os.close(folder)


@case
def descriptor_names():
    """linkat(2), utimes(2): a file without a name, by the name of its descriptor."""
    fd = os.open(".", os.O_TMPFILE | os.O_RDWR, 0o600)
    a, name = Party(fd), f"/proc/self/fd/{fd}".encode()
    before = a("os.stat('/dev/null').st_mtime")
    for number, words in (SYS_UTIMES, (name, struct.pack("4q", 1, 2, 3, 4))), (SYS_UTIME, (name, struct.pack("2q", 5, 6))):
        say("times", a(f"c('syscall', {number}, *{words})"), os.fstat(fd).st_atime_ns, os.fstat(fd).st_mtime_ns)
    say("no others", a("os.stat('/dev/null').st_mtime") == before)
    say("named", a(f"os.write({fd}, b'kept'), c('linkat', -100, {name}, -100, b'named', 0x400)"), tried(lambda: open("named").read()))
    os.close(fd), tried(os.unlink, "named")


@case
def locked_folder():
    """flock(2), readdir(3): a directory that is locked is one as any other, wherever its holder goes."""
    os.mkdir("locked"), [open(f"locked/{name}", "w").close() for name in "abc"]
    a, other = Party(), os.open("locked", os.O_RDONLY)
    taken = lambda: tried(fcntl.flock, other, fcntl.LOCK_EX | fcntl.LOCK_NB) or fcntl.flock(other, fcntl.LOCK_UN)
    a("fcntl.flock(fd := os.open('locked', os.O_RDONLY), fcntl.LOCK_SH)")
    names, home = [], node_of(a.pid)
    for node in *NODES, home, node_of(os.getpid()):
        assert PLACING == "host" or node == node_of(a.pid) or dunix("move", a.pid, node) == 0
        names.append(a(f"c('syscall', {SYS_GETDENTS64}, fd, entry := bytes(24), 24) and entry[19:21].strip(bytes(1))"))
        say("held", taken(), a("os.stat('a', dir_fd=fd).st_size"))
    say("listed", sorted(names), a("os.lseek(fd, 0, os.SEEK_SET), sorted(os.listdir(fd))"))
    say("given up", a("fcntl.flock(fd, fcntl.LOCK_UN)"), taken(), a("fcntl.flock(fd, fcntl.LOCK_EX)"), taken())
    say("closed", a("os.close(fd)"), taken())
    os.close(other)


@case
def proc():
    """proc(5): what lsof(8), fuser(1), pstree(1) and findmnt(8) read of another process."""
    with open("held", "w") as file:
        file.write("0123456789")
    a = Party()
    fd = a("os.lseek(fd := os.open('held', os.O_RDWR | os.O_APPEND), 4, 0) and fd")
    b = a("(b := Party()).pid")
    text = lambda name: tried(lambda: open(f"/proc/{a.pid}/{name}").read())
    say("fdinfo", text(f"fdinfo/{fd}").split("\n")[:2], text("fdinfo/99"), tried(os.listdir, f"/proc/{a.pid}/fdinfo") == os.listdir(f"/proc/{a.pid}/fd"))
    say("fd", os.path.samefile(f"/proc/{a.pid}/fd/{fd}", "held"), os.path.samefile(f"/proc/{a.pid}/cwd", "."))
    device = "%d:%d" % (os.major(os.stat(".").st_dev), os.minor(os.stat(".").st_dev))
    say("mounts", f" {device} " in text("mountinfo"), " /proc proc " in text("mounts"))
    say("children", text(f"task/{a.pid}/children") == f"{b} ", "personality", text("personality").strip())
    say("of a thread", tried(os.readlink, f"/proc/{a.pid}/task/{a.pid}/cwd") == os.getcwd(), tried(os.listdir, f"/proc/{a.pid}/task/{a.pid}/fd") == os.listdir(f"/proc/{a.pid}/fd"))
    say("getcwd", a("os.chdir('/proc/self'), os.getcwd()") == (None, f"/proc/{a.pid}"))
    say("getcwd of a thread", a("os.chdir('/proc/thread-self/fd'), os.getcwd()") == (None, f"/proc/{a.pid}/task/{a.pid}/fd"))
    say("getcwd of another", a("os.chdir(f'/proc/{b.pid}/task'), os.getcwd()") == (None, f"/proc/{b}/task"), a("b.end()"))
