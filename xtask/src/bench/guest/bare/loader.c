// The least of a shim that the host executes: it maps the program that its first argument names and that program's dynamic
// linker, and jumps there. Freestanding, at the shim's address; only for position-independent programs.
#include <elf.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/syscall.h>

static long call(long number, long a, long b, long c, long d, long e, long f) {
    register long r10 asm("r10") = d, r8 asm("r8") = e, r9 asm("r9") = f;
    asm volatile("syscall" : "+a"(number) : "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8), "r"(r9) : "rcx", "r11", "memory");
    if (number < 0) asm volatile("syscall" : : "a"(SYS_exit_group), "D"(126));
    return number;
}

#define DOWN(address) ((address) & ~4095l)
#define UP(address) DOWN((address) + 4095)

// Maps a file's segments, the first as long as all, as the kernel does; returns its header.
static Elf64_Ehdr *map(const char *path, long at) {
    union { Elf64_Ehdr header; char bytes[1024]; } start;
    long fd = call(SYS_open, (long)path, O_RDONLY, 0, 0, 0, 0), base = 0, end = 0;
    call(SYS_read, fd, (long)&start, sizeof start, 0, 0, 0);
    Elf64_Phdr *first = (Elf64_Phdr *)(start.bytes + start.header.e_phoff), *behind = first + start.header.e_phnum;
    for (Elf64_Phdr *it = first; it < behind; it++)
        if (it->p_type == PT_LOAD) end = it->p_vaddr + it->p_memsz;
    for (Elf64_Phdr *it = first; it < behind; it++) {
        if (it->p_type != PT_LOAD) continue;
        long rights = PROT_READ | (it->p_flags & PF_W ? PROT_WRITE : 0) | (it->p_flags & PF_X ? PROT_EXEC : 0);
        if (!base) {
            base = call(SYS_mmap, at, end, rights, MAP_PRIVATE, fd, 0);
            continue;
        }
        long page = DOWN(base + it->p_vaddr), filled = base + it->p_vaddr + it->p_filesz;
        call(SYS_mmap, page, filled - page, rights, MAP_PRIVATE | MAP_FIXED, fd, DOWN(it->p_offset));
        if (it->p_memsz == it->p_filesz) continue;
        long rest = UP(filled) - filled, zeros = UP(base + end) - UP(filled);
        asm volatile("rep stosb" : "+D"(filled), "+c"(rest) : "a"(0) : "memory");
        if (zeros) call(SYS_mmap, filled, zeros, rights, MAP_PRIVATE | MAP_FIXED | MAP_ANONYMOUS, -1, 0);
    }
    call(SYS_close, fd, 0, 0, 0, 0, 0);
    return (Elf64_Ehdr *)base;
}

// The shim's page of state.
static volatile long state;

// Describes the program in the kernel's block on the stack; returns where the linker begins.
__attribute__((used)) static long load(long *block) {
    Elf64_Ehdr *program = map((char *)block[1], 0x555555554000), *linker = 0;
    Elf64_Phdr *segments = (Elf64_Phdr *)((char *)program + program->e_phoff);
    for (int i = 0; i < program->e_phnum; i++)
        if (segments[i].p_type == PT_INTERP) linker = map((char *)program + segments[i].p_vaddr, 0);
    long *entry = block + block[0] + 2;
    while (*entry++) {}
    for (; entry[0] != AT_NULL; entry += 2) {
        if (entry[0] == AT_PHDR) entry[1] = (long)segments;
        if (entry[0] == AT_PHNUM) entry[1] = program->e_phnum;
        if (entry[0] == AT_BASE) entry[1] = (long)linker;
        if (entry[0] == AT_ENTRY) entry[1] = (long)program + program->e_entry;
    }
    return state = (long)linker + linker->e_entry;
}

asm(".globl _start\n_start: mov %rsp, %rdi\ncall load\nxor %edx, %edx\njmp *%rax");
