/* A thread that blocks all signals executes CPUID when the file `ask` exists. Another has a handled fault at `fault`.
 * */
#include "guest.h"
#include <cpuid.h>
#include <stdatomic.h>

static char *page;
static atomic_int is_asking;

static void allow(int signal)
{
    (void)signal;
    mprotect(page, 4096, PROT_READ | PROT_WRITE);
}

static void *ask(void *unused)
{
    sigset_t all;
    sigfillset(&all);
    pthread_sigmask(SIG_BLOCK, &all, NULL);
    is_asking = 1;
    while (access("ask", F_OK))
        pause_ms(1);
    unsigned a, b, c, d;
    __cpuid(1, a, b, c, d);
    return unused;
}

static void *fault(void *unused)
{
    while (!is_asking)
        pause_ms(1);
    OKAY(write(1, "ready\n", 6));
    while (access("fault", F_OK))
        pause_ms(1);
    *(volatile char *)page = 1;
    return unused;
}

int main(void)
{
    page = mmap(NULL, 4096, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    signal(SIGSEGV, allow);
    pthread_t threads[2];
    ZERO(pthread_create(&threads[0], NULL, ask, NULL));
    ZERO(pthread_create(&threads[1], NULL, fault, NULL));
    for (int at = 0; at < 2; at++)
        ZERO(pthread_join(threads[at], NULL));
    return ok("cpuid_beside_fault");
}
