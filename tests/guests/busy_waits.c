/*
 * Reads that wait for a low-water mark, and vmsplice, while more threads are runnable than there are cores: a move then
 * meets threads between any two steps of the kernel's.
 */
#include "guest.h"
#include <stdatomic.h>

enum { READERS = 8, ROUNDS = 4, LOW_WATER = 4, SPLICED = 32768 };

static atomic_int unfinished = READERS;
static char pattern[SPLICED] = {0, 1, 2, 3};

static void *write_slowly(void *fd)
{
    for (int at = 1; at < LOW_WATER; at++) {
        usleep(40000);
        write_all(*(int *)fd, pattern + at, 1);
    }
    return NULL;
}

static void *read_up_to_marks(void *nothing)
{
    for (int round = 0; round < ROUNDS; round++) {
        int ends[2];
        char data[2 * LOW_WATER];
        pthread_t writer;
        OKAY(socketpair(AF_UNIX, SOCK_STREAM, 0, ends));
        OKAY(setsockopt(ends[0], SOL_SOCKET, SO_RCVLOWAT, &(int){LOW_WATER}, sizeof(int)));
        write_all(ends[1], pattern, 1);
        ZERO(pthread_create(&writer, NULL, write_slowly, &ends[1]));
        EQUAL(read(ends[0], data, sizeof data), LOW_WATER);
        ZERO(memcmp(data, pattern, LOW_WATER));
        ZERO(pthread_join(writer, NULL));
        close(ends[0]), close(ends[1]);
    }
    unfinished--;
    return nothing;
}

/* A deputy maps memory for each of these calls, beside what it is about to drop. */
static void *splice_meanwhile(void *nothing)
{
    while (unfinished > 0) {
        int ends[2];
        OKAY(pipe(ends));
        EQUAL(vmsplice(ends[1], &(struct iovec){pattern, SPLICED}, 1, 0), SPLICED);
        close(ends[0]), close(ends[1]);
    }
    return nothing;
}

int main(void)
{
    pthread_t threads[READERS + READERS / 2];
    for (size_t i = 0; i < sizeof threads / sizeof *threads; i++)
        ZERO(pthread_create(&threads[i], NULL, i % 3 ? read_up_to_marks : splice_meanwhile, NULL));
    for (size_t i = 0; i < sizeof threads / sizeof *threads; i++)
        ZERO(pthread_join(threads[i], NULL));
    return ok("busy_waits");
}
