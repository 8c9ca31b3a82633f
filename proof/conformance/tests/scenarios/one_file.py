"""A user's file system (fuse(4)) of one file. This goes before the programs that use it."""
import ctypes, os, signal, struct, tempfile

LOOKUP, GETATTR, OPEN, READ, FLUSH, INIT, ENOSYS, NOSUID_NODEV = 1, 3, 14, 15, 25, 26, 38, 6
PAGE = 4096

def attributes(inode):
    return struct.pack('6Q10I', inode, PAGE, *[0] * 7, 0o40777 if inode == 1 else 0o100666, 1, *[0] * 5)

def serve(device, answers):
    while True:
        _, operation, number, inode = struct.unpack_from('IIQQ', os.read(device, 1 << 20))
        answer = {
            INIT: struct.pack('4I2HI40x', 7, 31, 0, 0, 0, 0, 4096),
            GETATTR: struct.pack('Q8x', 99) + attributes(inode),
            LOOKUP: struct.pack('4Q8x', 2, 0, 99, 99) + attributes(2),
            OPEN: bytes(16),
            READ: b'f' * PAGE,
        }.get(operation, b'')
        if answers(operation):
            os.write(device, struct.pack('IiQ', 16 + len(answer), 0 if answer else -ENOSYS, number) + answer)

def served(answers):
    """The server, which asks `answers` about each operation, and the open file."""
    folder, device = tempfile.mkdtemp(dir='/tmp'), os.open('/dev/fuse', os.O_RDWR)
    options = b'fd=%d,rootmode=40000,user_id=0,group_id=0' % device
    assert ctypes.CDLL(None).mount(b'silent', folder.encode(), b'fuse', NOSUID_NODEV, options) == 0
    if (server := os.fork()) == 0:
        serve(device, answers)
    os.close(device)
    return server, os.open(folder + '/file', os.O_RDONLY)

