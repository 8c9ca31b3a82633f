# POSIX 2.9.7: a call sees each change that had returned when it began, also while another node makes the next ones without a pause.
import os, pathlib, struct, time
from nodes import *
STEPS, SECONDS, END = 2000, amount(.1, 2), -1
def put(name, step):
    file = os.open(name, os.O_WRONLY | os.O_CREAT, 0o600)
    os.write(file, b'%8d' % step), os.close(file)
def has(name, step): return int(pathlib.Path(name).read_bytes()) >= step
def hand_on(name, step): os.chown(name, USER + step, 0)
def refuses_former_owner(name, step):
    os.setresuid(USER + step - 1, 0, 0)
    may = os.access(name, os.R_OK)
    os.setresuid(0, 0, 0)
    return not may
# The share of the time, how a step is made, and whether it or a later one is seen.
CASES = {
    'data': (1, put, has),
    'name': (1, lambda name, step: (put('new', step), os.rename('new', name)), has),
    'time': (1, lambda name, step: os.utime(name, (step, step)), lambda name, step: os.stat(name).st_mtime >= step),
    'xattr': (1, lambda name, step: os.setxattr(name, 'user.step', bytes(step)), lambda name, step: len(os.getxattr(name, 'user.step')) >= step),
    'owner': (4, hand_on, refuses_former_owner),
    'folder': (4, hand_on, refuses_former_owner),
}
def observe(steps, ready):
    for name, (_, _, is_seen) in CASES.items():
        os.write(ready, b'.')
        while (step := struct.unpack('i', os.read(steps, 1 << 16)[-4:])[0]) != END:
            if (seen := outcome(is_seen, name, step)) is not True: print(name, step, seen, flush=True)

os.chmod('.', 0o755)
for name in CASES: os.mkdir(name, 0o700) if name == 'folder' else put(name, 0)
observers = []
for _ in range(2):
    (steps, tell), (wait, ready) = os.pipe(), os.pipe()
    if os.fork() == 0: os.close(tell), os.close(wait), move(os.getpid()), observe(steps, ready), os._exit(0)
    os.close(steps), os.close(ready), observers.append((tell, wait))
def announce(step):
    for tell, _ in observers: os.write(tell, struct.pack('i', step))
for name, (share, change, _) in CASES.items():
    for _, wait in observers: os.read(wait, 1)
    end = time.monotonic() + share * SECONDS
    for step in range(1, STEPS):
        change(name, step), announce(step)
        if time.monotonic() > end: break
    announce(END)
print([os.wait()[1] for _ in observers])
