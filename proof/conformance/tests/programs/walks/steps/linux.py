"""Calls and constants of Linux on x86-64 that Python lacks, and the descriptors that are the walk's."""
import ctypes, errno, os, struct

SLOTS, PAGE = range(20, 28), 4096
LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.mmap.restype = LIBC.syscall.restype = LIBC.sbrk.restype = ctypes.c_long
CALLS = dict(
    mmap=9, mprotect=10, munmap=11, sigaction=13, sigprocmask=14, mremap=25, msync=26, madvise=28, getsockopt=55, sigtimedwait=128, sigqueueinfo=129,
    sigaltstack=131, personality=135, munlock=150, prctl=157, getdents=217, signalfd=289, timerfd_create=283,
    fallocate=285, timerfd_settime=286, timerfd_gettime=287, tgsigqueueinfo=297, mlock=325,
)
# Protections.
NONE, R, RW = 0, 1, 3
MAP_SHARED, MAP_PRIVATE, MAP_FIXED, MAP_ANONYMOUS, MAP_LOCKED, MAP_NORESERVE = 1, 2, 0x10, 0x20, 0x2000, 0x4000
MADV_NORMAL, MADV_RANDOM, MADV_SEQUENTIAL, MADV_DONTNEED, MADV_DONTFORK, MADV_DOFORK = 0, 1, 2, 4, 10, 11
MADV_HUGEPAGE, MADV_NOHUGEPAGE, MADV_DONTDUMP, MADV_DODUMP, MADV_WIPEONFORK, MADV_KEEPONFORK, MADV_COLD = range(14, 21)
# With the flags that they need.
REMAP_FIXED, REMAP_DONTUNMAP, PUNCH_HOLE = 3, 7, 3
MS_SYNC, MLOCK_ONFAULT, AT_FDCWD = 4, 1, -100
CLOCK_REALTIME, CLOCK_MONOTONIC, CLOCK_BOOTTIME, TFD_ABSTIME, TFD_CANCEL_ON_SET = 0, 1, 7, 1, 2
EPOLL_CTL_ADD, EPOLL_CTL_DEL, EPOLL_CTL_MOD, EPOLLIN, EPOLLOUT, EPOLLRDHUP, EPOLLONESHOT = 1, 2, 3, 1, 4, 0x2000, 2**30
SO_TIMESTAMP, SO_TIMESTAMPNS, SO_PEEK_OFF, SO_TIMESTAMP_NEW, SO_TIMESTAMPNS_NEW, SO_PASSPIDFD, SO_PASSRIGHTS = 29, 35, 42, 63, 64, 76, 83
SA_NOCLDSTOP, SA_NOCLDWAIT, SA_SIGINFO, SA_RESTORER, SA_ONSTACK, SA_RESTART, SA_NODEFER, SA_RESETHAND = 1, 2, 4, 2**26, 2**27, 2**28, 2**30, 2**31
SI_QUEUE, SI_ASYNCIO, SS_DISABLE, SS_AUTODISARM = -1, -4, 2, 2**31
PR_SET_PDEATHSIG, PR_SET_DUMPABLE, PR_SET_KEEPCAPS, PR_SET_NAME, PR_SET_TIMERSLACK, PR_MCE_KILL = 1, 4, 8, 15, 29, 33
PR_SET_CHILD_SUBREAPER, PR_SET_NO_NEW_PRIVS, PR_SET_THP_DISABLE, PR_SET_MEMORY_MERGE = 36, 38, 41, 67
PER_LINUX32, UNAME26, ADDR_NO_RANDOMIZE, STICKY_TIMEOUTS = 8, 0x20000, 0x40000, 0x4000000


def tried(call, *arguments):
    """What a call returns, or the name of its error."""
    try:
        return call(*arguments)
    except OSError as error:
        return errno.errorcode.get(error.errno, repr(error))


def c(name, *arguments):
    """A function of the C library."""
    if (result := getattr(LIBC, name)(*arguments)) == -1:
        raise OSError(ctypes.get_errno(), name)
    return result


def call(name, *arguments):
    """A system call; a list is a structure of words."""
    word = lambda it: ctypes.c_long(it) if isinstance(it, int) else struct.pack(f"{len(it)}q", *it) if isinstance(it, list) else it
    return c("syscall", CALLS[name], *map(word, (*arguments, 0, 0, 0, 0, 0, 0)[:6]))


def ask(form, name, *arguments):
    """What a system call puts where `...` is."""
    room = ctypes.create_string_buffer(128)
    call(name, *(room if it is ... else it for it in arguments))
    return struct.unpack_from(form, room)


def put(slots, *made):
    """Gives new descriptors or sockets their numbers."""
    for slot, fd in zip(slots, made):
        fd = fd if isinstance(fd, int) else fd.detach()
        os.dup2(fd, slot), os.close(fd)
