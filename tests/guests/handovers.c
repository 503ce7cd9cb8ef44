/*
 * Random histories in which state passes from one mechanism to the next. At any step the process moves, executes itself or
 * forks; between those it writes a file whose writes may fail late, maps and seals a memfd, and overwrites and runs a program.
 *
 * It prints a hash of all results but those of the writes, which must be the native one. About the writes it checks that an fsync
 * succeeds only if the file has all that was written since the last error.
 *
 * SEED, STEPS: the history. MIGRATE: the path of that program; without it nothing moves.
 */
#include "guest.h"
#include <sys/sendfile.h>

enum { OUTPUT = 20, DUPLICATE, MEMFD, PAGE = 4096, MAPPINGS = 3, NODES = 3 };

/* What an execve passes on, as its arguments. */
static struct { unsigned long step, random, hash, written; } state;
/* Shared and writable, shared and read-only, private. */
static volatile char *mappings[MAPPINGS];
/* The programs that a history writes differ in the last character. */
static volatile char version[] = "version of the program: 0";

/* SplitMix64. */
static int below(int end)
{
    uint64_t z = state.random += 0x9e3779b97f4a7c15;
    z = (z ^ z >> 30) * 0xbf58476d1ce4e5b9;
    z = (z ^ z >> 27) * 0x94d049bb133111eb;
    return (z ^ z >> 31) % end;
}

static void observe(const char *what, long result)
{
    result = result == -1 ? -errno : result;
    state.hash = state.hash * 1000003 + result;
    if (getenv("TRACE"))
        fprintf(stderr, "%lu %s %ld\n", state.step, what, result);
}

/* The move may be refused. */
static void move(int node)
{
    char command[64];
    sprintf(command, "$MIGRATE %d %d 2> /dev/null", getpid(), node);
    if (getenv("MIGRATE"))
        CHECK(WIFEXITED(system(command)));
}

static void execute(void)
{
    char words[96];
    sprintf(words, "%lu %lu %lu %lu", state.step + 1, state.random, state.hash, state.written);
    OKAY(execl("/proc/self/exe", "handovers", words, NULL));
}

/* Writes. After an error the file begins again. */

static void open_output(void)
{
    int fd = OKAY(open("output", O_WRONLY | O_CREAT | O_TRUNC, 0600));
    OKAY(dup2(fd, OUTPUT)), OKAY(dup2(fd, DUPLICATE));
    ZERO(close(fd));
}

static void begin_again(void)
{
    ZERO(ftruncate(OUTPUT, 0));
    state.written = 0;
}

static void write_output(int fd, int count)
{
    while (count--)
        if (pwrite(fd, "w", 1, state.written++) != 1) {
            EQUAL(errno, EIO);
            return begin_again();
        }
}

static bool is_synced(int fd)
{
    static char content[1 << 16];
    if (fsync(fd) != 0) {
        EQUAL(errno, EIO);
        return false;
    }
    int reader = OKAY(open("output", O_RDONLY));
    size_t bytes = read_all(reader, content, sizeof content);
    ZERO(close(reader));
    if (bytes != state.written || memchr(content, 0, bytes))
        guest_failed(__FILE_NAME__, __LINE__, "violation at step %lu: fsync has missed an error", state.step);
    return true;
}

static void sync_output(int fd, bool by_child)
{
    int status = by_child ? wait_for(CHILD(_exit(!is_synced(fd)))) : !is_synced(fd) << 8;
    CHECK(status == 0 || status == 1 << 8);
    if (status != 0)
        begin_again();
}

/* The memfd. */

static void unmap(int kind)
{
    if (mappings[kind])
        ZERO(munmap((void *)mappings[kind], PAGE));
    mappings[kind] = NULL;
}

static void make_memfd(void)
{
    for (int kind = 0; kind < MAPPINGS; kind++)
        unmap(kind);
    int fd = OKAY(memfd_create("history", MFD_ALLOW_SEALING));
    OKAY(dup2(fd, MEMFD));
    ZERO(close(fd) | ftruncate(MEMFD, PAGE));
}

