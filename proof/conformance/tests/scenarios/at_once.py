'''What Linux does in one step with a call is done when that returns.'''
import fcntl, os, select, signal, termios

ROUNDS = 6

def is_ready(fd):
    return bool(select.select([fd], [], [], 0)[0])

def ended():
    if (child := os.fork()) == 0: os.execv('/bin/true', ['true'])
    before = os.pidfd_open(child)
    os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
    ready = is_ready(before), is_ready(after := os.pidfd_open(child))
    os.close(before), os.close(after), os.waitpid(child, 0)
    return ready

def given_up():
    master, slave = os.openpty()
    if (child := os.fork()) == 0:
        os.setsid(), signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
        fcntl.ioctl(slave, termios.TIOCSCTTY, 0), fcntl.ioctl(slave, termios.TIOCNOTTY)
        os._exit(signal.SIGHUP not in signal.sigpending())
    status = os.waitpid(child, 0)[1]
    os.close(master), os.close(slave)
    return status

print('pidfds of a zombie', {ended() for _ in range(ROUNDS)})
print('hang-up of who gives his terminal up', {given_up() for _ in range(ROUNDS)})
