/* Flags of personality(2) that act on mappings, wherever the process is asked to run. */
#include "guest.h"
#include <pthread.h>
#include <sys/personality.h>

/* Maps a page of code without asking for the right to execute it, and calls it. */
static void calls_data(void)
{
    unsigned char *page = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(page != MAP_FAILED);
    page[0] = 0xc3; /* ret */
    ((void (*)(void))page)();
    OKAY(munmap(page, 4096));
}

/* The flag is one thread's. The pause lets a move be tried. */
static void *read_implies_exec(void *unused)
{
    OKAY(personality(READ_IMPLIES_EXEC));
    calls_data();
    pause_ms(1200);
    calls_data();
    EXITS(CHILD({ calls_data(); }), 0);
    EQUAL(personality(0), READ_IMPLIES_EXEC);
    return unused;
}

/* The address of a new mapping in a program that is started with these flags. */
static unsigned long first_address(int flags)
{
    int ends[2];
    OKAY(pipe(ends));
    pid_t child = CHILD({
        OKAY(dup2(ends[1], 1));
        OKAY(personality(flags));
        OKAY(execl("/proc/self/exe", "personalities", "address", NULL));
    });
    EXITS(child, 0);
    unsigned long address = 0;
    EQUAL(read(ends[0], &address, sizeof address), sizeof address);
    return address;
}

int main(int count, char **arguments)
{
    (void)arguments;
    if (count > 1) {
        pause_ms(100);
        void *address = mmap(NULL, 1 << 24, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        return write(1, &address, sizeof address) != sizeof address;
    }
    printf("%lx in every run\n", first_address(ADDR_NO_RANDOMIZE));
    /* The old layout grows upwards, from a third of the address space. */
    CHECK(first_address(ADDR_COMPAT_LAYOUT) < 1ul << 46);
    pthread_t thread;
    EQUAL(pthread_create(&thread, NULL, read_implies_exec, NULL), 0);
    EQUAL(pthread_join(thread, NULL), 0);
    return ok("personalities");
}
