/* Shared memory of every kind between processes on different nodes, and the calls that change or use it. */
#include "apart.h"
#include <setjmp.h>
#include <sys/shm.h>

#define BYTES (300 * PAGE)

static pthread_barrier_t *barrier;
static sigjmp_buf escape;

/* The first process does one thing, and after that the second another. */
#define IN_TURN(first, second) \
    do { \
        if (is_first) { first; } \
        pthread_barrier_wait(barrier); \
        if (!is_first) { second; } \
        pthread_barrier_wait(barrier); \
    } while (0)

static void leave(int signal, siginfo_t *details, void *context)
{
    (void)details, (void)context;
    siglongjmp(escape, signal);
}

static int signal_of_write(volatile char *at)
{
    int signal = sigsetjmp(escape, 1);
    if (!signal)
        *at = 1;
    return signal;
}

static void is_filled(const char *memory, size_t bytes, char with)
{
    for (size_t i = 0; i < bytes; i++)
        EQUAL(memory[i], with);
}

static void any_memory(bool is_first, char *m)
{
    int ends[2];
    OKAY(pipe(ends));
    IN_TURN(is_filled(m, BYTES, 'a'); memset(m, 'b', BYTES), is_filled(m, BYTES, 'b'));
    /* Arguments and results of calls, across the end of a page. */
    IN_TURN(strcpy(m + PAGE - 2, "call"), write_all(ends[1], m + PAGE - 2, 5); read_all(ends[0], m + 3 * PAGE - 1, 5));
    IN_TURN(SAME_TEXT(m + 3 * PAGE - 1, "call"), EXITS(CHILD({ m[3 * PAGE] = 'e'; }), 0));
    IN_TURN(SAME_TEXT(m + 3 * PAGE - 1, "cell"), OKAY(madvise(m, BYTES, MADV_DONTNEED)); m[3 * PAGE] = 'u');
    IN_TURN(SAME_TEXT(m + 3 * PAGE - 1, "cull"); OKAY(madvise(m, 8 * PAGE, MADV_REMOVE)), is_filled(m, 8 * PAGE, 0));
    OKAY(mprotect(m + PAGE, PAGE, PROT_READ));
    EQUAL(signal_of_write(m + PAGE), SIGSEGV);
    OKAY(mprotect(m + PAGE, PAGE, PROT_READ | PROT_WRITE));
    IN_TURN(m[PAGE] = 'p', EQUAL(m[PAGE], 'p'));
    /* One instruction needs two pages, on both nodes at once. */
    for (int i = 0; i < 200000; i++)
        *(volatile long *)(m + 2 * PAGE - 4) = i;
}

static void files(bool is_first, char *m, int fd)
{
    char text[8] = "";
    IN_TURN(strcpy(m, "mapped"), OKAY(pread(fd, text, 7, 0)); SAME_TEXT(text, "mapped"); OKAY(pwrite(fd, "t", 1, 0)));
    IN_TURN(SAME_TEXT(m, "tapped"); OKAY(msync(m, BYTES, MS_SYNC)); OKAY(ftruncate(fd, PAGE)), EQUAL(signal_of_write(m + PAGE), SIGBUS));
    IN_TURN(OKAY(ftruncate(fd, 2 * BYTES)), is_filled(m + PAGE, BYTES - PAGE, 0));
    m = (char *)OKAY(mremap(m, BYTES, 2 * BYTES, MREMAP_MAYMOVE));
    IN_TURN(m[0] = m[BYTES] = 'r', EQUAL(m[0], 'r'); EQUAL(m[BYTES], 'r'));
    OKAY(munmap(m, 2 * BYTES));
    m = shared(2 * BYTES, fd);
    IN_TURN(EQUAL(m[BYTES]++, 'r'), EQUAL(m[BYTES], 's'));
}

static int make(int fd)
{
    OKAY(ftruncate(fd, BYTES));
    return fd;
}

static void work(bool is_first, char *memory[4], int fds[2], int segment)
{
    pthread_barrier_wait(barrier);
    for (int i = 0; i < 4; i++)
        any_memory(is_first, memory[i]);
    for (int i = 0; i < 2; i++)
        files(is_first, memory[i], fds[i]);
    CHECK(strstr(file_text("/proc/self/maps"), "/named\n"));
    char *again = (char *)OKAY(shmat(segment, NULL, 0));
    OKAY(shmdt(memory[3]));
    IN_TURN(again[9] = 'v', EQUAL(again[9], 'v'));
    char *seen = (char *)OKAY(shmat(segment, NULL, SHM_RDONLY));
    EXITS(CHILD({ place(getpid(), 1); FAILS(mprotect(seen, PAGE, PROT_WRITE), EACCES); EQUAL(seen[9], 'v'); }), 0);
    /* A file that is new to both. */
    IN_TURN(make_file("late", "soon"), );
    int fd = OKAY(open("late", O_RDWR));
    char *late = shared(4, fd);
    close(fd);
    IN_TURN(late[0] = 'm', EQUAL(late[0], 'm'); late[3] = 'd');
}

int main(void)
{
    handle(SIGSEGV, leave, 0);
    handle(SIGBUS, leave, 0);
    make_barrier(barrier = shared(PAGE, -1), 2);
    int fds[2] = { make(open("named", O_RDWR | O_CREAT | O_CLOEXEC, 0600)), make(memfd_create("memory", MFD_CLOEXEC)) };
    int segment = OKAY(shmget(IPC_PRIVATE, BYTES, 0600));
    char *memory[4] = { shared(BYTES, fds[0]), shared(BYTES, fds[1]), shared(BYTES, -1), shmat(segment, NULL, 0) };
    OKAY(shmctl(segment, IPC_RMID, NULL));
    for (int i = 0; i < 4; i++)
        memset(memory[i], 'a', BYTES);
    pid_t first = CHILD_ON(2, work(true, memory, fds, segment)), second = CHILD_ON(3, work(false, memory, fds, segment));
    EXITS(first, 0);
    EXITS(second, 0);
    SAME_TEXT(file_text("late"), "mood");
    EQUAL(memory[2][PAGE], 'p');
    OKAY(unlink("named"));
    return ok("apart_mappings");
}
