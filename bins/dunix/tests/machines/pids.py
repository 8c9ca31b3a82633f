"""Uses its PID, a thread's and a child's in every way, before and after the command in its arguments has moved it."""
import ctypes, errno, fcntl, os, signal, struct, subprocess, sys, tempfile, threading, time
from concurrent.futures import ThreadPoolExecutor

C, ME, FLOCK = ctypes.CDLL(None), os.getpid(), 'hhqqi4x'

def same(found, wanted): assert found == wanted, (found, wanted)

def mutexes():
    for inherits in 0, 1:
        kind, lock = ctypes.create_string_buffer(8), ctypes.create_string_buffer(40)
        C.pthread_mutexattr_init(kind), C.pthread_mutexattr_setprotocol(kind, inherits), C.pthread_mutexattr_setrobust(kind, 1)
        same(C.pthread_mutex_init(lock, kind), 0)
        (owner := threading.Thread(target=C.pthread_mutex_lock, args=[lock])).start(), owner.join()
        same(C.pthread_mutex_lock(lock), errno.EOWNERDEAD)
        same(struct.unpack_from('I', lock)[0] & 0x3fffffff, ME)
        same(pool.submit(C.pthread_mutex_trylock, lock).result(), errno.EBUSY)
        same((C.pthread_mutex_consistent(lock), C.pthread_mutex_unlock(lock)), (0, 0))

def clock_of(pid):
    same(C.clock_getcpuclockid(pid, ctypes.byref(clock := ctypes.c_int())), 0)
    return clock.value

def clocks():
    threads, timer = time.pthread_getcpuclockid(thread.ident), ctypes.c_void_p()
    for clock, read in (clock_of(ME), time.process_time_ns), (threads, lambda: pool.submit(time.thread_time_ns).result()):
        same(times := [read(), time.clock_gettime_ns(clock), read()], sorted(times))
        same(C.timer_create(clock, None, ctypes.byref(timer)), 0), C.timer_delete(timer)
    assert 0 < time.clock_gettime(clock_of(child)) < time.process_time()

def names():
    same((os.getpid(), os.readlink('/proc/self')), (ME, str(ME)))
    assert {str(ME), str(child)} <= set(os.listdir('/proc'))
    assert str(thread.native_id) in os.listdir(f'/proc/{ME}/task')
    assert f'\nPid:\t{thread.native_id}\n' in open(f'/proc/{ME}/task/{thread.native_id}/status').read()
    same(subprocess.check_output(['ps', '-ww', '-o', 'pid:10=', '-o', 'ppid:10=', '-p', str(child)]).split(), [b'%d' % child, b'%d' % ME])
    same(struct.unpack(FLOCK, fcntl.fcntl(open(file.name), fcntl.F_GETLK, struct.pack(FLOCK, fcntl.F_WRLCK, 0, 0, 0, 0)))[4], child)

file = tempfile.NamedTemporaryFile()
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
if not (child := os.fork()):
    fcntl.lockf(file, fcntl.LOCK_EX), os.kill(ME, signal.SIGUSR1)
    while True: signal.pause()
try:
    same(signal.sigtimedwait([signal.SIGUSR1], 30).si_pid, child)
    pool = ThreadPoolExecutor(1)
    thread = pool.submit(threading.current_thread).result()
    mutexes(), clocks(), names()
    subprocess.run([sys.argv[1], 'move', str(ME), 'n2'], check=True, stdout=subprocess.DEVNULL)
    mutexes(), clocks(), names()
finally: os.kill(child, signal.SIGTERM)
same(os.waitpid(child, 0), (child, signal.SIGTERM))
print(min(ME, child, thread.native_id))
