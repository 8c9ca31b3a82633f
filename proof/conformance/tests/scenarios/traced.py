"""ptrace(2): what a tracer gains, and what one tracer's doings mean for others."""
import ctypes, os, shutil, signal, struct, sys, threading, time
from nodes import SHIM, become, ring, until_asleep

LIBC, LONG = ctypes.CDLL(None, use_errno=True), ctypes.c_long
LIBC.ptrace.restype = LONG
TRACEME, PEEKUSER, POKEUSER, CONT, ATTACH, DETACH, SYSCALL, SEIZE, INTERRUPT = 0, 3, 6, 7, 16, 17, 24, 0x4206, 0x4207
ALL, EXECVEAT = 0x4000_0000, 322

def ptrace(request, pid=0, at=0, data=0): return LIBC.ptrace(*map(LONG, [request, pid, at, data]))
def wait(pid): return os.waitpid(pid, ALL)[1]
def is_root(pid): return open(f'/proc/{pid}/status').read().split('Uid:')[1].split()[1] == '0'
def of_root(name): return shutil.copy('/bin/' + name, name) and os.chmod(name, 0o4755) or './' + name

def child(act=signal.pause):
    if (pid := os.fork()) == 0: act(), os._exit(0)
    return pid

def lent():
    """The rights count that he had who asked for it: a user's child of root gives itself none."""
    path = of_root('sleep')
    pid = child(lambda: (become(), ptrace(TRACEME), os.execv(path, [path, '9'])))
    wait(pid), print(is_root(pid)), os.kill(pid, 9)

def kept():
    """A child keeps what it is given for a set-uid program, and executes that when it is traced."""
    path, (told, telling), (heard, saying) = of_root('true'), os.pipe(), os.pipe()
    become()
    def keep():
        program, name = os.open(path, os.O_RDONLY), ctypes.create_string_buffer(b'x')
        argv = (LONG * 2)(ctypes.addressof(name), 0)
        given = ring(7, struct.pack('iIQQQ4000x', program, 0, argv[0], ctypes.addressof(argv), ctypes.addressof(argv) + 8))
        ring(8), os.write(saying, b'.'), os.read(told, 1), LIBC.syscall(EXECVEAT, max(program, given), b'', argv, None, 0x1000)
    pid = child(keep)
    os.read(heard, 1), ptrace(SEIZE, pid, 0, 16), ptrace(INTERRUPT, pid), wait(pid), os.write(telling, b'.')
    while ptrace(PEEKUSER, pid, 15 * 8) != EXECVEAT: ptrace(SYSCALL, pid), wait(pid)
    # The call comes from the shim, as it seems; and the first stop behind it is shown.
    ptrace(POKEUSER, pid, 16 * 8, SHIM + 16), os.kill(pid, signal.SIGCONT), ptrace(CONT, pid)
    print(os.WIFSTOPPED(wait(pid)) and is_root(pid))

def spoilt():
    """What one tracee has in its memory says nothing of another."""
    def spoil():
        LIBC.mmap(LONG(SHIM + 4096), LONG(4096), 5, 0x100022, -1, LONG(0))
        with open('/proc/self/mem', 'r+b', 0) as memory: memory.seek(SHIM + 4096), memory.write(bytes(32))
        ptrace(TRACEME), os.kill(os.getpid(), signal.SIGSTOP)
    wait(pid := child(spoil)), os.kill(pid, 9), wait(pid)
    heard, saying = os.pipe()
    pid = child(lambda: (os.setpgid(0, 0), child(lambda: (until_asleep(os.getppid()), os.write(saying, b'.'), signal.pause())), os.wait()))
    os.read(heard, 1), ptrace(ATTACH, pid), print(hex(wait(pid))), os.killpg(pid, 9)

def groups():
    """One thread waits for a group while another attaches and detaches."""
    ptrace(ATTACH, held := child()), os.setpgid(group := child(), group)
    def poll():
        while True: os.waitpid(-group, os.WNOHANG)
    threading.Thread(target=poll, daemon=True).start()
    pid = child()
    print({(ptrace(ATTACH, pid), wait(pid), ptrace(DETACH, pid)) for _ in range(200)}, flush=True)
    [os.kill(one, 9) for one in (held, group, pid)], os._exit(0)

def crowd():
    """However many threads are attached to, their process lives."""
    heard, saying = os.pipe()
    threading.stack_size(1 << 16)
    pid = child(lambda: ([threading.Thread(target=time.sleep, args=(99,)).start() for _ in range(1030)], os.write(saying, b'.'), signal.pause()))
    os.read(heard, 1)
    for thread in os.listdir(f'/proc/{pid}/task'): ptrace(SEIZE, int(thread))
    time.sleep(.3), print(os.waitpid(-1, os.WNOHANG | ALL)), os.kill(pid, 9)

def signals():
    """The stop of an attachment takes a signal."""
    ptrace(ATTACH, pid := child()), wait(pid), ptrace(DETACH, pid, 0, signal.SIGTERM), print(wait(pid))

def aimed():
    """A stop is shown of who just begins a call that waits."""
    stops, (silent, _), (heard, saying) = set(), os.pipe(), os.pipe()
    for waits in [signal.pause, lambda: os.read(silent, 1)] * 200:
        pid = child(lambda: (os.write(saying, b'.'), waits()))
        os.read(heard, 1), ptrace(SEIZE, pid), ptrace(INTERRUPT, pid), stops.add(hex(wait(pid))), os.kill(pid, 9), wait(pid)
    print(stops)

signal.alarm(60), os.chmod('.', 0o777)
globals()[sys.argv[1]]()
