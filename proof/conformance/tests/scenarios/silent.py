"""A user's file system (fuse(4)) that never answers a close: his node goes on."""
import ctypes, os, signal, struct, tempfile

LOOKUP, GETATTR, OPEN, FLUSH, INIT, ENOSYS, NOSUID_NODEV = 1, 3, 14, 25, 26, 38, 6

def attributes(inode):
    return struct.pack('6Q10I', inode, *[0] * 8, 0o40777 if inode == 1 else 0o100666, 1, *[0] * 5)

def serve():
    while True:
        _, operation, number, inode = struct.unpack_from('IIQQ', os.read(device, 1 << 20))
        answer = {
            INIT: struct.pack('4I2HI40x', 7, 31, 0, 0, 0, 0, 4096),
            GETATTR: struct.pack('Q8x', 99) + attributes(inode),
            LOOKUP: struct.pack('4Q8x', 2, 0, 99, 99) + attributes(2),
            OPEN: bytes(16),
        }.get(operation, b'')
        if operation != FLUSH:
            os.write(device, struct.pack('IiQ', 16 + len(answer), 0 if answer else -ENOSYS, number) + answer)

folder, device = tempfile.mkdtemp(dir='/tmp'), os.open('/dev/fuse', os.O_RDWR)
options = b'fd=%d,rootmode=40000,user_id=0,group_id=0' % device
assert ctypes.CDLL(None).mount(b'silent', folder.encode(), b'fuse', NOSUID_NODEV, options) == 0
if (server := os.fork()) == 0:
    serve()
os.close(device)
file = os.open(folder + '/file', os.O_RDONLY)
for _ in range(3):
    # The daemon is asked which terminal that is.
    try: os.tcgetpgrp(file)
    except OSError: print('no terminal', flush=True)
os.kill(server, signal.SIGKILL)
print(os.waitpid(server, 0)[1])
