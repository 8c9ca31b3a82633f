"""Agents of three nodes use two files in turn, by descriptors and mappings that they keep, in the folders given. Prints the walks that leave the model.

A size is seldom asked for: that would put right what a kernel wrongly believes.
"""
import ctypes, marshal, mmap, os, random, signal, subprocess, sys
from nodes import IS_FABRIC, amount, node, outcome

libc, long = ctypes.CDLL(None, use_errno=True), ctypes.c_long
libc.mmap.restype = libc.mremap.restype = long
PAGE, ROOM = 4096, 16 * 4096
READ, WRITE, KEEP_SIZE, PUNCH, ZERO, MS_SYNC, MAY_MOVE = 1, 3, 1, 3, 16, 4, 1
FLAGS = {'r': os.O_RDONLY, 'w': os.O_WRONLY, 'rw': os.O_RDWR, 'append': os.O_RDWR | os.O_APPEND, 'direct': os.O_RDWR | os.O_DIRECT}
READERS, WRITERS = ['r', 'rw', 'append'], ['w', 'rw']

def call(name, *words):
    if (result := getattr(libc, name)(*map(long, words))) == -1: raise OSError(ctypes.get_errno(), name)
    return result

class Use:
    """What an agent has of a file. Its methods are the steps."""
    child = None
    def __init__(self): self.fds, self.start = {}, None
    def open(self, kind, path, flags): self.close(kind), self.fds.update({kind: os.open(path, FLAGS[kind] | flags)})
    def close(self, kind): kind in self.fds and os.close(self.fds.pop(kind))
    def map(self, kind, room, rights): self.start, self.room = call('mmap', 0, room, rights, mmap.MAP_SHARED, self.fds[kind], 0), room
    def unmap(self):
        if Use.child: self.fork()
        self.start = self.start and call('munmap', self.start, self.room)
    def remap(self, room): self.start, self.room = call('mremap', self.start, self.room, room, MAY_MOVE), room
    def protect(self, rights): call('mprotect', self.start, self.room, rights)
    def sync(self): call('msync', self.start, self.room, MS_SYNC)
    def store(self, at, count, byte): ctypes.memset(self.start + at, byte, count)
    def load(self, at, count): return ctypes.string_at(self.start + at, count)
    def probe(self, at): return outcome(call, 'access', self.start + at, 0) == 'EFAULT'
    def read(self, kind, at, count): return (aligned := mmap.mmap(-1, count, mmap.MAP_PRIVATE))[:os.preadv(self.fds[kind], [aligned], at)]
    def write(self, kind, at, count, byte):
        (aligned := mmap.mmap(-1, count, mmap.MAP_PRIVATE)).write(bytes([byte]) * count)
        return os.pwrite(self.fds[kind], aligned, at)
    def resize(self, kind, size): os.ftruncate(self.fds[kind], size)
    def allocate(self, kind, mode, at, count): call('fallocate', self.fds[kind], mode, at, count)
    def copy(self, kind, at, count, source, by, start): return os.copy_file_range(USES[source].fds[by], self.fds[kind], count, start, at)
    def send(self, kind, at, count, source, by, start):
        os.lseek(self.fds[kind], at, os.SEEK_SET)
        return os.sendfile(self.fds[kind], USES[source].fds[by], start, count)
    def seek(self, kind, at, whence): return os.lseek(self.fds[kind], at, whence)
    def stat(self, kind): return os.fstat(self.fds[kind]).st_size
    def rename(self, old, new): os.rename(old, new) if new else os.unlink(old)
    def store_in_child(self, *what): return os.waitpid(os.fork() or self.store(*what) or os._exit(0), 0)[1]
    def fork(self):
        """The child keeps all that the agent has now, until the next time or until that unmaps something."""
        if Use.child: os.kill(Use.child, signal.SIGKILL), os.waitpid(Use.child, 0)
        Use.child = None if Use.child else os.fork() or signal.pause()
    def end(self): self.unmap(), [self.close(kind) for kind in FLAGS]

USES = [Use(), Use()]

