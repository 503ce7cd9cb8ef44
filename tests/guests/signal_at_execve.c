/* A signal that comes at any moment of an execve ends the process. With its limit of file size the program may have to run at home. */
#include "guest.h"
#include <sys/resource.h>

int main(int count, char **words)
{
    int ends[2];
    if (count > 1)
        return sleep(20);
    OKAY(pipe(ends));
    for (int delay_us = 0; delay_us < 2000; delay_us += 40) {
        pid_t child = CHILD({
            OKAY(setrlimit(RLIMIT_FSIZE, &(struct rlimit){4096, 4096}));
            tell(ends[1]);
            OKAY(execl(words[0], words[0], "waits", NULL));
        });
        await(ends[0]);
        usleep(delay_us);
        OKAY(kill(child, SIGTERM));
        DIES(child, SIGTERM);
    }
    return ok("signal_at_execve");
}
