"""Cuts files to which a mapping of another node stores all the time, in the folders given. Prints what is amiss."""
import mmap, os, select, sys
from nodes import amount, move

PATHS = [f'{folder}/cut' for folder in sys.argv[1:]]
there, back = os.pipe(), os.pipe()
if not (other := os.fork()):
    os.close(there[1]), move(os.getpid())
    fds = [os.open(path, os.O_RDWR | os.O_CREAT) for path in PATHS]
    maps = [os.ftruncate(fd, 100) or mmap.mmap(fd, 1) for fd in fds]
    while which := os.read(there[0], 1):
        os.ftruncate(fds[which[0]], 4000), os.write(back[1], b'.')
        while not select.select([there[0]], [], [], 0)[0]:
            for _ in range(50_000): maps[which[0]][0] = 1
    os._exit(0)
os.close(back[1])
for which, path in amount(15, 150) * list(enumerate(PATHS)):
    os.write(there[1], bytes([which])), os.read(back[0], 1)
    os.ftruncate(fd := os.open(path, os.O_RDWR), 100)
    if (size := len(os.read(fd, 8192))) != 100: print(path, 'has', size, 'bytes')
    os.close(fd)
os.close(there[1]), print('ended with', os.waitpid(other, 0)[1])
