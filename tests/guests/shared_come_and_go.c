/* A System V segment, and a file, that are mapped and unmapped all the time, so that each step meets a move. */
#include "guest.h"
#include <pthread.h>
#include <sys/epoll.h>
#include <sys/shm.h>

enum { WORKERS = 4, ROUNDS = 40, TURNS = 100000, BALLAST_BYTES = 8 << 20, FILE_INSTEAD = -1 };

/* Its identifier, or FILE_INSTEAD. */
static int segment;

static long *attach(void)
{
    int fd = segment == FILE_INSTEAD ? (int)OKAY(open("sum", O_RDWR)) : -1;
    long *found = fd < 0 ? shmat(segment, NULL, 0) : mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    CHECK(found != (void *)-1);
    close(fd);
    return found;
}

static void detach(long *sum)
{
    OKAY(segment == FILE_INSTEAD ? munmap(sum, 4096) : shmdt(sum));
}

static void count(long *sum)
{
    for (int turn = 0; turn < TURNS; turn++)
        __atomic_add_fetch(sum, 1, __ATOMIC_SEQ_CST);
}

static void *visit(void *unused)
{
    long *sum = attach();
    count(sum);
    detach(sum);
    return unused;
}

/* Attaches the segment plainly, after a fork, in a new thread and in a new program. */
static void work(int first)
{
    char id[16];
    snprintf(id, sizeof id, "%d", segment);
    for (int round = first; round < first + ROUNDS; round++) {
        pthread_t thread;
        pause_ms(round % 7);
        if (round % 4 == 0) {
            visit(NULL);
        } else if (round % 4 == 1) {
            EXITS(CHILD(), 0);
            visit(NULL);
        } else if (round % 4 == 2) {
            ZERO(pthread_create(&thread, NULL, visit, NULL));
            ZERO(pthread_join(thread, NULL));
        } else {
            EXITS(CHILD(OKAY(execl("/proc/self/exe", "visitor", id, NULL))), 0);
        }
    }
}

/* Any stop of the thread ends such a wait with EINTR. */
static void wait_for_end(int fd)
{
    struct epoll_event event = {.events = EPOLLIN};
    int poller = (int)OKAY(epoll_create1(0));
    OKAY(epoll_ctl(poller, EPOLL_CTL_ADD, fd, &event));
    while (OKAY(epoll_wait(poller, &event, 1, 3)) == 0) {
    }
}

static void no_addition_is_lost(int where)
{
    int ends[2];
    pid_t workers[WORKERS];
    segment = where;
    OKAY(pipe(ends));
    pid_t bystander = CHILD(close(ends[1]); wait_for_end(ends[0]));
    for (int i = 0; i < WORKERS; i++)
        workers[i] = CHILD(work(i));
    for (int i = 0; i < WORKERS; i++)
        EXITS(workers[i], 0);
    long *sum = attach();
    OKAY(segment == FILE_INSTEAD ? unlink("sum") : shmctl(segment, IPC_RMID, NULL));
    close(ends[1]);
    EXITS(bystander, 0);
    EQUAL(*sum, WORKERS * ROUNDS * TURNS);
    detach(sum);
}

static void a_removed_segment_ends_with_its_last_user(void)
{
    /* Much memory makes a move last beyond the next calls. */
    static volatile char ballast[BALLAST_BYTES];
    for (size_t at = 0; at < sizeof ballast; at += 4096)
        ballast[at] = 1;
    for (int round = 0; round < ROUNDS; round++) {
        struct shmid_ds about;
        segment = (int)OKAY(shmget(IPC_PRIVATE, 4096, 0600));
        long *sum = attach();
        OKAY(shmctl(segment, IPC_RMID, NULL));
        pause_ms(4);
        OKAY(shmdt(sum));
        FAILS(shmctl(segment, IPC_STAT, &about), EINVAL);
    }
}

int main(int given, char **arguments)
{
    if (given > 1) {
        segment = atoi(arguments[1]);
        visit(NULL);
        return 0;
    }
    no_addition_is_lost((int)OKAY(shmget(IPC_PRIVATE, 4096, 0600)));
    int fd = (int)OKAY(open("sum", O_WRONLY | O_CREAT, 0600));
    OKAY(ftruncate(fd, 4096));
    OKAY(close(fd));
    no_addition_is_lost(FILE_INSTEAD);
    a_removed_segment_ends_with_its_last_user();
    return ok("shared_come_and_go");
}
