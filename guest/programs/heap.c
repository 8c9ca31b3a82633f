// Makes a call of its own text hot, then lets its heap grow by 1 GiB (brk(2)), which it does not touch.
#include <stdio.h>
#include <unistd.h>

int main(void) {
    long result;
    for (int round = 0; round < 10; round++) __asm__ volatile("syscall; cmp $-4096, %%rax" : "=a"(result) : "0"(3), "D"(-1) : "rcx", "r11");
    int grown = 0;
    while (grown < 16 && sbrk(64 << 20) != (void *)-1) grown++;
    printf("%d\n", grown);
}
