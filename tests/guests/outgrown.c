/* Far more processes, threads, descriptors or mapped files at once than is usual:  outgrown WHAT COUNT */
#include "guest.h"
#include <sys/resource.h>

static int gate[2];

static void *wait_at_gate(void *number)
{
    char byte;
    EQUAL(read_all(gate[0], &byte, 1), 0);
    return number;
}

static void processes(int count)
{
    pid_t *children = calloc(count, sizeof *children);
    for (int i = 0; i < count; i++)
        children[i] = CHILD(close(gate[1]); wait_at_gate(NULL); _exit(i % 64));
    close(gate[1]);
    for (int i = 0; i < count; i++)
        EXITS(children[i], i % 64);
    FAILS(wait(NULL), ECHILD);
}

static void threads(long count)
{
    pthread_t *all = calloc(count, sizeof *all);
    pthread_attr_t small;
    ZERO(pthread_attr_init(&small));
    ZERO(pthread_attr_setstacksize(&small, 64 * 1024));
    for (long i = 0; i < count; i++)
        ZERO(pthread_create(&all[i], &small, wait_at_gate, (void *)i));
    close(gate[1]);
    for (long i = 0; i < count; i++) {
        void *number;
        ZERO(pthread_join(all[i], &number));
        EQUAL(number, i);
    }
}

/* Each of `count` files has its number as content, and stays open or mapped. */
static void files(int count, bool are_mapped)
{
    struct rlimit limit;
    OKAY(getrlimit(RLIMIT_NOFILE, &limit));
    limit.rlim_cur = limit.rlim_max;
    OKAY(setrlimit(RLIMIT_NOFILE, &limit));
    long *held = calloc(count, sizeof *held);
    char name[16];
    for (int i = 0; i < count; i++) {
        snprintf(name, sizeof name, "%d", i);
        make_file(name, name);
        int fd = held[i] = OKAY(open(name, O_RDONLY));
        if (are_mapped)
            held[i] = OKAY(mmap(NULL, 4096, PROT_READ, MAP_PRIVATE, fd, 0)), close(fd);
    }
    for (int i = 0; i < count; i++) {
        char text[16] = "";
        CHECK(are_mapped || pread(held[i], text, sizeof text, 0) > 0);
        snprintf(name, sizeof name, "%d", i);
        SAME_TEXT(are_mapped ? (char *)held[i] : text, name);
        OKAY(unlink(name));
    }
}

int main(int count, char **arguments)
{
    CHECK(count == 3);
    OKAY(pipe(gate));
    if (strcmp(arguments[1], "processes") == 0)
        processes(atoi(arguments[2]));
    else if (strcmp(arguments[1], "threads") == 0)
        threads(atoi(arguments[2]));
    else
        files(atoi(arguments[2]), strcmp(arguments[1], "mappings") == 0);
    return ok("outgrown");
}
