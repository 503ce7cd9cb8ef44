/*
 * Chains of random numbers, in which a gap, a repetition or work that was taken back shows. Each link names the number
 * before it. Two threads of a writer send theirs through a pipe or a socket and by a signal to a reader, and put them into a
 * file and into the name of a directory. The pipe is its standard output, and the reader adds the links up in a
 * shared file. Children of the first process chain theirs through a file that all append to.
 * Argument: the links of each chain.
 */
#include "guest.h"
#include <stdatomic.h>
#include <sys/random.h>

enum { CHAINS = 2, WORDS = 1 << 18, FIRST_END = 10 };

struct link {
    uint64_t number, before, own;
};

static uint64_t links;
static pid_t reader;
static volatile uint64_t *mapped_sums;
static atomic_ulong signals[CHAINS], signalled[CHAINS];

static struct link after(struct link last)
{
    struct link next = {last.number + 1, last.own, 0};
    EQUAL(getrandom(&next.own, sizeof next.own, 0), sizeof next.own);
    return next;
}

static char *name_of(char name[64], long chain, struct link link)
{
    snprintf(name, 64, "%ld-%lu-%lx", chain, link.number, link.own);
    return name;
}

/* Reads a whole chain. Returns its last link, and in `sum` that of what its signals carry. */
static struct link follow(int fd, long named, unsigned long *sum)
{
    struct link last = {0}, next;
    char name[64];
    while (read_all(fd, &next, sizeof next) == sizeof next) {
        EQUAL(next.number, last.number + 1);
        EQUAL(next.before, last.own);
        if (named >= 0) {
            mapped_sums[named] += (uint16_t)next.own;
            /* A forwarded call takes that home. */
            FAILS(access(name_of(name, CHAINS, next), F_OK), ENOENT);
            OKAY(rmdir(name_of(name, named, next)));
        }
        *sum += (uint16_t)next.own;
        last = next;
    }
    EQUAL(last.number, links);
    return last;
}

static void *write_chain(void *argument)
{
    long chain = (long)argument;
    char name[64] = {'0' + chain};
    int file = OKAY(open(name, O_WRONLY | O_CREAT | O_EXCL, 0600));
    int end = chain == 0 ? STDOUT_FILENO : FIRST_END + chain;
    uint64_t *memory = calloc(WORDS, sizeof *memory), sum = 0;
    for (struct link link = after((struct link){0}); link.number <= links; link = after(link)) {
        /* Snapshots leave out most of these pages. */
        memory[link.own % WORDS] += link.own, sum += link.own;
        write_all(file, &link, sizeof link);
        OKAY(mkdir(name_of(name, chain, link), 0700));
        OKAY(sigqueue(reader, SIGRTMIN + chain, (union sigval){.sival_int = (uint16_t)link.own}));
        write_all(end, &link, sizeof link);
        usleep(link.own % 20000);
    }
    for (size_t at = 0; at < WORDS; at++)
        sum -= memory[at];
    ZERO(sum);
    OKAY(close(file));
    OKAY(close(end));
    return NULL;
}

static void count_signal(int signal, siginfo_t *info, void *context)
{
    (void)context;
    signals[signal - SIGRTMIN]++;
    signalled[signal - SIGRTMIN] += info->si_value.sival_int;
}

static void *read_chain(void *argument)
{
    long chain = (long)argument;
    unsigned long sent = 0, written = 0;
    char name[] = {'0' + chain, 0};
    struct link last = follow(FIRST_END + chain, chain, &sent);
    EQUAL(follow(OKAY(open(name, O_RDONLY)), -1, &written).own, last.own);
    OKAY(unlink(name));
    while (signals[chain] < links || signalled[chain] < sent)
        usleep(1000);
    EQUAL(signals[chain], links);
    EQUAL(signalled[chain], sent);
    EQUAL(mapped_sums[chain], sent);
    return NULL;
}

static int run_threads(void *(*run)(void *))
{
    pthread_t other;
    ZERO(pthread_create(&other, NULL, run, (void *)1));
    run(NULL);
    return pthread_join(other, NULL);
}

/* Executes this program in a role, with one end of each channel. */
static pid_t start(char **arguments, const char *role, int ends[CHAINS][2], int end)
{
    char other[16];
    snprintf(other, sizeof other, "%d", reader);
    return CHILD({
        for (int chain = 0; ends && chain < CHAINS; chain++)
            OKAY(dup2(ends[chain][end], FIRST_END + chain));
        OKAY(execl(arguments[0], arguments[0], arguments[1], role, other, NULL));
    });
}

static int append_link(void)
{
    struct link last = {0};
    int file = OKAY(open("children", O_RDWR | O_CREAT | O_APPEND, 0600));
    off_t length = OKAY(lseek(file, 0, SEEK_END));
    CHECK(length == 0 || pread(file, &last, sizeof last, length - sizeof last) == sizeof last);
    last = after(last);
    write_all(file, &last, sizeof last);
    return last.own % 64;
}

int main(int count, char **arguments)
{
    int ends[CHAINS][2];
    sigset_t set;
    CHECK(count == 2 || count == 4);
    links = atol(arguments[1]);
    sigemptyset(&set), sigaddset(&set, SIGRTMIN), sigaddset(&set, SIGRTMIN + 1);
    if (count == 4 && strcmp(arguments[2], "child") == 0)
        return append_link();
    if (count == 4 && strcmp(arguments[2], "writer") == 0) {
        OKAY(dup2(FIRST_END, STDOUT_FILENO));
        OKAY(close(FIRST_END));
        return reader = atoi(arguments[3]), run_threads(write_chain);
    }
    if (count == 4) {
        struct sigaction action = {.sa_sigaction = count_signal, .sa_flags = SA_SIGINFO | SA_RESTART};
        for (int chain = 0; chain < CHAINS; chain++)
            OKAY(sigaction(SIGRTMIN + chain, &action, NULL));
        OKAY(sigprocmask(SIG_UNBLOCK, &set, NULL));
        int sums = OKAY(open("sums", O_RDWR | O_CREAT | O_EXCL, 0600));
        OKAY(ftruncate(sums, CHAINS * sizeof *mapped_sums));
        mapped_sums = mmap(NULL, CHAINS * sizeof *mapped_sums, PROT_READ | PROT_WRITE, MAP_SHARED, sums, 0);
        CHECK(mapped_sums != MAP_FAILED);
        return run_threads(read_chain);
    }
    OKAY(sigprocmask(SIG_BLOCK, &set, NULL));
    OKAY(pipe2(ends[0], O_CLOEXEC));
    OKAY(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends[1]));
    reader = start(arguments, "reader", ends, 0);
    pid_t writer = start(arguments, "writer", ends, 1);
    for (int chain = 0; chain < CHAINS; chain++)
        close(ends[chain][0]), close(ends[chain][1]);
    unsigned long sum = 0;
    int code = 0;
    for (uint64_t number = 0; number < links; number++) {
        int status = wait_for(start(arguments, "child", NULL, 0));
        CHECK(WIFEXITED(status));
        code = WEXITSTATUS(status);
    }
    EQUAL(follow(OKAY(open("children", O_RDONLY)), -1, &sum).own % 64, code);
    OKAY(unlink("children"));
    EXITS(writer, 0);
    EXITS(reader, 0);
    OKAY(unlink("sums"));
    return ok("survive_chain");
}
