"""A user's file system (fuse(4)) that never answers a close: his node goes on."""
server, file = served(lambda operation: operation != FLUSH)
for _ in range(3):
    # The daemon is asked which terminal that is.
    try: os.tcgetpgrp(file)
    except OSError: print('no terminal', flush=True)
os.kill(server, signal.SIGKILL)
print(os.waitpid(server, 0)[1])
