/* A guest whose monotonic clock is far ahead of home's comes home for a call. Its clock must not go back, and each wait
 * would take as long as that lead if its deadline were not shifted. */
#include "guest.h"
#include <linux/futex.h>
#include <pthread.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>

static const long SECOND = 1000 * 1000 * 1000;
static _Thread_local long last;

/* Reads the clock through the vDSO, and by the call. */
static long now(void)
{
    for (int is_call = 0; is_call < 2; is_call++) {
        struct timespec time;
        OKAY(is_call ? syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &time) : clock_gettime(CLOCK_MONOTONIC, &time));
        CHECK(time.tv_sec * SECOND + time.tv_nsec >= last);
        last = time.tv_sec * SECOND + time.tv_nsec;
    }
    return last;
}

static struct timespec after(long ms)
{
    long end = now() + ms * 1000 * 1000;
    return (struct timespec){end / SECOND, end % SECOND};
}

static void has_passed(struct timespec end)
{
    CHECK(now() >= end.tv_sec * SECOND + end.tv_nsec);
}

static void *sleep_until(void *ms)
{
    struct timespec end = after((long)ms);
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, NULL) == EINTR)
        ;
    has_passed(end);
    return NULL;
}

static void *sleep_for(void *ms)
{
    struct timespec end = after((long)ms);
    pause_ms((long)ms);
    has_passed(end);
    return NULL;
}

static void wait_for_timers(clockid_t clock)
{
    struct itimerspec set = {0};
    OKAY(clock_gettime(clock, &set.it_value));
    set.it_value.tv_sec++;
    int fd = (int)OKAY(timerfd_create(clock, 0));
    OKAY(timerfd_settime(fd, TFD_TIMER_ABSTIME, &set, NULL));
    timer_t timer;
    OKAY(timer_create(clock, &(struct sigevent){.sigev_notify = SIGEV_NONE}, &timer));
    OKAY(timer_settime(timer, TIMER_ABSTIME, &set, NULL));
    OKAY(read(fd, (long[1]){0}, sizeof(long)));
    struct timespec time;
    OKAY(clock_gettime(clock, &time));
    CHECK(time.tv_sec >= set.it_value.tv_sec);
    OKAY(timer_gettime(timer, &set));
    EQUAL(set.it_value.tv_sec, 0);
}

static void on_alarm(int signal)
{
    (void)signal;
}

int main(void)
{
    /* Timers are at home, also while it is a guest. */
    wait_for_timers(CLOCK_MONOTONIC);
    wait_for_timers(CLOCK_BOOTTIME);
    pthread_t threads[3];
    EQUAL(pthread_create(&threads[0], NULL, sleep_until, (void *)1500), 0);
    EQUAL(pthread_create(&threads[1], NULL, sleep_for, (void *)1500), 0);
    sleep_until((void *)100);
    /* It works only at home. */
    syscall(SYS_modify_ldt, 0, NULL, 0);
    EQUAL(pthread_create(&threads[2], NULL, sleep_until, (void *)10), 0);
    EXITS(CHILD(sleep_until((void *)10)), 0);
    struct timespec end = after(10);
    FAILS(syscall(SYS_futex, (int[1]){0}, FUTEX_WAIT_BITSET_PRIVATE, 0, &end, NULL, -1), ETIMEDOUT);
    has_passed(end);
    wait_for_timers(CLOCK_MONOTONIC);
    wait_for_timers(CLOCK_BOOTTIME);
    for (int i = 0; i < 3; i++)
        EQUAL(pthread_join(threads[i], NULL), 0);
    /* Signals come in the middle of reading the clock, and of a wait. */
    signal(SIGALRM, on_alarm);
    ualarm(2000, 2000);
    for (long until = now() + SECOND / 2; now() < until;)
        ;
    sleep_until((void *)50);
    return ok("clock_lead");
}