class Agent:
    def __init__(self):
        there, back = os.pipe(), os.pipe()
        self.pid, self.saying, self.hearing = os.fork(), there[1], open(back[0], 'rb')
        if not self.pid:
            os.close(there[1]), self.hearing.close()
            while step := os.read(there[0], PAGE):
                file, verb, *words = marshal.loads(step)
                os.write(back[1], marshal.dumps(outcome(getattr(USES[file], verb), *words)))
            os._exit(0)
        os.close(there[0]), os.close(back[1])
    def do(self, *step):
        os.write(self.saying, marshal.dumps(step))
        return marshal.load(self.hearing) if self.hearing.peek(1) else 'death'
    def move(self, to):
        if not IS_FABRIC or node(self.pid) == f'n{to + 1}': return True
        return subprocess.run([os.environ['DUNIX'], 'move', str(self.pid), f'n{to + 1}'], capture_output=True).returncode == 0

class Amiss(Exception): pass
class Impossible(Exception): pass
def need(condition):
    if not condition: raise Impossible

class File:
    def __init__(self, path):
        # By agent: the kinds of its descriptors; kind, length and rights of its mapping.
        self.path, self.data, self.kinds, self.maps = path, bytearray(), [set(), set(), set()], {}
        # Who have ever mapped it to write (`None`: anybody, elsewhere), and whether they have stored since the last write(2).
        self.writers, self.is_stored = set(), False
    def resize(self, size): self.data = self.data[:size].ljust(size, b'\0')
    def put(self, at, data):
        if data: self.data = self.data.ljust(at, b'\0')
        self.data[at:at + len(data)] = data

