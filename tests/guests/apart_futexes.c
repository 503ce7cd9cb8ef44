/* Locks of every kind, between processes on different nodes. */
#include "apart.h"

#define TURNS 120

static struct {
    sem_t ping, pong;
    pthread_barrier_t barrier;
    pthread_mutex_t mutex;
    pthread_cond_t changed;
    _Alignas(PAGE) long count;
    _Alignas(PAGE) atomic_long added;
    _Alignas(PAGE) unsigned word, other;
} *m;

static long futex(unsigned *word, int operation, unsigned value, long fourth, unsigned third)
{
    return syscall(SYS_futex, word, operation, value, fourth, &m->other, third);
}

static void make_mutex(int protocol)
{
    pthread_mutexattr_t kind;
    pthread_mutexattr_init(&kind);
    pthread_mutexattr_setpshared(&kind, PTHREAD_PROCESS_SHARED);
    pthread_mutexattr_setrobust(&kind, PTHREAD_MUTEX_ROBUST);
    pthread_mutexattr_setprotocol(&kind, protocol);
    ZERO(pthread_mutex_init(&m->mutex, &kind));
}

static void count_in_turns(int own)
{
    pthread_barrier_wait(&m->barrier);
    for (int turn = 0; turn < TURNS; turn++) {
        for (int i = 0; i < 1000; i++)
            m->added++;
        ZERO(pthread_mutex_lock(&m->mutex));
        while (m->count % 3 != own)
            ZERO(pthread_cond_wait(&m->changed, &m->mutex));
        m->count++;
        ZERO(pthread_cond_broadcast(&m->changed));
        ZERO(pthread_mutex_unlock(&m->mutex));
    }
}

static void mutexes(int protocol)
{
    make_mutex(protocol);
    m->count = m->added = 0;
    pid_t one = CHILD_ON(2, count_in_turns(1)), two = CHILD_ON(3, count_in_turns(2));
    count_in_turns(0);
    EXITS(one, 0);
    EXITS(two, 0);
    EQUAL(m->count, 3 * TURNS);
    EQUAL(m->added, 3000 * TURNS);
}

/* A lock stays held when its owner moves, and is released when that dies. */
static void dying_owner(int protocol, bool is_killed)
{
    make_mutex(protocol);
    pid_t owner = CHILD_ON(2, { ZERO(pthread_mutex_lock(&m->mutex)); sem_post(&m->ping); sem_wait(&m->pong); pause_ms(20); _exit(0); });
    OKAY(sem_wait(&m->ping));
    place(owner, 3);
    EQUAL(pthread_mutex_trylock(&m->mutex), EBUSY);
    OKAY(is_killed ? kill(owner, SIGKILL) : sem_post(&m->pong));
    EQUAL(pthread_mutex_lock(&m->mutex), EOWNERDEAD);
    ZERO(pthread_mutex_consistent(&m->mutex));
    ZERO(pthread_mutex_unlock(&m->mutex));
    wait_for(owner);
}

static void nothing(int signal, siginfo_t *details, void *context) { (void)signal, (void)details, (void)context; }

static void limits_and_signals(void)
{
    struct timespec limit = { 0, 20000000 }, end, now;
    FAILS(futex(&m->word, FUTEX_WAIT, 1, 0, 0), EAGAIN);
    FAILS(futex(&m->word, FUTEX_WAIT, 0, (long)&limit, 0), ETIMEDOUT);
    FAILS(futex(&m->word, FUTEX_WAIT, 0, 8, 0), EFAULT);
    FAILS(futex(&m->word, FUTEX_WAIT_BITSET, 0, 0, 0), EINVAL);
    FAILS(futex(&m->word, FUTEX_UNLOCK_PI, 0, 0, 0), EPERM);
    for (clockid_t clock = CLOCK_REALTIME; clock <= CLOCK_MONOTONIC; clock++) {
        clock_gettime(clock, &now);
        long until = now.tv_sec * 1000000000 + now.tv_nsec + limit.tv_nsec;
        end = (struct timespec){ until / 1000000000, until % 1000000000 };
        FAILS(sem_clockwait(&m->ping, clock, &end), ETIMEDOUT);
        clock_gettime(clock, &now);
        CHECK(now.tv_sec * 1000000000 + now.tv_nsec >= until - 1000000);
    }
    handle(SIGALRM, nothing, 0);
    ualarm(20000, 20000);
    FAILS(futex(&m->word, FUTEX_WAIT, 0, 0, 0), EINTR);
    handle(SIGALRM, nothing, SA_RESTART);
    ualarm(0, 0);
}

/* Counts of woken threads hold only while nobody moves. */
static void requeues(void)
{
    pid_t waiter = CHILD_ON(3, ZERO(futex(&m->word, FUTEX_WAIT_BITSET, 0, 0, 2)));
    FAILS(futex(&m->word, FUTEX_CMP_REQUEUE, 0, 1, 7), EAGAIN);
    while (OKAY(futex(&m->word, FUTEX_CMP_REQUEUE, 0, 1, 0)) == 0)
        pause_ms(1);
    ZERO(futex(&m->word, FUTEX_WAKE, 1, 0, 0));
    ZERO(futex(&m->other, FUTEX_WAKE_BITSET, 1, 0, 1));
    ZERO(futex(&m->word, FUTEX_WAKE_OP, 1, 1, FUTEX_OP(FUTEX_OP_ADD, 5, FUTEX_OP_CMP_GT, 0)));
    EQUAL(futex(&m->word, FUTEX_WAKE_OP, 1, 1, FUTEX_OP(FUTEX_OP_XOR, 5, FUTEX_OP_CMP_EQ, 5)), 1);
    EXITS(waiter, 0);
    waiter = CHILD_ON(2, { ZERO(futex(&m->word, FUTEX_WAIT_REQUEUE_PI, 0, 0, 0)); EQUAL(m->other & FUTEX_TID_MASK, gettid()); });
    while (OKAY(futex(&m->word, FUTEX_CMP_REQUEUE_PI, 1, 0, 0)) == 0)
        pause_ms(1);
    EXITS(waiter, 0);
}

int main(void)
{
    m = shared(sizeof *m, -1);
    sem_init(&m->ping, 1, 0);
    sem_init(&m->pong, 1, 0);
    make_barrier(&m->barrier, 3);
    pthread_condattr_t kind;
    pthread_condattr_init(&kind);
    pthread_condattr_setpshared(&kind, PTHREAD_PROCESS_SHARED);
    pthread_cond_init(&m->changed, &kind);
    bool is_shuffled = getenv("SHUFFLED");
    for (int protocol = PTHREAD_PRIO_NONE; protocol <= PTHREAD_PRIO_INHERIT; protocol++) {
        mutexes(protocol);
        dying_owner(protocol, false);
        if (!is_shuffled)
            dying_owner(protocol, true);
    }
    EXITS(CHILD_ON(2, limits_and_signals()), 0);
    if (!is_shuffled)
        requeues();
    return ok("apart_futexes");
}
