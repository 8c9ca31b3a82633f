"""Names, sizes and numbers of files at their limits. One step of a case makes them, the next looks at them."""

import errno
import mmap
import os
import sys

LONGEST, NO_TEXT = b"n" * 255, b"\xff\xfe\x80 \n\xc3"
FAR = 1 << 32


def tried(call, *arguments):
    try:
        return call(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]


def read(name):
    with open(name, "rb") as file:
        return file.read()


def write(name):
    with open(name, "wb") as file:
        return file.write(name)


def make_names():
    for name in LONGEST, NO_TEXT, b"\xff" * 255, LONGEST + b"n":
        other = name[:-1]
        print(tried(os.mkdir, name), tried(os.rmdir, name), tried(write, name), tried(os.stat, name + b"/x"))
        print(tried(os.link, name, other + b"l"), tried(os.symlink, name, other + b"s"), tried(os.rename, other + b"l", other + b"r"))
    print(tried(os.rename, LONGEST, LONGEST + b"n"), tried(os.symlink, b"\xfe" * 4095, "long"), tried(os.symlink, "x" * 4096, "longer"))
    print(tried(os.setxattr, LONGEST, b"user." + b"\xfd" * 250, b"\0\xff"), tried(os.setxattr, LONGEST, b"of.nobody", b""))


def look_names():
    for name in sorted(os.listdir(b".")):
        print(name, tried(read, name), tried(os.readlink, name), os.lstat(name).st_nlink)
    print([(name, os.getxattr(LONGEST, name)) for name in map(os.fsencode, os.listxattr(LONGEST))], tried(os.stat, LONGEST + b"n"))


def make_loops():
    write(b"0")
    for target, name in [("self", "self"), ("a", "b"), ("b", "a"), (".", "here")] + [(str(n), str(n + 1)) for n in range(41)]:
        os.symlink(target, name)


def look_loops():
    for name in b"self", b"a", b"a/x", b"40", b"41", b"here/" * 40 + b"0", b"here/" * 41 + b"0":
        print(tried(read, name), tried(write, name), tried(os.chdir, name), tried(os.execv, name, [name]))


def make_size():
    fd = os.open("large", os.O_RDWR | os.O_CREAT)
    print(os.pwrite(fd, b"low", 0), os.pwrite(fd, b"edge", FAR - 3), os.fstat(fd).st_size)
    print(os.write(os.open("large", os.O_WRONLY | os.O_APPEND), b"more"), os.fstat(fd).st_size)
    os.ftruncate(fd, FAR + 1)


def look_size():
    fd = os.open("large", os.O_RDONLY)
    print(os.fstat(fd).st_size, os.fstat(fd).st_blocks < 1024, os.pread(fd, 4, 0), os.pread(fd, 9, FAR - 4))
    print(os.lseek(fd, FAR, os.SEEK_HOLE), mmap.mmap(fd, 1, prot=mmap.PROT_READ, offset=FAR)[:])
    copy = os.open("copy", os.O_RDWR | os.O_CREAT)
    print(os.copy_file_range(fd, copy, 9, FAR - 1, FAR), os.pread(copy, 9, FAR - 1))


def make_holes():
    os.pwrite(os.open("large", os.O_WRONLY | os.O_CREAT), b"far", FAR)


def look_holes():
    print(os.lseek(os.open("large", os.O_RDONLY), 1 << 30, os.SEEK_DATA) >> 24)


def make_entries():
    for number in range(100_000):
        os.mknod(f"{number:040}")


def look_entries():
    print(sorted(os.listdir()) == [f"{number:040}" for number in range(100_000)])
    print(len({entry.stat().st_ino for entry in os.scandir()}))
    for entry in os.scandir():
        os.unlink(entry)
    print(os.listdir())


def make_links():
    write(b"0")
    for number in range(1, 65_000):
        os.link("0", str(number))


def look_links():
    print(tried(os.link, "0", "more") or os.unlink("more") or "no limit")
    print(os.stat("64999").st_nlink, read("64999"))
    for number in range(1, 65_000):
        os.unlink(str(number))
    print(os.stat("0").st_nlink, os.listdir())


for case in sys.argv[2].split():
    os.makedirs(case, exist_ok=True)
    os.chdir(case)
    globals()[f"{sys.argv[1]}_{case}"]()
    os.chdir("..")
