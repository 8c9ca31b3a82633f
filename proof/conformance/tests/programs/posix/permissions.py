
ALICE, BOB, CAP_KILL, CAP_SYS_PTRACE, PTRACE_SEIZE, CLONE_NEWUSER = 1000, 1001, 5, 19, 0x4206, 0x10000000
# What a party does to be who the table says.
WHO = {
    "root": "None",
    "root without capabilities": "keep()",
    "Alice": "become(ALICE)",
    "Alice, not dumpable": "become(ALICE), c('prctl', 4, 0)",
    "Alice, set-uid root": "become(ALICE, 0)",
    "Bob": "become(BOB)",
    "Bob, in her session": "become(BOB)",
    "Bob, set-uid root": "become(BOB, 0)",
    "Bob, set-uid Alice": "become(BOB, ALICE)",
    "Bob, root of a user namespace": "become(BOB), unshare()",
    "Bob with CAP_KILL": "c('prctl', 8, 1), become(BOB), keep(CAP_KILL)",
    "Bob with CAP_SYS_PTRACE": "c('prctl', 8, 1), become(BOB), keep(CAP_SYS_PTRACE)",
}


def keep(*capabilities):
    """Gives up all others."""
    bits = sum(1 << capability for capability in capabilities)
    assert c("capset", struct.pack("2I", 0x20080522, 0), struct.pack("6I", bits, bits, 0, 0, 0, 0)) == 0


def unshare():
    assert c("unshare", CLONE_NEWUSER) == 0


def row(asker, target):
    """Tries all that the table has a column for."""
    b = Party()
    a = Party(beside=[b], setsid="session" not in asker)
    a(WHO[asker]), b(WHO[target])
    answers = [a(f"c('kill', {b.pid}, {number:d})") for number in (SIGUSR1, SIGCONT)]
    assert [bool(b(f"caught({number:d}, 0)")) for number in (SIGUSR1, SIGCONT)] == [answer == 0 for answer in answers]
    cells = [{0: "yes", "EPERM": "no"}[answer] for answer in answers]
    if PLACING != "host":
        to = min(set(NODES) - {node_of(a.pid), node_of(b.pid)})
        status = a(f"dunix('move', {b.pid}, '{to}')")
        assert (status == 0) == (node_of(b.pid) == to)
        cells.append("no" if status else "yes")
        if PLACING == "together":
            dunix("move", b.pid, node_of(a.pid))
    cells.append({0: "yes", "EPERM": "no"}[a(f"c('ptrace', PTRACE_SEIZE, {b.pid}, 0, 0)")])
    a.end(), b.end()
    return cells


@case
def table():
    """kill(2), ptrace(2), `dunix move`: the rows of the file `rows`, filled in."""
    for line in open("rows"):
        asker, target = (cell.strip() for cell in line.split("|")[1:3])
        print("|", " | ".join([asker, target, *row(asker, target)]), "|", flush=True)
