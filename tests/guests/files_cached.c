/* One thread opens, reads and closes a file without a pause, and makes small writes, while signals arrive. */
#include "guest.h"
#include <link.h>
#include <sys/resource.h>
#include <sys/sendfile.h>

#define NAME "files_cached"
#define BYTES 3000

static char path[PATH_MAX], content[BYTES], found[BYTES];
static int lowest;

static void nothing(int signal, siginfo_t *details, void *context) { (void)signal, (void)details, (void)context; }

static void reads(int fd, int at, int bytes)
{
    EQUAL(read(fd, found, bytes), bytes);
    ZERO(memcmp(found, content + at, bytes));
}

static void use_file(int times)
{
    for (struct stat status; times--;) {
        errno = 77;
        EQUAL(open(path, O_RDONLY), lowest);
        reads(lowest, 0, 5);
        EQUAL(pread(lowest, found, 100, BYTES - 3), 3);
        reads(lowest, 5, BYTES - 5);
        ZERO(read(lowest, found, 1) | fstat(lowest, &status) | close(lowest));
        CHECK(status.st_size == BYTES && errno == 77);
    }
}

/* The file is open at position 7, and something else happens. */
#define THEN(...) \
    do { \
        use_file(5); \
        int fd = OKAY(open(path, O_RDONLY | O_CLOEXEC)); \
        reads(fd, 0, 7); \
        __VA_ARGS__; \
        ZERO(close(fd)); \
        FAILS(read(fd, found, 1), EBADF); \
    } while (0)

static void other_calls(void)
{
    char *volatile bad = (char *)8;
    THEN(EQUAL(fcntl(fd, F_GETFD), FD_CLOEXEC); reads(fd, 7, 1));
    THEN(EQUAL(lseek(fd, 3, SEEK_CUR), 10); reads(fd, 10, 1));
    THEN(EQUAL(dup(fd), fd + 1); reads(fd + 1, 7, 2); reads(fd, 9, 1); close(fd + 1));
    THEN(EQUAL(open(path, O_RDONLY), fd + 1); reads(fd + 1, 0, 2); reads(fd, 7, 1); close(fd + 1));
    THEN(EQUAL(syscall(SYS_read, fd, found, 2), 2); reads(fd, 9, 1));
    THEN(pause_ms(30); reads(fd, 7, 1));
    THEN(FAILS(read(fd, bad, 1), EFAULT); reads(fd, 7, 1));
    THEN(FAILS(pread(fd, found, 1, -1), EINVAL); FAILS(write(fd, found, 1), EBADF));
    THEN(EXITS(CHILD({ reads(fd, 7, 2); }), 0); reads(fd, 9, 1));
    pid_t child = CHILD({ use_file(100); });
    use_file(100);
    EXITS(child, 0);
    THEN(int writer = OKAY(open(path, O_WRONLY)); content[7]++; OKAY(pwrite(writer, content, 8, 0)); reads(fd, 7, 1));
}

/* As an assembler writes its output. */
static void seeks(int flags)
{
    int fd = OKAY(open("object", O_RDWR | O_CREAT | O_TRUNC | flags, 0600)), hole = flags ? 0 : 100;
    EQUAL(lseek(fd, 100, SEEK_CUR), 100);
    EQUAL(write(fd, content, 50), 50);
    EQUAL(lseek(fd, -20, SEEK_CUR), hole + 30);
    reads(fd, 30, 5);
    FAILS(lseek(fd, -999, SEEK_CUR), EINVAL);
    EQUAL(sendfile(OKAY(open("/dev/null", O_WRONLY)), fd, NULL, 3), 3);
    EQUAL(lseek(fd, 0, SEEK_CUR), hole + 38);
    EQUAL(lseek(fd, hole, SEEK_SET), hole);
    EXITS(CHILD({ reads(fd, 0, 4); }), 0);
    EQUAL(lseek(fd, 0, SEEK_CUR), hole + 4);
    ZERO(lseek(OKAY(open("/dev/null", O_WRONLY)), 5, SEEK_SET));
}

/* A debugger finds the code that is in the files, and so does an emulator that maps them. */
static int compare_code(struct dl_phdr_info *object, size_t size, void *unused)
{
    (void)size, (void)unused;
    int file = open(*object->dlpi_name ? object->dlpi_name : "/proc/self/exe", O_RDONLY);
    int memory = OKAY(open("/proc/self/mem", O_RDONLY));
    static char both[2][1 << 16];
    for (const ElfW(Phdr) *part = object->dlpi_phdr; part < object->dlpi_phdr + object->dlpi_phnum; part++)
        for (size_t at = 0; file >= 0 && part->p_flags & PF_X && at < part->p_filesz; at += sizeof *both) {
            long bytes = part->p_filesz - at < sizeof *both ? part->p_filesz - at : sizeof *both;
            EQUAL(pread(file, both[0], bytes, part->p_offset + at), bytes);
            EQUAL(pread(memory, both[1], bytes, object->dlpi_addr + part->p_vaddr + at), bytes);
            ZERO(memcmp(both[0], both[1], bytes));
            ZERO(memcmp(both[0], (void *)OKAY(mmap(NULL, bytes, PROT_READ | PROT_EXEC, MAP_PRIVATE, file, part->p_offset + at)), bytes));
        }
    return 0;
}

int main(int count, char **words)
{
    const int times = 5000;
    handle(SIGALRM, nothing, SA_RESTART);
    for (int i = 0; i < BYTES; i++)
        content[i] = rand();
    strcat(getcwd(path, sizeof path), "/file");
    if (count == 1) {
        int fd = OKAY(creat(path, 0600)), ends[2];
        EQUAL(write(fd, content, BYTES), BYTES);
        close(fd);
        /* Files are cached when they are a second old. */
        pause_ms(1100);
        OKAY(pipe(ends));
        pid_t child = CHILD({ dup2(ends[1], 1); execl("/proc/self/exe", words[0], "work", NULL); });
        close(ends[1]);
        FILE *numbers = fdopen(ends[0], "r");
        for (int i = 0; i < times; i++)
            EQUAL(getw(numbers), i);
        EQUAL(getc(numbers), EOF);
        EXITS(child, 0);
        seeks(0);
        seeks(O_APPEND);
        return ok(NAME);
    }
    close(lowest = dup(0));
    ualarm(2000, 2000);
    use_file(times);
    ualarm(0, 0);
    other_calls();
    dl_iterate_phdr(compare_code, NULL);
    ualarm(2000, 2000);
    for (int i = 0; i < times; i++) {
        EQUAL(write(1, &i, sizeof i), sizeof i);
    }
    _exit(0);
}
