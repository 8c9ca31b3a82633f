"""What the kernel does for a program of machine code: dumps of its core, calls of i386, addresses by chance."""
import ctypes, errno, glob, os, re, resource, subprocess, sys
from nodes import IS_FABRIC, move, next_node, node

SOURCE = r'''
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>
int *kept;
void inner(int how) { if (how == 'a') abort(); *(volatile int *)0 = 1; }
void outer(int how) { inner(how); }
int main(int count, char **words) {
    int how, result;
    // Only what follows a move last is dumped.
    if (count > 1) madvise(memset(valloc(97 << 20), 0xa5, 97 << 20), 96 << 20, MADV_DONTDUMP);
    *(kept = malloc(sizeof *kept)) = 4711, setbuf(stdout, 0);
    printf("%p %p %p %p\n", main, sbrk(0), stdout, &how);
    while ((how = getchar()) == 'i') {
        __asm__ volatile("int $0x80" : "=a"(result) : "a"(20) : "r8", "r9", "r10", "r11", "memory");
        printf("%d\n", result);
    }
    if (how != EOF) outer(how);
}
'''

def start(*words):
    child = subprocess.Popen(['./p', *words], bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    return child, child.stdout.readline().split()

def part_from(pid):
    if IS_FABRIC and node(pid) == node(os.getpid()): move()

def cores():
    """core(5), wait(2): the parent is told, and a debugger finds stack and heap in the file."""
    ALL = resource.RLIM_INFINITY
    for limit, place, how in (0, move, b's'), (ALL, part_from, b's'), (ALL, move, b'a'):
        resource.setrlimit(resource.RLIMIT_CORE, (limit, ALL))
        child, _ = start()
        place(child.pid), child.stdin.write(how)
        info = os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        print(info.si_code, info.si_status, os.WCOREDUMP(os.waitpid(child.pid, 0)[1]))
        assert len(files := glob.glob('core*')) == bool(limit), files
        for core in files:
            gdb = ['gdb', '-nx', '-batch', '-iex', 'set debug-file-directory /none', '-ex', 'bt', '-ex', 'p *kept', 'p', core]
            said = subprocess.check_output(gdb, stderr=subprocess.STDOUT, text=True)
            assert re.search(r'(?s) inner \(.* outer \(.* main \(.*= 4711', said), said
            print(re.findall(r'signal (SIG\w+)', said), oct(os.stat(core).st_mode)), os.remove(core)

def early_cores():
    """core(5): the file has all memory of who ends just after a move."""
    resource.setrlimit(resource.RLIMIT_CORE, (resource.RLIM_INFINITY,) * 2)
    for how in b's', b'a':
        child, _ = start('large')
        if IS_FABRIC: subprocess.run([os.environ['DUNIX'], 'move', '--no-wait', str(child.pid), next_node(child.pid)], stdout=subprocess.DEVNULL, check=True)
        child.stdin.write(how), print(child.wait())
        [core] = glob.glob('core*')
        print(open(core, 'rb').read().count(0xa5) >= 1 << 20), os.remove(core)

def i386():
    """getpid(2) by `int 0x80` would tell the host's number: it is refused, and the program goes on. A kernel without such calls kills."""
    child, _ = start()
    for place in part_from, move:
        place(child.pid), child.stdin.write(b'i')
        if not (said := child.stdout.readline()): break
        assert int(said) == (-errno.ENOSYS if IS_FABRIC else child.pid), said
    child.stdin.close(), print(child.wait())

def addresses():
    """personality(2): text, heap, libraries and stack are elsewhere after each exec, but for `ADDR_NO_RANDOMIZE`."""
    def run(): return [int(word, 16) for word in subprocess.check_output('./p', stdin=subprocess.DEVNULL).split()]
    for persona in 0, 0x40000:
        ctypes.CDLL(None).personality(persona)
        before = [run(), run()]
        move()
        # At the top of the stack lies the name by which the shim was executed, which is another at another node.
        print([max(places) - min(places) > 16 for places in zip(*before, run(), run())])

subprocess.run(['cc', '-g', '-fPIE', '-pie', '-o', 'p', '-xc', '-'], input=SOURCE, text=True, check=True)
globals()[sys.argv[1]]()
