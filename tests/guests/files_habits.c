/* Short random sequences of calls about files, each repeated until hosts know it and answer early. Every result is
 * printed, so that any difference from the native run shows. SEED chooses other sequences, SEQUENCES how many, and with
 * THREADS some calls are made by another thread. */
#include "guest.h"
#include <sys/file.h>
#include <sys/resource.h>
#include <sys/sendfile.h>
#include <sys/uio.h>

#define COUNT(array) (sizeof(array) / sizeof *(array))
#define ANY(array) (array)[next(state) % COUNT(array)]

enum { FIRST = 3, LAST = 6, STEPS = 12, REPEATS = 6, HELPER = 100 };
/* The first ones never change, so they are cached. */
static const char *const names[] = {"fixed/small", "fixed/medium", "fixed/large", "fixed/empty", "fixed/link",
                                    "fixed/small", "fixed/absent", "fixed/dangling", "fixed", "fixed/small/",
                                    "fixed/../fixed/./small", "small", "busy/one", "busy/two"};
static const int open_flags[] = {O_RDONLY, O_RDONLY, O_RDONLY, O_CLOEXEC, O_NONBLOCK, O_NOFOLLOW, O_PATH, O_DIRECTORY};
static const int write_flags[] = {O_RDWR, O_RDWR | O_TRUNC, O_WRONLY, O_RDWR | O_APPEND, O_RDWR | O_CLOEXEC};
static const long lengths[] = {0, 1, 7, 100, 4096, 5000, 40000};
static const long offsets[] = {0, 0, 3, -2, 100, 4096, 50000, -1};
static char top[1024], data[1 << 16];
static uint32_t sum;
static int highest;

static uint32_t next(uint64_t *state)
{
    *state = *state * 6364136223846793005 + 1442695040888963407;
    return (uint32_t)(*state >> 33);
}

/* Notes a result, and the first `bytes` of the data. */
static void note(const char *call, int fd, long result, long bytes)
{
    long shown = result < 0 ? -errno : result;
    sum = sum * 31 + (uint32_t)shown;
    for (long i = 0; result >= 0 && i < bytes; i++)
        sum = sum * 31 + (unsigned char)data[i];
    printf("%s %d: %ld %x\n", call, fd, shown, sum);
}

static int note_new(const char *call, int fd)
{
    note(call, 0, fd, 0);
    highest = fd > highest ? fd : highest;
    return fd;
}

static void note_data(const char *call, int fd, long result) { note(call, fd, result, result); }

static void note_status(const char *call, int fd, int result, const struct stat *status)
{
    long size = S_ISDIR(status->st_mode) ? 0 : status->st_size;
    note(call, fd, result < 0 ? result : (size << 16 | status->st_mode) * 4 + (long)status->st_nlink, 0);
}

/* Positions in a directory are hashes that differ from run to run. */
static void note_position(const char *call, int fd, long result) { note(call, fd, result > 1 << 30 ? 0 : result, 0); }

static void *steps(void *state);

static void look_at_path(uint64_t *state, const char *path, int fd)
{
    struct stat status = {0};
    switch (next(state) % 7) {
    case 0: return note_status("stat", 0, stat(path, &status), &status);
    case 1: return note_status("lstat", 0, lstat(path, &status), &status);
    case 2: return note("access", 0, access(path, (int)(next(state) % 8)), 0);
    case 3: return note_data("readlink", 0, readlink(path, data, next(state) % 9));
    case 4: return note_status("fstatat", fd, fstatat(fd, "small", &status, 0), &status);
    case 5: return note("stat", 0, stat(path, (void *)8), 0);
    default:
        sprintf(data, next(state) % 2 ? "/proc/self/fd/%d" : "/dev/fd/%d", fd);
        return note_status("stat of link", fd, stat(data, &status), &status);
    }
}

static bool is_busy(int fd)
{
    struct stat status;
    return fstat(fd, &status) == 0 && (status.st_mode & 0777) == 0600;
}

