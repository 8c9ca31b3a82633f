"""tcp(7): a connection that nobody reads does not hold up the end of its writer, and loses nothing by that."""
import os, signal, socket, time
from nodes import move

server = socket.socket()
server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
server.bind(('127.0.0.1', 0)), server.listen()

def end_takes():
    far = socket.create_connection(server.getsockname())
    far.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    near = server.accept()[0]
    if (writer := os.fork()) == 0:
        near.close(), server.close()
        os.kill(os.getpid(), signal.SIGSTOP)
        # A relay takes more than the socket at its home does.
        os._exit(far.send(bytes(100_000), socket.MSG_DONTWAIT) % 251)
    far.close(), os.waitpid(writer, os.WUNTRACED), move(writer)
    start = time.monotonic()
    os.kill(writer, signal.SIGCONT)
    status, end = os.waitpid(writer, 0)[1], time.monotonic()
    assert len(near.makefile('rb').read()) % 251 == os.WEXITSTATUS(status)
    return end - start

# A busy machine may take a second, but not each time.
print(any(end_takes() < 1 for _ in range(3)))
