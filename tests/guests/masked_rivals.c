/* Threads begin masked waits at the same moment while one signal is pending: one of them receives it, and the
 * waits of the others end by their time. */
#include "guest.h"
#include <sys/epoll.h>

enum { THREADS = 4, ROUNDS = 30 };
static pthread_barrier_t barrier;
static _Atomic int handled, interrupted;
static int poller;

static void handler(int signal, siginfo_t *info, void *context)
{
    (void)signal, (void)info, (void)context;
    handled++;
}

static void *waits(void *by_epoll)
{
    sigset_t none;
    sigemptyset(&none);
    for (int round = 0; round < ROUNDS; round++) {
        pthread_barrier_wait(&barrier);
        struct epoll_event event;
        int result = by_epoll ? epoll_pwait(poller, &event, 1, 5, &none)
                              : ppoll(NULL, 0, &(struct timespec){0, 5000000}, &none);
        CHECK(result == 0 || errno == EINTR);
        interrupted += result != 0;
        pthread_barrier_wait(&barrier);
    }
    return NULL;
}

int main(void)
{
    sigset_t one;
    sigemptyset(&one);
    sigaddset(&one, SIGUSR1);
    OKAY(sigprocmask(SIG_BLOCK, &one, NULL));
    handle(SIGUSR1, handler, 0);
    poller = (int)OKAY(epoll_create1(0));
    ZERO(pthread_barrier_init(&barrier, NULL, THREADS + 1));
    pthread_t threads[THREADS];
    for (long i = 0; i < THREADS; i++)
        ZERO(pthread_create(&threads[i], NULL, waits, (void *)(i % 2)));
    for (int round = 1; round <= ROUNDS; round++) {
        OKAY(kill(getpid(), SIGUSR1));
        pthread_barrier_wait(&barrier);
        pthread_barrier_wait(&barrier);
        EQUAL(handled, round);
        CHECK(interrupted >= round);
    }
    for (int i = 0; i < THREADS; i++)
        ZERO(pthread_join(threads[i], NULL));
    return ok("masked_rivals");
}
