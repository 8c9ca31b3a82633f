"""Threads wait in splice(2) for sockets, with pipes whose other ends are at another node: other pipes flow meanwhile."""
import os, socket, subprocess, threading
from nodes import move, until_asleep

WAITERS, CHUNK = 3, 1 << 16

def cat():
    child = subprocess.Popen(['cat'], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    move(child.pid)
    return child

def echoes(child):
    child.stdin.write(b'?')
    assert child.stdout.read(1) == b'?'

def waiter(work):
    (thread := threading.Thread(target=work)).start()
    until_asleep(f'self/task/{thread.native_id}')
    return thread

def from_socket(child, near, far):
    def work():
        os.write(child.stdin.fileno(), bytes(CHUNK))
        assert os.splice(near.fileno(), child.stdin.fileno(), 9) == 1
    thread = waiter(work)
    yield
    far.send(b'x')
    while not child.stdout.read(CHUNK).endswith(b'x'): pass
    yield thread.join()

other = cat()
for steps in [from_socket(cat(), *socket.socketpair()) for _ in range(WAITERS)] * 2: next(steps), echoes(other)
print('flows')
