# Contexts of io_setup(2) in a process that moves. `python3 p.py CASE`
import ctypes, os, select, signal, struct, sys, tempfile, threading
from ctypes import addressof, c_long, create_string_buffer as room
from nodes import away, move, stays, until_asleep

SETUP, DESTROY, GETEVENTS, SUBMIT = range(206, 210)
READ, WRITE, POLL = 0, 1, 5
libc, text = ctypes.CDLL(None), room(b"x")


def call(*words):
    return libc.syscall(*(c_long(word) if isinstance(word, int) else word for word in words))


def setup(count):
    assert call(SETUP, count, ctypes.byref(context := c_long())) == 0
    return context.value


def submit(context, number, fd, command=WRITE, counter=0):
    what = (addressof(text), 1, number) if command != POLL else (select.POLLIN, 0, 0)
    request = room(struct.pack("Q8xH2xI3Q8x2I", number, command, fd, *what, counter != 0, counter))
    assert call(SUBMIT, context, 1, struct.pack("Q", addressof(request))) == 1


def events(context, least):
    count = call(GETEVENTS, context, least, 64, found := room(64 * 32), struct.pack("2q", 20, 0))
    return list(struct.iter_unpack("Q8xq8x", found[: 32 * count]))


def unread():
    """Around the ring's end; and a thread waits for more of another context."""
    gone, context, other = setup(1), setup(8), setup(300)
    fd, counter = os.open("/dev/null", os.O_WRONLY), os.eventfd(0)
    call(DESTROY, gone)
    places = ctypes.c_uint.from_address(context + 4).value
    for number in range(places - 2):
        submit(context, number, fd), events(context, 1)
    for number in range(5):
        submit(context, number, fd, counter=counter)
    submit(other, 1, fd)
    (waiter := threading.Thread(target=lambda: print(events(other, 2)), daemon=True)).start()
    until_asleep(f"self/task/{waiter.native_id}")
    for number in 5, 6:
        before = ctypes.string_at(context + 4, 32 * places + 28)
        move()
        print(ctypes.string_at(context + 4, len(before)) == before)
        submit(context, number, fd, counter=counter)
    submit(other, 2, fd), waiter.join()
    print(events(context, 7), os.eventfd_read(counter), call(DESTROY, context))


def flying():
    context, counter = setup(8), os.eventfd(0)
    submit(context, 1, counter, POLL)
    stays(b"made again: requests")
    os.eventfd_write(counter, 1), move()
    print(events(context, 1))


def within():
    """On the fast path: a request that waits in the call, and one that raises a signal there."""
    context, (out, into) = setup(8), os.pipe()
    for command in (WRITE, READ) * 200:
        submit(context, 0, into if command == WRITE else out, command), events(context, 1)
    (reader := threading.Thread(target=submit, args=(context, 0, out, READ), daemon=True)).start()
    until_asleep(f"self/task/{reader.native_id}")
    stays(b"is busy")
    os.write(into, b"y"), reader.join(), os.close(out)
    signal.signal(signal.SIGPIPE, lambda *_: print("broken"))
    submit(context, 0, into), move()
    print(events(context, 2), signal.pthread_sigmask(signal.SIG_BLOCK, []))


def ignored():
    """Signals that come while the first thread is in a call of its own; by the trap, then on the fast path."""
    context, (out, into), done = setup(8), os.pipe(), threading.Semaphore(0)
    signal.signal(signal.SIGUSR1, signal.SIG_IGN)

    def read():
        signal.pthread_sigmask(signal.SIG_SETMASK, [signal.SIGURG])
        submit(context, 0, out, READ)
        print(events(context, 1), signal.pthread_sigmask(signal.SIG_BLOCK, [])), done.acquire()

    for turns in 0, 200:
        for command in (WRITE, READ) * turns:
            submit(context, 0, into if command == WRITE else out, command), events(context, 1)
        (reader := threading.Thread(target=read, daemon=True)).start()
        until_asleep(f"self/task/{reader.native_id}")
        os.kill(os.getpid(), signal.SIGCHLD), os.kill(os.getpid(), signal.SIGUSR1)
        until_asleep(f"self/task/{reader.native_id}")
        os.write(into, b"y"), done.release(), reader.join()


def behind():
    context, nameless, counter = setup(8), tempfile.TemporaryFile(dir="."), os.eventfd(0)
    with away():
        submit(context, 0, nameless.fileno())
        move()
        submit(context, 1, os.open("named", os.O_WRONLY | os.O_CREAT), counter=counter)
        print(events(context, 2), nameless.read(), os.eventfd_read(counter))


globals()[sys.argv[1]]()
