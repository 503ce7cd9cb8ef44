/* Calls that a tracer completes have their whole effect, although their process is stopped and continued all the time. */
#include "guest.h"
#include <sys/shm.h>

enum { ROUNDS = 150 };

static void work(int segment)
{
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGRTMIN);
    OKAY(sigprocmask(SIG_BLOCK, &set, NULL));
    for (int round = 0; round < ROUNDS; round++) {
        int *count = shmat(segment, NULL, 0);
        CHECK(count != (void *)-1);
        EQUAL((*count)++, round);
        OKAY(shmdt(count));
        siginfo_t info;
        OKAY(sigqueue(getpid(), SIGRTMIN, (union sigval){.sival_int = round}));
        EQUAL(OKAY(sigwaitinfo(&set, &info)), SIGRTMIN);
        CHECK(info.si_code == SI_QUEUE && info.si_pid == getpid() && info.si_value.sival_int == round);
    }
}

int main(void)
{
    int segment = (int)OKAY(shmget(IPC_PRIVATE, 4096, 0600)), status;
    pid_t child = CHILD(work(segment));
    for (int stops = 0;; stops++) {
        OKAY(kill(child, SIGSTOP));
        EQUAL(OKAY(waitpid(child, &status, WUNTRACED)), child);
        if (!WIFSTOPPED(status))
            break;
        OKAY(kill(child, SIGCONT));
        pause_ms(1 + stops % 3);
    }
    OKAY(shmctl(segment, IPC_RMID, NULL));
    EQUAL(status, 0);
    return ok("stopped_often");
}
