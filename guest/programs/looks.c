// Looks at a file again and again: `looks stat PATH COUNT` asks for its attributes, `looks open PATH COUNT` opens it,
// reads 4 KiB and closes it, `map` reads all of it by a mapping, and `make` makes a new one whose name begins so.
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

static int stat_once(const char *path) {
    struct stat found;
    return stat(path, &found);
}

static int read_once(const char *path) {
    static char buffer[4096];
    int file = open(path, O_RDONLY);
    return file < 0 || read(file, buffer, sizeof buffer) < 0 || close(file) != 0;
}

static int map_once(const char *path) {
    int file = open(path, O_RDONLY);
    off_t size = lseek(file, 0, SEEK_END);
    volatile char *bytes = mmap(NULL, size, PROT_READ, MAP_SHARED, file, 0);
    if (bytes == MAP_FAILED) return 1;
    // A byte of each line of the processor's cache.
    for (off_t at = 0; at < size; at += 64) (void)bytes[at];
    return munmap((void *)bytes, size) || close(file);
}

static int make_once(const char *path) {
    static int made;
    char name[4096];
    snprintf(name, sizeof name, "%s%d", path, made++);
    return close(creat(name, 0644));
}

int main(int argc, char **argv) {
    if (argc != 4) return 2;
    int (*once)(const char *) = strcmp(argv[1], "stat") == 0   ? stat_once
                                : strcmp(argv[1], "map") == 0  ? map_once
                                : strcmp(argv[1], "make") == 0 ? make_once
                                                               : read_once;
    for (int left = atoi(argv[3]); left > 0; left--) {
        if (once(argv[2]) != 0) {
            perror(argv[2]);
            return 1;
        }
    }
}
