/* Processes that share files: a semaphore by its name, counters in a mapping, calls beside the mapping, files without a
 * name, and a program that was written through a mapping. */
#include "guest.h"
#include <semaphore.h>

#define PAGE 4096L

enum { WORKERS = 3, TURNS = 400 };

struct page {
    long atomic, guarded, called;
};

static struct page *map(int fd, size_t bytes)
{
    struct page *page = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    CHECK(page != MAP_FAILED);
    return page;
}

/* Each opens semaphore and file by their names. */
static void work(const char *name)
{
    sem_t *guard = sem_open(name, 0);
    CHECK(guard != SEM_FAILED);
    int fd = (int)OKAY(open("counters", O_RDWR));
    struct page *page = map(fd, PAGE);
    for (int turn = 0; turn < TURNS; turn++) {
        __atomic_add_fetch(&page->atomic, 1, __ATOMIC_SEQ_CST);
        OKAY(sem_wait(guard));
        page->guarded++;
        if (turn % 20 == 0) {
            long called;
            EQUAL(OKAY(pread(fd, &called, sizeof called, offsetof(struct page, called))), sizeof called);
            EQUAL(called, page->called);
            called++;
            EQUAL(OKAY(pwrite(fd, &called, sizeof called, offsetof(struct page, called))), sizeof called);
            EQUAL(called, page->called);
        }
        OKAY(sem_post(guard));
    }
}

static void together(void)
{
    char name[64];
    /* As Python names them: a guest may write such a semaphore. */
    snprintf(name, sizeof name, "/mp-homenode-files-%d", getpid());
    sem_t *guard = sem_open(name, O_CREAT | O_EXCL, 0600, 1);
    CHECK(guard != SEM_FAILED);
    int fd = (int)OKAY(open("counters", O_RDWR | O_CREAT | O_TRUNC, 0600));
    OKAY(ftruncate(fd, PAGE));
    struct page *page = map(fd, PAGE);
    OKAY(close(fd));
    pid_t workers[WORKERS];
    for (int i = 0; i < WORKERS; i++)
        workers[i] = CHILD(work(name));
    for (int i = 0; i < WORKERS; i++)
        EXITS(workers[i], 0);
    EQUAL(page->atomic, WORKERS * TURNS);
    EQUAL(page->guarded, WORKERS * TURNS);
    EQUAL(page->called, WORKERS * TURNS / 20);
    struct page written;
    fd = (int)OKAY(open("counters", O_RDONLY));
    EQUAL(OKAY(read(fd, &written, sizeof written)), sizeof written);
    EQUAL(memcmp(&written, page, sizeof written), 0);
    /* Read-only for ever, but current. */
    struct page *seen = mmap(NULL, PAGE, PROT_READ, MAP_SHARED, fd, 0);
    CHECK(seen != MAP_FAILED);
    page->atomic = 7;
    EQUAL(seen->atomic, 7);
    pause_ms(50); // time to be moved
    EQUAL(seen->atomic, 7);
    FAILS(mprotect(seen, PAGE, PROT_READ | PROT_WRITE), EACCES);
    OKAY(sem_close(guard));
    OKAY(sem_unlink(name));
    OKAY(unlink("counters"));
}

/* The file grows and is cut while it is mapped. */
static void lengths(void)
{
    int fd = (int)OKAY(open("grows", O_RDWR | O_CREAT | O_TRUNC, 0600));
    char *at = (char *)map(fd, 3 * PAGE);
    OKAY(ftruncate(fd, 2 * PAGE));
    at[PAGE] = 'g';
    EQUAL(OKAY(pwrite(fd, "third", 5, 2 * PAGE)), 5);
    SAME_TEXT(at + 2 * PAGE, "third");
    OKAY(ftruncate(fd, 10));
    OKAY(ftruncate(fd, 3 * PAGE));
    EQUAL(at[PAGE], 0);
    EQUAL(at[2 * PAGE], 0);
    at[2 * PAGE] = 'e';
    char byte;
    EQUAL(OKAY(pread(fd, &byte, 1, 2 * PAGE)), 1);
    EQUAL(byte, 'e');
    OKAY(munmap(at, 3 * PAGE));
    OKAY(close(fd));
    OKAY(unlink("grows"));
}

/* Memory that only relatives can reach, with and without a descriptor. */
static void without_name(void)
{
    for (int i = 0; i < 4; i++) {
        int file = (int)OKAY(i % 2 ? memfd_create("memory", 0) : open(".", O_TMPFILE | O_RDWR, 0600));
        size_t bytes = i < 2 ? PAGE : 3 << 20;
        OKAY(ftruncate(file, (off_t)bytes));
        struct page *page = map(file, bytes);
        pid_t child = CHILD(page->atomic = 5; EQUAL(OKAY(pwrite(file, "x", 1, 100)), 1));
        EXITS(child, 0);
        EQUAL(page->atomic, 5);
        EQUAL(((char *)page)[100], 'x');
        /* Closing another descriptor changes nothing. */
        OKAY(close(dup(0)));
        page->called = 8;
        long called;
        EQUAL(OKAY(pread(file, &called, sizeof called, offsetof(struct page, called))), sizeof called);
        EQUAL(called, 8);
        OKAY(close(file));
        child = CHILD(page->atomic++);
        EXITS(child, 0);
        EQUAL(page->atomic, 6);
        OKAY(munmap(page, bytes));
    }
}

/* As a linker does: the program is executed while its writer still runs. */
static void written_program(void)
{
    int original = (int)OKAY(open("/bin/true", O_RDONLY));
    static char text[1 << 18];
    size_t length = read_all(original, text, sizeof text);
    OKAY(close(original));
    int fd = (int)OKAY(open("program", O_RDWR | O_CREAT, 0755));
    OKAY(ftruncate(fd, (off_t)length));
    char *at = (char *)map(fd, length);
    memcpy(at, text, length);
    OKAY(munmap(at, length));
    OKAY(close(fd));
    EXITS(CHILD(execl("./program", "program", NULL); _exit(errno);), 0);
    OKAY(unlink("program"));
}

/* A mapping of a part is extended, written there, and cut again, all without a call that leaves the node. */
static void partly(void)
{
    enum { PART = 16 * PAGE, WHOLE = 64 * PAGE };
    int fd = (int)OKAY(open("part", O_RDWR | O_CREAT | O_TRUNC, 0600));
    OKAY(ftruncate(fd, WHOLE));
    char *room = mmap(NULL, WHOLE, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(room != MAP_FAILED);
    OKAY(munmap(room, WHOLE));
    char *part = mmap(room, PART, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    CHECK(part == room);
    for (int turn = 0; turn < 10; turn++) {
        part[turn] = 1;
        OKAY(access("part", F_OK));
    }
    CHECK(mremap(part, PART, WHOLE, 0) == part);
    part[50 * PAGE] = 7;
    CHECK(mremap(part, WHOLE, PART, 0) == part);
    char found = 0;
    EQUAL(OKAY(pread(fd, &found, 1, 50 * PAGE)), 1);
    EQUAL(found, 7);
    OKAY(munmap(part, PART));
    OKAY(close(fd));
    OKAY(unlink("part"));
}

int main(void)
{
    together();
    lengths();
    partly();
    without_name();
    written_program();
    return ok("shared_files");
}
