/* process_vm_readv of a child works until the child forbids it. */
#include "guest.h"
#include <sys/prctl.h>

static long word = 4711;

static long peek(pid_t child)
{
    long found = 0;
    struct iovec own = {&found, sizeof found}, other = {&word, sizeof word};
    return process_vm_readv(child, &own, 1, &other, 1, 0) < 0 ? -1 : found;
}

int main(void)
{
    if (getuid() == 0)
        OKAY(setuid(65534));
    OKAY(prctl(PR_SET_DUMPABLE, 1));
    /* The two take turns without a call of the parent in between. */
    volatile int *turn = (int *)OKAY(mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0));
    pid_t child = CHILD({
        while (*turn != 1)
            pause_ms(1);
        OKAY(prctl(PR_SET_DUMPABLE, 0));
        *turn = 2;
        pause();
    });
    for (int i = 0; i < 3; i++)
        EQUAL(peek(child), word);
    for (*turn = 1; *turn != 2;)
        pause_ms(1);
    FAILS(peek(child), EPERM);
    OKAY(kill(child, SIGKILL));
    DIES(child, SIGKILL);
    return ok("other_memory_rights");
}
