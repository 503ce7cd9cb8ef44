/* Memory policies, of threads and of ranges, are those of home wherever the program runs, and go with threads, mappings and
 * children. Node 0 has memory on every machine; none has node 900. */
#include "guest.h"
#include <linux/mempolicy.h>

#define PAGE 4096l
#define SET_BITS 1025ul
#define WILD ((void *)0x7000)

static long mbind(void *at, long bytes, int mode, const void *nodes, unsigned long capacity, unsigned flags)
{
    return syscall(SYS_mbind, at, bytes, mode, nodes, capacity, flags);
}

static long set_mempolicy(int mode, const void *nodes, unsigned long capacity)
{
    return syscall(SYS_set_mempolicy, mode, nodes, capacity);
}

static long get_mempolicy(int *mode, unsigned long *nodes, unsigned long capacity, void *at, unsigned long flags)
{
    return syscall(SYS_get_mempolicy, mode, nodes, capacity, at, flags);
}

static char *pages(int count)
{
    char *at = mmap(NULL, count * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(at != MAP_FAILED);
    return at;
}

/* Of an address, or of the thread if that is NULL. */
static void has(void *at, int mode, unsigned long nodes)
{
    unsigned long set[17];
    int found = 77;
    memset(set, 0x55, sizeof set);
    ZERO(get_mempolicy(&found, set, SET_BITS, at, at == NULL ? 0 : MPOL_F_ADDR));
    EQUAL(found, mode);
    EQUAL(set[0], nodes);
    for (int i = 1; i < 16; i++)
        ZERO(set[i]);
    EQUAL(set[16], 0x5555555555555555);
}

static const unsigned long first[16] = {1}, none[16], far[16] = {[14] = 1};
static char *mapped;

/* A mapping for each mode. */
static void bind_all(void)
{
    mapped = pages(8);
    memset(mapped, 1, 2 * PAGE);
    ZERO(mbind(mapped, PAGE, MPOL_PREFERRED, NULL, 0, 0));
    ZERO(mbind(mapped + PAGE, PAGE, MPOL_BIND, first, SET_BITS, MPOL_MF_STRICT | MPOL_MF_MOVE));
    ZERO(mbind(mapped + 2 * PAGE, PAGE, MPOL_INTERLEAVE, first, 2, 0));
    ZERO(mbind(mapped + 3 * PAGE, PAGE, MPOL_PREFERRED | MPOL_F_STATIC_NODES, first, 64, 0));
    ZERO(mbind(mapped + 4 * PAGE, PAGE, MPOL_PREFERRED_MANY, first, 64, 0));
    ZERO(mbind(mapped + 5 * PAGE, PAGE, MPOL_BIND | MPOL_F_RELATIVE_NODES, (unsigned long[]){6}, 64, 0));
    ZERO(mbind(mapped + 6 * PAGE, 2 * PAGE, MPOL_LOCAL, none, 64, 0));
    ZERO(mbind(mapped + 7 * PAGE, 1, MPOL_DEFAULT, NULL, 0, 0));
}

static void are_bound(void)
{
    has(mapped, MPOL_LOCAL, 0);
    has(mapped + PAGE, MPOL_BIND, 1);
    has(mapped + 2 * PAGE, MPOL_INTERLEAVE, 1);
    has(mapped + 3 * PAGE, MPOL_PREFERRED | MPOL_F_STATIC_NODES, 1);
    has(mapped + 4 * PAGE, MPOL_PREFERRED_MANY, 1);
    has(mapped + 5 * PAGE, MPOL_BIND | MPOL_F_RELATIVE_NODES, 6);
    has(mapped + 6 * PAGE, MPOL_LOCAL, 0);
    has(mapped + 7 * PAGE, MPOL_DEFAULT, 0);
    EQUAL(mapped[PAGE], 1);
}

static void changes(void)
{
    char *at = pages(4);
    ZERO(mbind(at, 4 * PAGE, MPOL_BIND, first, 64, 0));
    ZERO(munmap(at + PAGE, PAGE));
    FAILS(get_mempolicy(NULL, NULL, 0, at + PAGE, MPOL_F_ADDR), EFAULT);
    CHECK(mmap(at + PAGE, PAGE, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == at + PAGE);
    has(at + PAGE, MPOL_DEFAULT, 0);
    has(at + 2 * PAGE, MPOL_BIND, 1);
    char *to = mremap(at + 2 * PAGE, 2 * PAGE, 5 * PAGE, MREMAP_MAYMOVE);
    CHECK(to != MAP_FAILED);
    has(to + 4 * PAGE, MPOL_BIND, 1);
    ZERO(munmap(to, 5 * PAGE));
    ZERO(munmap(at, 2 * PAGE));
}

static void errors(void)
{
    char *at = pages(2);
    FAILS(mbind(at, PAGE, 77, WILD, 64, 0), EINVAL);
    FAILS(mbind(at + 1, PAGE, MPOL_BIND, WILD, 64, 0), EFAULT);
    FAILS(mbind(at + 1, PAGE, MPOL_BIND, first, 64, 0), EINVAL);
    FAILS(mbind(at, PAGE, MPOL_BIND, first, 64, 1 << 9), EINVAL);
    FAILS(mbind(at, -PAGE, MPOL_BIND, first, 64, 0), EINVAL);
    FAILS(mbind(at, PAGE, MPOL_BIND, none, 64, 0), EINVAL);
    FAILS(mbind(at, PAGE, MPOL_BIND, far, SET_BITS, 0), EINVAL);
    FAILS(mbind(at, PAGE, MPOL_BIND, first, 1 << 20, 0), EINVAL);
    FAILS(mbind(at, PAGE, MPOL_DEFAULT, first, 64, 0), EINVAL);
    FAILS(mbind(at, PAGE, MPOL_LOCAL, first, 64, 0), EINVAL);
    ZERO(mbind(at, 0, MPOL_BIND, none, 64, 0));
    ZERO(munmap(at + PAGE, PAGE));
    FAILS(mbind(at + PAGE, PAGE, MPOL_BIND, first, 64, 0), EFAULT);
    has(at, MPOL_DEFAULT, 0);

    int mode = 77;
    FAILS(get_mempolicy(&mode, NULL, 0, at, 0), EINVAL);
    FAILS(get_mempolicy(&mode, NULL, 0, at, 8), EINVAL);
    FAILS(get_mempolicy(&mode, NULL, 0, at, MPOL_F_ADDR | MPOL_F_MEMS_ALLOWED), EINVAL);
    FAILS(get_mempolicy(&mode, (unsigned long *)mapped, 0, at, MPOL_F_ADDR), EINVAL);
    FAILS(get_mempolicy(WILD, NULL, 0, at, MPOL_F_ADDR), EFAULT);
    FAILS(get_mempolicy(&mode, WILD, 64, at, MPOL_F_ADDR), EFAULT);
    EQUAL(mode, 0);

    FAILS(set_mempolicy(77, NULL, 0), EINVAL);
    FAILS(set_mempolicy(MPOL_BIND, WILD, 64), EFAULT);
    FAILS(set_mempolicy(MPOL_BIND, far, SET_BITS), EINVAL);
    FAILS(syscall(SYS_migrate_pages, 0, 64, WILD, first), EFAULT);
    FAILS(syscall(SYS_migrate_pages, 0, 64, first, none), EINVAL);
    ZERO(munmap(at, PAGE));
}

static void home_node(void)
{
    ZERO(syscall(SYS_set_mempolicy_home_node, mapped + PAGE, PAGE, 0, 0));
    ZERO(syscall(SYS_set_mempolicy_home_node, mapped + 4 * PAGE, PAGE, 0, 0));
    ZERO(syscall(SYS_set_mempolicy_home_node, mapped + 7 * PAGE, 0, 0, 0));
    FAILS(syscall(SYS_set_mempolicy_home_node, mapped + 7 * PAGE, PAGE, 0, 0), ENOENT);
    FAILS(syscall(SYS_set_mempolicy_home_node, mapped + 2 * PAGE, PAGE, 0, 0), EOPNOTSUPP);
    FAILS(syscall(SYS_set_mempolicy_home_node, mapped, PAGE, 900, 0), EINVAL);
    FAILS(syscall(SYS_set_mempolicy_home_node, mapped, PAGE, 0, 1), EINVAL);
    FAILS(syscall(SYS_set_mempolicy_home_node, mapped + 1, PAGE, 0, 0), EINVAL);
}

/* After a move home the first of the three pages may still be in transit: docs/reference/differences.md. */
static void move_written(pid_t pid, void **where, int *to, int *status, int flags)
{
    int tries = 0;
    do {
        *(volatile char *)where[0] = 1;
        status[0] = 77;
        ZERO(syscall(SYS_move_pages, pid, 3, where, to, status, flags));
    } while (status[0] == -ENOENT && ++tries < 9);
}

static void places(void)
{
    int node = 77;
    ZERO(get_mempolicy(&node, NULL, 0, mapped + PAGE, MPOL_F_ADDR | MPOL_F_NODE));
    EQUAL(node, 0);
    char *at = pages(2);
    at[0] = 1;
    void *where[] = {mapped + PAGE, at + PAGE, WILD};
    int status[] = {77, 77, 77}, to[] = {0, 0, 0};
    move_written(0, where, to, status, MPOL_MF_MOVE);
    EQUAL(status[0], 0);
    EQUAL(status[1], -ENOENT);
    EQUAL(status[2], -EFAULT);
    where[0] = at;
    move_written(getpid(), where, NULL, status, 0);
    CHECK(status[0] >= 0 && status[0] < 64);
    EQUAL(status[1], -ENOENT);
    EQUAL(status[2], -EFAULT);
    to[0] = 900;
    FAILS(syscall(SYS_move_pages, 0, 1, where, to, status, MPOL_MF_MOVE), ENODEV);
    FAILS(syscall(SYS_move_pages, 0, 1, where, to, status, 1 << 9), EINVAL);
    ZERO(syscall(SYS_migrate_pages, 0, 64, first, first));
    ZERO(munmap(at, 2 * PAGE));
}

static void *other(void *unused)
{
    (void)unused;
    has(NULL, MPOL_INTERLEAVE, 1);
    are_bound();
    /* Each thread has its own. */
    ZERO(set_mempolicy(MPOL_BIND, first, 64));
    pause_ms(300);
    has(NULL, MPOL_BIND, 1);
    return NULL;
}

int main(int count, char **arguments)
{
    (void)arguments;
    if (count > 1) {
        has(NULL, MPOL_INTERLEAVE, 1);
        return 0;
    }
    has(NULL, MPOL_DEFAULT, 0);
    ZERO(set_mempolicy(MPOL_INTERLEAVE, first, 64));
    bind_all();
    for (int i = 0; i < 5; i++) {
        are_bound();
        has(NULL, MPOL_INTERLEAVE, 1);
        changes();
        errors();
        home_node();
        places();
        pause_ms(100);
    }
    pthread_t thread;
    ZERO(pthread_create(&thread, NULL, other, NULL));
    ZERO(pthread_join(thread, NULL));
    pid_t child = CHILD({
        are_bound();
        pause_ms(300);
        are_bound();
        OKAY(execl("/proc/self/exe", "memory_policy", "again", NULL));
    });
    EXITS(child, 0);
    has(NULL, MPOL_INTERLEAVE, 1);
    ZERO(set_mempolicy(MPOL_DEFAULT, NULL, 0));
    has(NULL, MPOL_DEFAULT, 0);
    return ok("memory_policy");
}
