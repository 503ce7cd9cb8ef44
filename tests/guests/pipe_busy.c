/* A pipe that is in heavy use behaves as any other, whatever happens to it next. */
#include "guest.h"

#define BLOCK 2048

static int ends[2];
static char block[BLOCK];

/* Makes a pipe, passes enough through it for write credit, and leaves "abc" in it. */
static void busy_pipe(void)
{
    OKAY(pipe(ends));
    for (int i = 0; i < 60; i++) {
        EQUAL(write(ends[1], block, BLOCK), BLOCK);
        EQUAL(read(ends[0], block, BLOCK), BLOCK);
        if (i > 30)
            pause_ms(1);
    }
    EQUAL(write(ends[1], "abc", 3), 3);
}

static void has(const char *text)
{
    char found[16] = "";
    OKAY(read(ends[0], found, sizeof found - 1));
    SAME_TEXT(found, text);
}

static void nothing(int signal, siginfo_t *details, void *context) { (void)signal, (void)details, (void)context; }

static void interrupt_soon(void)
{
    handle(SIGALRM, nothing, 0);
    ualarm(20000, 20000);
}

static void write_by_path(pid_t owner)
{
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/fd/%d", owner, ends[1]);
    EQUAL(write(OKAY(open(path, O_WRONLY)), "d", 1), 1);
}

#define THEN(...) EXITS(CHILD({ busy_pipe(); __VA_ARGS__; }), 0)

static void other_calls(void)
{
    static char large[1 << 20];
    char *volatile bad = (char *)8;
    int count;
    THEN(OKAY(ioctl(ends[0], FIONREAD, &count)); EQUAL(count, 3));
    THEN(struct pollfd asked = { ends[0], POLLIN, 0 }; EQUAL(poll(&asked, 1, 0), 1));
    THEN(close(ends[1]); has("abc"); has(""));
    THEN(signal(SIGPIPE, SIG_IGN); close(ends[0]); FAILS(write(ends[1], "d", 1), EPIPE));
    THEN(OKAY(write(dup(ends[1]), "d", 1)); has("abcd"));
    THEN(write_by_path(getpid()); has("abcd"));
    THEN(EXITS(CHILD({ has("abc"); }), 0));
    THEN(OKAY(fcntl(ends[0], F_SETFL, O_NONBLOCK)); has("abc"); FAILS(read(ends[0], block, 1), EAGAIN));
    THEN(FAILS(read(ends[1], block, 1), EBADF); has("abc"));
    THEN(FAILS(read(ends[0], bad, 3), EFAULT); has("abc"));
    THEN(FAILS(write(ends[1], bad, 3), EFAULT); has("abc"));
    THEN(pause_ms(300); has("abc"));
    THEN(has("abc"); interrupt_soon(); FAILS(read(ends[0], block, 1), EINTR));
    THEN(has("abc"); interrupt_soon(); EQUAL(write(ends[1], large, sizeof large), fcntl(ends[1], F_GETPIPE_SZ)));
}

/* Writes and reads of all lengths, also by vectors. The writer is killed with data in the pipe. */
static void stream(void)
{
    static unsigned char data[200000];
    const long total = 24 << 20;
    long at = 0;
    OKAY(pipe(ends));
    pid_t writer = CHILD({
        for (long bytes; at < total; at += bytes) {
            bytes = 1 + rand() % (rand() % 8 ? 9000 : (int)sizeof data);
            bytes = bytes < total - at ? bytes : total - at;
            for (long i = 0; i < bytes; i++)
                data[i] = (at + i) % 251;
            struct iovec parts[] = { { data, bytes / 3 }, { NULL, 0 }, { data + bytes / 3, bytes - bytes / 3 } };
            EQUAL(bytes % 2 ? write(ends[1], data, bytes) : writev(ends[1], parts, 3), bytes);
        }
        raise(SIGKILL);
    });
    close(ends[1]);
    for (long bytes = 1; bytes > 0; at += bytes) {
        struct iovec parts[] = { { data, 7 }, { data + 7, rand() % 30000 } };
        bytes = OKAY(rand() % 2 ? read(ends[0], data, 1 + rand() % 30000) : readv(ends[0], parts, 2));
        for (long i = 0; i < bytes; i++)
            EQUAL(data[i], (at + i) % 251);
    }
    EQUAL(at, total);
    EQUAL(wait_for(writer), SIGKILL);
}

/* Records of several writers stay whole and in order, until the reader's end ends them. */
static void records(void)
{
    struct { int writer, number; char rest[3000]; int again; } record = { 0 };
    int writers[3], next[3] = { 0 };
    OKAY(pipe(ends));
    for (; record.writer < 3; record.writer++)
        writers[record.writer] = CHILD({
            for (close(ends[0]);; record.again = ++record.number) {
                EQUAL(write(ends[1], &record, sizeof record), sizeof record);
                if (record.number < 40)
                    pause_ms(1);
            }
        });
    for (int i = 0; i < 3000; i++) {
        EQUAL(read(ends[0], &record, sizeof record), sizeof record);
        CHECK(record.number == record.again && record.number == next[record.writer]++);
    }
    close(ends[0]);
    for (int i = 0; i < 3; i++)
        EQUAL(wait_for(writers[i]), SIGPIPE);
}

int main(void)
{
    other_calls();
    EXITS(CHILD({ stream(); }), 0);
    records();
    return ok("pipe_busy");
}
