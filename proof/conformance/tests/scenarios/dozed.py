"""Connections of a process that has moved are silent for longer than their relays stay awake: then whatever either end does is heard at the other."""
import os, socket, struct, time
from nodes import move

SILENT_S = 1.5


def pair(family):
    with socket.create_server(('127.0.0.1', 0) if family == socket.AF_INET else f'\0dozed{os.getpid()}', family=family) as listener:
        client = socket.socket(family)
        client.connect(listener.getsockname())
        return client, listener.accept()[0]


def sender_of(end):
    control = end.recvmsg(1, 64)[1]
    return struct.unpack('iII', control[0][2])[0] in (parent, child)


def reset(end):
    end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack('ii', 1, 0))
    end.close()


def heard(listen, end):
    try:
        return listen(end)
    except OSError as error:
        return error.strerror


def pass_pipe(end):
    read, write = os.pipe()
    os.write(write, b'in it')
    socket.send_fds(end, [b'p'], [read])


TCP, UNIX = socket.AF_INET, socket.AF_UNIX
# What one end does, and how the other one looks for it.
DEEDS = {
    'byte': ((TCP, UNIX), lambda end: end.send(b'b'), lambda end: end.recv(9)),
    'more': ((TCP, UNIX), lambda end: end.sendall(bytes(20000)), lambda end: len(end.recv(20000, socket.MSG_WAITALL))),
    'shutdown': ((TCP, UNIX), lambda end: end.shutdown(socket.SHUT_WR), lambda end: end.recv(9)),
    'close': ((TCP, UNIX), lambda end: end.close(), lambda end: end.recv(9)),
    'reset': ((TCP,), reset, lambda end: end.recv(9)),
    'urgent': ((TCP,), lambda end: (end.send(b'!', socket.MSG_OOB), end.send(b'a')), lambda end: end.recv(9)),
    'descriptor': ((UNIX,), pass_pipe, lambda end: os.read(socket.recv_fds(end, 1, 1)[1][0], 9)),
    'sender': ((UNIX,), lambda end: end.send(b's'), sender_of),
    'move': ((TCP, UNIX), lambda end: end.send(b'm'), lambda end: end.recv(9)),
}
cases = [(name, family, doer, pair(family)) for name, (families, *_) in DEEDS.items() for family in families for doer in (0, 1)]
parent, child = os.getpid(), os.fork()
side = int(child == 0)
child = child or os.getpid()
for *_, ends in cases:
    ends[1 - side].close()
if side:
    move(child)
for name, _, _, ends in cases:
    if name == 'sender':
        ends[side].setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
# Twice: who asks for senders has done so before the second.
for _ in range(2):
    for *_, ends in cases:
        ends[side].send(b'x')
    assert all(ends[side].recv(1) == b'x' for *_, ends in cases)
time.sleep(SILENT_S)
said = []
for name, family, doer, ends in cases:
    _, do, listen = DEEDS[name]
    if side and (name, family, doer) == ('move', TCP, 0):
        move(child)
    if doer == side:
        do(ends[side])
    else:
        said.append(f'{side} {name} {family.name} {heard(listen, ends[side])}')
if not side:
    os.wait()
print(*said, sep='\n')
