/* Small files are read, written and searched at random, as assemblers and linkers do: content, status, position and
 * flag are right after every step, also when a child or another descriptor has changed the file, and for the next
 * program. */
#include "guest.h"

enum { LARGEST = 40000, PIECE = 5000 };
static char content[LARGEST + 2 * PIECE], data[PIECE];
static long size, position;
static int fd, flag;
static bool appends;

static long random_data(void)
{
    long bytes = 1 + rand() % (rand() % 8 ? 300 : PIECE), seed = rand();
    for (long i = 0; i < bytes; i++)
        data[i] = (char)(seed + i);
    return bytes;
}

static void is_written(long at, long bytes)
{
    memcpy(content + at, data, (size_t)bytes);
    size = at + bytes > size ? at + bytes : size;
}

static void reads(void)
{
    long wanted = 1 + rand() % PIECE, left = position < size ? size - position : 0;
    long bytes = wanted < left ? wanted : left;
    EQUAL(read(fd, data, (size_t)wanted), bytes);
    ZERO(memcmp(data, content + position, (size_t)bytes));
    position += bytes;
}

/* The descriptor is there in the next program, at its position, unless it has the flag. */
static void executes(const char *self)
{
    char words[2][16];
    sprintf(words[0], "%d", fd);
    sprintf(words[1], "%ld", flag ? -1 : position);
    EXITS(CHILD(execl(self, self, words[0], words[1], NULL); _exit(1)), 0);
}

static void step(const char *self, long reach)
{
    int choice = rand() % 200;
    long bytes = random_data(), at = rand() % reach;
    struct stat status;
    if (choice < 50) {
        EQUAL(lseek(fd, at, SEEK_SET), position = at);
    } else if (choice < 110) {
        reads();
    } else if (choice < 145 && (appends ? size : position) < LARGEST) {
        EQUAL(write(fd, data, (size_t)bytes), bytes);
        position = appends ? size : position;
        is_written(position, bytes);
        position += bytes;
    } else if (choice < 160) {
        EQUAL(lseek(fd, 0, SEEK_CUR), position);
    } else if (choice < 175) {
        OKAY(fstat(fd, &status));
        EQUAL(status.st_size, size);
        FAILS(fstat(fd, (void *)8), EFAULT);
    } else if (choice < 183) {
        EQUAL(fcntl(fd, F_GETFD), flag);
    } else if (choice < 191) {
        ZERO(fcntl(fd, F_SETFD, (flag = rand() % 2) | 2));
    } else if (choice < 195) {
        int other = (int)OKAY(open("file", O_WRONLY));
        EQUAL(pwrite(other, data, (size_t)bytes, at), bytes);
        is_written(at, bytes);
        OKAY(close(other));
    } else if (choice == 195) {
        OKAY(truncate("file", size = at));
        memset(content + size, 0, sizeof content - (size_t)size);
    } else if (choice == 196) {
        EXITS(CHILD(EQUAL(lseek(fd, 2, SEEK_CUR), position + 2)), 0);
        position += 2;
    } else if (choice == 197) {
        OKAY(fcntl(fd, F_SETFL, (appends = !appends) ? O_APPEND : 0));
    } else if (choice == 198) {
        executes(self);
    }
}

int main(int count, char **words)
{
    if (count == 3)
        return lseek(atoi(words[1]), 0, SEEK_CUR) != atol(words[2]);
    for (int round = 0; round < 120; round++) {
        flag = rand() % 2, appends = round % 10 == 9, position = 0;
        int flags = O_RDWR | O_CREAT | (flag ? O_CLOEXEC : 0) | (appends ? O_APPEND : 0);
        if (round % 3 == 0) {
            flags |= O_TRUNC, size = 0;
            memset(content, 0, sizeof content);
        }
        fd = (int)OKAY(open("file", flags, 0600));
        for (int i = 0; i < 40; i++)
            step(words[0], round % 6 == 5 ? LARGEST : 3000);
        OKAY(close(fd));

        /* The same flag on a file that is only read. */
        fd = (int)OKAY(open(round % 2 ? "file" : "/etc/passwd", O_RDONLY | (flag ? O_CLOEXEC : 0)));
        EQUAL(fcntl(fd, F_GETFD), flag);
        ZERO(fcntl(fd, F_SETFD, flag = !flag));
        EQUAL(read(fd, data, 1), position = round % 2 ? size > 0 : 1);
        EQUAL(fcntl(fd, F_GETFD), flag);
        if (round % 12 < 2)
            executes(words[0]);
        OKAY(close(fd));
        FAILS(fcntl(fd, F_GETFD), EBADF);
    }
    return ok("files_rewritten");
}
