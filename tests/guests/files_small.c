/* Small files that are opened, read and closed one after another, as compilers do with their headers: what is read is
 * what is there then, positions and descriptors are right for whoever looks, and a file is closed when the program
 * goes on. Everything comes in the same order again and again. */
#include "guest.h"
#include <sys/resource.h>

#define ROUNDS 40
#define TEXT "one header\n"
#define LENGTH ((long)sizeof TEXT - 1)

static char text[1 << 16];

static int opened(const char *path) { return (int)OKAY(open(path, O_RDONLY)); }

static long where(int fd) { return OKAY(lseek(fd, 0, SEEK_CUR)); }

static void reads(int fd, const char *expected)
{
    EQUAL(OKAY(read(fd, text, sizeof text - 1)), strlen(expected));
    text[strlen(expected)] = 0;
    SAME_TEXT(text, expected);
}

static void pieces(void)
{
    int fd = opened("header");
    EQUAL(OKAY(read(fd, text, 4)), 4);
    EQUAL(OKAY(read(fd, text + 4, 0)), 0);
    EQUAL(OKAY(read(fd, text + 4, 3)), 3);
    EQUAL(where(fd), 7);
    reads(fd, TEXT + 7);
    EQUAL(OKAY(read(fd, text, 1)), 0);
    EQUAL(where(fd), LENGTH);
    OKAY(lseek(fd, 4, SEEK_SET));
    reads(fd, TEXT + 4);
    OKAY(close(fd));
    FAILS(close(fd), EBADF);
    FAILS(read(fd, text, 1), EBADF);
}

/* Answers that have come in advance end with the descriptor. */
static void closed(void)
{
    struct stat status;
    char link[32];
    for (int round = 0; round < 30; round++) {
        int fd = opened("header");
        sprintf(link, "/proc/self/fd/%d", fd);
        OKAY(fstat(fd, &status));
        OKAY(fcntl(fd, F_GETFL));
        OKAY(readlink(link, text, PATH_MAX));
        OKAY(close(fd));
        if (round < 10)
            FAILS(fstat(fd, &status), EBADF);
        else if (round < 20)
            FAILS(fcntl(fd, F_GETFL), EBADF);
        else
            FAILS(readlink(link, text, PATH_MAX), ENOENT);
    }
}

/* A file that is opened after many descriptors were found closed is open, also if the next answer came in advance. */
static void after_misses(void)
{
    for (int round = 0; round < 10; round++) {
        for (int fd = 90; fd < 96; fd++)
            FAILS(close(fd), EBADF);
        int fd = (int)OKAY(open("header", O_RDWR));
        OKAY(fcntl(fd, F_GETFL));
        OKAY(close(fd));
    }
}

static void faults(char *two_pages)
{
    int fd = opened("header");
    FAILS(read(fd, (void *)8, 5), EFAULT);
    FAILS(read(fd, (void *)-4096L, 5), EFAULT);
    /* Half of it fits. */
    EQUAL(OKAY(read(fd, two_pages + 4096 - 5, LENGTH)), 5);
    CHECK(memcmp(two_pages + 4096 - 5, TEXT, 5) == 0);
    EQUAL(where(fd), 5);
    OKAY(close(fd));
}

static void numbers(void)
{
    int first = opened("header"), second = opened("header");
    EQUAL(second, first + 1);
    OKAY(close(first));
    EQUAL(opened("header"), first);
    reads(second, TEXT);
    OKAY(close(first));
    int copy = (int)OKAY(dup(second));
    EQUAL(copy, first);
    OKAY(close(second));
    EQUAL(where(copy), LENGTH);
    OKAY(close(copy));
}

/* Whoever gets a descriptor reads on where the program has stopped. */
static void inherits(void)
{
    int fd = opened("header");
    EQUAL(OKAY(read(fd, text, 4)), 4);
    pid_t child = CHILD({
        reads(fd, TEXT + 4);
        OKAY(close(fd));
    });
    EXITS(child, 0);
    EQUAL(OKAY(read(fd, text, 1)), 0);
    OKAY(close(fd));
    fd = opened("header");
    EQUAL(OKAY(read(fd, text, 3)), 3);
    child = CHILD({
        OKAY(dup2(fd, 0));
        OKAY(execlp("cat", "cat", NULL));
    });
    EXITS(child, 0);
    OKAY(close(fd));
}

static void *reads_and_closes(void *fd)
{
    reads(*(int *)fd, TEXT + 2);
    OKAY(close(*(int *)fd));
    return NULL;
}

static void threads(void)
{
    int fd = opened("header");
    EQUAL(OKAY(read(fd, text, 2)), 2);
    pthread_t thread;
    ZERO(pthread_create(&thread, NULL, reads_and_closes, &fd));
    ZERO(pthread_join(thread, NULL));
    FAILS(read(fd, text, 1), EBADF);
    EQUAL(opened("header"), fd);
    OKAY(close(fd));
}

/* A file that somebody else changes between all that the program does. */
static void changes(int ask, int answer)
{
    make_file("changing", "old\n");
    int fd = opened("changing");
    tell(ask);
    await(answer);
    reads(fd, "another\n");
    OKAY(close(fd));
    tell(ask);
    await(answer);
    FAILS(open("changing", O_RDONLY), ENOENT);
    make_file("changing", "");
    fd = opened("changing");
    EQUAL(OKAY(read(fd, text, 5)), 0);
    /* It goes on where the program has found its end. */
    make_file("changing", "more\n");
    reads(fd, "more\n");
    OKAY(close(fd));
    OKAY(unlink("changing"));
}

