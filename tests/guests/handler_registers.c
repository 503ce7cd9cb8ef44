/* A handler that has interrupted a wait computes for long with the number of that call in rax, and arguments in the
 * other registers: nobody takes it for one that is about to make the call. */
#include "guest.h"
#include <poll.h>
#include <sys/time.h>

static volatile long rounds, wrong;

static void handler(int signal, siginfo_t *info, void *context)
{
    (void)signal, (void)info, (void)context;
    long left = 200 * 1000 * 1000, number = SYS_poll, first = 0x1111, second = 0x2222, third = 300000;
    __asm__ volatile("1: dec %0; jnz 1b" : "+r"(left), "+a"(number), "+D"(first), "+S"(second), "+d"(third));
    wrong |= number ^ SYS_poll;
    wrong |= first ^ 0x1111;
    wrong |= second ^ 0x2222;
    wrong |= third ^ 300000;
    rounds++;
}

int main(void)
{
    handle(SIGALRM, handler, 0);
    for (int i = 0, early = 0; i < 5; i++) {
        /* Longer than a move takes, which may come between this call and the next. A recovery may take longer. */
        struct itimerval soon = {.it_value = {0, 300000}};
        OKAY(setitimer(ITIMER_REAL, &soon, NULL));
        int result = poll(NULL, 0, 60000);
        CHECK(result == -1 ? errno == EINTR : getenv("HOSTS_DIE") && ++early == 1);
        EQUAL(rounds, i + 1);
        EQUAL(wrong, 0);
        /* The next wait is another one. */
        struct timespec from, to;
        clock_gettime(CLOCK_MONOTONIC, &from);
        EQUAL(OKAY(poll(NULL, 0, 100)), 0);
        clock_gettime(CLOCK_MONOTONIC, &to);
        long ms = (to.tv_sec - from.tv_sec) * 1000 + (to.tv_nsec - from.tv_nsec) / 1000000;
        CHECK(ms >= 99 && ms < 30000);
    }
    return ok("handler_registers");
}
