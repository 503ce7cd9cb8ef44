/* A robust lock with priority inheritance is taken right after its owner on another node has been killed. */
#include "apart.h"

int main(void)
{
    pthread_mutex_t *mutex = shared(PAGE, -1);
    pthread_mutexattr_t kind;
    pthread_mutexattr_init(&kind);
    pthread_mutexattr_setpshared(&kind, PTHREAD_PROCESS_SHARED);
    pthread_mutexattr_setrobust(&kind, PTHREAD_MUTEX_ROBUST);
    pthread_mutexattr_setprotocol(&kind, PTHREAD_PRIO_INHERIT);
    ZERO(pthread_mutex_init(mutex, &kind));
    int locked[2];
    OKAY(pipe(locked));
    pid_t owner = CHILD_ON(3, ZERO(pthread_mutex_lock(mutex)); tell(locked[1]); pause());
    await(locked[0]);
    EQUAL(pthread_mutex_trylock(mutex), EBUSY);
    OKAY(write(1, "ready\n", 6));
    while (access("kill", F_OK))
        pause_ms(5);
    OKAY(kill(owner, SIGKILL));
    EQUAL(OKAY(waitpid(owner, NULL, 0)), owner);
    EQUAL(pthread_mutex_lock(mutex), EOWNERDEAD);
    return ok("apart_killed_owner");
}
