/* One thread uses a file without a pause, and then another one sees all that it has done. */
#include "guest.h"
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <sys/resource.h>

enum { BYTES = 3000, ROUNDS = 6, RIVALS = 3 };

static char path[PATH_MAX], content[BYTES];
static int lowest, ends[2];

static void reads(int fd, int at, int bytes)
{
    char found[BYTES];
    EQUAL(read(fd, found, bytes), bytes);
    ZERO(memcmp(found, content + at, bytes));
}

static void open_and_read(int flags)
{
    EQUAL(open(path, flags), lowest);
    reads(lowest, 0, 7);
}

static void use_file(int times)
{
    while (times--) {
        open_and_read(O_RDONLY);
        ZERO(close(lowest));
    }
}

/* The helper waits without a call that goes home. */
static sem_t asked, done;
static void (*task)(void);

static void *help(void *unused)
{
    while (!sem_wait(&asked) && task) {
        task();
        sem_post(&done);
    }
    return unused;
}

static void by_helper(void (*next)(void))
{
    task = next;
    sem_post(&asked);
    ZERO(sem_wait(&done));
}

static void read_on(void) { reads(lowest, 7, 2); }
static void seek_on(void) { EQUAL(lseek(lowest, 2, SEEK_CUR), 9); }
static void read_in_child(void) { EXITS(CHILD(read_on()), 0); }
static void read_copy(void) { EQUAL(dup(lowest), lowest + 1); reads(lowest + 1, 7, 2); close(lowest + 1); }
static void open_anew(void) { close(lowest); use_file(20); open_and_read(O_RDONLY); read_on(); }
static void find_closed(void) { FAILS(fcntl(lowest, F_GETFD), EBADF); }
static void replace(void) { EQUAL(dup2(ends[0], lowest), lowest); }
static void open_fifo(void) { pause_ms(2); close(OKAY(open("fifo", O_WRONLY))); }

static void see_flags(void)
{
    EQUAL(fcntl(lowest, F_GETFD), FD_CLOEXEC);
    CHECK(fcntl(lowest, F_GETFL) & O_NONBLOCK);
    read_on();
}

static void *leave_open(void *unused)
{
    use_file(20);
    open_and_read(O_RDONLY);
    return unused;
}

static void hand_over(void)
{
    void (*tasks[])(void) = {read_on, seek_on, read_in_child, read_copy, open_anew, see_flags};
    for (size_t i = 0; i < sizeof tasks / sizeof *tasks; i++) {
        use_file(20);
        open_and_read(O_RDONLY | O_CLOEXEC | O_NONBLOCK);
        by_helper(tasks[i]);
        reads(lowest, 9, 1);
        ZERO(close(lowest));
    }
    use_file(20);
    by_helper(find_closed);

    leave_open(NULL);
    by_helper(replace);
    for (int i = 0; i < 40; i++)
        FAILS(lseek(lowest, 1, SEEK_SET), ESPIPE);
    ZERO(close(lowest));

    /* The call after the close waits for the other thread. */
    use_file(20);
    task = open_fifo;
    sem_post(&asked);
    ZERO(close(OKAY(open("fifo", O_RDONLY))) | sem_wait(&done));

    pthread_t ending;
    ZERO(pthread_create(&ending, NULL, leave_open, NULL));
    ZERO(pthread_join(ending, NULL));
    seek_on();
    ZERO(close(lowest));
}

/* No two threads get the same descriptor. */
static void *compete(void *unused)
{
    static char is_taken[RIVALS];
    for (int i = 1; i < 1500; i++) {
        int fd = OKAY(open(path, O_RDONLY));
        CHECK(fd >= lowest && fd < lowest + RIVALS && !__atomic_test_and_set(is_taken + fd - lowest, __ATOMIC_SEQ_CST));
        reads(fd, 0, i);
        if (i % 97 == 0)
            pause_ms(3);
        reads(fd, i, 1);
        __atomic_clear(is_taken + fd - lowest, __ATOMIC_SEQ_CST);
        ZERO(close(fd));
    }
    return unused;
}

static void *wait_at_home(void *unused)
{
    EQUAL(poll(&(struct pollfd){ends[0], POLLIN, 0}, 1, -1), 1);
    return unused;
}

int main(void)
{
    pthread_t helper, waiter, rivals[RIVALS];
    for (int at = 0; at < BYTES; at++)
        content[at] = (char)(at % 251);
    OKAY(pipe(ends) | mkfifo("fifo", 0600) | sem_init(&asked, 0, 0) | sem_init(&done, 0, 0));
    lowest = OKAY(creat("file", 0600));
    CHECK(write(lowest, content, BYTES) == BYTES && !close(lowest) && realpath("file", path));
    ZERO(pthread_create(&helper, NULL, help, NULL) | pthread_create(&waiter, NULL, wait_at_home, NULL));
    /* A young file is opened at home. An old one is cached. */
    hand_over();
    pause_ms(1100);
    for (int round = 0; round < ROUNDS; round++)
        hand_over();
    for (int i = 0; i < RIVALS; i++)
        ZERO(pthread_create(rivals + i, NULL, compete, NULL));
    for (int i = 0; i < RIVALS; i++)
        ZERO(pthread_join(rivals[i], NULL));
    ZERO(close(ends[1]));
    ZERO(pthread_join(waiter, NULL) | unlink("fifo"));
    return ok("files_threads");
}
