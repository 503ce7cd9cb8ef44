/* Timers and message queues wait until a time of the clock that the program reads, whatever home's shows. */
#include "guest.h"
#include <mqueue.h>
#include <sys/timerfd.h>

static long long now_ms(clockid_t clock)
{
    struct timespec now;
    OKAY(clock_gettime(clock, &now));
    return now.tv_sec * 1000LL + now.tv_nsec / 1000000;
}

static long long deadline_ms;

static struct itimerspec *soon(clockid_t clock)
{
    static struct itimerspec timer;
    deadline_ms = now_ms(clock) + 100;
    timer.it_value = (struct timespec){deadline_ms / 1000, deadline_ms % 1000 * 1000000};
    return &timer;
}

int main(void)
{
    sigset_t one;
    sigemptyset(&one);
    sigaddset(&one, SIGUSR1);
    OKAY(sigprocmask(SIG_BLOCK, &one, NULL));
    /* Ends a program whose deadlines are late by the difference between two machines. */
    alarm(50);
    for (clockid_t clock = CLOCK_REALTIME; clock <= CLOCK_MONOTONIC; clock++) {
        int fd = (int)OKAY(timerfd_create(clock, 0));
        OKAY(timerfd_settime(fd, TFD_TIMER_ABSTIME, soon(clock), NULL));
        uint64_t expired;
        EQUAL(read(fd, &expired, 8), 8);
        CHECK(now_ms(clock) >= deadline_ms - 20);

        timer_t timer;
        OKAY(timer_create(clock, &(struct sigevent){.sigev_notify = SIGEV_SIGNAL, .sigev_signo = SIGUSR1}, &timer));
        OKAY(timer_settime(timer, TIMER_ABSTIME, soon(clock), NULL));
        EQUAL(sigwaitinfo(&one, NULL), SIGUSR1);
        CHECK(now_ms(clock) >= deadline_ms - 20);
    }
    char name[64], message[8];
    snprintf(name, sizeof name, "/homenode-deadlines-%d", getpid());
    struct mq_attr small = {.mq_maxmsg = 1, .mq_msgsize = sizeof message};
    mqd_t queue = (mqd_t)OKAY(mq_open(name, O_CREAT | O_RDWR, 0600, &small));
    OKAY(mq_unlink(name));
    FAILS(mq_timedreceive(queue, message, sizeof message, NULL, &soon(CLOCK_REALTIME)->it_value), ETIMEDOUT);
    CHECK(now_ms(CLOCK_REALTIME) >= deadline_ms - 20);
    OKAY(mq_send(queue, "first", 5, 0));
    FAILS(mq_timedsend(queue, "second", 6, 0, &soon(CLOCK_REALTIME)->it_value), ETIMEDOUT);
    CHECK(now_ms(CLOCK_REALTIME) >= deadline_ms - 20);
    return ok("clocks_deadlines");
}