class Walk:
    """Each step has a seed of its own, so that a walk can be made shorter."""
    ODDS = dict(store=16, load=8, probe=2, read=14, write=6, append=4, direct=3, resize=6, allocate=5, copy=6, seek=2, stat=.3, reopen=2, close=3,
                edge=8, map=6, unmap=1, remap=1, protect=2, sync=2, fork=.5, rename=.7, move=.7)
    def __init__(self, path): self.files, self.trace = [File(f'{path}-{which}') for which in range(2)], []
    def run(self, seeds):
        go_home()
        for seed in seeds:
            self.chance = chance = random.Random(seed)
            self.who, self.which, self.byte = chance.randrange(3), int(chance.random() < .2), chance.randrange(1, 256)
            self.file = self.files[self.which]
            try: getattr(self, *chance.choices(list(self.ODDS), self.ODDS.values()))(self.file, self.number(5), self.number(2) or 1)
            except Impossible: pass
        for agent in AGENTS: agent.do(0, 'end'), agent.do(1, 'end')
        for self.which, file in enumerate(self.files):
            file.kinds[self.who].clear()
            if file.path: self.do('read', self.fd(['rw']), 0, ROOM, wanted=file.data[:ROOM]), self.do('end')

    def number(self, pages): return self.chance.choice([self.chance.randrange(200), self.chance.randrange(pages * PAGE), self.chance.randrange(pages + 1) * PAGE])
    def do(self, *step, wanted=None, which=None):
        step = (self.which if which is None else which, *step)
        self.trace.append((self.who, *step))
        found = AGENTS[self.who].do(*step)
        if wanted(found) if callable(wanted) else found == wanted: return found
        if not isinstance(found, bytes): raise Amiss(f'{found}, not {wanted}')
        same = len(os.path.commonprefix([found, bytes(wanted)]))
        raise Amiss(f'{len(found)} of {len(wanted)} bytes; after {same}: {[*found[same:][:1]]}, not {[*wanted[same:][:1]]}')
    def fd(self, kinds, which=None, flags=None):
        file, kind = self.files[self.which if which is None else which], self.chance.choice(kinds)
        if kind not in file.kinds[self.who] or flags is not None:
            need(file.path), self.do('open', kind, file.path, os.O_CREAT | (flags or 0), which=which), file.kinds[self.who].add(kind)
        return kind
    def mapping(self, kinds=('rw',)):
        """Gives the turn to somebody who has one."""
        mappers = [who for who, (kind, *_) in self.file.maps.items() if kind in kinds]
        need(mappers)
        if self.who not in mappers: self.who = mappers[0]
        return self.file.maps[self.who]
    def use_pages(self, which, is_writer=False):
        """Keeps clear of the known differences of pages that another node may store to."""
        if (file := self.files[which]).writers <= {self.who}: return
        need(is_writer or not file.is_stored), self.do('stat', self.fd(READERS, which), which=which, wanted=len(file.data))
    def reader(self, which):
        if (kind := self.fd(READERS, which)) == 'r': self.use_pages(which)
        return kind
    def make_writable(self, *step):
        """That may take the agent to who has just done so, which a mapping of a removed file would hinder."""
        if self.file.writers <= {self.who}: return self.do(*step)
        need(all(file.path for file in self.files)), self.do(*step), AGENTS[self.who].move(self.who)
    def within(self, end, at, count):
        need(end)
        at = self.chance.choice([at % end, max(0, end - count)])
        return at, min(count, end - at)

    def store(self, file, at, count):
        _, room, rights = self.mapping()
        need(rights == WRITE), self.use_pages(self.which, True)
        at, count = self.within(min(room, len(file.data)), at, count)
        verb, wanted = ('store_in_child', 0) if self.chance.random() < .03 else ('store', None)
        self.do(verb, at, count, self.byte, wanted=wanted), file.put(at, bytes([self.byte]) * count)
        file.is_stored = True
    def load(self, file, at, count):
        _, room, rights = self.mapping(READERS)
        need(rights == WRITE or file.path or file.kinds[self.who]), self.use_pages(self.which, rights == WRITE)
        pages = (file.data + bytes(-len(file.data) % PAGE))[:room]
        at, count = self.chance.choice([self.within(len(pages), at, count), (0, len(pages))])
        self.do('load', at, count, wanted=pages[at:at + count])
    def probe(self, file, *_):
        beyond = len(file.data) + -len(file.data) % PAGE
        need(beyond < self.mapping(READERS)[1]), self.use_pages(self.which, True), self.do('probe', beyond, wanted=True)
    def read(self, file, at, count):
        at, count = self.chance.choice([(at, count), (0, ROOM), (0, len(file.data) or 1)])
        self.do('read', self.reader(self.which), at, count, wanted=file.data[at:at + count])
    def write(self, file, at, count, kinds=WRITERS):
        self.do('write', self.fd(kinds), at, count, self.byte, wanted=count), file.put(at, bytes([self.byte]) * count)
        file.is_stored = False
    def append(self, file, _, count): self.write(file, len(file.data), count, ['append'])
    def direct(self, file, at, _):
        at -= at % PAGE
        if self.byte % 2: self.write(file, at, PAGE, ['direct'])
        else: self.do('read', self.fd(['direct']), at, 2 * PAGE, wanted=file.data[at:at + 2 * PAGE])
    def resize(self, file, size, _): self.do('resize', self.fd(WRITERS), size), file.resize(size)
    def allocate(self, file, at, count):
        mode = self.chance.choice([0, KEEP_SIZE, PUNCH, ZERO, ZERO | KEEP_SIZE])
        self.do('allocate', self.fd(WRITERS), mode, at, count)
        if not mode & KEEP_SIZE: file.resize(max(len(file.data), at + count))
        if mode > KEEP_SIZE: file.put(at, bytes(len(file.data[at:at + count])))
    def edge(self, file, *_):
        """One shifts the end a little, the mapping stores up to it, the former reads: by chance something would come between."""
        who, near = self.who, max(1, len(file.data) + self.chance.randrange(-50, 100))
        self.chance.choice([self.resize, self.write, self.append, self.allocate])(file, near, 20)
        self.store(file, len(file.data) - 1, 30)
        self.who = who
        self.do('read', self.fd(['rw']), 0, ROOM, wanted=file.data[:ROOM])
    def copy(self, file, at, count):
        verb, source, start = self.chance.choice(['copy', 'send']), self.chance.randrange(2), self.number(3)
        need(source != self.which or abs(at - start) >= count)
        data = self.files[source].data[start:start + count]
        # Else it may go on with the hole that it has made.
        need(source != self.which or len(data) == count)
        self.do(verb, self.fd(WRITERS), at, count, source, self.reader(source), start, wanted=len(data)), file.put(at, data)
    def seek(self, file, at, _):
        kind, data = self.fd(READERS), file.data
        if self.byte % 4 == 0: self.do('seek', kind, 0, os.SEEK_END, wanted=len(data))
        elif at >= len(data): self.do('seek', kind, at, os.SEEK_HOLE, wanted='ENXIO')
        elif self.byte % 2: self.do('seek', kind, at, os.SEEK_HOLE, wanted=lambda to: to in range(at, len(data) + 1) and not any(data[to:to + 1]))
        else: self.do('seek', kind, at, os.SEEK_DATA, wanted=lambda to: not any(data[at:None if to == 'ENXIO' else to]))
    def stat(self, file, *_): self.do('stat', self.fd(READERS), wanted=len(file.data))
    def reopen(self, file, *_):
        if self.byte % 2: self.fd(list(FLAGS), flags=0)
        else: self.fd(WRITERS, flags=os.O_TRUNC), file.resize(0)
    def close(self, file, *_):
        for kind in sorted(file.kinds[self.who])[self.byte % 2:]: self.do('close', kind), file.kinds[self.who].remove(kind)
    def map(self, file, *_):
        need(self.who not in file.maps)
        # A second writer would go to the first.
        is_first = all(kind == 'r' for kind, *_ in file.maps.values())
        how = [self.fd(['rw' if is_first else 'r']), self.chance.choice([2 * PAGE, ROOM, ROOM]), WRITE if is_first and self.byte % 4 else READ]
        self.make_writable('map', *how) if how[2] == WRITE else self.do('map', *how)
        file.maps[self.who] = how
        if is_first: file.writers.add(self.who)
    def unmap(self, file, *_): self.mapping(READERS), self.do('unmap'), file.maps.pop(self.who)
    def remap(self, *_):
        self.mapping(READERS)[1] = room = self.chance.choice([PAGE, 3 * PAGE, ROOM])
        self.do('remap', room)
    def protect(self, file, *_):
        how = self.mapping()
        need(file.path or file.kinds[self.who])
        self.make_writable('protect', WRITE) if self.byte % 3 else self.do('protect', READ)
        how[2] = WRITE if self.byte % 3 else READ
    def sync(self, *_): self.mapping(), self.do('sync')
    def fork(self, *_): self.do('fork')
    def rename(self, file, *_):
        need(file.path and any(file.kinds))
        old, file.path = file.path, file.path + '+' if self.byte % 3 else None
        self.do('rename', old, file.path)
    def move(self, *_):
        for file in self.files: file.writers.add(None)
        self.trace.append((self.who, 'move', self.byte % 3, AGENTS[self.who].move(self.byte % 3)))

