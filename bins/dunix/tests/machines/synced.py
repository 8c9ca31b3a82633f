"""Changes files until the power fails, and says how far it has synced; or looks at what is left of that.

    synced.py FOLDER            prints the number of each round when it is on disk
    synced.py FOLDER ROUND      that one was the last that was heard of
"""
import itertools, mmap, os, sys

NAMES = 20  # are made in a round, and not synced


def line(number):
    return b"%07d\n" % number


def replace(name, number, syncs):
    with open(name + ".next", "wb", 0) as file:
        file.write(line(number) * 1000)
        os.setxattr(file.fileno(), "user.round", line(number))
        if syncs:
            os.fsync(file.fileno())
    os.rename(name + ".next", name)


def whole(name):
    data = open(name, "rb").read()
    assert data and data == data[:8] * 1000, (name, len(data), data[:16])
    return int(data[:8])


def work():
    os.mkdir("names")
    replace("loose", 0, syncs=True)
    log, here = open("log", "ab", 0), os.open(".", os.O_RDONLY)
    with open("mapped", "w+b", 0) as file:
        file.write(line(0))
        mapped = mmap.mmap(file.fileno(), 8)
    for number in itertools.count(1):
        log.write(line(number))
        os.fdatasync(log.fileno())
        mapped[:] = line(number)
        mapped.flush()
        replace("synced", number, syncs=True)
        os.fsync(here)
        print(number, flush=True)
        replace("loose", number, syncs=False)
        for name in range(number * NAMES, (number + 1) * NAMES):
            os.symlink("nothing", f"names/{name}")


def check(last):
    assert open("log", "rb").read().startswith(b"".join(map(line, range(1, last + 1))))
    assert int(open("mapped", "rb").read()) >= last
    assert whole("synced") >= last and os.getxattr("synced", "user.round") == line(whole("synced"))
    whole("loose")
    names = sorted(map(int, os.listdir("names")))
    assert names == list(range(NAMES, NAMES + len(names))), names


folder, *last = sys.argv[1:]
if last:
    os.chdir(folder)
    check(int(*last))
else:
    os.mkdir(folder)
    os.fsync(os.open(os.path.dirname(folder), os.O_RDONLY))
    os.chdir(folder)
    work()
