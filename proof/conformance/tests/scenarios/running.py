"""The file of a program that runs is not changed (ETXTBSY); that of a script, or one that is only mapped, is."""

import mmap
import os
import shutil
import subprocess

from nodes import move

CHANGES = "for how in 'tee -a' 'truncate -s +0' 'cp /bin/sh'; do $how $0 < /dev/null 2>&1 | sed 's/.*: //'; done; echo tried"


def changed(name):
    try:
        os.truncate(name, os.path.getsize(name))
    except OSError as error:
        print(error.strerror)
    print(subprocess.run(["sh", "-c", CHANGES, name], stdout=subprocess.PIPE).stdout)


def start(*words):
    process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    process.stdout.readline()
    return process


shutil.copy("/bin/sh", "program")
os.link("program", "link")
process = start("./program", "-c", "echo; read x")
changed("link")
move(process.pid)
changed("program")
process.communicate()
changed("program")
# Its child runs on.
process = start("./program", "-c", "exec 3<&0; (echo; read x <&3) &")
process.wait()
changed("program")
process.stdin.close()
with open("script", "w") as script:
    script.write("#!/bin/sh\necho; read x; exit\n")
os.chmod("script", 0o755)
process = start("./script")
changed("script")
process.communicate()
with open("script") as file, mmap.mmap(file.fileno(), 0, mmap.MAP_PRIVATE, mmap.PROT_READ | mmap.PROT_EXEC):
    changed("script")
