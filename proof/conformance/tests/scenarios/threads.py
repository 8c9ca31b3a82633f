import ctypes, errno, os, queue, signal, socket, struct, subprocess, sys, threading, time
from nodes import IS_FABRIC, move, next_node, node, until_asleep

LIBC = ctypes.CDLL(None, use_errno=True)
CLONE, EXIT, SETGROUPS, SETRESUID, SETRESGID, PRCTL, UNSHARE, PIDFD_GETFD = 56, 60, 116, 117, 119, 157, 272, 438
KEEP_CAPABILITIES, SECURE_BITS, NO_NEW_PRIVS = 8, 27, 38
CLONE_FS, CLONE_FILES, CLONE_NEWUTS = 0x200, 0x400, 0x400_0000

def call(number, *arguments):
    """For the calling thread alone, which the C library's functions are not."""
    result = LIBC.syscall(number, *(ctypes.c_long(a) if isinstance(a, int) else a for a in arguments))
    if result < 0: raise OSError(ctypes.get_errno(), 'call')
    return result

class Second:
    """A thread that does what it is told."""
    def __init__(self):
        self.acts, self.results = queue.Queue(), queue.Queue()
        threading.Thread(target=self.serve, daemon=True).start()
    def serve(self):
        while True: self.results.put(attempt(self.acts.get()))
    def __call__(self, act):
        self.acts.put(act)
        return self.results.get()

def attempt(act):
    try: return act()
    except OSError as error: return errno.errorcode[error.errno]

def become(user):
    call(SETGROUPS, 1, (ctypes.c_int * 1)(user + 1))
    call(SETRESGID, user, user, user)
    call(SETRESUID, user, user, user)

def rights():
    status = dict(line.split(':', 1) for line in open('/proc/thread-self/status'))
    has = [int(status[name], 16) != 0 for name in ('CapEff', 'CapPrm')]
    return os.getresuid(), os.getresgid(), os.getgroups(), has, status['NoNewPrivs'].strip(), call(PRCTL, SECURE_BITS)

def moved():
    call(SETGROUPS, 0, 0)
    same, root = Second(), Second()
    # More than arrive at once.
    crowd = [Second() for _ in range(70)]
    lower, keeping = Second(), Second()
    lower(lambda: (become(7), call(PRCTL, NO_NEW_PRIVS, 1, 0, 0, 0)))
    keeping(lambda: (call(PRCTL, KEEP_CAPABILITIES, 1), become(9)))
    for turn in range(4):
        if turn == 2: print([thread(lambda: become(11)) for thread in crowd] == [become(11)] * 70)
        assert root(move) is None
        print(rights(), *(thread(rights) for thread in (same, lower, keeping, crowd[-1])), sep='\n')

def calls():
    os.chmod('.', 0o755), os.umask(0o77), os.mkfifo('fifo')
    name = f'/dev/shm/threads-{os.urandom(8).hex()}'
    other = subprocess.Popen([sys.executable, '-c', f'''
import os, socket, struct, sys
fifo, memory = os.open('fifo', os.O_RDWR), os.open('{name}', os.O_RDWR | os.O_CREAT)
closed, anybodys = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX)
closed.bind('closed'), closed.listen(), anybodys.bind('open'), anybodys.listen(), os.chmod('open', 0o777)
letters = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
letters.bind('letters')
print(flush=True)
for _ in range(2):
    client = anybodys.accept()[0]
    client.send(client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)[4:])
sys.stdin.read()
os.unlink('{name}')'''], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    other.stdout.readline()
    def seen_as():
        client = socket.socket(socket.AF_UNIX)
        client.connect('open')
        return struct.unpack('2I', client.recv(8))
    acts = [
        lambda: os.kill(other.pid, 0),
        lambda: os.kill(os.getpid(), 0),
        lambda: signal.pthread_kill(threading.main_thread().ident, 0),
        lambda: os.close(os.open('fifo', os.O_RDWR)),
        lambda: os.close(os.open(name, os.O_RDWR)),
        lambda: socket.socket(socket.AF_UNIX).connect('closed'),
        lambda: socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b'x', 'letters'),
        lambda: os.close(call(PIDFD_GETFD, os.pidfd_open(other.pid), 0, 0)),
        seen_as,
    ]
    lower, root = Second(), Second()
    lower(lambda: become(7))
    print(*map(lower, acts))
    become(9)
    print(*map(root, acts))
    other.stdin.close()
    other.wait()

