/* Signals that a process has sent to itself stay pending over an execve, each with its details. */
#include "guest.h"

enum { RAISED = 3 };

static sigset_t all;

static void expect(int signal, int code)
{
    siginfo_t info;
    /* The C library's sigtimedwait hides SI_TKILL. */
    EQUAL(syscall(SYS_rt_sigtimedwait, &all, &info, &(struct timespec){0}, 8), signal);
    EQUAL(info.si_code, code);
    EQUAL(info.si_pid, getpid());
}

int main(int count, char **words)
{
    sigemptyset(&all), sigaddset(&all, SIGRTMIN), sigaddset(&all, SIGRTMIN + 1), sigaddset(&all, SIGUSR1);
    if (count == 1) {
        OKAY(sigprocmask(SIG_BLOCK, &all, NULL));
        for (int i = 0; i < RAISED; i++)
            OKAY(raise(SIGRTMIN));
        OKAY(execl(words[0], words[0], "raised", NULL));
    } else if (strcmp(words[1], "raised") == 0) {
        for (int i = 0; i < RAISED; i++)
            expect(SIGRTMIN, SI_TKILL);
        OKAY(kill(getpid(), SIGUSR1));
        OKAY(kill(getpid(), SIGRTMIN + 1));
        OKAY(sigqueue(getpid(), SIGRTMIN + 1, (union sigval){0}));
        OKAY(execl(words[0], words[0], "killed", NULL));
    }
    expect(SIGUSR1, SI_USER);
    expect(SIGRTMIN + 1, SI_USER);
    expect(SIGRTMIN + 1, SI_QUEUE);
    FAILS(sigtimedwait(&all, NULL, &(struct timespec){0}), EAGAIN);
    return ok("signal_pending");
}