def cut_and_store(path):
    """The read has the store written back, of which the reader's kernel is not to hear: it would miss where the file ends."""
    reader, writer, _ = AGENTS
    writer.do(0, 'open', 'rw', path, os.O_CREAT), reader.do(0, 'open', 'r', path, 0), writer.do(0, 'map', 'rw', PAGE, WRITE)
    for byte in range(5):
        writer.do(0, 'resize', 'rw', PAGE), reader.do(0, 'stat', 'r'), writer.do(0, 'resize', 'rw', 1), writer.do(0, 'store', 0, 1, byte)
        if (found := reader.do(0, 'read', 'r', 0, 3)) != bytes([byte]): print(path, 'has', found)
    reader.do(0, 'end'), writer.do(0, 'end')

def write_and_cut(path):
    """The writer's kernel has its size from no answer, and must take the smaller one."""
    writer, cutter, _ = AGENTS
    writer.do(0, 'open', 'rw', path, os.O_CREAT), cutter.do(0, 'open', 'rw', path, 0)
    writer.do(0, 'write', 'rw', 0, PAGE, 1), cutter.do(0, 'resize', 'rw', 1)
    if (end := writer.do(0, 'seek', 'rw', 0, os.SEEK_END)) != 1: print(path, 'ends at', end)
    writer.do(0, 'end'), cutter.do(0, 'end')

def go_home():
    for home, agent in enumerate(AGENTS): agent.move(home) or sys.exit('an agent cannot go home')

def seeds_of(walk): return range(1000 * walk, 1000 * walk + 200)

AGENTS = [Agent() for _ in range(3)]
if __name__ == '__main__':
    for folder in sys.argv[1:]: go_home(), cut_and_store(f'{folder}/cut'), write_and_cut(f'{folder}/written')
    # The first of these stores behind a former end.
    for number in range(2, amount(3, 17)):
        for folder in sys.argv[1:]:
            try: (walk := Walk(f'{folder}/{number}')).run(seeds_of(number))
            except Amiss as amiss: print(*walk.trace, f'walk {number} in {folder}: {amiss}', sep='\n'), sys.exit(1)
    for agent in AGENTS: os.close(agent.saying)
    print('ended with', max(os.waitpid(agent.pid, 0)[1] for agent in AGENTS))
