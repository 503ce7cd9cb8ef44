/* Locks with priority inheritance whose owner on another node ends, without a robust list. */
#include "apart.h"

static atomic_uint *word;

static long futex(int operation) { return syscall(SYS_futex, word, operation, 0, NULL, NULL, 0); }

int main(void)
{
    word = shared(PAGE, -1);
    int locked[2], go[2];
    OKAY(pipe(locked));
    OKAY(pipe(go));
    pid_t owner = CHILD({
        await(go[0]);
        ZERO(futex(FUTEX_LOCK_PI));
        tell(locked[1]);
        while (!(*word & FUTEX_WAITERS))
            pause_ms(5);
    });
    place(owner, 3);
    tell(go[1]);
    await(locked[0]);
    ZERO(futex(FUTEX_LOCK_PI));
    EQUAL(*word & ~FUTEX_WAITERS, getpid() | FUTEX_OWNER_DIED);
    ZERO(futex(FUTEX_UNLOCK_PI));

    /* The owner has ended before the call: first as a zombie, then reaped. */
    siginfo_t info;
    for (int keep = WNOWAIT, round = 0; round < 2; keep = 0, round++) {
        ZERO(waitid(P_PID, owner, &info, WEXITED | keep));
        EQUAL(info.si_status, 0);
        *word = owner;
        FAILS(futex(FUTEX_LOCK_PI), ESRCH);
        FAILS(futex(FUTEX_TRYLOCK_PI), ESRCH);
    }
    struct timespec past = {0};
    FAILS(syscall(SYS_futex, word, FUTEX_LOCK_PI, 0, &past, NULL, 0), ESRCH);
    is_still_on(2);
    return ok("apart_owners");
}
