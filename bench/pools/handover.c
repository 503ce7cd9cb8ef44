/* What it costs to hand a semaphore or a page to a process on another node.
 *
 *   handover tcp             prints the microseconds of a TCP round trip between cores 0 and 1
 *   handover MIGRATE TRIP    under mosexec: moves a child to node n2, and prints times as multiples of TRIP
 */
#define _GNU_SOURCE
#include <assert.h>
#include <netinet/in.h>
#include <sched.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define TURNS 5000

static double now_us(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1e6 + now.tv_nsec / 1e3;
}

static int tcp(void)
{
    struct sockaddr_in address = { .sin_family = AF_INET, .sin_addr = { htonl(INADDR_LOOPBACK) } };
    socklen_t length = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM, 0), near = socket(AF_INET, SOCK_STREAM, 0);
    assert(!bind(listener, &address, length) && !listen(listener, 1) && !getsockname(listener, &address, &length));
    assert(!connect(near, &address, length));
    int far = accept(listener, NULL, NULL), is_child = fork() == 0;
    cpu_set_t core = { 0 };
    CPU_SET(is_child, &core);
    assert(!sched_setaffinity(0, sizeof core, &core));
    char byte = 0;
    double since = now_us();
    for (int i = 0; i < TURNS; i++)
        assert(is_child ? read(far, &byte, 1) && write(far, &byte, 1) : write(near, &byte, 1) && read(near, &byte, 1));
    if (!is_child)
        printf("%.1f\n", (now_us() - since) / TURNS);
    return 0;
}

static void report(const char *what, double since, double trip)
{
    double each = (now_us() - since) / TURNS;
    printf("%s: %.0f µs, %.1f round trips\n", what, each, each / trip);
}

int main(int count, char **words)
{
    if (count != 3)
        return tcp();
    /* Every second page is used, so that none is fetched ahead. */
    struct { sem_t ping, pong; _Alignas(8192) volatile char pages[TURNS][8192]; } *m;
    m = mmap(NULL, sizeof *m, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    sem_init(&m->ping, 1, 0);
    sem_init(&m->pong, 1, 0);
    pid_t child = fork();
    if (child == 0) {
        for (int i = 0; i <= TURNS; i++) {
            sem_wait(&m->ping);
            for (int page = 0; i == 0 && page < TURNS; page++)
                m->pages[page][0] = 1;
            sem_post(&m->pong);
        }
        return 0;
    }
    char *command;
    assert(asprintf(&command, "%s --alone %d n2 || kill %d", words[1], child, child) > 0 && !system(command));
    assert(waitpid(child, NULL, WNOHANG) == 0);
    sem_post(&m->ping);
    sem_wait(&m->pong);
    double since = now_us();
    for (int page = 0; page < TURNS; page++)
        assert(m->pages[page][0] == 1);
    report("a fault on a page that the other node has written", since, atof(words[2]));
    since = now_us();
    for (int i = 0; i < TURNS; i++) {
        sem_post(&m->ping);
        sem_wait(&m->pong);
    }
    report("a semaphore to the other node and back", since, atof(words[2]));
    return wait(NULL) != child;
}
