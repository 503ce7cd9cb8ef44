/*
 * A signal ends a wait that its process was moved in, although no further move follows.
 * tests/tests/moved_wait.rs moves the process in each wait, and then sends SIGUSR2.
 */
#include "guest.h"
#include <linux/futex.h>
#include <sys/epoll.h>
#include <sys/select.h>

static volatile int signals;

static void count(int signal, siginfo_t *info, void *context)
{
    (void)signal, (void)context;
    CHECK(info->si_code == SI_USER && info->si_pid != getpid());
    signals++;
}

/* Prints how many waits have come before, and makes the call. */
#define ENDS(number, ...) \
    do { \
        signals = 0; \
        dprintf(1, "wait %d\n", waits++); \
        FAILS(syscall(number, __VA_ARGS__), EINTR); \
        EQUAL(signals, 1); \
    } while (0)

static int waits, ends[2], poller;

static void with_masks(struct timespec *limit)
{
    uint64_t none = 0;
    struct pollfd readable = {.fd = ends[0], .events = POLLIN};
    struct epoll_event event;
    struct { uint64_t *mask; size_t bytes; } mask = {&none, sizeof none};
    ENDS(SYS_ppoll, &readable, 1, limit, &none, sizeof none);
    ENDS(SYS_pselect6, 0, NULL, NULL, NULL, limit, &mask);
    ENDS(SYS_epoll_pwait, poller, &event, 1, limit ? 600000 : -1, &none, sizeof none);
    ENDS(SYS_rt_sigsuspend, &none, sizeof none);
}

int main(void)
{
    handle(SIGUSR2, count, 0);
    OKAY(pipe(ends));
    poller = (int)OKAY(epoll_create1(0));
    struct timespec limit = {.tv_sec = 600};
    int word = 0;
    ENDS(SYS_read, ends[0], &word, 1);
    ENDS(SYS_nanosleep, &limit, NULL);
    ENDS(SYS_futex, &word, FUTEX_WAIT_PRIVATE, 0, &limit);
    with_masks(&limit);
    /* Now only the mask of the call lets it through. */
    sigset_t blocked;
    sigemptyset(&blocked);
    sigaddset(&blocked, SIGUSR2);
    OKAY(sigprocmask(SIG_BLOCK, &blocked, NULL));
    with_masks(NULL);
    return ok("moved_wait");
}
