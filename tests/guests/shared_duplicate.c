/* What is written through a second mapping of a large file, made by mmap or by mremap, is read by the next call. */
#include "guest.h"

enum { BYTES = 1 << 20 };

static void writes(int fd, char *mapped, char mark)
{
    for (int page = 0; page < 20; page++) {
        char found;
        mapped[page * 4096] = mark;
        EQUAL(pread(fd, &found, 1, page * 4096), 1);
        EQUAL(found, mark);
    }
}

int main(void)
{
    int fd = (int)OKAY(open("file", O_CREAT | O_RDWR, 0600));
    OKAY(ftruncate(fd, BYTES));
    char *room = (char *)OKAY(mmap(NULL, 4 * BYTES, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0)), *last = NULL;
    for (char mark = 1; mark <= 2; mark++)
        writes(fd, last = (char *)OKAY(mmap(NULL, BYTES, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0)), mark);
    writes(fd, (char *)OKAY(mremap(last, BYTES, BYTES, MREMAP_MAYMOVE | MREMAP_FIXED, room)), 3);
    writes(fd, (char *)OKAY(mremap(room, 0, BYTES, MREMAP_MAYMOVE | MREMAP_FIXED, room + 2 * BYTES)), 4);
    return ok("shared_duplicate");
}
