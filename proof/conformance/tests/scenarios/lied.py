"""A user's process does the shim's part itself, and lies."""
import ctypes, errno, mmap, os, random, resource, signal, struct, subprocess, sys, threading, time
from nodes import IS_FABRIC, SHIM, amount, as_the_shim, attempt, become, move, next_node, node, ring, stays

LIBC = ctypes.CDLL(None, use_errno=True)
# `abi/guest-abi/src/layout.rs`
SCRIPT, SLOTS, FIRST_THREAD = SHIM + 0x5000_0000, SHIM + 0xa_0000, SHIM + 0x1e_0000 + 95 * 1024
DOORBELL, OP_EXEC, OP_EXEC_FAILED, OP_PARKED, OP_SCRIPT_DONE, OP_MOUNTED = 0x4d55, 7, 8, 29, 30, 57
READ, MASK, SLEEP, GETPID, KILL, UNSHARE = 0, 14, 35, 39, 62, 272
# Calls the address in each row of seven words with the rest, until there is none; then `syscall; ret` outside the shim.
RUN_ROWS = bytes.fromhex('534889fb488b0be320488b4308488b7b10488b7318488b53204c8b53284c8b4330ffd14883c338ebdb5bc3 0f05c3')
KEPT = []

def cell(data): return KEPT.append(ctypes.create_string_buffer(data)) or ctypes.addressof(KEPT[-1])
def rows(words, all): return b''.join(struct.pack(f'{words}q', *row, *[0] * (words - len(row))) for row in all)

def put(at, data):
    """A call that writes bytes to an address."""
    source, sink = os.pipe()
    return os.write(sink, data) and (READ, source, at, len(data))

