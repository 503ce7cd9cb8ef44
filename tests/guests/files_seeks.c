/* Seeks and reads at random in files that have just been opened: the position is right for the thread, for a
 * duplicate, for a child and for another thread. */
#include "guest.h"

enum { FILES = 3, LARGEST = 3 << 20 };
static const long sizes[FILES] = {3000, 100000, LARGEST};
static const char *const names[FILES] = {"small", "medium", "large"};
static char content[LARGEST], got[LARGEST];
static int fd;
static long size, position;

static void *reads(void *wanted)
{
    long left = position < size ? size - position : 0, bytes = (long)wanted < left ? (long)wanted : left;
    EQUAL(read(fd, got, (size_t)wanted), bytes);
    CHECK(bytes == 0 || memcmp(got, content + position, (size_t)bytes) == 0);
    position += bytes;
    return NULL;
}

static void step(bool has_threads)
{
    int choice = rand() % 60;
    if (choice < 18) {
        position = rand() % (size + 100);
        EQUAL(lseek(fd, position, SEEK_SET), position);
    } else if (choice < 36) {
        reads((void *)(choice == 18 ? 1500000L : rand() % 700));
    } else if (choice < 50) {
        EQUAL(lseek(fd, 0, SEEK_CUR), position);
    } else if (choice < 54) {
        CHECK(!isatty(fd) && errno == ENOTTY);
    } else if (choice == 54) {
        FAILS(lseek(fd, -1, SEEK_SET), EINVAL);
    } else if (choice == 55) {
        int twin = (int)OKAY(dup(fd));
        EQUAL(lseek(twin, 1, SEEK_CUR), ++position);
        OKAY(close(twin));
    } else if (choice == 56) {
        EXITS(CHILD(EQUAL(lseek(fd, 2, SEEK_CUR), position + 2)), 0);
        position += 2;
    } else if (has_threads) {
        pthread_t other;
        ZERO(pthread_create(&other, NULL, reads, (void *)9));
        ZERO(pthread_join(other, NULL));
    }
}

int main(void)
{
    for (long i = 0; i < LARGEST; i++)
        content[i] = (char)(i * i >> 7);
    for (int i = 0; i < FILES; i++) {
        fd = (int)OKAY(creat(names[i], 0600));
        write_all(fd, content, (size_t)sizes[i]);
        OKAY(close(fd));
    }
    for (int round = 0; round < 240; round++) {
        fd = (int)OKAY(open(names[round % FILES], O_RDONLY));
        size = sizes[round % FILES], position = 0;
        for (int i = 0; i < 8; i++)
            step(round >= 180);
        OKAY(close(fd));
        FAILS(lseek(fd, 0, round % 2 ? SEEK_SET : SEEK_CUR), EBADF);
    }
    return ok("files_seeks");
}
