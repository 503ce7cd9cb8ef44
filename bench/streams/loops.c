/* Loops of calls for streams.sh, chosen by the first argument. */
#include <fcntl.h>
#include <pthread.h>
#include <pty.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

static char data[1 << 16];

static void must(int is_so)
{
    if (!is_so)
        abort();
}

static void write_times(int fd, long count, long bytes)
{
    while (count--)
        must(write(fd, data, bytes) == bytes);
}

/* Makes a pipe, a socket or a terminal. Returns its writing end in a child; the parent reads all, and exits. */
static int drained(const char *kind, long bytes)
{
    int ends[2], status;
    if (!strcmp(kind, "pipe"))
        must(!pipe(ends));
    else if (!strcmp(kind, "socket"))
        must(!socketpair(AF_UNIX, SOCK_STREAM, 0, ends));
    else
        must(!openpty(&ends[0], &ends[1], NULL, NULL, NULL));
    if (!fork())
        return close(ends[0]), ends[1];
    close(ends[1]);
    while (read(ends[0], data, bytes) > 0) {}
    wait(&status);
    exit(status != 0);
}

static void *idle(void *unused)
{
    pause();
    return unused;
}

int main(int count, char **words)
{
    struct stat found;
    must(count > 1);
    if (!strcmp(words[count - 1], "threaded"))
        must(!pthread_create(&(pthread_t){0}, NULL, idle, NULL));
    if (!strcmp(words[1], "stat"))
        for (int i = 0; i < 500000; i++)
            must(!stat("/etc/passwd", &found));
    else if (!strcmp(words[1], "read"))
        for (int i = 0, fd; i < 500000; i++)
            must(read(fd = open("/etc/passwd", O_RDONLY), data, 16) == 16 && !close(fd));
    else if (!strcmp(words[1], "write"))
        write_times(1, 200000, 7);
    else if (!strcmp(words[1], "pass")) /* BYTES of each call */
        write_times(drained("pipe", atol(words[2])), (1L << 30) / atol(words[2]), atol(words[2]));
    else /* KIND COMMAND...: runs the command with that kind of output */
        must(dup2(drained(words[1], sizeof data), 1) == 1 && !execvp(words[2], words + 2));
}
