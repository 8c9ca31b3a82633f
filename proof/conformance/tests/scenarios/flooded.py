"""A watcher hears of all files, though another node makes them faster than his can report it. Prints how many he has missed."""
import ctypes, os, select, struct
from nodes import move

libc, CLOSE_WRITE, FILES = ctypes.CDLL(None), 8, 16_000
os.mkdir('watched'), os.chdir('watched')
move()
told, tell = os.pipe()
if (other := os.fork()) == 0:
    os.read(told, 1)
    for n in range(FILES):
        file = os.open(str(n), os.O_WRONLY | os.O_CREAT)
        os.write(file, b'.'), os.fchmod(file, 0o600), os.close(file)
    os._exit(0)
# To the tree's node, where that is quickest.
move(other), move(other)
queue, known = libc.inotify_init(), set()
libc.inotify_add_watch(queue, b'.', CLOSE_WRITE)
os.write(tell, b'.')
while len(known) < FILES and select.select([queue], [], [], 10)[0]:
    events = os.read(queue, 65536)
    while events:
        length = struct.unpack_from('iIII', events)[3]
        known.add(events[16:16 + length])
        events = events[16 + length:]
print(os.waitpid(other, 0)[1], FILES - len(known))