static void changer(int ask, int answer)
{
    for (int round = 0; round < ROUNDS; round++) {
        await(ask);
        make_file("changing", "another\n");
        tell(answer);
        await(ask);
        OKAY(unlink("changing"));
        tell(answer);
    }
}

static struct flock all_of_it(short type) { return (struct flock){.l_type = type, .l_whence = SEEK_SET}; }

/* Closing any descriptor of a file gives up the locks that the process has on it, fcntl_locking(2). */
static void locks(void)
{
    int locked = (int)OKAY(open("header", O_RDWR));
    struct flock lock = all_of_it(F_WRLCK);
    OKAY(fcntl(locked, F_SETLK, &lock));
    reads(opened("header"), TEXT);
    OKAY(close(locked + 1));
    pid_t child = CHILD({
        struct flock mine = all_of_it(F_WRLCK);
        OKAY(fcntl(locked, F_SETLK, &mine));
    });
    EXITS(child, 0);
    OKAY(close(locked));
}

static void misses(void)
{
    FAILS(open("missing", O_RDONLY), ENOENT);
    FAILS(open("dangling", O_RDONLY | O_CLOEXEC), ENOENT);
    FAILS(open("", O_RDONLY), ENOENT);
    FAILS(open("header/missing", O_RDONLY), ENOTDIR);
    FAILS(open("loop", O_RDONLY), ELOOP);
    FAILS(open("missing", O_RDONLY | O_DIRECTORY), ENOENT);
    int fd = opened("directory");
    FAILS(read(fd, text, 5), EISDIR);
    OKAY(close(fd));
    fd = (int)OKAY(open("fifo", O_RDONLY | O_NONBLOCK));
    EQUAL(OKAY(read(fd, text, 5)), 0);
    OKAY(close(fd));
    SAME_TEXT(file_text("/proc/self/comm"), "files_small\n");
    fd = (int)OKAY(open("missing", O_RDWR | O_CREAT | O_EXCL, 0600));
    OKAY(close(fd));
    EQUAL(opened("missing"), fd);
    OKAY(close(fd));
    OKAY(unlink("missing"));
}

/* One descriptor is free, again and again. */
static void limits(void)
{
    struct rlimit before;
    OKAY(getrlimit(RLIMIT_NOFILE, &before));
    int next = opened("header");
    OKAY(close(next));
    struct rlimit few = {(rlim_t)next + 1, before.rlim_max};
    OKAY(setrlimit(RLIMIT_NOFILE, &few));
    for (int i = 0; i < 5; i++) {
        int fd = opened("header");
        FAILS(open("header", O_RDONLY), EMFILE);
        reads(fd, TEXT);
        OKAY(close(fd));
    }
    OKAY(setrlimit(RLIMIT_NOFILE, &before));
}

static void lengths(void)
{
    static const int bytes[] = {1, 4096, 32767, 32768, 32769, 65535};
    for (int i = 0; i < 6; i++) {
        int fd = opened("long");
        OKAY(lseek(fd, -bytes[i], SEEK_END));
        EQUAL(read_all(fd, text, sizeof text), bytes[i]);
        OKAY(close(fd));
        char name[16];
        snprintf(name, sizeof name, "%d", bytes[i]);
        fd = opened(name);
        EQUAL(read_all(fd, text, sizeof text), bytes[i]);
        for (int at = 0; at < bytes[i]; at++)
            EQUAL(text[at], at % 61 + 'A');
        OKAY(close(fd));
    }
}

static void make_lengths(void)
{
    static const int bytes[] = {1, 4096, 32767, 32768, 32769, 65535};
    static char content[(1 << 16) + 1];
    for (int at = 0; at < 1 << 16; at++)
        content[at] = (char)(at % 61 + 'A');
    make_file("long", content);
    for (int i = 0; i < 6; i++) {
        char name[16];
        snprintf(name, sizeof name, "%d", bytes[i]);
        content[bytes[i]] = 0;
        make_file(name, content);
        content[bytes[i]] = (char)(bytes[i] % 61 + 'A');
    }
}

int main(void)
{
    make_file("header", TEXT);
    make_lengths();
    OKAY(symlink("nothing", "dangling"));
    OKAY(symlink("loop", "loop"));
    OKAY(mkdir("directory", 0700));
    OKAY(mkfifo("fifo", 0600));
    char *two_pages = mmap(NULL, 8192, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(two_pages != MAP_FAILED);
    OKAY(munmap(two_pages + 4096, 4096));
    int ask[2], answer[2];
    OKAY(pipe(ask));
    OKAY(pipe(answer));
    pid_t child = CHILD({
        OKAY(close(ask[1]));
        changer(ask[0], answer[1]);
    });
    closed();
    after_misses();
    for (int round = 0; round < ROUNDS; round++) {
        pieces();
        faults(two_pages);
        numbers();
        changes(ask[1], answer[0]);
        locks();
        misses();
        limits();
    }
    EXITS(child, 0);
    for (int round = 0; round < 5; round++) {
        lengths();
        inherits();
    }
    for (int round = 0; round < 5; round++)
        threads();
    return ok("files_small");
}
