# A file of memory is read and written by descriptors of its first node, while a process of another node has it mapped.
import mmap, os, socket, subprocess, sys
from nodes import IS_FABRIC, next_node

PAGE = 4096


def tell(peer, word):
    peer.send(word)
    return peer.recv(9)


def check(name, file, mapper):
    """Each call finds what the mapping had last, and the other way round."""
    reader, writer = os.pipe()
    at = lambda: os.lseek(file, PAGE, os.SEEK_SET) and file
    piped = lambda: os.sendfile(writer, file, PAGE, 3) and os.read(reader, 3)
    vector = lambda: (part := bytearray(3), os.preadv(file, [part], PAGE))[0]
    reads = [lambda: os.read(at(), 3), lambda: os.pread(file, 3, PAGE), vector, piped]
    writes = [lambda word: os.write(at(), word), lambda word: os.pwrite(file, word, PAGE), lambda word: os.writev(at(), [word])]
    # Often enough for the calls to be rewritten.
    words = (b"%03d" % number for number in range(1000))
    wrong = [word for read, word in zip(reads * 20, words) if tell(mapper, word) != read()]
    wrong += [word for write, word in zip(writes * 20, words) if tell(mapper, b"own") and write(word) and tell(mapper, b"?") != word]
    print(name, wrong, flush=True)


def child(work):
    if (pid := os.fork()) == 0:
        work(), os._exit(0)
    return pid


def serve(peer):
    memory = mmap.mmap(file, 2 * PAGE)
    while word := peer.recv(9):
        if word != b"?":
            memory[PAGE:PAGE + 3] = word
        peer.send(memory[PAGE:PAGE + 3])


if sys.argv[1] == "executed":
    sys.exit(check("executed", int(sys.argv[2]), socket.socket(fileno=int(sys.argv[3]))))
path = f"/dev/shm/unmapped-{os.getpid()}"
file = os.memfd_create("unmapped") if sys.argv[1] == "memfd" else os.open(path, os.O_RDWR | os.O_CREAT)
os.ftruncate(file, 2 * PAGE)
(mapper, its), (post, box) = (socket.socketpair(type=socket.SOCK_SEQPACKET) for _ in range(2))
receiver = child(lambda: (os.close(file), check("received", socket.recv_fds(box, 1, 1)[1][0], mapper)))
server = child(lambda: (mapper.close(), its.recv(1), serve(its)))
if IS_FABRIC:
    subprocess.run([os.environ["DUNIX"], "move", str(server), next_node(server)], stdout=subprocess.DEVNULL, check=True)
mapper.send(b"!"), tell(mapper, b"map")
check("kept", file, mapper)
check("duplicated", os.dup(file), mapper)
check("opened", os.open(f"/proc/self/fd/{file}" if sys.argv[1] == "memfd" else path, os.O_RDWR), mapper)
os.waitpid(child(lambda: check("forked", file, mapper)), 0)
subprocess.run([sys.executable, __file__, "executed", str(file), str(mapper.fileno())], pass_fds=[file, mapper.fileno()])
socket.send_fds(post, [b"x"], [file]), os.waitpid(receiver, 0)
print(not IS_FABRIC or next_node(server) != next_node(os.getpid()))
mapper.close(), os.waitpid(server, 0)
if sys.argv[1] != "memfd":
    os.unlink(path)
