"""A module for scenarios. `move` takes the caller, or another process, to another node; `become` makes it a plain user; `as_the_shim` makes a call
from the shim's range; `ring` rings the doorbell so, and says `-ENOSYS` on the host."""
import contextlib, ctypes, errno, os, signal, subprocess, time
USER, SHIM = 1000, 0x567f_0000_0000
IS_FABRIC = os.path.exists('/dev/dunix')
def attempt(act, *arguments):
    try: return act(*arguments)
    except OSError as error: return error.strerror
def outcome(act, *arguments):
    try: return act(*arguments)
    except OSError as error: return errno.errorcode[error.errno]
def become():
    os.setgroups([]), os.setgid(USER), os.setuid(USER), ctypes.CDLL(None).prctl(4, 1, 0, 0, 0)
def ring(*words): return as_the_shim(0x4d55, *words)
def as_the_shim(number, *words):
    at, long = SHIM + 4080, ctypes.c_long
    ctypes.CDLL(None).mmap(long(SHIM), long(4096), 5, 0x100022, -1, long(0))
    with open('/proc/self/mem', 'r+b', 0) as memory: memory.seek(at), memory.write(b'\xb8' + number.to_bytes(4, 'little') + bytes.fromhex('0f05 c3'))
    return ctypes.CFUNCTYPE(long)(at)(*(long(word) if isinstance(word, int) else word for word in words))
def until_asleep(pid):
    while not all(time.sleep(.01) or open(f'/proc/{pid}/stat').read().rpartition(') ')[2][0] == 'S' for _ in range(10)): pass
def node(pid):
    return [line.split()[1] for line in open(f'/proc/{pid}/status', errors='replace') if line.startswith('Node:')][0]
def next_node(pid):
    return {'n1': 'n2', 'n2': 'n3', 'n3': 'n1'}[node(pid)]
def move(pid=os.getpid(), **how):
    if not IS_FABRIC: return
    to = next_node(pid)
    asked = subprocess.run([os.environ['DUNIX'], 'move', str(pid), to], stdout=subprocess.DEVNULL, **how)
    # The fabric may have been faster: it moves busy processes by itself.
    if asked.returncode and node(pid) != to: asked.check_returncode()
def stays(why, pid=os.getpid()):
    if not IS_FABRIC: return
    asked = subprocess.run([os.environ['DUNIX'], 'move', str(pid), next_node(pid)], capture_output=True)
    assert asked.returncode == 1 and why in asked.stderr, asked
@contextlib.contextmanager
def away():
    '''Leaves all descriptors behind, with a child.'''
    if (child := os.fork()) == 0: signal.pause()
    move()
    yield
    os.kill(child, signal.SIGKILL), os.wait()
