/* Litmus tests of the memory model, ROUNDS times each: store buffering, message passing, load buffering, and
 * independent reads of independent writes. Each round has variables of its own, x and y on different pages. */
#include "apart.h"

#define BATCH 200
#define ROLES 4
enum { SB, MP, LB, IRIW, TESTS };

static struct {
    _Alignas(PAGE) volatile int x[BATCH];
    _Alignas(PAGE) volatile int y[BATCH];
    _Alignas(PAGE) char seen[ROLES][BATCH];
    _Alignas(PAGE) pthread_barrier_t barrier;
} *m;

static int read_both(volatile int *first, volatile int *second)
{
    int one = *first;
    return one << 1 | *second;
}

/* Returns what a role has read. */
static int play(int test, int role, volatile int *x, volatile int *y)
{
    volatile int *own = role % 2 ? y : x, *other = role % 2 ? x : y;
    int read = 0;
    if (role >= 2)
        return test == IRIW ? read_both(own, other) : 0;
    if (test == MP && role == 1)
        return read_both(y, x);
    if (test == LB)
        read = *other;
    *own = 1;
    if (test == MP)
        *y = 1;
    /* Natively a processor may buffer the store. */
    atomic_thread_fence(memory_order_seq_cst);
    return test == SB ? *other : read;
}

static void judge(int test, int i)
{
    int a = m->seen[0][i], b = m->seen[1][i], c = m->seen[2][i], d = m->seen[3][i];
    bool is_forbidden[TESTS] = { [SB] = !a && !b, [MP] = b == 2, [LB] = a && b, [IRIW] = c == 2 && d == 2 };
    CHECK(!is_forbidden[test]);
    CHECK(m->x[i] == 1 && m->y[i] == 1);
    m->x[i] = m->y[i] = 0;
}

static void run(int role, int rounds)
{
    unsigned seed = role;
    for (int batch = 0; batch < rounds / BATCH * TESTS; batch++) {
        char seen[BATCH];
        pthread_barrier_wait(&m->barrier);
        for (int i = 0; i < BATCH; i++) {
            /* Pauses let pages move within a batch, and roles overtake each other. */
            if (rand_r(&seed) % 32 == 0)
                usleep(20);
            seen[i] = play(batch % TESTS, role, &m->x[i], &m->y[i]);
        }
        memcpy(m->seen[role], seen, BATCH);
        pthread_barrier_wait(&m->barrier);
        for (int i = 0; role == 0 && i < BATCH; i++)
            judge(batch % TESTS, i);
    }
}

int main(void)
{
    int rounds = getenv("ROUNDS") ? atoi(getenv("ROUNDS")) : 10000;
    m = shared(sizeof *m, -1);
    make_barrier(&m->barrier, ROLES);
    pid_t children[ROLES];
    for (int role = 0; role < ROLES; role++)
        children[role] = CHILD_ON(2 + role % 2, run(role, rounds));
    for (int role = 0; role < ROLES; role++)
        EXITS(children[role], 0);
    return ok("apart_litmus");
}
