"""What execve(2) keeps and resets. Of three programs in turn two start at another node, if they are spread."""
import ctypes, os, shutil, signal, struct, subprocess, sys, threading
from nodes import IS_FABRIC, node

LIBC = ctypes.CDLL(None, use_errno=True)
USER, ADMINISTER = 1000, 21

def thrice(prepare, line):
    for _ in range(3):
        if os.fork() == 0: prepare(), os.execv('/bin/grep', ['grep', f'^{line}:', '/proc/self/status'])
        os.wait()

def capset(bits, inheritable): LIBC.capset(struct.pack('Ii', 0x20080522, 0), struct.pack('6I', bits, bits, inheritable, 0, 0, 0))

def rights():
    """capabilities(7): root without them stays so under `no_new_privs`, which nobody gets unasked; ambient ones are kept."""
    thrice(lambda: (capset(0, 0), LIBC.prctl(38, 1, 0, 0, 0)), 'CapEff')
    thrice(lambda: os.seteuid(USER), 'NoNewPrivs'), thrice(lambda: os.setresuid(USER, USER, 0), 'NoNewPrivs')
    thrice(lambda: (LIBC.prctl(8, 1, 0, 0, 0), os.setuid(USER), capset(1 << ADMINISTER, 1 << ADMINISTER), LIBC.prctl(47, 2, ADMINISTER, 0, 0)), 'CapEff')

def timers():
    """timer_create(2): a timer's signal ends with it, also among more timers than a page lists."""
    def idle():
        for _ in range(100): LIBC.syscall(222, 1, struct.pack('Qii48x', 0, signal.SIGUSR1, 0), ctypes.byref(ctypes.c_int()))
    def expire():
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM])
        idle(), LIBC.syscall(222, 1, struct.pack('Qii48x', 0, signal.SIGALRM, 0), ctypes.byref(timer := ctypes.c_int())), idle()
        LIBC.syscall(223, timer, 0, struct.pack('4q', 0, 0, 0, 1), None)
        while not signal.sigpending(): pass
    thrice(expire, 'ShdPnd')

def here(): return f'^Node:.{node(os.getpid())}' if IS_FABRIC else '^Pid:'

def stops():
    """signal(7): SIGCONT discards a stop that waits. It could overtake one that went to another node."""
    for _ in range(3):
        if os.fork() == 0:
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTSTP]), os.kill(pid := os.getpid(), signal.SIGTSTP)
            os.execv('/bin/grep', ['grep', '-c', '-e', here(), '-e', '^ShdPnd:.*80000$', f'/proc/{pid}/status'])
        os.wait()

def clones():
    """clone(2): whatever a child's exit signal was, it is SIGCHLD afterwards."""
    for number in 0, signal.SIGUSR1, 0:
        if (pid := LIBC.syscall(56, *map(ctypes.c_long, [number, 0, 0, 0, 0]))) == 0: os.execv('/bin/true', ['true'])
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT | 0x4000_0000), print(os.waitpid(pid, 0)[1], flush=True)

def rivals():
    """execve(2): threads whose execs fail do nothing to that of another, nor to that of a child which is forked meanwhile."""
    def fail(has_failed):
        while True: LIBC.execl(b'/bin/false', b'x' * 200_000, None), has_failed.set()
    # Else a thread that has waited long for Python's lock asks for it, and the bare fork's child waits for that thread for ever.
    sys.setswitchinterval(1000)
    for _ in range(9):
        if os.fork() == 0:
            for has_failed in threading.Event(), threading.Event(): threading.Thread(target=fail, args=[has_failed]).start(), has_failed.wait()
            if ctypes.PyDLL(None).fork() == 0: ctypes.PyDLL(None).execl(b'/bin/true', b'true', None)
            if os.wait()[1] == 0: LIBC.execl(b'/bin/true', b'true', None)
            os._exit(2)
        print(os.wait()[1], flush=True)

def threaded():
    """execve(2) of a further thread: the program has that one's mask and directory, and is placed as any other."""
    os.mkdir('own'), os.symlink('/proc/self/status', 'own/status')
    def act():
        CLONE_FS = 0x200
        LIBC.unshare(CLONE_FS), os.chdir('own'), signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        os.execve('/bin/grep', ['grep', '-h', '-e', '^SigBlk', '-e', here(), 'status', f'/proc/{os.getpid()}/status'], {'DUNIX_PLACE': 'spread'})
    def run():
        source, sink = os.pipe()
        if os.fork() == 0: os.dup2(sink, 1), threading.Thread(target=act).start(), signal.pause()
        os.close(sink), os.wait()
        return open(source).read()
    # Others take turns, too.
    for _ in range(30):
        if 'Node' not in (said := run()): return print(said.split('SigBlk:')[1].split()[0])

def jails():
    """chroot(2): a descriptor of a device is not of what has its name there, and nothing is written to what has a name of proc(5)."""
    os.makedirs('jail/dev'), os.makedirs('jail/proc/self'), open('jail/proc/self/oom_score_adj', 'w').close()
    with open('/proc/self/oom_score_adj', 'w') as file: file.write('900')
    with open('jail/dev/null', 'w') as file: file.write('not null')
    for path in ['/bin/cat'] + [word for word in subprocess.getoutput('ldd /bin/cat').split() if word[0] == '/']:
        os.makedirs('jail' + os.path.dirname(path), exist_ok=True), shutil.copy(path, 'jail' + path)
    null = os.open('/dev/null', os.O_RDONLY)
    os.chroot('jail'), os.chdir('/')
    print([subprocess.run(['/bin/cat'], stdin=null, stdout=subprocess.PIPE).stdout for _ in range(3)])
    subprocess.run(['/bin/cat'], input=b''), subprocess.run(['/bin/cat'], input=b''), print(os.listdir('/proc/self'), os.stat('/proc/self/oom_score_adj').st_size)

globals()[sys.argv[1]]()
