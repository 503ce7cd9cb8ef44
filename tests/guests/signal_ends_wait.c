/* A handler ends a wait that has begun, also if its signal arrives while the process moves: event loops rely on that. */
#include "guest.h"
#include <sys/epoll.h>
#include <sys/select.h>

enum { THREADS = 32 };
static int poller, never[2];
static _Atomic int waiting;

static void handler(int signal, siginfo_t *info, void *context) { (void)signal, (void)info, (void)context; }

static void *waits(void *number)
{
    struct sigevent own = {.sigev_notify = SIGEV_THREAD_ID, .sigev_signo = SIGUSR1, ._sigev_un._tid = gettid()};
    timer_t timer;
    OKAY(timer_create(CLOCK_MONOTONIC, &own, &timer));
    for (waiting++; waiting < THREADS;)
        pause_ms(5);
    /* The signals of all threads are spread over several moves. */
    OKAY(timer_settime(timer, 0, &(struct itimerspec){.it_value = {2, (long)number * 11000000}}, NULL));
    struct epoll_event event;
    switch ((long)number % 8) {
    case 0:
        FAILS(poll(NULL, 0, -1), EINTR);
        break;
    case 1:
        FAILS(read(never[0], &event, 1), EINTR);
        break;
    case 2:
        FAILS(select(0, NULL, NULL, NULL, &(struct timeval){20, 0}), EINTR);
        break;
    case 3:
        FAILS(ppoll(NULL, 0, &(struct timespec){20, 0}, NULL), EINTR);
        break;
    case 4:
        FAILS(epoll_pwait(poller, &event, 1, 20000, NULL), EINTR);
        break;
    case 5:
        FAILS(pause(), EINTR);
        break;
    default:
        FAILS(epoll_wait(poller, &event, 1, 20000), EINTR);
    }
    return NULL;
}

int main(void)
{
    handle(SIGUSR1, handler, 0);
    poller = (int)OKAY(epoll_create1(0));
    OKAY(pipe(never));
    pthread_t threads[THREADS];
    for (long i = 0; i < THREADS; i++)
        ZERO(pthread_create(&threads[i], NULL, waits, (void *)i));
    for (int i = 0; i < THREADS; i++)
        ZERO(pthread_join(threads[i], NULL));
    return ok("signal_ends_wait");
}
