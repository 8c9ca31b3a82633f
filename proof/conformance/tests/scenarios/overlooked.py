# Descriptors whose sharers are easily overlooked when a process moves.
import os, socket, sys, time
from nodes import move


def unaccepted():
    """unix(7): a client that moves before it is accepted, and one whose server has closed."""
    for kind in socket.SOCK_STREAM, socket.SOCK_SEQPACKET:
        with socket.socket(socket.AF_UNIX, kind) as listener, socket.socket(socket.AF_UNIX, kind) as client:
            listener.bind(f"name{kind}"), listener.listen(), client.connect(f"name{kind}"), client.send(b"early")
            move()
            with listener.accept()[0] as server:
                client.send(b"later"), server.send(b"answer")
                print(server.recv(5), server.recv(5), client.recv(9), client.getpeername())
    with socket.socket(socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as client:
        listener.bind("closed"), listener.listen(), client.connect("closed"), listener.accept()[0].close()
        move()
        print(client.recv(1), client.getpeername())


def sleeper():
    """open(2): an offset is shared with one who has slept through other moves, and while the file got another name."""
    log, (woken, wake) = os.open("log", os.O_WRONLY | os.O_CREAT), os.pipe()
    if os.fork() == 0:
        os.read(woken, 1), os.write(log, b"second\n"), os._exit(0)
    for _ in range(3):
        # A node keeps what it has found of those who have not run for a second.
        time.sleep(0.6)
        if (other := os.fork()) == 0:
            os.open(__file__, os.O_RDONLY), move(os.getpid()), os._exit(0)
        os.waitpid(other, 0)
    os.rename("log", "old"), move()
    os.write(log, b"first\n"), os.write(wake, b"x"), os.wait()
    print(open("old").read())


globals()[sys.argv[1]]()
