/* Record locks on mapped files last, as databases rely on: shared and written, shared and read, private. */
#include "guest.h"

static const struct {
    const char *name;
    int access, prot, kind;
    short lock;
} files[] = {
    {"written", O_RDWR, PROT_READ | PROT_WRITE, MAP_SHARED, F_WRLCK},
    {"read", O_RDONLY, PROT_READ, MAP_SHARED, F_RDLCK},
    {"private", O_RDONLY, PROT_READ | PROT_WRITE, MAP_PRIVATE, F_RDLCK},
};
enum { FILES = sizeof files / sizeof *files };

int main(void)
{
    int fds[FILES];
    char *mapped[FILES];
    for (int i = 0; i < FILES; i++) {
        make_file(files[i].name, files[i].name);
        fds[i] = (int)OKAY(open(files[i].name, files[i].access));
        mapped[i] = (char *)OKAY(mmap(NULL, 4096, files[i].prot, files[i].kind, fds[i], 0));
        OKAY(fcntl(fds[i], F_SETLK, &(struct flock){.l_type = files[i].lock, .l_start = 1, .l_len = 2}));
    }
    for (int round = 0; round < 60; round++, pause_ms(5))
        for (int i = 0; i < FILES; i++) {
            /* A lock of the open file would have another owner than the process. */
            struct flock found = {.l_type = F_WRLCK};
            OKAY(fcntl(fds[i], F_OFD_GETLK, &found));
            EQUAL(found.l_type, files[i].lock);
            EQUAL(found.l_pid, getpid());
            SAME_TEXT(mapped[i], files[i].name);
        }
    return ok("locks_mapped");
}