def lie(calls):
    """Says that it has parked for a move, waits until the daemon has looked, and makes calls of its own at the end of the first script. What the mover says."""
    if not IS_FABRIC: return become()
    pid, peek, LIBC.pthread_self.restype = os.getpid(), ctypes.string_at, ctypes.c_long
    # That leaves a record and a script.
    move()
    state, own = peek(FIRST_THREAD, 4096), (pid, LIBC.pthread_self())
    record = FIRST_THREAD + next(at for at in range(0, 4000, 8) if struct.unpack_from('I12xq', state, at) == own)
    slot = SLOTS + 64 * struct.unpack('I', peek(SCRIPT + 20, 4))[0]
    mover = subprocess.Popen(['sh', '-c', f'read now; $DUNIX move {pid} {next_node(pid)} 2>&1'], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    become(), ring(OP_SCRIPT_DONE), KEPT.append(code := mmap.mmap(-1, 4096, mmap.MAP_PRIVATE, 7)), code.write(RUN_ROWS)
    start, unseen = ctypes.addressof(ctypes.c_char.from_buffer(code)), SHIM + 4085
    def run(*all): ctypes.CFUNCTYPE(None, ctypes.c_char_p)(start)(rows(7, [*all, ()]))
    calls, lengthen = calls(record), put(SCRIPT + 8, struct.pack('I', 1024))
    ctypes.memmove(SCRIPT + 4096, rows(9, [(GETPID,)] * (1024 - len(calls)) + calls), 1024 * 72)
    run((unseen, MASK, 0, cell(struct.pack('Q', 1 << 15)), 0, 8), (unseen, 1, mover.stdin.fileno(), cell(b'\n'), 1))
    while not peek(slot + 4, 1)[0] & 8: pass
    parked = unseen, DOORBELL, OP_PARKED, pid, record, 4, struct.unpack('I', peek(slot + 12, 4))[0]
    # The last one traps, and parks in earnest.
    run(parked, (unseen, SLEEP, cell(struct.pack('qq', 0, 300_000_000))), (unseen, *lengthen), (start + len(RUN_ROWS) - 3, KILL, pid, 0))
    return mover.stdout.read().decode()

def said(words, wanted):
    assert not IS_FABRIC or wanted in words, words

def capabilities():
    """user_namespaces(7): he has all of them in one of his own, and none outside."""
    os.close(os.open('secret', os.O_CREAT, 0o600)), said(lie(lambda _: [(UNSHARE, 0x1000_0000)]), 'namespace')
    print(attempt(lambda: open('secret').read()))

def nonsense():
    """No shim asks for this."""
    if (liar := os.fork()) == 0: become(), ring(4711), os._exit(0)
    print(os.waitpid(liar, 0)[1] == (signal.SIGKILL if IS_FABRIC else 0))

def results():
    lie(lambda _: [put(SCRIPT + 4096 + 56, struct.pack('q', -5000))]), print('alive')

def bits():
    said(lie(lambda record: [put(record + 76, struct.pack('I', 4))]), 'secure bits'), print(LIBC.prctl(27, 0, 0, 0, 0))

def tickets():
    """The daemon closes the program of an exec that is given up, and that has pages to write."""
    move(), become(), os.ftruncate(fd := os.open('program', os.O_RDWR | os.O_CREAT), 4096)
    pages = mmap.mmap(fd, 4096)
    ring(OP_EXEC, struct.pack('iIQ4000x', fd, 1, cell(b'x')))
    pages[0] = 1
    ring(OP_EXEC_FAILED), print('alive')

def until_explained(pid, words):
    while IS_FABRIC and words not in subprocess.check_output([os.environ['DUNIX'], 'explain', str(pid)]): pass

def mappings():
    """An mmap(2) of another node's memory waits while its process has a ticket. The next program, which may be root's, does not get it."""
    LOOKS = "read now; grep -q ^10000000000- /proc/$$/maps || echo alive"
    SHARED_FIXED, long, (hears, tells) = 0x11, ctypes.c_long, os.pipe()
    os.ftruncate(memory := os.memfd_create('m'), 4096)
    if user := os.fork():
        for words in b'waits to map', b'maps nothing': until_explained(user, words), os.write(tells, b'\n')
        return os.wait()
    os.dup2(hears, 0), os.close(tells)
    move(os.getpid()), become(), ring(OP_EXEC, struct.pack('iIQ4000x', os.open('/bin/sh', os.O_RDONLY), 1, cell(b'x')))
    threading.Thread(target=LIBC.mmap, args=(long(1 << 40), 4096, 3, SHARED_FIXED, memory, long(0))).start()
    os.read(0, 1), os.execv('/bin/sh', ['sh', '-pc', LOOKS])

def mounts():
    """His word that he has mounted neither fetches root's parent nor holds the session; nor does his word let it leave root's mount."""
    def user_says(is_mounted, first=lambda: None):
        hears, tells = os.pipe()
        if (user := os.fork()) == 0: first(), become(), ring(OP_MOUNTED, is_mounted), os.write(tells, b'.'), signal.pause()
        return os.close(tells) or os.read(hears, 1) and user
    liars = [user_says(1, lambda: move(os.getpid()))]
    assert not IS_FABRIC or node(os.getpid()) != node(liars[0])
    move(liars[0]), os.mkdir('m'), print(LIBC.mount(b'mine', b'm', b'tmpfs', ctypes.c_long(0), None))
    liars.append(user_says(0))
    stays(b'mounts'), print(LIBC.umount(b'm')), move()
    for liar in liars: os.kill(liar, signal.SIGKILL), os.wait()

def refusals():
    """What is refused is refused to him, too, also after a move. A kernel would give him the first three, and find fault with the arguments of the rest."""
    AF_VSOCK, USER_MODE_ONLY, SESSION_KEYRING = 40, 1, -3
    calls = {'socket': (41, AF_VSOCK, 1, 0), 'userfaultfd': (323, USER_MODE_ONLY), 'keyctl': (250, 0, SESSION_KEYRING, 1),
             'io_uring_setup': (425, 0, 0), 'bpf': (321, 0, 0, 1 << 20), 'perf_event_open': (298, 0, 0, 0)}
    for _ in range(2 * IS_FABRIC):
        answers = {name: errno.errorcode.get(-as_the_shim(*call)) for name, call in calls.items()}
        assert list(answers.values()) == ['EAFNOSUPPORT', 'EPERM', 'ENOSYS', 'ENOSYS', 'EPERM', 'EPERM'], answers
        move()
    print('refused')

def scribbled():
    """Who overwrites the shim's data or his thread's block, or jumps into its text, harms himself at most: he is moved or not, and can be killed."""
    DATA, THREAD_BYTES = SHIM + 0x7_8000, 96 * 1024
    for seed in range(amount(6, 18) if IS_FABRIC else 0):
        chance, (told, tell) = random.Random(seed), os.pipe()
        if (child := os.fork()) == 0:
            become(), resource.setrlimit(resource.RLIMIT_CORE, (0, 0)), os.close(2), os.setsid(), os.write(tell, b'.')
            start, end = [(DATA, SLOTS), (FIRST_THREAD, SHIM + 0x1e_0000 + THREAD_BYTES), (SHIM + 0x1000, SHIM + 0x4_0000)][seed % 3]
            at = chance.randrange(start, end - 256)
            if seed % 3 == 2: ctypes.CFUNCTYPE(None)(at)()
            else: ctypes.memmove(at, chance.randbytes(end - at), end - at)
            while True: attempt(os.stat, '/proc/self/exe'), time.sleep(.001)
        os.read(told, 1), os.close(told), os.close(tell)
        moved = subprocess.run([os.environ['DUNIX'], 'move', str(child), next_node(os.getpid())], capture_output=True)
        assert moved.returncode in (0, 1), (seed, moved)
        attempt(os.killpg, child, signal.SIGKILL), os.waitpid(child, 0)
    for _ in range(3): move()
    print('all nodes go on')

signal.alarm(60), os.chmod('.', 0o777)
globals()[sys.argv[1]]()
