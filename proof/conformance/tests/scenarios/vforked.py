"""vfork(2): a child's timers and leases are its own, also when its parent moves afterwards."""
import ctypes, fcntl, os, signal, struct, sys, time
from nodes import attempt, move

LIBC = ctypes.CDLL(None)
CLONE_VM, CLONE_VFORK, TIMER_ABSTIME = 0x100, 0x4000, 1

def in_child(work):
    stack, start = ctypes.create_string_buffer(1 << 20), ctypes.CFUNCTYPE(ctypes.c_int)(lambda: (work(), 0)[1])
    print(os.waitpid(LIBC.clone(start, ctypes.byref(stack, len(stack)), CLONE_VM | CLONE_VFORK | signal.SIGCHLD, None), 0)[1])

def new_timer(clock=time.CLOCK_REALTIME):
    assert LIBC.timer_create(clock, None, ctypes.byref(timer := ctypes.c_void_p())) == 0
    return timer

def start(timer, seconds): LIBC.timer_settime(timer, TIMER_ABSTIME, struct.pack('4q', 1000, 0, seconds, 0), None)

def timers():
    overrun, of_cpu = new_timer(), new_timer(time.CLOCK_THREAD_CPUTIME_ID)
    start(overrun, int(time.time()) - 3500), signal.sigwait([signal.SIGALRM])
    in_child(lambda: print([LIBC.timer_getoverrun(new_timer()) for _ in range(2)]))
    used = time.thread_time()
    move(), start(of_cpu, 1000), LIBC.timer_gettime(of_cpu, left := (ctypes.c_long * 4)())
    print(LIBC.timer_getoverrun(overrun), left[2] + left[3] / 1e9 <= 1000 - used)

def leases():
    def lease(name):
        os.close(os.open(name, os.O_CREAT))
        fcntl.fcntl(fd := os.open(name, os.O_RDONLY), fcntl.F_SETLEASE, fcntl.F_RDLCK)
        return fd
    fd = lease('ours')
    in_child(lambda: lease('theirs'))
    for _ in range(3): move()
    print(fcntl.fcntl(fd, fcntl.F_GETOWN) == os.getpid(), attempt(os.open, 'ours', os.O_WRONLY | os.O_NONBLOCK))
    print(bool(signal.sigtimedwait([signal.SIGIO], 10)))

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM, signal.SIGIO])
globals()[sys.argv[1]]()
