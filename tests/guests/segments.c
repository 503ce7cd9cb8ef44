/* System V shared memory: counters that relatives and strangers share, and all that shmctl tells of them. */
#include "guest.h"
#include <sys/ipc.h>
#include <sys/shm.h>

#define PAGE 4096L

enum { WORKERS = 3, TURNS = 20000 };

static int make(key_t key, size_t bytes)
{
    return (int)OKAY(shmget(key, bytes, IPC_CREAT | IPC_EXCL | 0600));
}

static void *attach(int id, void *at, int flags)
{
    void *found = shmat(id, at, flags);
    CHECK(found != (void *)-1);
    return found;
}

static unsigned long users(int id)
{
    struct shmid_ds about;
    OKAY(shmctl(id, IPC_STAT, &about));
    return about.shm_nattch;
}

static void count(long *at)
{
    for (int turn = 0; turn < TURNS; turn++)
        __atomic_add_fetch(at, 1, __ATOMIC_SEQ_CST);
}

/* Some have inherited the segment, others find it by its key if it has one. */
static void together(key_t key)
{
    int id = make(key, 3 * PAGE + 100);
    EQUAL(users(id), 0);
    long *sum = attach(id, NULL, 0);
    EQUAL(users(id), 1);
    pid_t workers[2 * WORKERS];
    for (int i = 0; i < WORKERS; i++) {
        workers[i] = CHILD(count(sum); pause_ms(20); count(sum + 1));
        workers[WORKERS + i] = CHILD(
            OKAY(shmdt(sum)); int found = key == IPC_PRIVATE ? id : (int)OKAY(shmget(key, 0, 0)); EQUAL(found, id);
            long *own = attach(found, NULL, 0); count(own); pause_ms(20); count(own + 1); OKAY(shmdt(own)));
    }
    for (int i = 0; i < 2 * WORKERS; i++)
        EXITS(workers[i], 0);
    EQUAL(sum[0], 2 * WORKERS * TURNS);
    EQUAL(sum[1], 2 * WORKERS * TURNS);
    EQUAL(users(id), 1);
    /* It goes with its last user. */
    OKAY(shmctl(id, IPC_RMID, NULL));
    EQUAL(sum[0], 2 * WORKERS * TURNS);
    OKAY(shmdt(sum));
    FAILS(shmdt(sum), EINVAL);
    CHECK(shmat(id, NULL, 0) == (void *)-1 && errno == EINVAL);
}

static void places(void)
{
    int id = make(IPC_PRIVATE, 2 * PAGE);
    char *first = attach(id, NULL, 0), *reader = attach(id, NULL, SHM_RDONLY);
    OKAY(shmctl(id, IPC_RMID, NULL));
    first[PAGE] = 'x';
    EQUAL(reader[PAGE], 'x');
    EQUAL(users(id), 2);
    pause_ms(50); // time to be moved
    FAILS(mprotect(reader, PAGE, PROT_READ | PROT_WRITE), EACCES);
    CHECK(strstr(file_text("/proc/self/maps"), "/SYSV00000000 (deleted)") != NULL);

    char *room = mmap(NULL, 4 * PAGE, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(room != MAP_FAILED);
    CHECK(shmat(id, room, 0) == (void *)-1 && errno == EINVAL);
    CHECK(shmat(id, room + 1, 0) == (void *)-1 && errno == EINVAL);
    CHECK(shmat(id, NULL, SHM_REMAP) == (void *)-1 && errno == EINVAL);
    CHECK(shmat(-1, NULL, 0) == (void *)-1 && errno == EINVAL);
    CHECK(attach(id, room, SHM_REMAP) == (void *)room);
    EQUAL(room[PAGE], 'x');
    OKAY(shmdt(room));
    CHECK(attach(id, room + 1, SHM_RND) == (void *)room);
    OKAY(mprotect(room, PAGE, PROT_READ));
    pause_ms(50);
    room[PAGE]++;
    EQUAL(first[PAGE], 'y');
    OKAY(shmdt(room));
    OKAY(shmdt(reader));
    EQUAL(users(id), 1);
    OKAY(shmdt(first));
}

/* A process that executes a program has nothing attached any more. */
static void executed(char *const *arguments)
{
    int id = make(IPC_PRIVATE, PAGE);
    attach(id, NULL, 0);
    pid_t child = CHILD(setenv("SEGMENT", (char[]){(char)('0' + id % 10), 0}, 1); execv("/proc/self/exe", arguments));
    EXITS(child, 0);
    EQUAL(users(id), 1);
    OKAY(shmctl(id, IPC_RMID, NULL));
}

int main(int count, char **arguments)
{
    (void)count;
    if (getenv("SEGMENT"))
        return strstr(file_text("/proc/self/maps"), "/SYSV") != NULL;
    /* A segment with a key takes its users home. */
    together(getenv("WITH_KEY") ? 0x484e0000 + getpid() : IPC_PRIVATE);
    places();
    executed(arguments);
    return ok("segments");
}
