"""Calls on descriptors of another node point to pages of a user's server. `python3 p.py CASE`"""
import mmap, shutil, socket, struct, sys, threading, time
from nodes import IS_FABRIC, SHIM, away, become, outcome, ring

CALLERS, NEW_USERS_AND_MOUNTS = 4, 0x1002_0000
# The shim waits for the first and the last page of a buffer by itself, so the withheld one lies between.
AROUND, moved = PAGE + 2, []

def own_mounts():
    if IS_FABRIC: become()
    maps = {'setgroups': 'deny', 'uid_map': f'0 {os.getuid()} 1', 'gid_map': f'0 {os.getgid()} 1'}
    assert ctypes.CDLL(None).unshare(NEW_USERS_AND_MOUNTS) == 0
    for name, text in maps.items():
        with open('/proc/self/' + name, 'w') as file: file.write(text)

def on_its_way():
    """A server, a byte of the page that it withholds, and the pipe by which it is told to give that."""
    (hears, asked), (waits, gives) = os.pipe(), os.pipe()
    server, file = served(lambda operation: operation != READ or os.write(asked, b'?') and os.read(waits, 1))
    page = memoryview(mmap.mmap(file, PAGE, mmap.MAP_PRIVATE))[:1]
    # Only the first close(2) waits for the server.
    os.close(os.dup(file))
    # The kernel asks a user's server nothing for the daemon, but has that wait for a page which is on its way.
    if os.fork() == 0: os.pread(file, 1, 0), os._exit(0)
    os.read(hears, 1)
    return server, page, gives

def withheld(call):
    """The node goes on while the page is withheld, and the call when it comes."""
    server, page, gives = on_its_way()
    (caller := threading.Thread(target=call, args=([before(page, b'f')[1][:AROUND]],))).start()
    yield caller.join(.02)
    os.write(gives, b'!'), caller.join()
    yield os.kill(server, signal.SIGKILL), os.waitpid(server, 0)

def all_withheld(call):
    for steps in [withheld(call) for _ in range(CALLERS)] * 2:
        next(steps), os.write(other[1], b'.'), os.read(other[0], 1)

def writes():
    all_withheld(lambda pages: os.writev(pipe[1], pages))
    assert os.read(pipe[0], 9 * PAGE) == b'f' * AROUND * CALLERS

def reads():
    os.write(pipe[1], b'x' * AROUND * CALLERS), (got := [])
    all_withheld(lambda pages: got.append((os.readv(pipe[0], pages), bytes(pages[0]))))
    assert got == [(AROUND, b'x' * AROUND)] * CALLERS

def address(data): return ctypes.addressof(ctypes.c_char.from_buffer(data))