def siblings():
    """Threads find one another by their numbers wherever they are, and a child does not take them for its own."""
    TGKILL, sent = 234, {signal.SIGUSR1}
    signal.signal(signal.SIGUSR1, print), signal.pthread_sigmask(signal.SIG_BLOCK, sent)
    threads = [attempt, Second(), Second()]
    ids = [thread(threading.get_native_id) for thread in threads]
    def send(to): return call(TGKILL, os.getpid(), to, signal.SIGUSR1)
    def take():
        info = signal.sigtimedwait(sent, 0)
        return info and (info.si_code, info.si_pid == os.getpid(), info.si_uid == os.getuid())
    for turn, to in enumerate(ids):
        threads[turn - 1](lambda: send(to)), move()
        print([thread(take) for thread in threads])
        threads[turn - 1](lambda: send(to))
        print([thread(take) for thread in threads], flush=True)
    os.sched_setscheduler(ids[2], os.SCHED_BATCH, os.sched_param(0))
    print([thread(lambda: os.sched_getscheduler(0)) for thread in threads], flush=True)
    if os.fork() == 0: print(Second()(lambda: send(ids[1])), flush=True), os._exit(0)
    os.wait()

def apart():
    """What a thread has of its own it keeps, whether or not its process can move with that."""
    os.mkdir('below')
    def closing():
        call(UNSHARE, CLONE_FILES)
        os.close(both)
    both = os.open('.', os.O_RDONLY)
    for leave, look in [
        (lambda: (call(UNSHARE, CLONE_FS), os.chdir('below')), lambda: os.getcwd().endswith('below')),
        (closing, lambda: os.lseek(both, 0, os.SEEK_SET)),
        (lambda: (call(UNSHARE, CLONE_NEWUTS), socket.sethostname('apart')), lambda: socket.gethostname() == 'apart'),
    ]:
        if (child := os.fork()) == 0:
            second = Second()
            second(leave)
            if IS_FABRIC: subprocess.run([os.environ['DUNIX'], 'move', str(os.getpid()), next_node(os.getpid())], capture_output=True)
            print(look(), second(look), flush=True)
            os._exit(0)
        os.waitpid(child, 0)

def common():
    """So does a process what it has in common with another one."""
    folder = os.open('.', os.O_RDONLY)
    for flag, change, look in [
        (CLONE_FILES, lambda: os.dup2(folder, 77), lambda: os.lseek(77, 0, os.SEEK_SET)),
        (CLONE_FS, lambda: os.chdir('/'), os.getcwd),
    ]:
        waits, wakes = os.pipe()
        if (child := call(CLONE, flag | signal.SIGCHLD, 0, 0, 0, 0)) == 0:
            os.read(waits, 1), change(), os._exit(0)
        if IS_FABRIC: subprocess.run([os.environ['DUNIX'], 'move', str(child), next_node(child)], capture_output=True)
        os.write(wakes, b'x'), os.waitpid(child, 0)
        print(attempt(look))
    move()

def alone():
    """The first thread ends, and another does the work."""
    def work():
        while open(f'/proc/{os.getpid()}/stat').read().rsplit(')')[1].split()[0] != 'Z': time.sleep(0.01)
        print(LIBC.pthread_join(ctypes.c_ulong(threading.main_thread().ident), None), flush=True)
        for _ in range(2):
            move(os.getpid())
            print([line for line in open('/proc/self/status') if line.startswith(('State', 'Threads'))], flush=True)
        subprocess.run(['ps', '-o', 'state=', str(os.getpid())])
        os.mkfifo('fifo')
        for _ in range(3):
            writer = subprocess.Popen('echo by a FIFO > fifo', shell=True)
            print(open('fifo').read(), writer.wait(), flush=True)
        server = socket.create_server(('127.0.0.1', 0))
        client = socket.create_connection(server.getsockname())
        client.send(b'by TCP')
        print(server.accept()[0].recv(9), flush=True)
        os.execvp('echo', ['echo', 'executed'])
    def last(end):
        LIBC.pthread_join(ctypes.c_ulong(threading.main_thread().ident), None)
        move(os.getpid())
        end()
    def by_signal(number): os.kill(os.getpid(), number), time.sleep(60)
    for end in lambda: call(EXIT, 7), lambda: by_signal(signal.SIGTERM), lambda: by_signal(signal.SIGSTKFLT):
        if (child := os.fork()) == 0:
            threading.Thread(target=last, args=[end]).start()
            call(EXIT, 3)
        print(os.waitpid(child, 0)[1], flush=True)
    threading.Thread(target=work).start()
    call(EXIT, 0)

