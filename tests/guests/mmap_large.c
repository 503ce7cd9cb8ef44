/*
 * A mapped file that is larger than the memory of any node: its words are read by the program, its threads, its
 * child and system calls, also when it has no name any more. With an argument nobody writes it meanwhile.
 */
#include "guest.h"

#define BYTES ((1LL << 40) + 4096 + 24)
#define MARKS 200

static const char *shared;

static long long place(int mark) { return BYTES / MARKS * mark / 8 * 8; }

static long long word(const char *file, long long at) { return *(const volatile long long *)(file + at); }

static void *reads(void *first)
{
    for (int mark = (int)(long)first; mark < MARKS; mark += 4) {
        EQUAL(word(shared, place(mark)), place(mark) + 1);
        EQUAL(word(shared, place(mark) + 8), 0);
        pause_ms(2);
    }
    return NULL;
}

int main(int count, char **arguments)
{
    (void)arguments;
    int fd = (int)OKAY(open("large", O_CREAT | O_WRONLY, 0600));
    for (int mark = 0; mark < MARKS; mark++)
        EQUAL(pwrite(fd, &(long long){place(mark) + 1}, 8, place(mark)), 8);
    EQUAL(pwrite(fd, "the end.", 8, BYTES - 8), 8);
    OKAY(close(fd));

    fd = (int)OKAY(open("large", O_RDONLY));
    shared = (char *)OKAY(mmap(NULL, BYTES + 8192, PROT_READ, MAP_SHARED, fd, 0));
    CHECK(strstr(file_text("/proc/self/maps"), "/large\n") != NULL);
    FAILS(mprotect((void *)shared, 4096, PROT_READ | PROT_WRITE), EACCES);
    OKAY(rename("large", "renamed"));
    char *own = (char *)OKAY(mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_PRIVATE, fd, 0));
    OKAY(close(fd));
    own[1] = 1;
    own = (char *)OKAY(mremap(own, 4096, 1 << 20, MREMAP_MAYMOVE));

    pid_t child = CHILD(reads((void *)0));
    pthread_t thread;
    ZERO(pthread_create(&thread, NULL, reads, (void *)1));
    reads((void *)2);
    ZERO(pthread_join(thread, NULL));
    EXITS(child, 0);
    EQUAL(word(own, 0), 257);
    EQUAL(word(own, 1 << 19), 0);

    /* The kernel is the first to touch the last page. */
    int ends[2];
    char text[16];
    OKAY(pipe(ends));
    write_all(ends[1], shared + BYTES - 8, sizeof text);
    EQUAL(read_all(ends[0], text, sizeof text), sizeof text);
    SAME_TEXT(text, "the end.");
    FAILS(write(ends[1], shared + BYTES + 4096, 1), EFAULT);

    if (count == 1) {
        fd = (int)OKAY(open("renamed", O_WRONLY));
        EQUAL(pwrite(fd, "changed.", 8, BYTES - 8), 8);
        OKAY(close(fd));
        for (int again = 0; again < 20; again++, pause_ms(5))
            SAME_TEXT(shared + BYTES - 8, "changed.");
    }
    OKAY(unlink("renamed"));
    reads((void *)3);
    return ok("mmap_large");
}
