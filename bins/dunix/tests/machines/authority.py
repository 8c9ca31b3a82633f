"""Executes its second argument in the folder that the first one names."""
import ctypes, mmap, os, sys
from pathlib import Path

AT_FDCWD, RENAME_EXCHANGE = -100, 2

def begin():
    Path('a').write_text('first'), Path('b').write_text('second'), os.mkdir('d'), os.setxattr('a', 'user.old', b'0')

def show():
    print([os.path.lexists(name) for name in ('a', 'b', 'c', 'd', 'e', 'd/c')])
    for path in sorted(Path().rglob('*')):
        stat = path.lstat()
        print(path, oct(stat.st_mode), stat.st_nlink, os.listxattr(path), path.is_file() and (stat.st_size, path.read_bytes()))

def write(path, flags):
    fd = os.open(path, os.O_WRONLY | flags)
    os.write(fd, b'new')
    return fd

def exchange(one, other):
    assert ctypes.CDLL(None).renameat2(AT_FDCWD, one.encode(), AT_FDCWD, other.encode(), RENAME_EXCHANGE) == 0

def nameless(name):
    os.link(f'/proc/self/fd/{write(".", os.O_TMPFILE)}', name, dst_dir_fd=os.open('.', 0))

def mapped(path):
    memory = mmap.mmap(os.open(path, os.O_RDWR), 0)
    memory[:3] = b'new'
    memory.flush()

def alone():
    """In a new folder, where its node asks nobody."""
    os.mkdir('e'), os.chdir('e')
    for name in 'x', 'y', 'x': os.close(write(name, os.O_CREAT | os.O_APPEND))
    os.mkdir('f'), os.rename('x', 'f/z'), os.unlink('y'), write('y', os.O_CREAT | os.O_EXCL)

def listings():
    """Of a folder of the fabric's and of one of the machine's, which are begun before and ended after."""
    for number in reversed(range(300)): os.mknod(f'd/{number:0200}')
    os.utime('/usr/bin')
    lists = {folder: os.scandir(folder) for folder in ('d', '/usr/bin')}
    first = {folder: next(entries).name for folder, entries in lists.items()}
    os.fsync(write('a', 0))
    for folder, entries in lists.items(): assert sorted([first[folder], *(entry.name for entry in entries)]) == sorted(os.listdir(folder))

def of_the_machine():
    """Appends to a file that the fabric has not changed yet."""
    path = next(path for path in Path('/usr/share/common-licenses').iterdir() if not path.read_bytes().endswith(b'new'))
    before = path.read_bytes()
    write(path, os.O_APPEND)
    assert path.read_bytes() == before + b'new'

if not os.path.isdir(sys.argv[1]): os.mkdir(sys.argv[1])
os.chdir(sys.argv[1])
exec(sys.argv[2])