def before(page, data):
    """Puts a withheld page into a file's mapping, behind two that end with `data`. Returns the file, the memory from `data` on, and what waits until the second is touched."""
    MOVE_THERE, PRESENT, long = 3, 0x80, ctypes.c_long
    os.write(file := os.memfd_create('before', 0), data.rjust(2 * PAGE) + b'f' * 2 * PAGE)
    room, pages = mmap.mmap(file, 4 * PAGE), os.open('/proc/self/pagemap', os.O_RDONLY)
    ctypes.CDLL(None).mremap(long(address(page)), PAGE, PAGE, MOVE_THERE, long(address(room) + 2 * PAGE))
    # Its object would unmap what has its former place.
    moved.append(page)
    def is_touched(): return os.pread(pages, 8, (address(room) // PAGE + 1) * 8)[7] & PRESENT
    def until_touched():
        while not is_touched(): time.sleep(.001)
    assert not is_touched()
    return file, memoryview(room)[2 * PAGE - len(data):], until_touched

def replaced():
    """The rest of a read whose page comes after an execve(2) does not reach the new program."""
    MAPS = """import ctypes, os, time
ctypes.CDLL(None).mmap(ctypes.c_long(1 << 40), 4096, 3, 0x100022, -1, ctypes.c_long(0))
own = (ctypes.c_char * 1).from_address(1 << 40)
"""
    exec(MAPS, made := {}), os.write(pipe[1], b'..' + b'x' * (PAGE + AROUND + 1))
    server, page, gives = on_its_way()
    file, memory, until_touched = before(page, bytes(PAGE + 1))
    # The first part shows when the daemon goes on. Nothing shows that it leaves the second out, but it answers later calls.
    looks = f"""os.write({gives}, b'!')
while os.pread({file}, 1, {2 * PAGE - 1}) != b'x': time.sleep(.001)
for _ in range(20): os.write({other[1]}, b'.'), os.read({other[0]}, 1)
os.kill({server}, 9), os._exit(own.raw[0])"""
    for fd in gives, *other: os.set_inheritable(fd, True)
    threading.Thread(target=lambda: until_touched() or os.execv(sys.executable, ['python3', '-c', MAPS + looks])).start()
    # The first calls of a process take longer, and go another way.
    os.read(pipe[0], 1), os.read(pipe[0], 1), os.readv(pipe[0], [memory[:PAGE + AROUND], made['own']]), os._exit(1)

def unloaded():
    """No page is there before its call."""
    server, file = served(lambda _: True)
    def page(protection=mmap.PROT_READ | mmap.PROT_WRITE):
        os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
        return memoryview(mmap.mmap(file, PAGE, mmap.MAP_PRIVATE, protection))[1:3]
    try:
        for send in near.send, lambda it: near.sendmsg([b'', it]), lambda it: os.write(near.fileno(), it):
            assert (send(page()), far.recv(9)) == (2, b'ff')
        for receive in far.recv_into, lambda it: far.recvmsg_into([it])[0], lambda it: os.readv(far.fileno(), [it]):
            assert (near.send(b'x'), receive(it := page()), bytes(it)) == (1, 1, b'xf')
            del it
        assert outcome(near.send, page(protection=0)) == 'EFAULT'
    finally: os.kill(server, signal.SIGKILL)

def promoted():
    """A user's signal is not sent with the rights of a shim that another thread executes while the daemon reads the call."""
    OP_EXEC, OP_KILL, SI_QUEUE, long = 7, 10, -1, ctypes.c_long
    DOORBELL, EXECVEAT, EMPTY_PATH, unseen = 0x4d55, 322, 0x1000, ctypes.CFUNCTYPE(long, *[long] * 6)(SHIM + 4064)
    server, page, gives = on_its_way()
    root, name = os.getpid(), bytearray(b'x\0')
    shutil.copy('/bin/true', 'true'), os.chmod('true', 0o4755), signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    program, (executed, executes) = os.open('true', os.O_RDONLY), os.pipe()
    if (user := os.fork()) == 0:
        become()
        _, info, until_touched = before(page, struct.pack('3i', *[SI_QUEUE] * 3))
        shim = ring(OP_EXEC, struct.pack('iIQ4000x', program, 1, address(name)))
        # Makes the call that its last argument names, where the filter lets it pass.
        with open('/proc/self/mem', 'r+b', 0) as memory: memory.seek(SHIM + 4064), memory.write(bytes.fromhex('4989ca 4c89c8 0f05 c3'))
        threading.Thread(target=lambda: until_touched() or unseen(shim, address(name) + 1, 0, 0, EMPTY_PATH, EXECVEAT)).start()
        unseen(OP_KILL, root, signal.SIGUSR1, address(info), 0, DOORBELL), os._exit(1)
    os.close(executes), os.read(executed, 1), os.write(gives, b'!')
    status = os.waitpid(user, 0)[1]
    os.kill(server, signal.SIGKILL), print(signal.sigpending() or status), sys.exit()

if sys.argv[1] == 'promoted': promoted()
other, pipe, (near, far) = os.pipe(), os.pipe(), socket.socketpair()
with away():
    if (user := os.fork()) == 0:
        own_mounts(), globals()[sys.argv[1]](), os._exit(0)
    print(os.waitpid(user, 0)[1])
