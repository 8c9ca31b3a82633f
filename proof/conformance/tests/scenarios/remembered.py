"""What a kernel keeps with the rights of who has made it gets no others by a move."""
import contextlib, mmap, os, shutil, signal, socket, subprocess, sys, tempfile, threading, time
from fcntl import F_GETOWN, F_RDLCK, F_SETFL, F_SETLEASE, F_SETOWN, F_SETSIG, fcntl
from nodes import USER, become, move, outcome, stays
from signal import SIGUSR1, SIGUSR2

signal.pthread_sigmask(signal.SIG_BLOCK, [SIGUSR1, SIGUSR2])
def heard(number, seconds): return signal.sigtimedwait([number], seconds) is not None
def own(fd, user, number):
    os.setresuid(user, user, 0), fcntl(fd, F_SETOWN, os.getpid()), fcntl(fd, F_SETSIG, number), os.setresuid(0, 0, 0)
def try_move(pid):
    with contextlib.suppress(subprocess.CalledProcessError): move(pid, stderr=subprocess.DEVNULL)

def owners():
    """fcntl(2): a description signals whom he may who has named its owner."""
    read, write = os.pipe()
    own(read, USER, SIGUSR1), fcntl(read, F_SETFL, os.O_ASYNC)
    def ring(seconds): os.write(write, b"x"), print(heard(SIGUSR1, seconds)), os.read(read, 1)
    try_move(os.getpid()), ring(.1)
    os.setresuid(USER, USER, 0), move(preexec_fn=lambda: os.setresuid(0, 0, 0)), ring(10)
    os.setresuid(0, 0, 0), ring(.1)

def leases():
    """So does a lease, to its holder afar and when he is back."""
    for moves in 1, 3:
        names = [f"{folder}/{moves}-{user}" for user in (USER, 0)]
        files = [os.open(name, os.O_CREAT) for name in names]
        for fd, user, number in zip(files, [USER, 0], [SIGUSR1, SIGUSR2]): fcntl(fd, F_SETLEASE, F_RDLCK), own(fd, user, number)
        for _ in range(moves): move()
        print([outcome(os.open, name, os.O_WRONLY | os.O_NONBLOCK) for name in names], heard(SIGUSR2, 10), heard(SIGUSR1, .05))
        for fd in files: os.close(fd)

def ownerless():
    """Neither a terminal nor, for who has had a lease, anything else gets an owner."""
    fcntl(leased := os.open(f"{folder}/leased", os.O_CREAT), F_SETLEASE, F_RDLCK), os.close(leased)
    ends = os.openpty()[0], os.pipe()[0]
    for fd in ends: fcntl(fd, F_SETFL, os.O_ASYNC), fcntl(fd, F_SETOWN, 0)
    move(), move(), move(), print([fcntl(fd, F_GETOWN) for fd in ends])

def memory():
    """proc(5): `mem` is that of the program which the process ran when it was opened, not of a set-uid one after it."""
    os.chmod(folder, 0o755), os.chmod(copy := shutil.copy(sys.executable, folder), 0o4755)
    mine, its = socket.socketpair()
    if (child := os.fork()) == 0:
        become(), os.dup2(its.fileno(), 0), os.dup2(os.open("/proc/self/mem", os.O_RDWR), 9)
        os.execv(copy, [sys.executable, "-ISc", """import ctypes, os
word = ctypes.c_int()
os.write(0, b'x'), os.read(0, 1), os.pwrite(9, b'x', ctypes.addressof(word)), print(word.value)"""])
    its.close(), mine.recv(1), try_move(child), mine.send(b"x"), os.wait()

def nameless():
    """memfd_create(2): owner and mode say who may open it again by `/dev/fd/N`."""
    os.ftruncate(fd := os.memfd_create("mine"), 2 << 20), os.fchmod(fd, 0o640), os.fchown(fd, USER, USER + 1)
    with mmap.mmap(fd, 0):
        for _ in range(2): move(), print(oct((stat := os.fstat(fd)).st_mode), stat.st_uid, stat.st_gid)

