"""Descriptors and directories of programs that are spread: of three in turn two start at another node."""
import ctypes, fcntl, os, signal, socket, struct, subprocess, sys, threading, time
from nodes import USER, attempt, away, become, move

def start(case, *arguments, **how): return subprocess.Popen([sys.executable, sys.argv[0], case, *map(str, arguments)], **how)

def flood():
    def write():
        while True: os.write(1, bytes(1 << 16))
    threading.Thread(target=write, daemon=True).start(), os.read(0, 1)
    if os.fork() == 0: os._exit(0)
    os.wait(), os._exit(0)

def end_beside_flood():
    """wait(2): a child's end is told while another writer keeps its pipe full, and that is being read."""
    for _ in range(3):
        child = start('flood', stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        got = 0
        while got < 24 << 20: got += len(child.stdout.read(1 << 16))
        child.stdin.write(b'x')
        for _ in range(1000):
            if not child.stdout.read(1 << 16): break
            time.sleep(0.01)
        else: print('no end')
        child.stdout.close(), child.wait(), print('over')

def lines():
    for _ in range(30):
        for _ in range(21): os.write(1, b'x' * 99 + b'\n')
        time.sleep(0.01)

def small_writes_fit():
    """pipe(7): 63,000 bytes in writes of 100 have room, so their writer may be waited for first."""
    for _ in range(3):
        child = start('lines', stdout=subprocess.PIPE)
        try: child.wait(20)
        except subprocess.TimeoutExpired: print('no end')
        print(len(child.stdout.read()), child.wait())

def numbers(): print(*(os.fstat(end).st_ino for end in range(3)), os.readlink('/proc/self/fd/1'), flush=True), os.read(0, 1)

def pipes_keep_numbers():
    """inode(7), proc_pid_fd(5): both ends of a pipe, and two descriptions of one, have the same number."""
    for _ in range(3):
        read, write = os.pipe()
        with open(f'/proc/self/fd/{write}', 'w') as again, start('numbers', stdin=subprocess.PIPE, stdout=write, stderr=again) as child:
            fed, own = os.fstat(child.stdin.fileno()).st_ino, os.fstat(read).st_ino
            print(open(read).readline() == f'{fed} {own} {own} pipe:[{own}]\n', os.readlink(f'/proc/{child.pid}/fd/2') == f'pipe:[{own}]')

def waits():
    signal.alarm(20), print(attempt(os.read, 0, 1))

def time_limit_is_inherited():
    """socket(7): SO_RCVTIMEO is the socket's, over an exec too."""
    for _ in range(3):
        own, other = socket.socketpair()
        other.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack('qq', 0, 100_000))
        run_with('waits', other)

def run_with(case, end):
    """The child is alone with its end when it executes."""
    read, write = os.pipe()
    if (pid := os.fork()) == 0:
        os.close(write), os.read(read, 1), os.dup2(end.fileno(), 0)
        os.execv(sys.executable, [sys.executable, sys.argv[0], case])
    end.close(), os.close(read), os.close(write)
    print(os.waitpid(pid, 0)[1], flush=True)

