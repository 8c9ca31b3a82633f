import fcntl, os, resource, select, socket, subprocess, sys
from nodes import move, amount

COUNT, HIGH = amount(1100, 1500), 4000
resource.setrlimit(resource.RLIMIT_NOFILE, (4096, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
listener = socket.create_server(('127.0.0.1', 0), backlog=COUNT)
if (clients := os.fork()) == 0:
    socks = [socket.create_connection(listener.getsockname()) for _ in range(COUNT)]
    while all([sock.send(sock.recv(9).upper()) for sock in socks]): pass
    os._exit(0)
socks = {sock.fileno(): sock for sock in (listener.accept()[0] for _ in range(COUNT))}
watched = select.epoll()
for number in socks: watched.register(number, select.EPOLLIN)

def high(descriptor, number):
    os.dup2(descriptor, number)
    os.close(descriptor)
    return number

named = high(os.open('named', os.O_RDWR | os.O_CREAT), HIGH)
# It stays at its home.
nameless = high(os.open('nameless', os.O_RDWR | os.O_CREAT), HIGH + 1)
os.unlink('nameless')
resource.setrlimit(resource.RLIMIT_NOFILE, (HIGH + 9, 4096))
for turn in range(int(sys.argv[1])):
    for number, sock in socks.items(): sock.send(b'%x' % number)
    move()
    waiting = set(socks)
    while waiting:
        for number, _ in watched.poll():
            assert socks[number].recv(9) == b'%X' % number
            waiting.remove(number)
    copy = fcntl.fcntl(nameless, fcntl.F_DUPFD, HIGH)
    for descriptor in named, nameless, copy: os.write(descriptor, b'%d' % turn)
    os.close(copy)
    # What a child closes, or goes on with, is its own.
    subprocess.run(['true'], check=True)
    subprocess.run([sys.executable, '-c', f'import os; os.write({nameless}, b"c")'], pass_fds=[nameless], check=True)
    print(copy, os.pread(named, 99, 0), os.pread(nameless, 99, 0), resource.getrlimit(resource.RLIMIT_NOFILE))
os.closerange(HIGH, HIGH + 9)
print(os.pread(high(os.open('named', os.O_RDONLY), nameless), 99, 0))
for sock in socks.values(): sock.close()
print(os.waitpid(clients, 0)[1])
