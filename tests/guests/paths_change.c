/* A program that has looked at a path a thousand times sees the next change at once, whoever makes it. */
#include "guest.h"

/* All that a program can learn of a path, by the C library. */
static void describe(const char *path, char *text)
{
    struct stat one = { 0 }, link = { 0 };
    char target[64] = "", content[16] = "";
#define RESULT(call) text += sprintf(text, "%d ", (call) < 0 ? errno : 0)
    RESULT(stat(path, &one));
    RESULT(lstat(path, &link));
    RESULT(access(path, F_OK));
    RESULT(access(path, X_OK));
    RESULT(readlink(path, target, 3));
    int fd;
    RESULT(fd = open(path, O_RDONLY));
    RESULT(read(fd, content, 15));
    if (fd >= 0)
        close(fd);
    sprintf(text, "%o %o %ld %ld %lu %lu %d %s %s", one.st_mode, link.st_mode, one.st_size, one.st_mtim.tv_nsec, one.st_nlink, one.st_ino, fd, target, content);
}

static void write_mapped(void)
{
    *(char *)OKAY(mmap(NULL, 1, PROT_WRITE, MAP_SHARED, OKAY(open("d/file", O_RDWR)), 0)) = 'm';
}

static const struct { const char *path, *change; } CASES[] = {
    { "d/file", "echo more >> d/file" }, { "d/file", "echo other > hard" }, { "d/file", "chmod +x hard" },
    { "d/file", "rm d/file" }, { "d/file", "rm hard" }, { "d/file", "mv d e" }, { "d/file", "mv other d/file" },
    { "d/file", "touch d/file" }, { "d/none", "echo new > d/none" }, { "d/none/deep", "mkdir -p d/none/deep" },
    { "link", "ln -sf other link" }, { "link", "mv d e" }, { "d", "mkdir d/sub" }, { "d/../other", "mv d e" },
    { "d/file/", "rm d/file; mkdir d/file" }, { "d/file", NULL },
};
#define COUNT (int)(sizeof CASES / sizeof *CASES)

static void look_often(const char *path, char *text)
{
    for (int i = 0; i < 100; i++) {
        describe(path, text);
        usleep(200);
    }
}

static void change(int index, const char *directory)
{
    char absolute[PATH_MAX], uncached[PATH_MAX], before[256], relative[256], after[256], truth[256];
    snprintf(absolute, sizeof absolute, "%.2000s/%s", directory, CASES[index].path);
    snprintf(uncached, sizeof uncached, "/proc/self/cwd/%s", CASES[index].path);
    look_often(absolute, before);
    look_often(CASES[index].path, relative);
    describe(uncached, truth);
    SAME_TEXT(before, truth);
    SAME_TEXT(relative, truth);
    if (CASES[index].change)
        ZERO(system(CASES[index].change));
    else
        write_mapped();
    describe(absolute, after);
    describe(CASES[index].path, relative);
    describe(uncached, truth);
    SAME_TEXT(after, truth);
    SAME_TEXT(relative, truth);
    CHECK(strcmp(before, after) != 0);
}

/* A descriptor is real for every call, also when its file has gone since. */
static void descriptors(void)
{
    char text[256];
    for (int way = 0; way < 5; way++) {
        look_often("other", text);
        int fd = OKAY(open("other", O_RDONLY | O_CLOEXEC));
        EQUAL(read(fd, text, 2), 2);
        if (way == 0)
            EQUAL(OKAY(open("other", O_RDONLY)), fd + 1);
        if (way == 1)
            EXITS(CHILD({ EQUAL(lseek(fd, 0, SEEK_CUR), 2); }), 0);
        if (way == 2)
            pause_ms(50);
        if (way == 3)
            SAME_TEXT(mmap(NULL, 1, PROT_READ, MAP_PRIVATE, fd, 0), "second\n");
        if (way == 4)
            OKAY(unlink("other"));
        EQUAL(fcntl(fd, F_GETFD), FD_CLOEXEC);
        EQUAL(read(fd, text, 9), 5);
        OKAY(close(fd));
        FAILS(close(fd), EBADF);
    }
}

static void loses_rights(const char *directory)
{
    char path[PATH_MAX], text[256];
    snprintf(path, sizeof path, "%.2000s/d/file", directory);
    look_often(path, text);
    EXITS(CHILD({ if (setuid(65534) == 0) FAILS(access(path, F_OK), EACCES); }), 0);
    EXITS(CHILD({ if (chroot("d") == 0) FAILS(access(path, F_OK), ENOENT); }), 0);
}

int main(void)
{
    char top[1024], directory[PATH_MAX];
    CHECK(getcwd(top, sizeof top));
    for (int pass = 0; pass < 2; pass++) {
        for (int index = 0; index <= COUNT; index++) {
            snprintf(directory, sizeof directory, "%s/%d", top, index);
            mkdir(directory, 0755);
            OKAY(chdir(directory));
            if (pass == 0) {
                OKAY(mkdir("d", 0700));
                make_file("d/file", "first\n");
                make_file("other", "second\n");
                OKAY(link("d/file", "hard") | symlink("d/file", "link"));
            } else if (index < COUNT) {
                EXITS(CHILD({ change(index, directory); }), 0);
            }
        }
        /* Only what has not changed for a second is cached. */
        pause_ms(pass ? 0 : 1100);
    }
    descriptors();
    if (geteuid() == 0)
        loses_rights(directory);
    return ok("paths_change");
}
