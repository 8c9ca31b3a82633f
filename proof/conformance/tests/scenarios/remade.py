"""A watcher makes a directory anew whose name another node has just taken away. Prints those that the report of that has harmed."""
import ctypes, os, select
from nodes import move, outcome

libc, GOES, TURNS = ctypes.CDLL(None), 0x240, range(60)

os.mkdir('watched'), os.chdir('watched')
for n in TURNS: os.mkdir(f'd{n}')
(told, tell), (heard, say) = os.pipe(), os.pipe()
if (other := os.fork()) == 0:
    os.close(tell)
    for n in TURNS:
        os.read(told, 1)
        os.rename(f'd{n}', f'old{n}') if n % 2 else os.rmdir(f'd{n}')
        os.write(say, b'.')
    os._exit(0)
os.close(say), move(other)
queue, top, harmed = libc.inotify_init(), os.getcwd(), []
libc.inotify_add_watch(queue, b'.', GOES)
for n in TURNS:
    os.write(tell, b'.'), os.read(heard, 1)
    os.mkdir(f'd{n}'), os.chdir(f'd{n}')
    assert select.select([queue], [], [], 30)[0] and os.read(queue, 4096)
    if outcome(os.mkdir, 'inner') or outcome(os.getcwd) != f'{top}/d{n}': harmed.append(n)
    os.chdir(top)
print(os.waitpid(other, 0)[1], harmed)
