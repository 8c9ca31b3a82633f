// Whether another process waits, as proc(5) tells.
#include <stdio.h>
#include <unistd.h>

static inline char state_of(pid_t pid) {
    char path[32], state = 0;
    sprintf(path, "/proc/%d/stat", pid);
    FILE *stat = fopen(path, "r");
    if (!stat) return 'Z';
    if (fscanf(stat, "%*d %*s %c", &state) != 1) state = 'Z';
    fclose(stat);
    return state;
}

// Or until it has ended.
static inline void until_asleep(pid_t pid) {
    for (char state; (state = state_of(pid)) != 'S' && state != 'Z';) usleep(1000);
}
