# What descriptors keep when they are exchanged, or when their process comes back to them.
import ctypes, os, struct, subprocess, sys
from socket import *
from nodes import IS_FABRIC, node, outcome

def bring(to, pid=os.getpid()):
    if IS_FABRIC and node(pid) != to: subprocess.run([os.environ['DUNIX'], 'move', str(pid), to], stdout=subprocess.DEVNULL, check=True)

def receiver():
    made = socket(AF_INET, SOCK_DGRAM)
    made.bind(('127.0.0.1', 0)), made.settimeout(20)
    return made

def options():
    """socket(7): who shares a port has the filter and the options that he had set."""
    first = receiver()
    bring('n2')
    second, address = socket(AF_INET, SOCK_DGRAM), ('127.0.0.2', first.getsockname()[1])
    header_and_three = ctypes.create_string_buffer(struct.pack('HBBI', 6, 0, 0, 8 + 3))
    second.setsockopt(SOL_SOCKET, 26, struct.pack('HP', 1, ctypes.addressof(header_and_three)))
    wanted = {(SOL_SOCKET, SO_BINDTODEVICE): b'lo', (IPPROTO_IP, 21): 7, (SOL_SOCKET, SO_PRIORITY): 3}
    for option, value in wanted.items(): second.setsockopt(*option, value)
    second.bind(address), second.settimeout(20), first.sendto(b'filtered', address)
    print(second.recv(9), [second.getsockopt(*option, 16) for option in wanted])
    member = socket(AF_INET, SOCK_DGRAM)
    member.setsockopt(IPPROTO_IP, IP_ADD_MEMBERSHIP, inet_aton('239.1.2.3') + inet_aton('127.0.0.1'))
    member.bind(('127.0.0.3', address[1]))

def handles():
    """open(2), O_PATH: of what has been removed."""
    held = []
    for make, remove in (os.mknod, os.unlink), (os.mkfifo, os.unlink), (os.mkdir, os.rmdir):
        make('it'), held.append(os.open('it', os.O_PATH)), remove('it')
    held.append(os.dup2(held[0], 40))
    look = lambda: ([(os.fstat(fd)[:2], os.get_inheritable(fd), outcome(os.read, fd, 1)) for fd in held], os.listdir('/proc/self/fd'))
    before = look()
    bring('n2'), bring('n1')
    print(look() == before)

def messages():
    """sendmmsg(2): the last of many finds its port at a third node, though the sender has come to his socket meanwhile."""
    near, sender, (hears, tells) = receiver(), socket(AF_INET, SOCK_DGRAM), os.pipe()
    if (child := os.fork()) == 0:
        ports = [near.getsockname()[1]] * 1023 + [int(os.read(hears, 9))]
        names = [ctypes.create_string_buffer(struct.pack('HH4B8x', AF_INET, htons(port), 127, 0, 0, 1)) for port in ports]
        vector = ctypes.create_string_buffer(b''.join(struct.pack('2Q48x', ctypes.addressof(name), 16) for name in names))
        print(ctypes.CDLL(None).sendmmsg(sender.fileno(), vector, len(names), 0), flush=True)
        os.close(tells), os.read(hears, 1), os._exit(0)
    bring('n2', child), bring('n3')
    far = receiver()
    os.write(tells, b'%d' % far.getsockname()[1]), near.recv(1)
    bring('n1', child)
    os.close(tells), os.waitpid(child, 0)
    print(far.recv(1))

bring('n1')
globals()[sys.argv[1]]()
