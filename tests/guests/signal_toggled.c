/* Signals are ignored and heeded again in quick succession. The last disposition counts: for a signal of another
 * process, for a write to a broken pipe, and for the next program. */
#include "guest.h"

static const int signals[] = {SIGINT, SIGHUP, SIGPIPE, SIGUSR1, 64};
enum { SIGNALS = sizeof signals / sizeof *signals };
static volatile sig_atomic_t handled;

static void count(int number) { handled += number > 0; }

static int ignored_now(void)
{
    int ignored = 0;
    for (int i = 0; i < SIGNALS; i++) {
        struct sigaction action;
        OKAY(sigaction(signals[i], NULL, &action));
        ignored |= (action.sa_handler == SIG_IGN) << i;
    }
    return ignored;
}

static int toggle(int ignored, int times)
{
    while (times--) {
        int i = rand() % SIGNALS, ignores = rand() % 2;
        CHECK(signal(signals[i], ignores ? SIG_IGN : count) != SIG_ERR);
        ignored = (ignored & ~(1 << i)) | ignores << i;
    }
    return ignored;
}

int main(int words, char **word)
{
    if (words > 1)
        return ignored_now();
    int broken[2], ignored = 0;
    OKAY(pipe(broken));
    OKAY(close(broken[0]));
    for (int i = 0; i < SIGNALS; i++)
        signal(signals[i], count);
    for (int round = 0; round < 24; round++) {
        ignored = toggle(ignored, 7);
        if (round % 4 == 0)
            pause_ms(12);
        ignored = toggle(ignored, round % 5);
        int before = handled, i = round % SIGNALS;
        if (round % 3 == 0) {
            EXITS(CHILD(execl(word[0], word[0], "again", NULL); _exit(99)), ignored);
        } else if (round % 3 == 1) {
            FAILS(write(broken[1], "x", 1), EPIPE);
            EQUAL(handled - before, !(ignored & 4));
        } else {
            EXITS(CHILD(OKAY(kill(getppid(), signals[i]))), 0);
            EQUAL(handled - before, !(ignored >> i & 1));
        }
    }
    /* Without a fork in between. */
    pid_t child = CHILD(toggle(0, 9); execl(word[0], word[0], "again", NULL); _exit(99));
    EXITS(child, toggle(ignored, 9));
    return ok("signal_toggled");
}
