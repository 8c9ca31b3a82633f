"""Whose a terminal is, and who may use it (tty_ioctl(4), termios(3))."""
import ctypes, fcntl, os, select, signal, socket, sys, termios
from nodes import attempt, become, move, until_asleep

LIBC = ctypes.CDLL(None, use_errno=True)
NEW_USERS, NEW_MOUNTS = 0x1000_0000, 0x2_0000

def say(*words): print(*words, flush=True)
def take(fd, steals=0): return attempt(fcntl.ioctl, fd, termios.TIOCSCTTY, steals)
def read_own(): return attempt(lambda: os.read(os.open('/dev/tty', os.O_RDWR | os.O_NONBLOCK), 99))

def in_session(act):
    if (pid := os.fork()) == 0: os.setsid(), act(), os._exit(0)
    os.waitpid(pid, 0)

def foreign():
    """A master of another devpts is not of the terminal that has its number in /dev/pts."""
    master, tty = os.openpty()
    number = int(os.ttyname(tty).removeprefix('/dev/pts/'))
    os.write(master, b'secret\n'), os.mkdir('pts')
    def steal():
        os.close(master), os.close(tty), become()
        assert LIBC.unshare(NEW_USERS | NEW_MOUNTS) == 0 and LIBC.mount(b'none', b'pts', b'devpts', 0, b'ptmxmode=666') == 0
        take([os.open('pts/ptmx', os.O_RDWR | os.O_NOCTTY) for _ in range(number + 1)][-1]), say(read_own() == b'secret\n')
    in_session(steal)

def dropped():
    """Who was root a moment ago steals none."""
    master, tty = os.openpty()
    def steal():
        fd = os.open(os.ttyname(tty), os.O_WRONLY | os.O_NOCTTY)
        os.close(master), os.close(tty), become(), say(take(fd, 1), read_own())
    os.write(master, b'secret\n'), in_session(lambda: (take(tty), in_session(steal)))

def second():
    """A session has one."""
    master, tty = os.openpty()
    in_session(lambda: (say(take(tty)), move(os.getpid()), say(take(os.openpty()[1]))))

def background():
    """^Z of who waits in read(2), then `bg` or `kill %1`: what is typed then is the shell's."""
    def shell(*signals):
        master, tty = os.openpty()
        take(tty), signal.signal(signal.SIGTTOU, signal.SIG_IGN), signal.signal(signal.SIGTERM, lambda *_: os._exit(7))
        heard, saying = os.pipe()
        if (job := os.fork()) == 0: os.setpgid(0, 0), os.tcsetpgrp(tty, os.getpid()), os.write(saying, b'.'), os.read(tty, 99), os._exit(0)
        os.read(heard, 1), until_asleep(job)
        os.write(master, b'\x1a'), say(os.waitpid(job, os.WUNTRACED)[1] >> 8)
        os.tcsetpgrp(tty, os.getpid()), [os.kill(job, number) for number in signals], os.write(master, b'ls\n')
        say(os.waitpid(job, os.WUNTRACED)[1] >> 8), attempt(os.kill, job, 9)
    in_session(lambda: shell(signal.SIGCONT)), in_session(lambda: shell(signal.SIGTERM, signal.SIGCONT))

def copies():
    """The background is stopped by whichever call it reads or writes."""
    def shell():
        (master, tty), (out, into) = os.openpty(), os.pipe()
        modes = termios.tcgetattr(tty)
        modes[3] |= termios.TOSTOP
        take(tty), termios.tcsetattr(tty, termios.TCSANOW, modes), os.write(master, b'one\ntwo\n'), os.write(into, b'x')
        reads = lambda: os.splice(tty, into, 9), lambda: os.preadv(tty, [bytearray(9)], -1, os.RWF_HIPRI)
        writes = lambda: os.splice(out, tty, 1), lambda: os.sendfile(tty, os.open(sys.argv[0], os.O_RDONLY), None, 1)
        def from_afar(): move(os.getpid()), reads[1]()
        for act in *reads, *writes, from_afar:
            if (job := os.fork()) == 0: os.setpgid(0, 0), attempt(act), os._exit(0)
            say(status := os.waitpid(job, os.WUNTRACED)[1] >> 8)
            if status: os.kill(job, 9), os.waitpid(job, 0)
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
    in_session(shell)

