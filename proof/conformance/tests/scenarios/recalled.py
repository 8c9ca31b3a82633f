# Calls on files that another node has changed since this one has last looked at them.
import fcntl, os, struct, termios
from nodes import USER, move, outcome

(asked, ask), (told, tell) = os.pipe(), os.pipe()
os.mkdir("files"), os.chmod("files", 0o777), os.chdir("files")
if os.fork() == 0:
    os.close(ask), move(os.getpid())
    while work := os.read(asked, 256):
        eval(work), os.write(tell, b".")
    os._exit(0)
os.close(tell)


def elsewhere(work):
    os.write(ask, work.encode())
    assert os.read(told, 1)


def changed(name, mode, owner, change):
    file = os.open(name, os.O_CREAT)
    os.fchown(file, owner, 0), os.fchmod(file, mode)
    elsewhere(f"os.stat({name!r})"), os.stat(name), elsewhere(change % repr(name))
    return file


def as_user(*call):
    os.seteuid(USER), print(outcome(*call)), os.seteuid(0)


changed("taken", 0o4755, USER, "os.chown(%s, 0, 0)")
as_user(os.link, "taken", "a")
changed("raised", 0o777, 0, "os.chmod(%s, 0o4777)")
as_user(lambda: os.link("raised", "b", follow_symlinks=False))
file = changed("named", 0o4755, 0, "os.link(%s, 'c')")
os.unlink("named")
print(outcome(lambda: os.link(f"/proc/self/fd/{file}", "d", src_dir_fd=file)))
file = changed("leased", 0o644, USER, "os.chown(%s, 0, 0)")
as_user(fcntl.fcntl, file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
file = changed("grown", 0o644, 0, "os.truncate(%s, 7)")
print(struct.unpack("i", fcntl.ioctl(file, termios.FIONREAD, bytes(4))))
os.close(ask), os.wait()
