# Three nodes take turns by chance at changing a folder, passing through it and looking at it, while threads of each do the last two at will.
import ctypes, os, random, struct, sys, threading, time
from nodes import move

SEED, STEPS = map(int, sys.argv[1].split("x"))
GETDENTS, libc = 217, ctypes.CDLL(None)
os.makedirs("above/busy"), os.close(os.open("above/busy/file", os.O_CREAT))


def listing():
    """Without the fstat(2) of opendir(3)."""
    opened, room, names = os.open("above/busy", os.O_RDONLY), ctypes.create_string_buffer(1 << 16), []
    while (count := libc.syscall(GETDENTS, opened, room, len(room))) > 0:
        at, raw = 0, room.raw
        while at < count:
            names.append(raw[at + 19 : raw.index(0, at + 19)].decode())
            at += struct.unpack_from("H", raw, at + 16)[0]
    os.close(opened)
    return sorted(name for name in names if name.isdigit())


def status():
    found = os.stat("above/busy")
    return found.st_mtime_ns, found.st_ctime_ns, found.st_nlink, found.st_blocks, found.st_mode


def passes():
    return os.access("above/busy/file", os.R_OK)


def meddle(chance):
    while True:
        chance.choices([passes, status, listing], [60, 2, 1])[0](), time.sleep(chance.random() / 200)


def worker(moves):
    (asked, ask), (told, tell) = os.pipe(), os.pipe()
    if (pid := os.fork()) == 0:
        libc.prctl(1, 9)  # PR_SET_PDEATHSIG
        for _ in range(moves):
            move(os.getpid())
        if moves:
            threading.Thread(target=meddle, args=[random.Random(SEED + moves)], daemon=True).start()
        while (work := os.read(asked, 256)) != b"end":
            os.write(tell, repr(eval(work)).encode())
        os._exit(0)
    return lambda work: (os.write(ask, work.encode()), os.waitpid(pid, 0) if work == "end" else eval(os.read(told, 4096)))[1]


workers, chance, names = [worker(moves) for moves in range(3)], random.Random(SEED), set()
for step in range(STEPS):
    at, name = chance.choice(workers), str(chance.randrange(12))
    act = chance.choices(["pass", "entry", "mode", "time", "list", "look"], [20, 10, 2, 1, 2, 2])[0]
    if act == "pass":
        assert at("passes()"), step
    elif act == "entry":
        at(f"os.{'rmdir' if name in names else 'mkdir'}('above/busy/{name}')")
        names ^= {name}
    elif act == "mode":
        at(f"os.chmod('above/busy', {chance.choice([0o755, 0o777])})")
    elif act == "time":
        at("os.utime('above/busy', (1, 1))")
    elif act == "list":
        assert at("listing()") == sorted(names), step
    else:
        # The first worker is at the tree's node.
        assert at("status()") == workers[0]("status()"), step
for at in workers:
    at("end")
print("alike")
