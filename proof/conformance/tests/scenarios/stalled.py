"""Connections that nobody reads hold up the end of their process once, not for each of them, nor for each child."""
import os, signal, socket
from nodes import move

MANY = 20
near, far = zip(*(socket.socketpair() for _ in range(MANY)))
for end in far: end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)
if (server := os.fork()) == 0:
    for end in near: end.close()
    os.kill(os.getpid(), signal.SIGSTOP)
    # A relay takes more than the socket at its home does.
    for end in far: end.send(bytes(100_000), socket.MSG_DONTWAIT)
    for _ in range(MANY): os.wait() if os.fork() else os._exit(0)
    os._exit(0)
for end in far: end.close()
os.waitpid(server, os.WUNTRACED)
move(server)
os.kill(server, signal.SIGCONT)
signal.alarm(MANY - 2)
print(os.waitpid(server, 0)[1])
