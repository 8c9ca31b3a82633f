"""What a process had is closed before anybody hears that it is (close(2), dup(2), execve(2), _exit(2))."""
import errno, fcntl, mmap, os, signal, socket, subprocess, threading
from nodes import IS_FABRIC, move, next_node, amount

def tried(call, *arguments):
    try: return call(*arguments)
    except OSError as error: return errno.errorcode[error.errno]

# Each makes a descriptor, a way to wait at it, and a look that tells whether it is open.
def listener():
    end = socket.create_server(('127.0.0.1', 0))
    address = end.getsockname()
    return end.detach(), lambda fd: socket.socket(fileno=fd).accept(), lambda: tried(lambda: socket.create_server(address).close())

def named():
    end, name = socket.socket(socket.AF_UNIX), f'\0closed-{os.urandom(8).hex()}'
    end.bind(name), end.listen()
    return end.detach(), lambda fd: socket.socket(fileno=fd).accept(), lambda: tried(socket.socket(socket.AF_UNIX).connect, name)

def locked():
    name = os.urandom(8).hex()
    fd = os.open(name, os.O_RDWR | os.O_CREAT)
    fcntl.flock(fd, fcntl.LOCK_EX)
    def look():
        with open(name) as again: return tried(fcntl.flock, again, fcntl.LOCK_EX | fcntl.LOCK_NB)
    return fd, lambda _: signal.pause(), look

def reader():
    fd, other = os.pipe()
    return fd, lambda fd: os.read(fd, 1), lambda: tried(os.write, other, b'?')

def writer():
    other, fd = os.pipe()
    os.set_blocking(other, False)
    return fd, lambda _: signal.pause(), lambda: tried(os.read, other, 1)

def pair():
    one, other = socket.socketpair()
    return one.detach(), lambda fd: os.read(fd, 1), lambda: tried(other.recv, 1, socket.MSG_DONTWAIT)

def packets():
    one, other = socket.socketpair(type=socket.SOCK_SEQPACKET)
    return one.detach(), lambda fd: os.read(fd, 1), lambda: tried(other.send, b'?')

def terminal():
    master, fd = os.openpty()
    os.set_blocking(master, False)
    return fd, lambda fd: os.read(fd, 1), lambda: tried(os.read, master, 1)

KINDS = listener, named, locked, pair, packets, terminal, reader, writer

def after(how):
    """The objects are at one node, who has them is at the next, and who looks at the third. They are many, so that closing takes a while."""
    made, (told, telling), (heard, saying) = [kind() for kind in KINDS for _ in range(amount(4, 10))], os.pipe(), os.pipe()
    if not (child := os.fork()):
        os.read(told, 1)
        if how == 'exit': os._exit(0)
        if how == 'exec': os.dup2(saying, 1), os.execv('/bin/sh', ['sh', '-c', 'echo; exec sleep 60'])
        for fd, wait, _ in made:
            if how == 'close': os.close(fd)
            if how == 'dup2': os.dup2(told, fd)
            if how == 'kill': threading.Thread(target=wait, args=[fd]).start()
        os.write(saying, b'!'), signal.pause()
    for fd, _, _ in made: os.close(fd)
    move(child), move(os.getpid()), move(os.getpid())
    os.write(telling, b'!')
    if how != 'exit': os.read(heard, 1)
    if how == 'kill': os.kill(child, 9)
    if how in ('exit', 'kill'): os.waitpid(child, 0)
    print(how, *sorted({(look.__qualname__.split('.')[0], str(look())) for _, _, look in reversed(made)}), flush=True)
    if how not in ('exit', 'kill'): os.kill(child, 9), os.waitpid(child, 0)

def on_arrival():
    """The first that a process does at its next node: with all of its memory there it is quicker than the node that it has left."""
    own, (asked, ask), (moved, has_moved) = os.getpid(), os.pipe(), os.pipe()
    if not os.fork():
        os.close(ask)
        while os.read(asked, 1):
            if IS_FABRIC and subprocess.call([os.environ['DUNIX'], 'move', '--safe', str(own), next_node(own)], stdout=subprocess.DEVNULL): os.kill(own, 9)
            os.write(has_moved, b'!')
        os._exit(0)
    # The third move leads back to the object.
    for moves in 1, 2, 3:
        made = [locked(), listener()]
        for left in reversed(range(moves)):
            here = os.readlink('/proc/self/ns/net')
            os.write(ask, b'?')
            while IS_FABRIC and os.readlink('/proc/self/ns/net') == here: pass
            if not left: print(moves, [os.close(fd) or look() for fd, _, look in made])
            os.read(moved, 1)
    os.close(ask), os.wait()

def by_exec():
    """A program at another node wants the lock that its exec has ended. The kernel frees the last one's memory before it closes anything."""
    for _ in range(3):
        if not os.fork():
            large = mmap.mmap(-1, 300 << 20, flags=mmap.MAP_PRIVATE | mmap.MAP_POPULATE)
            fcntl.flock(os.open('wanted', os.O_RDWR | os.O_CREAT), fcntl.LOCK_EX)
            os.execve('/usr/bin/flock', ['flock', '--nonblock', 'wanted', '/bin/true'], {'DUNIX_PLACE': 'spread'})
        print(os.wait()[1])

for how in 'close', 'dup2', 'exec', 'exit', 'kill':
    if not os.fork(): after(how), os._exit(0)
    os.wait()
on_arrival(), by_exec()
