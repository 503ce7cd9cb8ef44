/* Signals of every kind reach a process whose main thread has ended. */
#include "guest.h"
#include <sys/signalfd.h>

static int ready[2];
static volatile sig_atomic_t came[65], value;
static pthread_t leader;
static void (*work)(void);

static void note(int signal, siginfo_t *info, void *context)
{
    (void)context;
    if (signal == SIGRTMIN)
        value += info->si_value.sival_int;
    came[signal]++;
}

static void await_signals(int signal, int count)
{
    while (came[signal] < count)
        pause_ms(1);
}

static void *after_leader(void *nothing)
{
    ZERO(pthread_join(leader, NULL));
    work();
    _exit(0);
    return nothing;
}

/* A child that has handlers, loses its main thread, and then does `what`. */
static pid_t leaderless(void (*what)(void))
{
    return CHILD({
        const int handled[] = {SIGUSR1, SIGALRM, SIGCHLD, SIGRTMIN};
        pthread_t other;
        for (size_t i = 0; i < sizeof handled / sizeof *handled; i++)
            handle(handled[i], note, 0);
        leader = pthread_self(), work = what;
        ZERO(pthread_create(&other, NULL, after_leader, NULL));
        pthread_exit(NULL);
    });
}

static void from_itself(void)
{
    timer_t timer;
    OKAY(kill(getpid(), SIGUSR1));
    await_signals(SIGUSR1, 1);
    OKAY(sigqueue(getpid(), SIGRTMIN, (union sigval){.sival_int = 7}));
    await_signals(SIGRTMIN, 1);
    EQUAL(value, 7);
    OKAY(setitimer(ITIMER_REAL, &(struct itimerval){.it_value.tv_usec = 1000}, NULL));
    await_signals(SIGALRM, 1);
    OKAY(timer_create(CLOCK_MONOTONIC, NULL, &timer));
    OKAY(timer_settime(timer, 0, &(struct itimerspec){.it_value.tv_nsec = 1000000}, NULL));
    await_signals(SIGALRM, 2);
    EXITS(CHILD(), 0);
    await_signals(SIGCHLD, 1);
}

static void from_parent(void)
{
    int never[2];
    char byte;
    OKAY(pipe(never));
    tell(ready[1]);
    /* The parent repeats this signal until it has ended the call. */
    FAILS(read(never[0], &byte, 1), EINTR);
    tell(ready[1]);
    await_signals(SIGRTMIN, 3);
    EQUAL(value, 1 + 2 + 3);
    EQUAL(came[SIGALRM], 0);
}

static void taken(void)
{
    struct signalfd_siginfo info;
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGUSR2);
    ZERO(pthread_sigmask(SIG_BLOCK, &set, NULL));
    tell(ready[1]);
    EQUAL(sigwaitinfo(&set, NULL), SIGUSR2);
    int fd = OKAY(signalfd(-1, &set, 0));
    tell(ready[1]);
    EQUAL(read(fd, &info, sizeof info), sizeof info);
    EQUAL(info.ssi_pid, getppid());
}

static void idle(void)
{
    for (;;)
        tell(ready[1]), pause();
}

int main(void)
{
    int status;
    OKAY(pipe(ready));
    EXITS(leaderless(from_itself), 0);

    pid_t child = leaderless(from_parent);
    await(ready[0]);
    /* One for the thread that has ended reaches nobody. */
    OKAY(syscall(SYS_tgkill, child, child, SIGALRM));
    do
        OKAY(kill(child, SIGUSR1));
    while (OKAY(poll(&(struct pollfd){ready[0], POLLIN, 0}, 1, 10)) == 0);
    await(ready[0]);
    for (int i = 1; i <= 3; i++)
        OKAY(sigqueue(child, SIGRTMIN, (union sigval){.sival_int = i}));
    EXITS(child, 0);

    child = leaderless(taken);
    for (int i = 0; i < 2; i++)
        await(ready[0]), OKAY(kill(child, SIGUSR2));
    EXITS(child, 0);

    const int fatal[] = {SIGTERM, SIGUSR2, SIGKILL}, stopping[] = {SIGSTOP, SIGTSTP, SIGTTIN};
    for (int i = 0; i < 3; i++) {
        child = leaderless(idle);
        /* A group that is not orphaned can be stopped by any of them. */
        OKAY(setpgid(child, child));
        await(ready[0]);
        OKAY(kill(child, stopping[i]));
        EQUAL(waitpid(child, &status, WUNTRACED), child);
        EQUAL(WSTOPSIG(status), stopping[i]);
        OKAY(kill(child, SIGCONT));
        EQUAL(waitpid(child, &status, WCONTINUED), child);
        CHECK(WIFCONTINUED(status));
        OKAY(kill(child, fatal[i]));
        DIES(child, fatal[i]);
    }
    return ok("signal_leaderless");
}