def afar():
    """proc(5): some files ask at each call who makes it."""
    mine, its = socket.socketpair()
    if (child := os.fork()) == 0:
        socket.send_fds(its, [b"x"], [os.open("/proc/self/timerslack_ns", os.O_RDWR), os.open("/proc/self/personality", os.O_RDONLY)])
        mine.close(), its.recv(1), os._exit(0)
    slack, personality = socket.recv_fds(mine, 1, 2)[1]
    move()
    for user in USER, 0:
        os.seteuid(user)
        print(outcome(os.write, slack, b"7"), outcome(os.pread, slack, 9, 0))
        print(outcome(os.lseek, personality, 1, 0), outcome(os.read, personality, 9))
    mine.send(b"x"), os.waitpid(child, 0)

def named():
    """Root has anybody signalled."""
    (read, write), (mine, its) = os.pipe(), socket.socketpair()
    if (child := os.fork()) == 0: become(), its.send(b"x"), os._exit(heard(SIGUSR1, 10))
    mine.recv(1), fcntl(read, F_SETOWN, child), fcntl(read, F_SETSIG, SIGUSR1), fcntl(read, F_SETFL, os.O_ASYNC)
    os.write(write, b"x"), print(os.wait()[1])

def former():
    """proc(5): `mem` does not show the ordinary program that was executed after its open."""
    os.dup2(os.open("/proc/self/mem", os.O_RDONLY), 9), os.rmdir(folder)
    os.execv(sys.executable, [sys.executable, "-c", "import nodes, os; nodes.move(), print(len(os.pread(9, 1, id(os))))"])

def privileged():
    """What shows no memory keeps no set-uid program from moving."""
    os.chmod(copy := shutil.copy(shutil.which("sh"), folder), 0o4755)
    script = "exec 3</proc/self/limits; echo; read a; read a b <&3; echo $a"
    child = subprocess.Popen([copy, "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    child.stdout.readline(), move(child.pid), print(child.communicate(b"\n"))

def older():
    """proc(5): nor does `maps` show a set-uid program to who has opened it before. That one stays until it has closed it."""
    os.chmod(folder, 0o755), os.chmod(copy := shutil.copy(shutil.which("sh"), folder), 0o4755)
    script = 'echo; read a; read a <&3; exec 3<&-; echo "[$a]"; read a'
    words = ["sh", "-c", 'exec "$@" 3</proc/self/maps', "sh", copy, "-pc", script]
    child = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0, preexec_fn=become)
    child.stdout.readline(), stays(b"older than its privileges", child.pid), child.stdin.write(b"\n")
    print(child.stdout.readline()), move(child.pid), child.communicate(b"\n")

def meanwhile():
    """No signal is lost for what comes while the owner is on his way."""
    pipes, (mine, its) = dict(os.pipe() for _ in range(40)), socket.socketpair()
    if (child := os.fork()) == 0:
        mine.close(), signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN])
        for fd in pipes: own(fd, 0, signal.SIGRTMIN), fcntl(fd, F_SETFL, os.O_ASYNC)
        while its.send(b"x") and its.recv(1):
            left = set(pipes)
            # `si_fd` lies where `si_status` does.
            while left and (info := signal.sigtimedwait([signal.SIGRTMIN], 10)): left.discard(info.si_status)
            for fd in pipes: os.read(fd, 1)
            print(len(left), flush=True)
        os._exit(0)
    mine.recv(1)
    began = time.monotonic()
    move(child)
    # Spreads the writes over the time of a move. Any timing passes.
    pause = (time.monotonic() - began) / len(pipes)
    for _ in range(3):
        (mover := threading.Thread(target=move, args=[child])).start()
        for fd in pipes.values(): time.sleep(pause), os.write(fd, b"x")
        mover.join(), mine.send(b"x"), mine.recv(1)
    mine.close(), os.wait()

with tempfile.TemporaryDirectory() as folder: globals()[sys.argv[1]]()
