# A read of the terminal that has waited over moves stops its process when that is continued in the background.
import fcntl, os, signal, subprocess, termios
from nodes import IS_FABRIC, node, until_asleep

def bring(pid, to):
    if IS_FABRIC and node(pid) != to: subprocess.run([os.environ['DUNIX'], 'move', str(pid), to], stdout=subprocess.DEVNULL, check=True)

if os.fork(): os._exit(os.wait()[1] != 0)
bring(os.getpid(), 'n1'), os.setsid()
(master, slave), (hears, tells) = os.openpty(), os.pipe()
fcntl.ioctl(slave, termios.TIOCSCTTY, 0)
signal.signal(signal.SIGTTOU, signal.SIG_IGN), signal.signal(signal.SIGTTIN, signal.SIG_DFL), signal.pthread_sigmask(signal.SIG_SETMASK, [])
for (first, *route), stopped in (['n2', 'n1'], []), (['n1', 'n2', 'n1'], []), (['n2'], ['n1']), (['n1'], ['n2', 'n1']):
    if (reader := os.fork()) == 0: os.read(hears, 1), signal.alarm(20), os.read(slave, 1), os._exit(0)
    os.setpgid(reader, reader), os.tcsetpgrp(slave, reader), bring(reader, first)
    os.write(tells, b'.'), until_asleep(reader)
    for to in route: bring(reader, to), until_asleep(reader)
    os.kill(reader, signal.SIGSTOP), os.waitpid(reader, os.WUNTRACED)
    for to in stopped: bring(reader, to)
    os.tcsetpgrp(slave, os.getpid()), os.kill(reader, signal.SIGCONT)
    print('stopped for input:', os.WSTOPSIG(os.waitpid(reader, os.WUNTRACED)[1]) == signal.SIGTTIN, flush=True)
    os.kill(reader, signal.SIGKILL), os.waitpid(reader, 0)
os._exit(0)