def asks():
    pid, *ids = struct.unpack('3i', socket.socket(fileno=0).getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    print(pid == os.getppid(), ids == [os.geteuid(), os.getegid()])

def pair_knows_its_maker():
    """unix(7): SO_PEERCRED of a pair names who called socketpair(2)."""
    for _ in range(3):
        own, other = socket.socketpair()
        run_with('asks', other)

def set_acl(path, user, other):
    entries = (1, 6, -1), (2, user, USER), (4, 0, -1), (16, 6, -1), (32, other, -1)
    os.setxattr(path, 'system.posix_acl_access', struct.pack('<I', 2) + b''.join(struct.pack('<HHi', *entry) for entry in entries))

def shown(result): return result if isinstance(result, str) else 'works'

def stranger():
    ctypes.CDLL(None).setfsuid(USER), print('fsuid', shown(attempt(os.open, 'roots', os.O_RDWR))), ctypes.CDLL(None).setfsuid(0)
    become()
    print([shown(attempt(os.open, name, os.O_RDWR)) for name in ('granted', 'denied')], shown(attempt(socket.socket(socket.AF_UNIX).connect, 'socket')))

def lists_of_access_count():
    """acl(5), setfsuid(2): for FIFOs and sockets as for any file."""
    os.chmod('.', 0o755)
    for name in 'granted', 'denied', 'roots': os.mkfifo(name, 0o600), os.open(name, os.O_RDWR)
    (server := socket.socket(socket.AF_UNIX)).bind('socket'), server.listen()
    set_acl('granted', 6, 0), set_acl('socket', 6, 0), set_acl('denied', 0, 6)
    for _ in range(3): start('stranger').wait()

def writes_much():
    signal.signal(signal.SIGPIPE, signal.SIG_DFL), os.write(os.open('fifo', os.O_WRONLY), bytes(200_000))

def half_written():
    """pipe(7): who loses his reader in the midst of a write gets SIGPIPE."""
    os.mkfifo('fifo'), os.close(os.open('fifo', os.O_RDWR))
    for _ in range(3):
        child = start('writes_much')
        os.read(fd := os.open('fifo', os.O_RDONLY), 1), os.close(fd), print(child.wait())

def folder_lock():
    """flock(2): the lock is the description's, which the shell has, too."""
    os.mkdir('folder')
    script = 'for i in 1 2 3 4 5 6 7; do (flock 9; flock -n folder true; echo $?) 9<folder; done'
    subprocess.run(['sh', '-c', script])

def late_folder_lock():
    """flock(2): a lock that is taken after a move lasts while a child has the description."""
    os.mkdir('folder'), os.set_inheritable(shared := os.open('folder', os.O_RDONLY), True)
    with away():
        fcntl.flock(shared, fcntl.LOCK_EX), os.close(shared)
        print(attempt(fcntl.flock, other := os.open('folder', os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB))
    signal.alarm(20), fcntl.flock(other, fcntl.LOCK_EX)

def own_files():
    """proc(5): what a process has open about itself tells of it, also if a child has that, too."""
    files = [os.open('/proc/self/' + name, os.O_RDONLY) for name in ('statm', 'maps', 'io', 'mounts')]
    with away(): print([attempt(lambda: len(os.read(file, 9))) for file in files])

def own_ways():
    """path_resolution(7): all ways to a file of proc(5) lead to the same text."""
    move()
    folder = os.open('/proc/thread-self', os.O_RDONLY)
    for path in 'stat', '//proc/self/stat', '/proc/self//stat', '/proc/./self/././stat', f'/proc/{os.getpid()}//stat':
        print(int(os.read(os.open(path, os.O_RDONLY, dir_fd=folder), 99).split()[0]) == os.getpid())
    print(os.readlink('/proc/self//exe') == os.readlink('/proc/self/exe'))

def rewound():
    """proc(5): who goes back to the beginning reads how things are now."""
    files = [os.open(f'/proc/{who}/{what}', os.O_RDONLY) for who in ('self', 'thread-self') for what in ('stat', 'status')]
    os.set_inheritable(files[0], True)
    def is_new(name):
        ctypes.CDLL(None).prctl(15, name, 0, 0, 0)
        return all(os.lseek(file, 0, os.SEEK_SET) == 0 and name in os.read(file, 99) for file in files)
    print(all(is_new(b'turn %d' % turn) for turn in range(100))), move()
    print(is_new(b'moved'), is_new(b'again'), list(map(os.get_inheritable, files)))
    os.dup2(os.open(sys.argv[0], os.O_RDONLY), files[0])
    print(os.lseek(files[0], 0, os.SEEK_SET), os.read(files[0], 9))

def broken_pipe():
    """pipe(7): the first write fails if the reader has left before the program began."""
    read, write = os.pipe()
    os.close(read)
    print({subprocess.run(['/bin/echo', 'x'], stdout=write).returncode for _ in range(9)})

def own_folder():
    """execve(2) keeps the working directory: /proc/self stays the folder of who has entered it."""
    # The next host number here is then ahead of those of the other nodes, whose threads pass it.
    for _ in range(100): subprocess.run(['/bin/true'], env={'DUNIX_PLACE': 'local'})
    if os.fork() == 0:
        crowd = ('import threading, sys; threading.stack_size(1 << 16)\n'
                 'for _ in range(500): threading.Thread(target=threading.Event().wait, daemon=True).start()\n'
                 'print(flush=True), sys.stdin.read()')
        pipes = dict(stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        crowds = [subprocess.Popen([sys.executable, '-S', '-c', crowd], **pipes) for _ in range(3)]
        [it.stdout.readline() for it in crowds]
        ctypes.CDLL(None).prctl(15, b'entered', 0, 0, 0), os.chdir('/proc/self')
        print({subprocess.run(['cat', 'comm'], capture_output=True).stdout for _ in range(6)}, flush=True)
        [it.communicate() for it in crowds]
        os._exit(0)
    os.wait()

def stray_bytes():
    """A start that fails at another node writes nothing to the program's descriptors."""
    os.mkdir('closed', 0o700)
    ours, theirs = socket.socketpair()
    if os.fork() == 0:
        move(os.getpid())
        for number in range(3, 10):
            if number != theirs.fileno(): os.dup2(theirs.fileno(), number)
        os.set_inheritable(theirs.fileno(), True), os.chdir('closed'), become()
        os.execv('/bin/sh', ['sh', '-c', 'for i in 1 2 3 4 5 6; do /bin/true; done'])
    print(os.wait()[1], attempt(ours.recv, 99, socket.MSG_DONTWAIT))

globals()[sys.argv[1]]()
