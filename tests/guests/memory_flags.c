/* Mappings keep their VmFlags in smaps, wherever the process runs. */
#include "guest.h"

enum { BYTES = 1 << 16, KINDS = 9 };

/* Writes the flags of the mapping at `at`, without those that come and go while pages move. */
static void flags_of(void *at, char *flags)
{
    char line[1024];
    unsigned long start, end;
    bool is_here = false;
    FILE *smaps = fopen("/proc/self/smaps", "r");
    for (*flags = 0; fgets(line, sizeof line, smaps);) {
        if (sscanf(line, "%lx-%lx ", &start, &end) == 2)
            is_here = start <= (unsigned long)at && (unsigned long)at < end;
        else if (is_here && strncmp(line, "VmFlags:", 8) == 0)
            for (char *flag = strtok(line + 8, " \n"); flag; flag = strtok(NULL, " \n"))
                if (!strstr("um uw sd", flag))
                    strcat(strcat(flags, flag), " ");
    }
    fclose(smaps);
}

static char *map(int protection, int flags, int fd)
{
    char *at = (char *)OKAY(mmap(NULL, BYTES, protection, flags | (fd < 0 ? MAP_ANONYMOUS : 0), fd, 0));
    if (protection & PROT_WRITE)
        at[0] = 1;
    return at;
}

int main(void)
{
    static int data = 1;
    char before[KINDS][128], now[128];
    int both = PROT_READ | PROT_WRITE;
    make_file("file", "text");
    int file = OKAY(open("file", O_RDONLY));
    void *all[KINDS] = {
        &data, now, map(both, MAP_PRIVATE, -1), map(both, MAP_PRIVATE | MAP_NORESERVE, -1), map(PROT_NONE, MAP_PRIVATE, -1),
        map(PROT_NONE, MAP_PRIVATE | MAP_NORESERVE, -1), map(both, MAP_SHARED, -1), map(PROT_READ, MAP_PRIVATE, file),
        map(both, MAP_PRIVATE, file),
    };
    for (int i = 0; i < KINDS; i++) {
        flags_of(all[i], before[i]);
        /* The native run must show the same. */
        puts(before[i]);
    }
    for (int round = 0; round < 3; round++) {
        pause_ms(50);
        for (int i = 0; i < KINDS; i++) {
            flags_of(all[i], now);
            SAME_TEXT(now, before[i]);
        }
    }
    return ok("memory_flags");
}
