"""A connection gets a relay, whose end the next move leaves behind. Then its peer resets it."""
import os, socket, struct
from nodes import away, move, outcome

listener = socket.create_server(("127.0.0.1", 0))
if os.fork() == 0:
    peer = listener.accept()[0]
    peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    peer.recv(1), os._exit(0)
end = socket.create_connection(listener.getsockname())
listener.close()
move()
with away(): pass
end.send(b"x")
print(outcome(end.recv, 1))
