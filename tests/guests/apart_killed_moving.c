/* The test moves the owner of a robust lock, and kills it meanwhile. Arguments: the kind of memory, and the owner's
 * thread. */
#include "apart.h"

static pthread_mutex_t *mutex;
static int locked[2];

static void *own(void *unused)
{
    ZERO(pthread_mutex_lock(mutex));
    tell(locked[1]);
    for (;;)
        pause();
    return unused;
}

int main(int count, char **arguments)
{
    CHECK(count == 3);
    int fd = -1;
    if (!strcmp(arguments[1], "file")) {
        fd = (int)OKAY(open("lock", O_RDWR | O_CREAT, 0600));
        OKAY(ftruncate(fd, PAGE));
    }
    mutex = shared(PAGE, fd);
    pthread_mutexattr_t kind;
    pthread_mutexattr_init(&kind);
    pthread_mutexattr_setpshared(&kind, PTHREAD_PROCESS_SHARED);
    pthread_mutexattr_setrobust(&kind, PTHREAD_MUTEX_ROBUST);
    ZERO(pthread_mutex_init(mutex, &kind));
    OKAY(pipe(locked));
    pid_t owner = CHILD({
        pthread_t thread;
        if (!strcmp(arguments[2], "main"))
            own(NULL);
        ZERO(pthread_create(&thread, NULL, own, NULL));
        pthread_join(thread, NULL);
    });
    await(locked[0]);
    FILE *file = fopen("owner", "w");
    fprintf(file, "%d", owner);
    ZERO(fclose(file));
    OKAY(write(1, "ready\n", 6));
    EQUAL(pthread_mutex_lock(mutex), EOWNERDEAD);
    EQUAL(OKAY(waitpid(owner, NULL, 0)), owner);
    return ok("apart_killed_moving");
}
