/* Processes that run apart do what the kernel of a host cannot do with their memory, or what would keep them from
   following it home. All of it works. */
#include "apart.h"
#include <ucontext.h>

enum { STACK = 16 * PAGE, BYTES = PAGE + STACK };

static struct {
    atomic_int step;
    unsigned word;
    sigset_t set;
    struct timespec time;
} *common;
static volatile sig_atomic_t has_run;

static void await_step(int step)
{
    while (common->step < step)
        pause_ms(1);
}

static void on_signal(int signal, siginfo_t *info, void *context)
{
    (void)signal, (void)info, (void)context;
    has_run = 1;
}

static void set_mask(void) { OKAY(syscall(SYS_rt_sigprocmask, SIG_BLOCK, &common->set, NULL, 8)); }
static void sleep_shortly(void) { OKAY(nanosleep(&common->time, NULL)); }

static void signal_itself(void)
{
    OKAY(raise(SIGUSR1));
    CHECK(has_run);
}

static void use_signal_stack(void)
{
    OKAY(sigaltstack(&(stack_t){.ss_sp = (char *)common + PAGE, .ss_size = STACK}, NULL));
    signal_itself();
}

static void use_stack(void)
{
    static ucontext_t own, other;
    OKAY(getcontext(&other));
    other.uc_stack = (stack_t){.ss_sp = (char *)common + PAGE, .ss_size = STACK}, other.uc_link = &own;
    makecontext(&other, signal_itself, 0);
    OKAY(swapcontext(&own, &other));
}

/* Uses the memory after the parent has taken it home. */
static void *outlast(void *nothing)
{
    pause_ms(50);
    common->step = 2;
    await_step(3);
    _exit(0);
    return nothing;
}

static void lose_leader(void)
{
    pthread_t other;
    ZERO(pthread_create(&other, NULL, outlast, NULL));
    pthread_exit(NULL);
}

static void seal(void)
{
    /* mseal, since Linux 6.10. */
    syscall(462, OKAY(mmap(NULL, PAGE, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0)), PAGE, 0L);
}

static void wait_through_stops(void)
{
    common->step = 4;
    FAILS(syscall(SYS_futex, &common->word, FUTEX_WAIT, 0, &(struct timespec){0, 400000000}), ETIMEDOUT);
    common->step = 5;
    _exit(0);
}

/* Does `what` in a child on node 3, whose parent has written the memory last, and later goes home. */
static void apart(void (*what)(void))
{
    common = shared(BYTES, -1);
    int go[2];
    OKAY(pipe(go));
    pid_t child = CHILD(await(go[0]); what(); outlast(NULL));
    place(child, 3);
    memset(common, 0, BYTES);
    common->time.tv_nsec = 1000;
    tell(go[1]);
    await_step(2);
    /* More often than the timeout: a wait that began anew would never end. */
    for (; common->step == 4; pause_ms(50))
        kill(child, SIGSTOP), pause_ms(5), kill(child, SIGCONT);
    /* This call works only at home. */
    OKAY(unshare(0));
    common->step = 3;
    EXITS(child, 0);
}

int main(void)
{
    void (*const all[])(void) = {set_mask, sleep_shortly, use_signal_stack, use_stack, lose_leader, seal, wait_through_stops};
    handle(SIGUSR1, on_signal, SA_ONSTACK);
    for (size_t i = 0; i < sizeof all / sizeof *all; i++)
        EXITS(CHILD(apart(all[i])), 0);
    return ok("apart_pins");
}
