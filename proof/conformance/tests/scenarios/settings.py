import ctypes, errno, fcntl, os, signal, subprocess, sys, time
from nodes import IS_FABRIC, move, next_node

LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.syscall.restype = ctypes.c_long
WRITE, STAT, MMAP, MSYNC, MADVISE, MLOCKALL, MUNLOCKALL, PRCTL = 1, 4, 9, 26, 28, 151, 152, 157
PKEY_MPROTECT, PKEY_ALLOC, PKEY_FREE = 329, 330, 331
PAGE, REAL_TIME = 4096, 40

def call(number, *arguments):
    arguments += (0,) * (6 - len(arguments))
    result = LIBC.syscall(number, *(ctypes.c_long(a) if isinstance(a, int) else a for a in arguments))
    return result if result >= 0 else errno.errorcode[ctypes.get_errno()]

def prctl(order, question): return lambda: call(PRCTL, *order), lambda: call(PRCTL, *question)
def fresh(pages=1): return call(MMAP, 0, pages * PAGE, 3, 0x22, -1)
def is_read(address): return call(WRITE, os.pipe()[1], address, 1)
def is_future_locked(): return call(MSYNC, fresh(), PAGE, 2) == 'EBUSY'

MEMORY = fresh(4)
ctypes.memset(MEMORY, 1, 4 * PAGE)

def give_keys():
    """The first is open, the second has been freed, the third is closed."""
    keys = [call(PKEY_ALLOC, 0, denied) for denied in (0, 0, 1)]
    if keys != [1, 2, 3]: return keys
    return [call(PKEY_MPROTECT, MEMORY + key * PAGE, PAGE, 3, key) for key in keys], call(PKEY_FREE, 2)

def look_at_keys():
    pages = range(MEMORY, MEMORY + 4 * PAGE, PAGE)
    return [(is_read(page), call(STAT, b'.', page)) for page in pages], call(PKEY_ALLOC), call(PKEY_ALLOC)

def queue():
    signal.pthread_sigmask(signal.SIG_BLOCK, [REAL_TIME])
    for value in 5, 6, 7: LIBC.sigqueue(os.getpid(), REAL_TIME, value)
    while REAL_TIME not in signal.sigpending(): time.sleep(0.01)

def watch():
    os.mkdir('watched')
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
    fcntl.fcntl(os.dup2(os.open('watched', os.O_RDONLY), 50), fcntl.F_NOTIFY, fcntl.DN_CREATE)

def is_told():
    os.mkdir('watched/new')
    return signal.sigtimedwait([signal.SIGIO], 10) is not None

def timer(which):
    return lambda: signal.setitimer(which, 500, 7), lambda: [(400 < left < 501, period) for left, period in [signal.getitimer(which)]]

# How each is set and asked for.
KEPT_BY_EXEC = {
    'slack': prctl((29, 777), (30,)),
    'machine checks': prctl((33, 1, 1), (34,)),
    'huge pages': prctl((41, 1), (42,)),
    'store bypass': prctl((53, 0, 4), (52, 0)),
    'indirect branches': prctl((53, 1, 4), (52, 1)),
    'write and execute': prctl((65, 1), (66,)),
    'merging': prctl((67, 1), (68,)),
    'alarm': timer(signal.ITIMER_REAL),
    'profiling': timer(signal.ITIMER_PROF),
    'queued': (queue, lambda: [signal.sigtimedwait([REAL_TIME], 10).si_status for _ in range(3)]),
    'watched': (watch, is_told),
}
OF_MEMORY = {
    'locked': (lambda: call(MLOCKALL, 2), is_future_locked),
    'unlocked': (lambda: (call(MLOCKALL, 2), call(MUNLOCKALL)), is_future_locked),
    'guarded': (lambda: call(MADVISE, MEMORY + PAGE, PAGE, 102), lambda: [is_read(MEMORY + page * PAGE) for page in range(3)]),
    'keys': (give_keys, look_at_keys),
}

def moved(name, ask):
    if name != 'watched': move(os.getpid())
    elif IS_FABRIC: subprocess.run([os.environ['DUNIX'], 'move', str(os.getpid()), next_node(os.getpid())], capture_output=True)
    print(name, ask(), flush=True)

def executed(name, ask, times=2):
    """One of two programs in turn starts at another node, if they are spread."""
    if times > 0: os.execv(sys.executable, [sys.executable, '-S', sys.argv[0], 'again', name, str(times - 1)])
    print(name, ask(), flush=True)

if sys.argv[1] == 'again':
    executed(sys.argv[2], KEPT_BY_EXEC[sys.argv[2]][1], int(sys.argv[3]))
    sys.exit()
for name, (put, ask) in (KEPT_BY_EXEC | OF_MEMORY if sys.argv[1] == 'moved' else KEPT_BY_EXEC).items():
    if os.fork() == 0:
        print(put(), end=' ', flush=True)
        globals()[sys.argv[1]](name, ask)
        os._exit(0)
    assert os.wait()[1] == 0, name
