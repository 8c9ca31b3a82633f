# A folder that this node only passes through, while another changes its entries: each way to look at it shows the last change.
import ctypes, os, struct
from nodes import USER, move, outcome

FSTAT, STAT, LSTAT, GETDENTS, STATX, AT_FDCWD, AT_EMPTY_PATH, MODIFIED = 5, 4, 6, 217, 332, -100, 0x1000, 0x40
(asked, ask), (told, tell), libc = os.pipe(), os.pipe(), ctypes.CDLL(None)
os.mkdir("busy"), os.chmod(".", 0o755), os.chmod("busy", 0o777), os.close(os.open("busy/file", os.O_CREAT, 0o644))
shared = os.open("busy", os.O_RDONLY)


def shown(found):
    return found.st_mtime_ns, found.st_nlink, found.st_blocks, found.st_ino, found.st_mode


def by_call(number, first):
    room = ctypes.create_string_buffer(144)
    assert libc.syscall(number, first, room) == 0
    inode, links, mode, blocks, seconds, nanos = struct.unpack_from("8xQQI36xQ16xQQ", room)
    return seconds * 10**9 + nanos, links, blocks, inode, mode


def by_statx(at, path, flags):
    room = ctypes.create_string_buffer(256)
    assert libc.syscall(STATX, at, path, flags, MODIFIED, room) == 0
    links, mode, inode, blocks, seconds, nanos = struct.unpack_from("16xI8xH2xQ8xQ56xQI", room)
    return seconds * 10**9 + nanos, links, blocks, inode, mode


def listing():
    """Without the fstat(2) of opendir(3)."""
    opened, room, names = os.open("busy", os.O_RDONLY), ctypes.create_string_buffer(1 << 16), b""
    while (count := libc.syscall(GETDENTS, opened, room, len(room))) > 0:
        names += room.raw[:count]
    os.close(opened)
    return names


def elsewhere(work):
    os.write(ask, work.encode())
    return eval(os.read(told, 256))


def pass_through(name):
    for number in range(5):
        assert os.access("busy/file", os.R_OK)
        elsewhere(f"os.mkdir('busy/{name}{number}')")


if os.fork() == 0:
    os.close(ask), move(os.getpid())
    while work := os.read(asked, 256):
        os.write(tell, repr(eval(work)).encode())
    os._exit(0)
os.close(tell)
LOOKS = {
    "stat": lambda: by_call(STAT, b"busy"),
    "lstat": lambda: by_call(LSTAT, b"busy"),
    "fstat": lambda: by_call(FSTAT, folder),
    "shared": lambda: by_call(FSTAT, shared),
    "fstatat": lambda: shown(os.stat("busy")),
    "handle": lambda: shown(os.fstat(handle)),
    "statx": lambda: by_statx(AT_FDCWD, b"busy", 0),
    "empty": lambda: by_statx(folder, b"", AT_EMPTY_PATH),
    "link": lambda: shown(os.stat(f"/proc/{os.getpid()}/fd/{folder}")),
    "afar": lambda: elsewhere(f"shown(os.stat('/proc/{os.getpid()}/fd/{folder}'))"),
}
# The changer is at a third node, and then at the tree's.
for turn in range(2):
    elsewhere("move(os.getpid())"), move(os.getpid())
    folder, handle = os.open("busy", os.O_RDONLY), os.open("busy", os.O_PATH)
    for name, look in LOOKS.items():
        pass_through(f"{name}{turn}")
        print(name, look() == elsewhere("shown(os.stat('busy'))"))
    for again in range(3):
        pass_through(f"listed{turn}{again}")
        was_whole = f"listed{turn}{again}4".encode() in listing()
        elsewhere(f"os.mkdir('busy/after{turn}{again}')")
        print("listed", was_whole, f"after{turn}{again}".encode() in listing())
    # Recalls that leave the time, and so the listing.
    for _ in range(4):
        elsewhere("os.chmod('busy', 0o777)"), os.access("busy/file", os.R_OK)
    elsewhere(f"os.mkdir('busy/late{turn}')")
    print("late", f"late{turn}".encode() in listing())
    pass_through(f"closed{turn}"), elsewhere("os.chmod('busy', 0o700)")
    os.seteuid(USER), print(outcome(os.open, "busy/file", os.O_RDONLY)), os.seteuid(0)
    elsewhere("os.chmod('busy', 0o777)")
os.close(ask), os.wait()
