/* For guests whose processes share memory on different nodes. With MIGRATE, the path of that program, they place
 * themselves, and check that they have stayed. */
#include "guest.h"
#include <linux/futex.h>
#include <semaphore.h>
#include <stdatomic.h>

#define PAGE 4096

static const char *migrate_alone(pid_t pid, int node)
{
    static char said[512];
    char command[PATH_MAX];
    /* NODE_1 and so on name the nodes of a cluster. */
    snprintf(command, sizeof command, "$MIGRATE --alone %d ${NODE_%d:-%d} 2>&1", pid, node, node);
    FILE *output = popen(command, "r");
    said[fread(said, 1, sizeof said - 1, output)] = 0;
    pclose(output);
    return said;
}

__attribute__((unused)) static void place(pid_t pid, int node)
{
    const char *said = getenv("MIGRATE") ? migrate_alone(pid, node) : "";
    if (!strstr(said, "there already"))
        SAME_TEXT(said, "");
}

__attribute__((unused)) static void is_still_on(int node)
{
    CHECK(!getenv("MIGRATE") || strstr(migrate_alone(getpid(), node), "there already"));
}

/* A child that does its work on a node. */
#define CHILD_ON(node, ...) \
    ({ \
        int go_[2]; \
        OKAY(pipe(go_)); \
        pid_t placed_ = CHILD({ close(go_[1]); await(go_[0]); __VA_ARGS__; is_still_on(node); }); \
        place(placed_, node); \
        tell(go_[1]); \
        close(go_[0]); \
        close(go_[1]); \
        placed_; \
    })

/* Shared memory of a file, or with -1 anonymous. */
static void *shared(size_t bytes, int fd)
{
    int flags = MAP_SHARED | MAP_POPULATE | (fd < 0 ? MAP_ANONYMOUS : 0);
    return (void *)OKAY(mmap(NULL, bytes, PROT_READ | PROT_WRITE, flags, fd, 0));
}

__attribute__((unused)) static void make_barrier(pthread_barrier_t *barrier, int count)
{
    pthread_barrierattr_t kind;
    pthread_barrierattr_init(&kind);
    pthread_barrierattr_setpshared(&kind, PTHREAD_PROCESS_SHARED);
    ZERO(pthread_barrier_init(barrier, &kind, count));
}
