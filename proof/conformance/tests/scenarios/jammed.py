"""Threads keep pipes locked, by splice(2) into sockets that nobody reads, and daemons have to use these pipes: all else flows meanwhile."""
import contextlib, os, select, socket, subprocess, sys, threading
from nodes import IS_FABRIC, node, until_asleep

# More than a daemon has threads of any kind.
JAMS = 5

@contextlib.contextmanager
def jam(pipe):
    """Takes the one byte of a pipe, which is locked until the end."""
    near, far = socket.socketpair()
    with contextlib.suppress(BlockingIOError):
        while True: near.send(bytes(1 << 16), socket.MSG_DONTWAIT)
    (thread := threading.Thread(target=lambda: (os.splice(pipe, near.fileno(), 1), near.close()))).start()
    until_asleep(f'self/task/{thread.native_id}')
    yield
    assert far.makefile('rb').read().lstrip(b'\0') == b'<'
    thread.join()

def start_far(**how):
    while True:
        child = subprocess.Popen(['cat'], 0, stdin=subprocess.PIPE, env=os.environ | {'DUNIX_PLACE': 'spread'}, **how)
        until_asleep(child.pid)
        if not IS_FABRIC or node(child.pid) != node('self'): return child
        child.communicate()

def far_cat(by_calls=False):
    """Who is started with both ends of a pipe gets no relay."""
    read, write = os.pipe()
    child = start_far(stdout=write, pass_fds=[read] * by_calls)
    child.stdout = open(read, 'rb', 0)
    os.close(write)
    return child

def written(by_calls, text):
    child = far_cat(by_calls)
    child.stdin.write(b'<')
    yield
    select.select([child.stdout], [], [])
    with jam(child.stdout.fileno()):
        yield
        child.stdin.write(text), child.stdin.close()
        yield
    assert (child.stdout.read(), child.wait()) == (text, 0)
    yield

def inherited():
    read, write = os.pipe()
    os.write(write, b'<')
    with jam(read): child = start_far(stdout=write)
    child.communicate(b'>'), os.close(write)
    assert open(read, 'rb').read() == b'>'

def flows(others):
    for other in others * 3:
        other.stdin.write(b'?')
        assert other.stdout.read(1) == b'?'

if sys.argv[1] == 'inherited': inherited()
else:
    case = {'relayed': (False, b'>'), 'called': (True, b'>'), 'closed': (False, b'')}[sys.argv[1]]
    others = [far_cat(), far_cat(by_calls=True)]
    for steps in [written(*case) for _ in range(JAMS)] * 4: next(steps), flows(others)
print('flows')