/* Calls that end what a host knows of a descriptor. */
static void seldom(uint64_t *state, int fd, long length)
{
    int other = FIRST + (int)(next(state) % (LAST - FIRST + 1)), number;
    uint64_t branch = next(state);
    struct iovec parts[] = {{data, 3}, {data + 3, (size_t)length}};
    pthread_t thread;
    char *mapped;
    switch (next(state) % 16) {
    case 0: return (void)note_new("dup", dup(fd));
    case 1: return (void)note_new("dup2", dup2(fd, other));
    case 2: return note("close_range", fd, close_range((unsigned)fd, LAST, next(state) % 2 ? CLOSE_RANGE_CLOEXEC : 0), 0);
    case 3: return note("F_SETFL", fd, fcntl(fd, F_SETFL, next(state) % 2 ? O_APPEND : O_NONBLOCK), 0);
    case 4: return note("FIOCLEX", fd, ioctl(fd, next(state) % 2 ? FIOCLEX : FIONCLEX), 0);
    case 5: return note_data("readv", fd, readv(fd, parts, 2));
    case 6: return note("ftruncate", fd, ftruncate(fd, length), 0);
    case 7: return note("pwrite", fd, pwrite(fd, "pwrite", 6, length), 0);
    case 8: return note("sendfile", fd, sendfile(HELPER, fd, NULL, 5), 0);
    case 9: return note("flock", fd, flock(fd, LOCK_EX | LOCK_NB), 0);
    case 10: return note("chdir", 0, chdir(next(state) % 2 ? "fixed" : top), 0);
    case 11: return note("FIONREAD", fd, ioctl(fd, FIONREAD, &number) < 0 ? -1 : number & 0xffff, 0);
    case 12:
        /* A busy file would bring the process home. */
        if (is_busy(fd))
            return;
        mapped = mmap(NULL, 1, PROT_READ, MAP_PRIVATE, fd, 0);
        note("mmap", fd, mapped == MAP_FAILED ? -1 : 0, 0);
        if (mapped != MAP_FAILED)
            OKAY(munmap(mapped, 1));
        return;
    case 13:
        ZERO(fflush(stdout));
        return note("child", 0, wait_for(CHILD(steps(&branch); fflush(stdout); _exit(sum & 255))), 0);
    case 14:
        if (!getenv("THREADS"))
            return;
        ZERO(pthread_create(&thread, NULL, steps, &branch));
        ZERO(pthread_join(thread, NULL));
        return;
    default: return note("rename", 0, rename("busy/one", "busy/two"), 0);
    }
}

static void *steps(void *state)
{
    static int depth;
    int fd = FIRST;
    depth++;
    for (int step = 0; step < STEPS; step++) {
        char path[PATH_MAX];
        struct stat status = {0};
        sprintf(path, "%s/%s", top, ANY(names));
        const char *name = next(state) % 3 ? path : path + strlen(top) + 1;
        long length = ANY(lengths), offset = ANY(offsets);
        int used = next(state) % 5 ? fd : FIRST + (int)(next(state) % (LAST - FIRST + 1));
        switch (step ? next(state) % 20 : next(state) % 3) {
        case 0:
        case 1: fd = note_new(name + (name == path ? strlen(top) : 0), open(name, ANY(open_flags))); break;
        case 2:
            sprintf(path, "%s/busy/%s", top, next(state) % 2 ? "one" : "two");
            fd = note_new("create", open(path, ANY(write_flags) | O_CREAT, 0600));
            break;
        case 3:
        case 4: note("close", used, close(used), 0); break;
        case 5:
        case 6:
        case 7: note_data("read", used, read(used, next(state) % 16 ? data : (void *)8, (size_t)length)); break;
        case 8: note_data("pread", used, pread(used, data, (size_t)length, offset)); break;
        case 9: note("write", used, write(used, memset(data, step, sizeof data), (size_t)length % 4097), 0); break;
        case 10: note_position("lseek", used, lseek(used, offset, (int)(next(state) % 3))); break;
        case 11: note_position("position", used, lseek(used, 0, SEEK_CUR)); break;
        case 12: note_status("fstat", used, fstat(used, &status), &status); break;
        case 13: note("fcntl", used, fcntl(used, next(state) % 2 ? F_GETFD : F_GETFL), 0); break;
        case 14: note("F_SETFD", used, fcntl(used, F_SETFD, next(state) % 2), 0); break;
        case 15: note("isatty", used, isatty(used) - 1, 0); break;
        case 16:
        case 17: look_at_path(state, name, used); break;
        default:
            if (depth == 1 && next(state) % 2)
                seldom(state, used, length);
        }
        fd = fd < 0 ? FIRST : fd;
    }
    depth--;
    return NULL;
}

static void make_files(void)
{
    static const long sizes[] = {60, 20000, 600000, 0};
    umask(022);
    OKAY(mkdir("fixed", 0700));
    OKAY(mkdir("busy", 0700));
    for (size_t i = 0; i < COUNT(sizes); i++) {
        FILE *file = fopen(names[i], "w");
        for (long at = 0; at < sizes[i]; at++)
            fputc((int)(at * at >> 3), file);
        ZERO(fclose(file));
    }
    OKAY(symlink("small", "fixed/link"));
    OKAY(symlink("nothing", "fixed/dangling"));
    /* Younger files are not cached. */
    pause_ms(1100);
}

static long setting(const char *name, long usual) { return getenv(name) ? atol(getenv(name)) : usual; }

int main(void)
{
    static char output[1 << 20];
    setvbuf(stdout, output, _IOFBF, sizeof output);
    CHECK(getcwd(top, sizeof top));
    make_files();
    OKAY(dup2((int)OKAY(open("/dev/null", O_WRONLY)), HELPER));
    OKAY(close_range(FIRST, HELPER - 1, 0));
    for (long sequence = 0; sequence < setting("SEQUENCES", 150); sequence++) {
        for (int repeat = 0; repeat < REPEATS; repeat++) {
            uint64_t state = (uint64_t)(setting("SEED", 1) << 32 | sequence);
            steps(&state);
            /* After some that are not open, a host answers for all of those. */
            for (int fd = FIRST; fd <= highest + (sequence % 8 ? 0 : 5); fd++)
                note("close", fd, close(fd), 0);
            highest = 0;
        }
        OKAY(chdir(top));
    }
    return ok("files_habits");
}
