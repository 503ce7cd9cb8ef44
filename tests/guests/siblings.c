/*
 * Two pools in turn over 16 MiB of their parent, which changes between the forks. Each worker changes some pages in its own
 * way, and later finds all as it has left them, in memory that behaves as private memory does.
 *
 * With an argument, pool N lists its workers in the file `N.pool`, and waits for the file `N.go`. With `shared` they also
 * have a page of shared memory. While there is a file `hold`, no fourth worker is forked.
 */
#include "guest.h"
#include <sys/mman.h>

enum { PAGE = 4096, WORDS = PAGE / 8, PAGES = 4096, ROOM = 64, WORKERS = 8 };

static unsigned long (*pages)[WORDS];
/* What each page was filled from; 0: zeros. */
static unsigned long seeds[ROOM + PAGES + ROOM];
/* In a mapping of the program's file. */
static unsigned long initialised[64][WORDS] = {{1}};

static void generate(unsigned long *page, unsigned long seed)
{
    for (int n = 0; n < WORDS; n++)
        page[n] = seed = (seed ^ seed >> 29) * 0xbf58476d1ce4e5b9;
}

static void verify(const unsigned long *page, unsigned long seed)
{
    unsigned long right[WORDS];
    generate(right, seed);
    CHECK(memcmp(page, right, PAGE) == 0);
}

static void fill(int from, int count, unsigned long version)
{
    for (int n = from; n < from + count; n++)
        generate(pages[n], seeds[n] = version << 32 | n);
}

static void drop(int n)
{
    OKAY(madvise(pages[n], PAGE, MADV_DONTNEED));
    seeds[n] = 0;
}

static void work(int own, int first, int ready, int go)
{
    int end = ROOM + PAGES;
    fill(1000 + 3 * own, 5, 100 + own);
    drop(2000 + own);
    generate(initialised[own], 100);
    OKAY(munmap(pages[end], ROOM * PAGE));
    OKAY(mremap(pages[first], (end - first) * PAGE, (end + own - first) * PAGE, 0));
    fill(end, own, 200 + own);
    end += own;
    tell(ready);
    EQUAL(read(go, &(char){0}, 1), 0);

    fill(3000, 10, 300 + own);
    drop(4000);
    size_t bytes = (end - first) * PAGE;
    pages = (void *)(OKAY(mremap(pages[first], bytes, 3 * bytes, MREMAP_MAYMOVE)) - first * PAGE);
    for (int n = first; n < end + 2; n++)
        verify(pages[n], seeds[n]);
    for (int n = 0; n < 64; n++)
        verify(initialised[n], n == own ? 100 : n);
}

int main(int count, char **arguments)
{
    int first = ROOM, both = PROT_READ | PROT_WRITE;
    if (count > 1 && strcmp(arguments[1], "shared") == 0)
        OKAY(mmap(NULL, PAGE, both, MAP_SHARED | MAP_ANONYMOUS, -1, 0));
    pages = (void *)OKAY(mmap(NULL, (PAGES + 2 * ROOM) * PAGE, both, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0));
    fill(first, PAGES, 1);
    OKAY(mprotect(pages, ROOM * PAGE, PROT_NONE));
    for (int n = 0; n < 64; n++)
        generate(initialised[n], n);
    for (int pool = 1; pool <= 2; pool++) {
        int ready[2], go[2];
        pid_t workers[WORKERS];
        OKAY(pipe(go));
        fill(3500, PAGES / 8, 10 + pool);
        for (int n = 0; n < WORKERS; n++) {
            /* The mapping grows downwards, as when another one is made beside it. */
            OKAY(mprotect(pages[--first], PAGE, both));
            fill(first, 2, 20 + n);
            OKAY(pipe(ready));
            workers[n] = CHILD(close(go[1]); work(n, first, ready[1], go[0]));
            OKAY(close(ready[1]));
            EQUAL(read(ready[0], &(char){0}, 1), 1);
            while (count > 1 && n == 2 && access("hold", F_OK) == 0) {
                OKAY(close(OKAY(creat("held", 0600))));
                usleep(20000);
            }
        }
        if (count > 1) {
            FILE *list = fopen("list", "w");
            for (int n = 0; n < WORKERS; n++)
                fprintf(list, "%d\n", workers[n]);
            OKAY(fclose(list));
            OKAY(rename("list", pool == 1 ? "1.pool" : "2.pool"));
            while (access(pool == 1 ? "1.go" : "2.go", F_OK) != 0)
                usleep(20000);
        }
        OKAY(close(go[1]));
        for (int n = 0; n < WORKERS; n++)
            EXITS(workers[n], 0);
    }
    return ok("siblings");
}