def fifo_replaced():
    os.mkfifo('fifo'), os.mkfifo('next')
    former, opener = os.open('fifo', os.O_RDONLY | os.O_NONBLOCK), Second()
    move()
    tid = opener(threading.get_native_id)
    opener.acts.put(lambda: os.open('fifo', os.O_RDONLY))
    until_asleep(f'self/task/{tid}')
    os.rename('next', 'fifo'), move()
    # A move has the name looked up anew.
    os.write(os.open('fifo' if IS_FABRIC else f'/proc/self/fd/{former}', os.O_RDWR), b'met')
    print(os.read(opener.results.get(), 9))

def fifo_raced():
    def churn():
        for turn in range(100):
            os.mkfifo('next'), os.rename('next', 'name')
            if turn % 2: os.unlink('name')
            else: os.mknod('next'), os.rename('next', 'name')
    (churner := threading.Thread(target=churn)).start()
    results = {None}
    while churner.is_alive(): results.add(attempt(lambda: os.close(os.open('name', os.O_RDWR | os.O_CREAT))))
    print(results)

def cwd_raced():
    os.mkdir('0')
    if (child := os.fork()) == 0:
        os.kill(os.getpid(), signal.SIGSTOP)
        for turn in range(300): os.rename(str(turn % 2), str(1 - turn % 2))
        os._exit(0)
    os.waitpid(child, os.WUNTRACED), os.chdir('0')
    if IS_FABRIC and node(child) == node('self'): move()
    os.kill(child, signal.SIGCONT)
    while not os.waitpid(child, os.WNOHANG)[0]: os.getcwd()
    print(os.path.basename(os.getcwd()))

def socket_removed():
    server, sender = socket.socket(socket.AF_UNIX), Second()
    server.bind('name'), server.listen(0), socket.socket(socket.AF_UNIX).connect('name'), move()
    tid, client = sender(threading.get_native_id), socket.socket(socket.AF_UNIX)
    sender.acts.put(lambda: client.connect('name'))
    until_asleep(f'self/task/{tid}')
    os.unlink('name'), move()
    if not IS_FABRIC: server.accept()
    sender.results.get()
    print({os.read(os.open('/dev/zero', os.O_RDONLY), 1) for _ in range(9)})

def folders_locked():
    """Each of two nodes has a folder locked that its change does not name, and the other one's does."""
    rounds, names = range(24), [str(name) for name in range(5)]
    for turn in rounds: os.makedirs(f'{turn}/inner/full')
    ours, theirs = socket.socketpair()
    if (child := os.fork()) == 0:
        ours.close()
        for turn in rounds:
            theirs.recv(1)
            for name in names: os.access(f'{turn}/inner/{name}', os.F_OK)
            theirs.send(b'.'), theirs.recv(1), os.rename(f'{turn}/inner', f'moved{turn}')
        os._exit(0)
    if IS_FABRIC and node(child) == node('self'): move()
    def remove():
        while attempt(lambda: os.rmdir(f'{turn}/inner')) == 'ENOTEMPTY': pass
    remover = Second()
    for turn in rounds:
        ours.send(b'.'), ours.recv(1)
        inner, began = os.open(f'{turn}/inner', os.O_RDONLY), time.monotonic()
        remover.acts.put(remove), ours.send(b'.')
        for name in names: os.mkdir(name, dir_fd=inner)
        remover.results.get()
        assert time.monotonic() - began < 11, 'a recall has run out of time'
    print(os.wait()[1])

def sequences():
    """rseq(2): the kernel goes on telling each thread which processor it is on, in the area that the C library has registered."""
    libc = ctypes.CDLL(None)
    libc.pthread_self.restype = ctypes.c_long
    def is_told():
        told = ctypes.c_int.from_address(libc.pthread_self() + ctypes.c_long.in_dll(libc, '__rseq_offset').value + 4)
        all = os.sched_getaffinity(0)
        print([os.sched_setaffinity(0, {cpu}) or told.value == cpu for cpu in sorted(all)[:2] * 2])
        os.sched_setaffinity(0, all)
    (second := threading.Thread(target=lambda: (move(), is_told()))).start()
    second.join(), is_told()

globals()[sys.argv[1]]()
