"""Files that one node has mapped for writing (mmap(2)), and what else is done to them."""
import mmap, os, sys, time
from nodes import IS_FABRIC, amount, move, outcome

PAGE = 4096

def new(name, size):
    os.ftruncate(file := os.open(name, os.O_RDWR | os.O_CREAT), size)
    return file

def elsewhere(name, act):
    """Has a child of another node open a file. Returns what lets it `act` on that; it lives until `act` has returned."""
    (there, tell), (told, go) = os.pipe(), os.pipe()
    if os.fork() == 0:
        move(os.getpid())
        file = os.open(name, os.O_RDWR)
        os.write(tell, b'.'), os.read(told, 1), act(file), os._exit(0)
    os.read(there, 1)
    return lambda: os.write(go, b'.')

def overtaken():
    """A long change is not undone by who maps the file meanwhile, and stores to another byte of one of its pages."""
    def store(file):
        time.sleep(.001)
        with mmap.mmap(file, PAGE, offset=SIZE - PAGE) as page: page[0] = 1; time.sleep(.1)
    SIZE = 8 << 20
    os.write(source := new('source', 0), b'x' * SIZE)
    for name in map(str, range(amount(3, 20))):
        os.close(new(name, SIZE))
        begin = elsewhere(name, store)
        file = os.open(name, os.O_RDWR)
        begin(), print(os.copy_file_range(source, file, SIZE, 0, 0), os.wait()[1], os.pread(file, 1, SIZE - 1))

def dated():
    """utimensat(2): the date of a file stays though what was stored before is written later."""
    file = new('file', PAGE)
    with mmap.mmap(file, 0) as page: page[0] = 1; os.utime(file, (1000, 1000))
    print(os.pread(file, 1, 0), os.fstat(file).st_mtime)

def removed():
    """Who has opened a removed file at another node than its mapper's does not go to and fro: he waits, and is refused after a time."""
    def hold(file):
        with mmap.mmap(file, 0) as page: page[0] = 1; os.write(tell, b'.'); os.read(done, 1)
    (mapped, tell), (done, end) = os.pipe(), os.pipe()
    os.close(new('file', PAGE)), elsewhere('file', hold)(), os.read(mapped, 1)
    file = os.open('file', os.O_RDWR)
    os.unlink('file')
    first = outcome(lambda: mmap.mmap(file, 0)[0])
    os.write(end, b'.'), os.wait()
    print(first == ('ENODEV' if IS_FABRIC else 1), mmap.mmap(file, 0)[0])

globals()[sys.argv[1]]()
