"""A user takes all that his daemon gives him, or has it wait; others go on."""
import ctypes, os, resource, select, signal, socket, struct, subprocess, sys, threading, time
from nodes import IS_FABRIC, SHIM, USER, away, become, outcome, ring

OP_FORK_PREPARE, OP_THREAD_PREPARE, OP_GETPPID, OP_PASS = 1, 4, 12, 36

def beside(take, use, hogs=1):
    """Some users take, and keep what they have got while one more does. They end with their parent, whose own fork may be refused."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
    children = {}
    for user, work in enumerate([take] * hogs + [use], USER):
        mine, its = socket.socketpair()
        if (child := os.fork()) == 0:
            signal.alarm(60), os.setuid(user)
            kept = work()
            mine.close(), its.send(b'x'), its.recv(1), os._exit(0)
        its.close()
        children[child] = mine
        if not (is_done := mine.recv(1)): break
    for child in children: os.kill(child, signal.SIGKILL), os.waitpid(child, 0)
    assert is_done

def ring_until_refused(op):
    ring(OP_GETPPID)
    again = ctypes.CFUNCTYPE(*[ctypes.c_long] * 5)(SHIM + 4080)
    while again(op, 0, 0, 0) > 0: pass

def numbers(op, use): beside(lambda: (ctypes.CDLL(None).prctl(4, 1, 0, 0, 0), ring_until_refused(op)), use)
def processes(): numbers(OP_FORK_PREPARE, lambda: os.waitpid(os.fork() or os._exit(0), 0))
def threads(): numbers(OP_THREAD_PREPARE, lambda: threading.Thread().start())

def pidfds():
    def take():
        while isinstance(outcome(os.pidfd_open, os.getpid()), int): pass
    beside(take, lambda: os.pidfd_open(os.getpid()), 3)

def connections():
    def connect(): return (client := socket.socket(socket.AF_UNIX)).connect('/dev/dunix') or client
    def take():
        clients = [connect() for _ in range(1024)]
        clients[-1].settimeout(8)
        assert b'too many connections' in clients[-1].makefile('rb').read()
        return clients
    def use():
        (client := connect()).settimeout(8), client.send(b'GET /metrics HTTP/1.0\r\n\r\n')
        assert client.recv(4) == b'HTTP'
    if IS_FABRIC: beside(take, use)

def subscriptions():
    """Events wait for who does not read them, so he has few of those."""
    if not IS_FABRIC: return
    PROGRAM = '/proc/self/fd/%d' % os.dup2(os.open(os.environ['DUNIX'], os.O_RDONLY), 99)
    become()
    listeners = [subprocess.Popen(['dunix', 'events'], executable=PROGRAM, pass_fds=[99], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) for _ in range(17)]
    refused, _, _ = select.select([it.stderr for it in listeners], [], [], 30)
    assert b'too many connections' in refused[0].read()
    for it in listeners: it.kill(), it.wait()

def lingering():
    """socket(7): who closes it last waits."""
    become()
    listener = socket.create_server(('127.0.0.1', 0))
    with socket.socket() as client:
        client.connect(listener.getsockname())
        while outcome(client.send, bytes(1 << 16), socket.MSG_DONTWAIT) != 'EAGAIN': pass
        sent = outcome(lambda: socket.send_fds(socket.socket(fileno=os.pidfd_open(os.getpid())), [b'x'], [client.fileno()]))
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack('ii', sent == 1, 10))
    began = time.monotonic()
    for _ in range(70): os.close(os.pidfd_open(os.getpid()))
    assert time.monotonic() - began < 9

def tokens():
    """The daemon hangs up on who writes to one."""
    counter = os.eventfd(0)
    with away():
        if not IS_FABRIC: return
        os.write(token := ring(OP_PASS, counter), b'x')
        has_hung_up = select.select([token], [], [], 8)[0]
    assert has_hung_up

signal.alarm(60), globals()[sys.argv[1]](), print('goes on')
