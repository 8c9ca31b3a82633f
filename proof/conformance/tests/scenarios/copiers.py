"""splice(2), sendfile(2), tee(2), vmsplice(2) between all kinds of descriptors, of which one or both have stayed behind: none waits where Linux does not."""
import contextlib, ctypes, errno, itertools, os, resource, socket
from nodes import away

LIBC, MUCH = ctypes.CDLL(None, use_errno=True), ctypes.c_size_t(1 << 20)
BUFFER = ctypes.create_string_buffer(MUCH.value)
VECTOR = (ctypes.c_size_t * 2)(ctypes.addressof(BUFFER), MUCH.value)
CALLS = {
    'splice': lambda source, sink, flags: LIBC.splice(source, None, sink, None, MUCH, flags),
    'sendfile': lambda source, sink, _: LIBC.sendfile(sink, source, None, MUCH),
    'tee': lambda source, sink, flags: LIBC.tee(source, sink, MUCH, flags),
    'vmsplice': lambda source, sink, flags: LIBC.vmsplice(sink if source is None else source, VECTOR, ctypes.c_size_t(1), flags),
}
MEMORY = 'memory', ''
SOURCES = [('file', ''), *itertools.product(['pipe', 'socket'], ['empty', 'used', 'ended'])]
SINKS = [('file', ''), ('file', 'appended'), *itertools.product(['pipe', 'socket'], ['empty', 'used', 'full', 'ended'])]

def end(kind, state, writes):
    if kind == 'memory': return None
    if kind == 'file': return os.open('sink', os.O_WRONLY | os.O_CREAT | (os.O_APPEND if state else 0)) if writes else os.open('source', os.O_RDONLY)
    ends = os.pipe() if kind == 'pipe' else [it.detach() for it in socket.socketpair()]
    if state == 'used': os.write(ends[1], bytes(10000))
    if state == 'ended': os.close(ends[not writes])
    if state == 'full':
        os.set_blocking(ends[1], False)
        with contextlib.suppress(BlockingIOError):
            while True: os.write(ends[1], bytes(4096))
        os.set_blocking(ends[1], True)
    return ends[writes]

def is_tried(call, flags, source, sink):
    kinds = source[0], sink[0]
    waits = sink == ('socket', 'full') and source == ('pipe', 'used') if flags else source[1] == 'empty' or sink[1] == 'full'
    return not waits and {
        'splice': 'memory' not in kinds and ('pipe' in kinds or source[1] == 'used'),
        'sendfile': not flags and kinds in [('file', 'pipe'), ('socket', 'pipe')],
        'tee': kinds == ('pipe', 'pipe'),
        'vmsplice': set(kinds) == {'memory', 'pipe'},
    }[call]

resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 1024))
with open('source', 'wb') as file: file.write(BUFFER)
cases = [case for case in itertools.product(CALLS, [0, os.SPLICE_F_NONBLOCK], [*SOURCES, MEMORY], [*SINKS, MEMORY]) if is_tried(*case)]
for stay in (0,), (1,), (0, 1):
    left = [{side: end(*case[2 + side], side) for side in stay} for case in cases]
    with away():
        for case, ends in zip(cases, left):
            result = CALLS[case[0]](*(ends[side] if side in ends else end(*case[2 + side], side) for side in (0, 1)), case[1])
            print(stay, case, errno.errorcode[ctypes.get_errno()] if result < 0 else result > 0)
    os.closerange(3, 1024)
