"""Random walks: processes make calls in turn, fork, execute and move. The fabric has to answer each step as the host did.

    guide.py draw THEME FIRST COUNT    on the host: prints walks of so many seeds, with the answers
    guide.py follow DUNIX < WALKS      in a fabric: takes their steps, and prints each walk up to another answer, or that it is alike

A walk is its seed on a line, and a line for each step: the process, the step and the answer, with tabs between. Lines may be taken out by
hand to find those that matter. A step whose name begins with `look_` changes nothing, and is repeated until what is under way has arrived.

    themes/      what is drawn: a class for each theme, whose `steps(process, turn)` gives pairs of a process and a step
    walk.py      starts the processes of a walk, and has them take steps
    walker.py    is such a process
    steps/       the functions and constants that steps are written with
    kept/        walks that are followed as they are written
"""
import ctypes, random, sys, time
from steps.linux import PR_SET_CHILD_SUBREAPER
from themes import alone, family, several
from walk import ENDED, SILENT, TURNS, WAIT, Walk

THEMES = {
    "streams": several.Streams, "names": several.Names, "files": several.Files, "mappings": several.Mappings,
    "processes": several.Processes, "tree": several.Tree,
    "memory": alone.Memory, "objects": alone.Objects, "settings": alone.Settings,
    "family": family.Family,
}


def draw(name, seed):
    dice = random.Random(seed)
    print(seed)
    with Walk(seed) as walk:
        theme = THEMES[name](walk, dice)
        for at in range(TURNS):
            for number, step in theme.steps(dice.choice(list(walk.connections)), at):
                answer = walk.take(number, step)
                assert answer not in (ENDED, SILENT), step
                # Which of several faults is named is not looked at.
                if answer != "'EBADF'":
                    print(number, step, answer, sep="\t")
    print()


def follow(dunix, seed, *lines):
    with Walk(int(seed), dunix) as walk:
        for at, (number, step, wanted) in enumerate(line.split("\t") for line in lines):
            found, deadline = walk.take(int(number), step), time.monotonic() + WAIT
            while found != wanted and step.startswith("look_") and time.monotonic() < deadline:
                found = walk.take(int(number), step)
            if found != wanted:
                return print(seed, *lines[: at + 1], f"but here: {found}", sep="\n")
    if walk.moves and all(move.returncode for move in walk.moves):
        return print(seed, "has never moved:", *(move.stderr.strip() for move in walk.moves), sep="\n")
    print(seed, "alike")


# Orphans stay zombies: how soon process 1 reaps them is the host's own.
ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1)
match sys.argv[1:]:
    case ["draw", name, first, count]:
        for seed in range(int(first), int(first) + int(count)):
            draw(name, seed)
    case ["follow", dunix]:
        for text in sys.stdin.read().strip("\n").split("\n\n"):
            follow(dunix, *text.split("\n"))
    case _:
        sys.exit(__doc__)
