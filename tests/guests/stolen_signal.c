/* A large read of /dev/urandom is whole although ignored signals arrive, also if another thread takes one of them. */
#include "guest.h"
#include <stdatomic.h>

enum { BYTES = 48 << 20, STEP = 64 << 10 };

static volatile unsigned long *data;
static atomic_bool has_returned;
static pthread_t reader;

/* Waits until the read has filled two more steps of its buffer than it has now. */
static void await_progress(void)
{
    static size_t at;
    const size_t step = STEP / sizeof *data, end = BYTES / sizeof *data;
    while (at < end && data[at])
        at += step;
    at += 2 * step;
    while (at < end && !data[at] && !has_returned)
        sched_yield();
}

static void *disturb(void *unused)
{
    sigset_t ignored;
    sigemptyset(&ignored);
    sigaddset(&ignored, SIGWINCH);
    ZERO(pthread_sigmask(SIG_BLOCK, &ignored, NULL));
    await_progress();
    /* Under a tracer the kernel cuts the read short for this one, and the tracer has the thread read the rest. */
    pthread_kill(reader, SIGWINCH);
    for (int round = 0; round < 8; round++) {
        await_progress();
        OKAY(kill(getpid(), SIGWINCH));
        sigtimedwait(&ignored, NULL, &(struct timespec){0});
    }
    return unused;
}

int main(void)
{
    pthread_t other;
    int fd = OKAY(open("/dev/urandom", O_RDONLY));
    data = (void *)OKAY(mmap(NULL, BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0));
    reader = pthread_self();
    ZERO(pthread_create(&other, NULL, disturb, NULL));
    long result = read(fd, (void *)data, BYTES);
    has_returned = true;
    EQUAL(result, BYTES);
    ZERO(pthread_join(other, NULL));
    return ok("stolen_signal");
}
