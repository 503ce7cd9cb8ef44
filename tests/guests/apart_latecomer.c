/* A process at home maps a file while a guest, which keeps it open, adds to a counter in it. */
#include "apart.h"

enum { ADDITIONS = 200000 };

struct counter {
    atomic_long sum, is_over;
};

static struct counter *map_counter(void)
{
    return shared(PAGE, (int)OKAY(open("counter", O_RDWR)));
}

static void add_late(int go)
{
    await(go);
    struct counter *counter = map_counter();
    for (int addition = 0; addition < ADDITIONS; addition++)
        counter->sum++;
    counter->is_over = 1;
}

int main(void)
{
    int go[2], fd = (int)OKAY(open("counter", O_WRONLY | O_CREAT, 0600));
    OKAY(ftruncate(fd, PAGE));
    OKAY(close(fd));
    OKAY(pipe(go));
    pid_t latecomer = CHILD(add_late(go[0]));
    place(latecomer, 1);
    place(getpid(), 2);
    struct counter *counter = map_counter();
    is_still_on(2);
    tell(go[1]);
    long own = 0;
    for (; !counter->is_over; own++)
        counter->sum++;
    EXITS(latecomer, 0);
    EQUAL(counter->sum, own + ADDITIONS);
    OKAY(unlink("counter"));
    return ok("apart_latecomer");
}
