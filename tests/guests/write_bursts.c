/* Many small writes in a row arrive whole and in order, before anything that their writer does next. */
#include "guest.h"
#include <pty.h>
#include <sys/resource.h>

#define COUNT 5000

static void write_numbers(int fd, int count)
{
    for (int i = 0; i < count; i++)
        EQUAL(write(fd, &i, sizeof i), sizeof i);
}

static void arrive(int reader, int writer, bool is_killed)
{
    pid_t child = CHILD({ write_numbers(writer, COUNT); if (is_killed) __builtin_trap(); });
    static int numbers[COUNT];
    EQUAL(read_all(reader, numbers, sizeof numbers), sizeof numbers);
    for (int i = 0; i < COUNT; i++)
        EQUAL(numbers[i], i);
    EQUAL(WIFSIGNALED(wait_for(child)), is_killed);
}

static void has_all(int fd)
{
    int bytes, numbers[1000];
    OKAY(ioctl(fd, FIONREAD, &bytes));
    EQUAL(bytes, sizeof numbers);
    read_all(fd, numbers, sizeof numbers);
}

/* The reader learns that they are written by the writer's end, by a signal, and by shared memory. */
static void come_first(int ends[2])
{
    EXITS(CHILD({ write_numbers(ends[1], 1000); }), 0);
    has_all(ends[0]);
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGUSR1);
    sigprocmask(SIG_BLOCK, &set, NULL);
    pid_t parent = getpid(), child = CHILD({ write_numbers(ends[1], 1000); kill(parent, SIGUSR1); pause_ms(20); });
    OKAY(sigwaitinfo(&set, NULL));
    has_all(ends[0]);
    EXITS(child, 0);
    volatile char *is_done = mmap(NULL, 1, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    child = CHILD({ write_numbers(ends[1], 1000); *is_done = 1; pause_ms(20); });
    while (!*is_done)
        sched_yield();
    has_all(ends[0]);
    EXITS(child, 0);
    munmap((void *)is_done, 1);
}

static void reader_ends(bool is_ignored)
{
    int ends[2], numbers[500];
    OKAY(pipe(ends));
    pid_t child = CHILD({
        close(ends[0]);
        signal(SIGPIPE, is_ignored ? SIG_IGN : SIG_DFL);
        while (write(ends[1], "1234", 4) == 4) {}
        EQUAL(errno, EPIPE);
    });
    read_all(ends[0], numbers, sizeof numbers);
    close(ends[0]);
    EQUAL(wait_for(child), is_ignored ? 0 : SIGPIPE);
}

int main(void)
{
    int ends[3][2], packets[2], numbers[2];
    struct termios raw = { 0 };
    cfmakeraw(&raw);
    OKAY(setrlimit(RLIMIT_CORE, &(struct rlimit){ 0, 0 }));
    OKAY(pipe(ends[0]) | socketpair(AF_UNIX, SOCK_STREAM, 0, ends[1]) | openpty(&ends[2][0], &ends[2][1], NULL, &raw, NULL));
    for (int i = 0; i < 6; i++)
        arrive(ends[i / 2][0], ends[i / 2][1], i % 2);
    come_first(ends[0]);
    reader_ends(false);
    reader_ends(true);
    OKAY(socketpair(AF_UNIX, SOCK_SEQPACKET, 0, packets));
    write_numbers(packets[1], 100);
    for (int i = 0; i < 100; i++)
        EQUAL(read(packets[0], numbers, sizeof numbers), sizeof(int));
    return ok("write_bursts");
}
