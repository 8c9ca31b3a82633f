"""Steps with processes, which are named by their numbers in the walk, and with their signals and settings."""
import os, signal
from .linux import *

# Signals whose actions a walk changes.
ACTED = 1, 4, 7, 10, 11, 13, 17, 18, 20, 23, 31, 34, 64
# Options of prctl(2) that return a setting, and those that store it.
RETURNED = dict(dumpable=3, keepcaps=7, securebits=27, timerslack=30, mce_kill=34, no_new_privs=39, thp_disable=42, mdwe=66, memory_merge=68)
STORED = dict(pdeathsig=2, name=16, child_subreaper=37)


def pid(number):
    with open(f"pid{number}") as file:
        return int(file.read())


def named(found):
    """The number in the walk of a PID."""
    return next((int(name[3:]) for name in os.listdir() if name.startswith("pid") and pid(name[3:]) == found), "other")


def taken(number):
    """Takes a pending signal: how it was sent, and by whom."""
    info = signal.sigtimedwait([number], 0)
    return info and (info.si_code, named(info.si_pid))


def waited(number, flags):
    info = os.waitid(os.P_PID, pid(number), flags | os.WNOHANG)
    return info and (info.si_code, info.si_status)


def look_for_signals():
    return sorted(map(int, signal.sigpending()))


def look_for_child(number, flags):
    return waited(number, flags | os.WNOWAIT)


def disinherit(*blocked):
    """Sets what depends on who has started the walk."""
    os.umask(0), signal.pthread_sigmask(signal.SIG_SETMASK, blocked), os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
    for number in ACTED:
        call("sigaction", number, [0] * 4, 0, 8)


def settings():
    """For a survey."""
    yield from ((f"action {number}", ask("4q", "sigaction", number, 0, ..., 8)) for number in ACTED)
    yield from ((name, tried(call, "prctl", option)) for name, option in RETURNED.items())
    yield from ((name, ask("q", "prctl", option, ...)) for name, option in STORED.items())
    yield "mask", ask("q", "sigprocmask", 0, 0, ..., 8)
    yield "pending", look_for_signals()
    yield "stack", ask("qiq", "sigaltstack", 0, ...)
    yield "personality", call("personality", 0xFFFFFFFF)
    yield "policy", os.sched_getscheduler(0)
    yield from ((f"timer {which}", signal.getitimer(which)[1]) for which in range(3))
