"""A program whose parent has its standard input and output until after its exec."""
import json, os, socket, subprocess, sys
from nodes import IS_FABRIC, node

PIECE, PIECES = 8, 300
DATA = b''.join(b'%08d' % number for number in range(2 * PIECES))
HALF = len(DATA) // 2

def start(make, *words):
    """Starts dd, at another node if there is one; with its ends, and those of this process."""
    # Nodes take turns, so that one of two is another.
    for _ in range(2):
        (its_input, say), (hear, its_output) = make(), make()
        child = subprocess.Popen(['dd', f'bs={PIECE}', 'status=none', *words], stdin=its_input, stdout=its_output)
        if not IS_FABRIC or node(child.pid) != node(os.getpid()):
            return child, (its_input, its_output), open(say, 'wb', 0), open(hear, 'rb')
        child.kill(), child.wait()
    raise AssertionError('it starts here')

def called(child):
    if not IS_FABRIC: return []
    told = json.loads(subprocess.check_output([os.environ['DUNIX'], 'explain', '--json', str(child.pid)]))
    return [it['fd'] for it in told['descriptors'] if it['fd'] < 2 and it['mode'] == 'remote']

def pair():
    return [end.detach() for end in socket.socketpair()]

def closed(make):
    child, its, say, hear = start(make)
    for end in its: os.close(end)
    say.write(DATA)
    print(hear.read(len(DATA)) == DATA, called(child))
    say.write(b'the last'), say.close()
    print(hear.read(), child.wait())

def kept(make):
    child, its, say, hear = start(make, f'count={PIECES}')
    say.write(DATA)
    print(hear.read(HALF) == DATA[:HALF], child.wait())
    # Not earlier: a socket that has hung up gets no relay, whoever has it.
    say.close()
    print(open(its[0], 'rb').read() == DATA[HALF:])

def unread():
    child, its, say, hear = start(pair)
    os.close(its[0])
    with socket.socket(fileno=its[1]) as output: output.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)
    say.write(DATA)
    print(hear.read(len(DATA)) == DATA, called(child))
    say.write(4 * DATA), say.close()
    # Longer than an end waits for what was sent by a connection that is no pair.
    try: print('it ends before its output has room', child.wait(1.3))
    except subprocess.TimeoutExpired: pass
    print(hear.read() == 4 * DATA, child.wait())

def refused():
    """pipe(7): a write fails once the reader has closed, of which the writer hears by his input."""
    script = 'trap "" PIPE; for i in 1 2; do read a; echo; done; read a; echo 2>&-'
    def answer():
        with subprocess.Popen(['sh', '-c', script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as child:
            for _ in range(2): child.stdin.write(b'\n'), child.stdout.read(1)
            child.stdout.close(), child.stdin.write(b'\n')
        return child.returncode
    print({answer() for _ in range(300)})

if sys.argv[1] in ('unread', 'refused'): globals()[sys.argv[1]]()
else:
    for make in os.pipe, pair: globals()[sys.argv[1]](make)
