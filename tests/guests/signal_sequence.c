/*
 * Real-time signals arrive once each, in order, with their values and their sender, while the receiver executes programs
 * and fails to. It takes them by turns with a handler, sigtimedwait and a signalfd.
 */
#include "guest.h"
#include <sys/signalfd.h>

enum { PROGRAMS = 20, SIGNALS_MAX = 3000, PAUSE_US = 300, GO_ON = 20, SIGNALS };

static volatile sig_atomic_t received;
static pid_t sender;

static void count(int code, pid_t pid, int value)
{
    EQUAL(code, SI_QUEUE);
    EQUAL(pid, sender);
    EQUAL(value, received);
    received++;
}

static void on_signal(int signal, siginfo_t *info, void *context)
{
    (void)signal, (void)context;
    count(info->si_code, info->si_pid, info->si_int);
}

/* Sends at most until the other end of the pipe is closed. Returns the lowest bits of their number. */
static int send_all(pid_t receiver, int end)
{
    int sent = 0;
    for (struct pollfd closed = {.fd = end}; sent < SIGNALS_MAX && OKAY(poll(&closed, 1, 0)) == 0; usleep(PAUSE_US))
        OKAY(sigqueue(receiver, SIGRTMIN, (union sigval){.sival_int = sent++}));
    return sent % 64;
}

static void take_pending(const sigset_t *set)
{
    siginfo_t info;
    while (sigtimedwait(set, &info, &(struct timespec){0}) > 0)
        count(info.si_code, info.si_pid, info.si_int);
}

/* Only the second receiver has a signalfd. */
static void read_pending(void)
{
    struct signalfd_siginfo info;
    while (read(SIGNALS, &info, sizeof info) > 0)
        count(info.ssi_code, info.ssi_pid, info.ssi_int);
}

static int receive(const char *program, int programs, const sigset_t *set)
{
    struct sigaction action = {.sa_sigaction = on_signal, .sa_flags = SA_SIGINFO | SA_RESTART};
    OKAY(sigaction(SIGRTMIN, &action, NULL));
    OKAY(sigprocmask(programs % 2 ? SIG_UNBLOCK : SIG_BLOCK, set, NULL));
    for (int i = 0; i < 5; i++)
        FAILS(execl("./junk", "junk", NULL), ENOEXEC);
    OKAY(sigprocmask(SIG_BLOCK, set, NULL));
    if (programs % 3 == 0)
        read_pending();
    take_pending(set);
    if (programs < PROGRAMS) {
        char state[64];
        snprintf(state, sizeof state, "%d %d %d", programs + 1, sender, received);
        OKAY(execl(program, program, state, NULL));
    }
    OKAY(close(GO_ON));
    int status = wait_for(sender);
    take_pending(set);
    CHECK(WIFEXITED(status));
    EQUAL(WEXITSTATUS(status), received % 64);
    return 0;
}

static void start_sender(void)
{
    int ends[2];
    pid_t receiver = getpid();
    OKAY(pipe2(ends, O_CLOEXEC));
    sender = CHILD({ close(ends[1]), _exit(send_all(receiver, ends[0])); });
    OKAY(dup2(ends[1], GO_ON));
}

int main(int words, char **word)
{
    sigset_t set;
    sigemptyset(&set), sigaddset(&set, SIGRTMIN);
    if (words > 1) {
        int programs;
        sigset_t inherited;
        EQUAL(sscanf(word[1], "%d %d %d", &programs, &sender, &received), 3);
        OKAY(sigprocmask(SIG_BLOCK, NULL, &inherited));
        CHECK(sigismember(&inherited, SIGRTMIN) && !sigismember(&inherited, SIGUSR1));
        return receive(word[0], programs, &set);
    }
    OKAY(close(OKAY(creat("junk", 0700))));
    OKAY(sigprocmask(SIG_BLOCK, &set, NULL));
    for (int has_signalfd = 0; has_signalfd < 2; has_signalfd++) {
        pid_t receiver = CHILD({
            if (has_signalfd)
                OKAY(dup2(OKAY(signalfd(-1, &set, SFD_NONBLOCK | SFD_CLOEXEC)), SIGNALS));
            start_sender();
            receive(word[0], 0, &set);
        });
        EXITS(receiver, 0);
    }
    OKAY(unlink("junk"));
    return ok("signal_sequence");
}