static void map(int kind, bool is_reopened)
{
    unmap(kind);
    int fd = is_reopened ? OKAY(open("/proc/self/fd/22", O_RDONLY)) : MEMFD;
    void *at = mmap(NULL, PAGE, PROT_READ | (kind == 0 ? PROT_WRITE : 0), kind == 2 ? MAP_PRIVATE : MAP_SHARED, fd, 0);
    observe("mmap", at == MAP_FAILED ? -1 : 0);
    mappings[kind] = at == MAP_FAILED ? NULL : at;
    CHECK(fd == MEMFD || close(fd) == 0);
}

static void change_memfd(bool by_call, char value)
{
    if (by_call)
        observe("pwrite", pwrite(MEMFD, &value, 1, 0));
    else if (mappings[0])
        *mappings[0] = value;
    for (int kind = 0; kind < MAPPINGS; kind++)
        observe("load", mappings[kind] ? *mappings[kind] : 0);
    EQUAL(pread(MEMFD, &value, 1, 0), 1);
    observe("pread", value);
}

static void seal(int which)
{
    const int seals[] = { F_SEAL_WRITE, F_SEAL_FUTURE_WRITE, F_SEAL_SHRINK | F_SEAL_GROW,
                          F_SEAL_WRITE | F_SEAL_SHRINK | F_SEAL_GROW };
    observe("seal", fcntl(MEMFD, F_ADD_SEALS, seals[which]));
}

/* Overwrites the program in place, as cp does, and runs it. It moves twice, and exits with its version. */
static void run_program(int number)
{
    static char text[1 << 20];
    int own = OKAY(open("/proc/self/exe", O_RDONLY)), draft = OKAY(memfd_create("program", 0));
    size_t bytes = read_all(own, text, sizeof text);
    char *mark = memmem(text, bytes, (char *)version, sizeof version);
    CHECK(mark && bytes < sizeof text);
    mark[sizeof version - 2] = '0' + number;
    write_all(draft, text, bytes);
    /* Not by write(2), which could fail late. */
    int program = OKAY(open("program", O_WRONLY | O_CREAT | O_TRUNC, 0700));
    EQUAL(sendfile(program, draft, &(off_t){ 0 }, bytes), bytes);
    ZERO(close(program) | close(draft) | close(own));
    EXITS(CHILD(execl("./program", "program", NULL)), number);
}

static void step(void)
{
    int kind = below(24), one = below(12), other = below(100);
    switch (kind) {
    case 0 ... 3: return move(1 + (one ? one % NODES : 1));
    case 4: return execute();
    case 5 ... 8: return write_output(OUTPUT + one % 2, 1 + other % 4);
    case 9 ... 11: return sync_output(OUTPUT + one % 2, other < 30);
    case 12 ... 13: return make_memfd();
    case 14 ... 16: return map(one < 6 ? 0 : one % MAPPINGS, other < 20);
    case 17: return unmap(one % MAPPINGS);
    case 18 ... 20: return change_memfd(one < 4, other);
    case 21 ... 22: return seal(one % 4);
    default: return run_program(1 + one % 2);
    }
}

int main(int count, char **words)
{
    if (strcmp(words[0], "program") == 0) {
        move(2), move(3), move(1);
        return version[sizeof version - 2] - '0';
    }
    if (count == 2) {
        EQUAL(sscanf(words[1], "%lu %lu %lu %lu", &state.step, &state.random, &state.hash, &state.written), 4);
    } else {
        state.random = atol(getenv("SEED") ?: "1");
        open_output();
        make_memfd();
    }
    for (; state.step < (unsigned long)atol(getenv("STEPS") ?: "100"); state.step++)
        step();
    sync_output(OUTPUT, false);
    printf("%lx\n", state.hash);
    return 0;
}
