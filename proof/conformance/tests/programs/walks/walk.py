"""The guide's side of a walk. Processes are numbered from 0 as they are born. A step is a Python expression for one of them, or

    move NODE [OPTION]    `dunix move`; the node `on` is the next one
    fork CHILD
    exec local|spread     the walker anew, placed so
    exit, kill
    begin EXPRESSION      others go on while it waits
    finish                has the answer to that
"""
import os, select, signal, socket, subprocess, sys, tempfile, time

TURNS, PROCESSES_MAX = 70, 4
# How long anything is waited for that has to come, in seconds: also on a busy machine.
WAIT = 40
ENDED, SILENT = "it has ended", "nothing happens"
WALKER = os.path.abspath(os.path.join(os.path.dirname(__file__), "walker.py"))


class Walk:
    """The processes of one walk, in a folder of their own. Without the command `dunix` none moves."""

    def __init__(self, seed, dunix=None):
        # Two for each seed, above those that the kernel chooses. Only the theme `names` binds them.
        port = 61000 + seed % 2000 * 2
        self.dunix, self.folder, self.connections, self.pids = dunix, tempfile.TemporaryDirectory(dir="."), {}, {}
        self.moves, self.listener = [], socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        name = os.urandom(8).hex()
        self.listener.bind(f"\0guide{name}"), self.listener.listen(), self.listener.settimeout(WAIT), os.mkfifo(f"{self.folder.name}/pipe")
        command = [sys.executable, "-BES", WALKER, str(port), name]
        self.first = subprocess.Popen(command, cwd=self.folder.name, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, start_new_session=True)
        self.meet(0)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for number in list(self.connections):
            assert not self.end(number, signal.SIGKILL), "a process does not end"
        self.first.wait(), self.listener.close(), self.folder.cleanup()

    def meet(self, number):
        """Waits for a new process or program, and leaves its PID where the others find it."""
        connection = self.listener.accept()[0]
        connection.settimeout(WAIT)
        self.connections[number], self.pids[number] = connection, int(connection.recv(99))
        with open(f"{self.folder.name}/pid{number}", "w") as file:
            file.write(str(self.pids[number]))

    def end(self, number, by=0):
        """Ends a process by a signal, or by hanging up."""
        ended = os.pidfd_open(self.pids[number])
        os.kill(self.pids[number], by), self.connections.pop(number).close()
        has_ended = select.select([ended], [], [], WAIT)[0]
        os.close(ended)
        return "" if has_ended else SILENT

    def waits(self, number):
        """Whether a step that has begun can end only by another one. For the host, where a call has woken others when it returns."""
        deadline = time.monotonic() + WAIT
        while open(f"/proc/{self.pids[number]}/stat").read().rpartition(") ")[2][0] != "S":
            assert time.monotonic() < deadline, "a process does not come to rest"
            os.sched_yield()
        return not select.select([self.connections[number]], [], [], 0)[0]

    def answer(self, number):
        try:
            return self.connections[number].recv(9999).decode() or ENDED
        except TimeoutError:
            return SILENT

    def take(self, number, step):
        """The answer to a step."""
        match step.split():
            case ["move", node, *how] if self.dunix:
                return self.move(number, node, how)
            case ["move", *_]:
                pass
            case ["exit"]:
                return self.end(number)
            case ["kill"]:
                return self.end(number, signal.SIGKILL)
            case ["begin", *call]:
                self.connections[number].send(" ".join(call).encode())
            case ["finish"]:
                return self.answer(number)
            case ["exec", _]:
                self.connections[number].send(step.encode()), self.meet(number)
            case ["fork", child]:
                self.connections[number].send(b"fork"), self.meet(int(child))
            case _:
                self.connections[number].send(step.encode())
                return self.answer(number)
        return ""

    def ask(self, number, question):
        """The value of an expression that is no step of the walk: themes draw by it."""
        return eval(self.take(number, question))

    def move(self, number, node, how):
        with open(f"/proc/{self.pids[number]}/status") as status:
            here = status.read().split("Node:")[1].split()[0]
        if node == "on":
            node = f"n{int(here[1:]) % 3 + 1}"
        move = subprocess.run([self.dunix, "move", *how, str(self.pids[number]), node], capture_output=True, text=True)
        # A thread that got no processor in time (`not-parked`) says nothing of whether the walk can move. Sharers of an epoll set may have to stay.
        if node != here and not any(why in move.stderr for why in ("is busy", "an epoll set that other processes share")):
            self.moves.append(move)
        # It may stay for what it has, not for a call that has failed.
        return move.stderr.strip() if "errno" in move.stderr else ""
