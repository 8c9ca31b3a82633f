import os, subprocess, sys

COUNTS = """
import os, sys
for n, line in enumerate(sys.stdin, 1):
    print("child", n, file=sys.stderr, flush=True)
    print(n, line.strip(), os.getppid(), flush=True)
sys.exit(5)
"""
pipe = subprocess.PIPE
# Both write where the other one has stopped.
log = open(sys.argv[1], "w")
command = [sys.executable, "-c", COUNTS]
counts = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=log, text=True)
ended = subprocess.Popen(["sh", "-c", "exit 3"])
os.waitid(os.P_PID, ended.pid, os.WEXITED | os.WNOWAIT)
print(os.getpid(), flush=True)
for line in iter(sys.stdin.readline, "end\n"):
    print("parent", line.strip(), file=log, flush=True)
    counts.stdin.write(line)
    counts.stdin.flush()
    print(counts.stdout.readline().strip(), counts.pid, flush=True)
counts.stdin.close()
print(counts.wait(), ended.wait(), open(sys.argv[1]).read().split("\n"), flush=True)
