# chmod(2), chown(2), utimensat(2), acl(5), inode(7): a call goes by the owner that a file has, though another node has just changed that.
import ctypes, glob, os, stat, struct, subprocess, sys
from nodes import *
LIBC, OTHER, GROUP, ACL = ctypes.CDLL(None), 1001, 1002, 'system.posix_acl_access'
LIST = struct.pack('<I' + 'HHi' * 5, 2, 1, 7, -1, 2, 7, USER, 4, 5, -1, 16, 7, -1, 32, 5, -1)
ACTS = {
    'chmod': lambda file: os.chmod(file, 0o4755),
    'chown': lambda file: os.chown(file, USER, -1),
    'chgrp': lambda file: os.chown(file, -1, GROUP),
    'utime': lambda file: os.utime(file, (1, 1)),
    'setacl': lambda file: os.setxattr(file, ACL, LIST),
    'removeacl': lambda file: os.removexattr(file, ACL),
    'unlink': os.unlink,
    'rmdir': os.rmdir,
    'rename': lambda file: os.rename(file, file + '.new'),
    'replace': lambda file: os.mknod(file + '.new') or os.rename(file + '.new', file),
    'touch': os.utime,
    'cut': lambda file: os.truncate(file, 0),
}
def user(): os.setgroups([GROUP]), os.setgid(USER), os.setuid(USER)
def capable():
    LIBC.prctl(8, 1, 0, 0, 0), user()  # PR_SET_KEEPCAPS
    assert LIBC.capset(struct.pack('Ii', 0x20080522, 0), struct.pack('6I', 9, 9, 0, 0, 0, 0)) == 0  # CAP_CHOWN, CAP_FOWNER
def contained():
    become()
    assert LIBC.unshare(0x10000000) == 0  # CLONE_NEWUSER
    for name, text in ('setgroups', 'deny'), ('uid_map', f'{USER} {USER} 1'), ('gid_map', f'{USER} {USER} 1'):
        with open('/proc/self/' + name, 'w') as file: file.write(text)
def make(case, owner, names=ACTS):
    os.mkdir(case), os.chmod(case, 0o1777)
    files = {name: f'{case}/{name}' for name in names}
    for name, file in files.items():
        (os.mkdir if name == 'rmdir' else os.mknod)(file), os.chown(file, owner, owner), os.chmod(file, 0o666)
        if name == 'removeacl': os.setxattr(file, ACL, LIST)
    return files
def elsewhere(*command):
    subprocess.run([os.environ['DUNIX'], 'run', '--node', 'n1', '--', *command] if IS_FABRIC else command, check=True)
def run_as(who, work):
    if os.fork() == 0: who(), work(), sys.stdout.flush(), os._exit(0)
    assert os.wait()[1] == 0
def act(case, who, files):
    run_as(who, lambda: print(case, *(f'{name}={outcome(ACTS[name], file)}' for name, file in files.items())))

# Away from the tree's authority, which changes the owners: another node would be handed the folders, and their names recalled.
if IS_FABRIC and node(os.getpid()) == 'n1': move()
os.chmod('.', 0o755)
# Nobody else has looked at these.
act('own', user, make('own', USER))
former = {who: make(who.__name__, USER) for who in (user, capable, contained)}
opened, given, program = make('opened', USER, list(ACTS)[:6]), make('given', OTHER), make('group', USER, 'p')['p']
descriptors = {name: os.open(file, os.O_RDONLY) for name, file in opened.items()}
# So that the kernel keeps the names.
for file in glob.glob('*/*'): os.stat(file)
elsewhere('sh', '-c', f'chown {OTHER} user/* capable/* contained/* opened/* && chown {USER} given/* && chgrp {OTHER} {program}')
for who, files in former.items(): act(who.__name__, who, files)
act('opened', user, descriptors)
act('given', user, given)
run_as(user, lambda: os.chmod(program, 0o2755))
print(stat.filemode(os.stat(program).st_mode))