def replaced():
    """The background is stopped at a number by which it has read something else, also after a tour of the nodes."""
    def shell():
        (master, tty), (near, far) = os.openpty(), socket.socketpair()
        take(tty), os.set_blocking(tty, False)
        def duplicated(fd): os.dup2(tty, fd)
        def opened(fd): os.close(fd), os.open('/dev/tty', os.O_RDWR | os.O_NONBLOCK)
        def received(fd): os.closerange(fd, fd + 1), socket.send_fds(near, [b'.'], [tty]), socket.recv_fds(far, 1, 1)
        def toured(fd): os.dup2(tty, fd), [move(os.getpid()) for _ in range(3)]
        for replace in duplicated, opened, received, toured:
            if (job := os.fork()) == 0:
                fd = os.open('/dev/zero', os.O_RDONLY)
                os.setpgid(0, 0), [os.read(fd, 1) for _ in range(9)], replace(fd), attempt(os.read, fd, 1), os._exit(0)
            say(status := os.waitpid(job, os.WUNTRACED)[1] >> 8)
            if status: os.kill(job, 9), os.waitpid(job, 0)
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
    in_session(shell)

def plain_signals():
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    for number in signal.SIGTERM, signal.SIGTTIN, signal.SIGTTOU: signal.signal(number, signal.SIG_DFL)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)

def forking():
    """No child escapes the signal that kills its group while it is being made."""
    plain_signals()
    for _ in range(30):
        heard, saying = os.pipe()
        if (job := os.fork()) == 0:
            os.setpgid(0, 0), os.write(saying, b'.'), LIBC.fork() and LIBC.fork() and LIBC.fork(), signal.pause()
        os.close(saying), os.read(heard, 1), os.killpg(job, signal.SIGTERM), os.waitpid(job, 0)
        if not select.select([heard], [], [], 10)[0]: return os.killpg(job, 9), say('one lives')
        os.close(heard)
    say('all have ended')

def resumed():
    """`fg` of a job whose members have stopped one another on their way to the terminal: it is not stopped again."""
    def shell():
        (master, tty), (heard, saying), (hears, tells), job = os.openpty(), os.pipe(), os.pipe(), []
        take(tty), plain_signals(), signal.signal(signal.SIGTTOU, signal.SIG_IGN)
        for moves in 0, 1, 1:
            if (member := os.fork()) == 0:
                if moves: move(os.getpid())
                while True: os.write(saying, b'.'), os.read(hears, 1), os.read(tty, 9)
            os.read(heard, 1), job.append(member), os.setpgid(member, job[0])
        def goes_on():
            os.tcsetpgrp(tty, os.getpid()), os.write(tells, b'...'), [os.waitpid(it, os.WUNTRACED) for it in job]
            os.tcsetpgrp(tty, job[0]), os.killpg(job[0], signal.SIGCONT), os.write(master, b'\n\n\n')
            return all(select.select([heard], [], [], 10)[0] and os.read(heard, 1) for _ in job)
        say(all(goes_on() for _ in range(40))), os.killpg(job[0], 9), [os.waitpid(it, 0) for it in job]
    in_session(shell)

def orphaned():
    """An orphaned group in the background is refused, at the terminal's node and from afar."""
    def shell():
        master, tty = os.openpty()
        take(tty), plain_signals()
        if (job := os.fork()) == 0: signal.pause()
        os.setpgid(job, job), os.tcsetpgrp(tty, job)
        def touch(): say(attempt(os.tcsetpgrp, tty, os.getpid()), attempt(os.read, tty, 1))
        touch(), move(os.getpid()), touch(), os.kill(job, 9), os.waitpid(job, 0)
    in_session(shell)

def termio():
    """The requests of System V, with their short words."""
    TCGETA, TCSETA = 0x5405, 0x5406
    master, tty = os.openpty()
    move()
    modes = bytearray(b'.' * 20)
    fcntl.ioctl(tty, TCGETA, modes), say(modes.hex())
    modes[6] &= ~termios.ECHO
    fcntl.ioctl(tty, TCSETA, modes), say(termios.tcgetattr(tty)[3] & termios.ECHO)

def exclusive():
    """`TIOCEXCL` is about further opens."""
    master, tty = os.openpty()
    fcntl.ioctl(tty, termios.TIOCEXCL), os.write(master, b'line\n'), move()
    say(attempt(os.read, tty, 9), attempt(os.write, tty, b'x'))

os.chmod('.', 0o777)
globals()[sys.argv[1]]()
