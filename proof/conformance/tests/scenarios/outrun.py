"""A watcher knows all names by events alone, though another node has changed more before each is reported. Prints those that it has wrong."""
import ctypes, os, select, struct
from nodes import move

libc, COMES, GOES, TURNS = ctypes.CDLL(None), 0x180, 0x240, range(8)
def make(path): open(path, 'w').close()

os.mkdir('watched'), os.chdir('watched')
for n in TURNS: os.mkdir(f'old{n}'), os.mkdir(f'brief{n}'), make(f'brief{n}/f'), make(f'twice{n}'), make(f'leaves{n}')
told, tell = os.pipe()
if (other := os.fork()) == 0:
    os.close(tell), os.read(told, 1)
    for n in TURNS:
        os.mkdir(f'old{n}/inner'), os.rename(f'old{n}', f'new{n}')
        os.rename(f'twice{n}', f'between{n}'), os.rename(f'between{n}', f'there{n}')
        os.rename(f'leaves{n}', f'brief{n}/g'), os.unlink(f'brief{n}/g')
        os.rename(f'brief{n}/f', f'comes{n}'), os.rmdir(f'brief{n}')
    make('end'), os._exit(0)
move(other)
queue = libc.inotify_init()
folders = {libc.inotify_add_watch(queue, path.encode(), COMES | GOES): path.replace('old', 'new') for path in ['.', *(f'old{n}' for n in TURNS)]}
known = {('.', name) for name in os.listdir()}
os.write(tell, b'.')
while ('.', 'end') not in known and select.select([queue], [], [], 30)[0]:
    events = os.read(queue, 65536)
    while events:
        watch, mask, _, length = struct.unpack_from('iIII', events)
        name, events = events[16:16 + length].rstrip(b'\0').decode(), events[16 + length:]
        (known.add if mask & COMES else known.discard)((folders[watch], name))
print(os.waitpid(other, 0)[1], sorted(known ^ {(path, name) for path in folders.values() for name in os.listdir(path)}))
