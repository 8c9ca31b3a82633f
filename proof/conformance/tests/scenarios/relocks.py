"""A program takes one lock again and again (fcntl(2)), and another one now and then; none has it while the other has."""

import fcntl
import os
import subprocess
import sys
import time

fd = os.open("file", os.O_RDWR | os.O_CREAT)


def attempt(kind):
    try:
        fcntl.lockf(fd, kind | fcntl.LOCK_NB, 1)
    except BlockingIOError:
        return False
    return True


def take_all_the_time():
    """Returns whether the other one's mark was ever seen, which is there only while he has the lock."""
    print(flush=True)
    while not os.path.exists("end"):
        if attempt(fcntl.LOCK_EX):
            if os.path.exists("mark"):
                return True
            attempt(fcntl.LOCK_SH)
            fcntl.lockf(fd, fcntl.LOCK_UN)
        time.sleep(0.001)
    return False


if len(sys.argv) > 1:
    sys.exit(take_all_the_time())

other = subprocess.Popen([sys.executable, sys.argv[0], "other"], stdout=subprocess.PIPE)
other.stdout.readline()
for kind in [fcntl.LOCK_EX, fcntl.LOCK_SH] * 10:
    # Time for the other one to stop asking.
    time.sleep(0.005)
    fcntl.lockf(fd, kind, 1)
    open("mark", "w").close()
    time.sleep(0.002)
    os.unlink("mark")
    fcntl.lockf(fd, fcntl.LOCK_UN)
open("end", "w").close()
print("met", other.wait(), flush=True)

# What a parent was granted is not its child's.
for kind in [fcntl.LOCK_EX, fcntl.LOCK_UN] * 2:
    fcntl.lockf(fd, kind, 1)
if os.fork() == 0:
    attempt(fcntl.LOCK_EX)
    probe = "import fcntl; fcntl.lockf(open('file', 'a'), fcntl.LOCK_EX | fcntl.LOCK_NB)"
    print("refused", [subprocess.run([sys.executable, "-c", probe], capture_output=True).returncode for _ in range(3)])
else:
    os.wait()
