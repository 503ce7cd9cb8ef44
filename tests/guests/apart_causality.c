/*
 * The checker of causality: whatever a program could have learned of, by any channel, its next call sees.
 *
 * Five actors, four processes and a second thread, compute the same random histories from SEED. A history has some
 * rounds. In each a reader does what leaves an early answer on its host, and passes a token to a writer. That changes a
 * subject, and the token returns, perhaps by a third actor. Then the reader must see the change. Only the token orders
 * them, and it takes any channel that two actors have.
 *
 * HISTORIES: how many. PLACES: a node for each process. MEMORY: what the processes share, see `memories`.
 */
#include "apart.h"
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/shm.h>

enum { PROCESSES = 4, ACTORS = 5, THREADED = 1 };
/* An era has one kind of histories, so that predictions and write credit get under way. */
enum { ERA = 20, AGED_EVERY = 10, PIECE = 65536, PIECES = 6, BURST = 40 };
/* Descriptors that all inherit: files, then two for each actor, then two for each pair. */
enum { OFFSET_FD = 20, BURST_FD = 22, SOCKET_FD = 30, PIPE_FD = 40 };
#define COUNT(array) ((int)(sizeof(array) / sizeof *(array)))

enum memory { NONE, ANONYMOUS, MAPPED_FILE, SEGMENT, WHOLE, REMOTE };
static const char *const memories[] = { "none", "anonymous", "file", "segment", "clone_vm", "process_vm" };
static enum memory memory;

struct board {
    atomic_long posted[ACTORS][ACTORS];
    sem_t semaphores[ACTORS][ACTORS];
};
static struct board own_board, *board = &own_board;
static atomic_long signalled[ACTORS][ACTORS];
static pid_t pids[PROCESSES];

struct actor {
    int self;
    uint64_t random;
    /* Tokens so far, by channel and peer. */
    long sent[8][ACTORS], received[8][ACTORS];
    /* Descriptors: for the channels, and one that a subject keeps open. */
    int locks, mail, held, locked;
    char directory[PATH_MAX - 64], path[PATH_MAX], piece[PIECE];
};

static int process_of(int actor) { return actor < PROCESSES ? actor : THREADED; }
static int pair(int from, int to) { return from * ACTORS + to; }

static long setting(const char *name, long otherwise) { return getenv(name) ? atol(getenv(name)) : otherwise; }

/* SplitMix64. */
static int below(struct actor *a, int end)
{
    uint64_t z = a->random += 0x9e3779b97f4a7c15;
    z = (z ^ z >> 30) * 0xbf58476d1ce4e5b9;
    z = (z ^ z >> 27) * 0x94d049bb133111eb;
    return (z ^ z >> 31) % end;
}

/* Channels. `nth` counts the tokens between the two actors on that channel, from 1. */

static void watch(atomic_long *counter, long nth)
{
    for (long us = 1; *counter < nth; us += us < 1000 ? us : 0)
        usleep(us);
}

static void memory_send(struct actor *a, int to, long nth)
{
    struct iovec here = { &nth, sizeof nth }, there = { &board->posted[a->self][to], sizeof nth };
    if (memory == REMOTE)
        EQUAL(process_vm_writev(pids[process_of(to)], &here, 1, &there, 1, 0), sizeof nth);
    else
        board->posted[a->self][to] = nth;
}
static void memory_receive(struct actor *a, int from, long nth) { watch(&board->posted[from][a->self], nth); }

#pragma GCC diagnostic ignored "-Wunused-parameter"
static void futex_send(struct actor *a, int to, long nth) { ZERO(sem_post(&board->semaphores[a->self][to])); }
static void futex_receive(struct actor *a, int from, long nth)
{
    while (sem_wait(&board->semaphores[from][a->self]) != 0) {}
}

static void pipe_send(struct actor *a, int to, long nth) { tell(PIPE_FD + 2 * pair(a->self, to) + 1); }
static void pipe_receive(struct actor *a, int from, long nth) { await(PIPE_FD + 2 * pair(from, a->self)); }

static void socket_send(struct actor *a, int to, long nth) { tell(SOCKET_FD + 2 * to + 1); }
static void socket_receive(struct actor *a, int from, long nth) { await(SOCKET_FD + 2 * a->self); }

static void count_signal(int signal, siginfo_t *details, void *context) { (*signalled)[details->si_value.sival_int]++; }
static void signal_send(struct actor *a, int to, long nth)
{
    OKAY(sigqueue(pids[process_of(to)], SIGRTMIN, (union sigval){ .sival_int = pair(a->self, to) }));
}
static void signal_receive(struct actor *a, int from, long nth) { watch(&signalled[from][a->self], nth); }

/* A sender begins with a lock on a byte for each of its tokens. */
static void lock_bytes(struct actor *a, int kind, int from, int to, long first, long count)
{
    struct flock range = { .l_type = kind, .l_start = ((long)pair(from, to) << 32) + first, .l_len = count };
    while (fcntl(a->locks, F_OFD_SETLKW, &range) != 0)
        EQUAL(errno, EINTR);
}
static void lock_send(struct actor *a, int to, long nth) { lock_bytes(a, F_UNLCK, a->self, to, nth, 1); }
static void lock_receive(struct actor *a, int from, long nth) { lock_bytes(a, F_RDLCK, from, a->self, nth, 1); }

static void file_send(struct actor *a, int to, long nth) { EQUAL(pwrite(a->mail, &nth, 8, 8 * pair(a->self, to)), 8); }
static void file_receive(struct actor *a, int from, long nth)
{
    for (long found = 0, us = 50;; us += us < 2000 ? us : 0) {
        EQUAL(pread(a->mail, &found, 8, 8 * pair(from, a->self)), 8);
        if (found == nth)
            return;
        usleep(us);
    }
}

enum { BY_MEMORY, BY_FUTEX, BY_PIPE };
static const struct channel {
    const char *name;
    void (*send)(struct actor *, int, long), (*receive)(struct actor *, int, long);
} channels[] = {
    { "memory", memory_send, memory_receive }, { "futex", futex_send, futex_receive },
    { "pipe", pipe_send, pipe_receive },       { "socket", socket_send, socket_receive },
    { "signal", signal_send, signal_receive }, { "lock", lock_send, lock_receive },
    { "file", file_send, file_receive },
};

/* Passes the token, by the `wanted` channel if the two have it. Returns the name of the one that it takes. */
static const char *pass(struct actor *a, int from, int to, int wanted)
{
    if (from == to)
        return "itself";
    bool is_apart = process_of(from) != process_of(to);
    if (is_apart && (memory == NONE ? wanted <= BY_FUTEX : memory == REMOTE && wanted == BY_FUTEX))
        wanted = memory == NONE ? BY_PIPE : BY_MEMORY;
    if (a->self == from)
        channels[wanted].send(a, to, ++a->sent[wanted][to]);
    return channels[wanted].name;
}

static void take(struct actor *a, int from, int to, const char *name)
{
    for (int i = 0; i < COUNT(channels); i++)
        if (a->self == to && channels[i].name == name)
            channels[i].receive(a, from, ++a->received[i][from]);
}

static const char *hand_over(struct actor *a, int from, int to, int wanted)
{
    const char *name = pass(a, from, to, wanted);
    take(a, from, to, name);
    return name;
}

/* Subjects. A change gives its subject a value below the subject's modulus, which the look must return. */

static const char *named(struct actor *a, const char *name)
{
    snprintf(a->path, sizeof a->path, "%s/%.40s", a->directory, name);
    return a->path;
}
static int opened(struct actor *a, const char *name, int flags) { return OKAY(open(named(a, name), flags, 0600)); }
static struct stat status(struct actor *a, const char *name)
{
    struct stat found;
    OKAY(lstat(named(a, name), &found));
    return found;
}
static void put(struct actor *a, const char *name, int flags, long value, long at)
{
    int fd = opened(a, name, O_WRONLY | flags);
    EQUAL(pwrite(fd, &value, 8, at), 8);
    ZERO(close(fd));
}
static long value_in(int fd)
{
    long value;
    EQUAL(read(fd, &value, 8), 8);
    ZERO(close(fd));
    return value;
}
static void set_time(struct actor *a, const char *name, int which, long value)
{
    struct timespec times[2] = { { .tv_nsec = UTIME_OMIT }, { .tv_nsec = UTIME_OMIT } };
    /* In the future, so that no read changes it. */
    times[which] = (struct timespec){ .tv_sec = 4000000000 + value };
    ZERO(utimensat(AT_FDCWD, named(a, name), times, AT_SYMLINK_NOFOLLOW));
}

static void resize(struct actor *a, long value) { ZERO(truncate(named(a, "sized"), value)); }
static long size(struct actor *a) { return status(a, "sized").st_size; }
static void hold_sized(struct actor *a) { a->held = opened(a, "sized", O_RDONLY); }
static long held_size(struct actor *a)
{
    struct stat found;
    ZERO(fstat(a->held, &found) | close(a->held));
    return found.st_size;
}

static void overwrite(struct actor *a, long value) { put(a, "file", 0, value, 0); }
static void overwrite_mapped(struct actor *a, long value)
{
    int fd = opened(a, "file", O_RDWR);
    long *mapped = shared(8, fd);
    ZERO(close(fd));
    *mapped = value;
    ZERO(munmap(mapped, 8));
}
static void replace(struct actor *a, long value)
{
    char from[PATH_MAX];
    put(a, "next", O_CREAT, value, 0);
    strcpy(from, a->path);
    ZERO(rename(from, named(a, "file")));
}
static long content(struct actor *a) { return value_in(opened(a, "file", O_RDONLY)); }
static void hold(struct actor *a) { a->held = opened(a, "file", O_RDONLY); }
static long held_content(struct actor *a) { return value_in(a->held); }

static void overwrite_long(struct actor *a, long value) { put(a, "long", 0, value, (PIECES - 2) * PIECE); }
static void hold_long(struct actor *a)
{
    a->held = opened(a, "long", O_RDONLY);
    for (int i = 0; i < PIECES - 2; i++)
        EQUAL(read(a->held, a->piece, PIECE), PIECE);
}

/* Processes with one address space have one errno, which another may have overwritten. */
static int errno_is(int expected) { return memory == WHOLE || errno == expected; }
static void set_name(struct actor *a, long value)
{
    char from[PATH_MAX];
    strcpy(from, named(a, "linked"));
    CHECK((value ? link(from, named(a, "name")) : unlink(named(a, "name"))) == 0 || errno_is(value ? EEXIST : ENOENT));
}
static long is_there(struct actor *a) { return access(named(a, "name"), F_OK) == 0; }
static long can_be_opened(struct actor *a) { return close(open(named(a, "name"), O_RDONLY)) == 0; }
static long other_names(struct actor *a) { return status(a, "linked").st_nlink - 1; }

static void point(struct actor *a, long value)
{
    char target[32];
    sprintf(target, "%ld", value);
    ZERO(unlink(named(a, "link")) | symlink(target, a->path));
}
static long target(struct actor *a)
{
    char text[32] = "";
    return readlink(named(a, "link"), text, sizeof text - 1) < 0 ? -1 : atol(text);
}

static void set_mode(struct actor *a, long value) { ZERO(chmod(named(a, "file"), 0600 | value)); }
static long mode(struct actor *a) { return status(a, "file").st_mode & 077; }
static void set_modified(struct actor *a, long value) { set_time(a, "sized", 1, value); }
static long modified(struct actor *a) { return status(a, "sized").st_mtime - 4000000000; }
static void set_accessed(struct actor *a, long value) { set_time(a, "linked", 0, value); }
static long accessed(struct actor *a) { return status(a, "linked").st_atime - 4000000000; }
static void set_folder(struct actor *a, long value) { set_time(a, "folder", 1, value); }
static long folder_modified(struct actor *a) { return status(a, "folder").st_mtime - 4000000000; }

static void advance(struct actor *a, long value)
{
    EQUAL(lseek(OFFSET_FD, value / 2, SEEK_SET), value / 2);
    EQUAL(read(OFFSET_FD, a->piece, value - value / 2), value - value / 2);
}
static long offset(struct actor *a) { return lseek(OFFSET_FD, 0, SEEK_CUR); }

/* Closing any descriptor of a file releases the process's record locks on it. */
static void lock_and_close(struct actor *a, long value)
{
    close(a->locked);
    a->locked = opened(a, "guarded", O_RDONLY);
    ZERO(fcntl(a->locked, F_SETLK, &(struct flock){ .l_type = F_RDLCK }));
    value_in(opened(a, "guarded", O_RDONLY));
}
static long is_locked(struct actor *a)
{
    struct flock range = { .l_type = F_WRLCK };
    int fd = opened(a, "guarded", O_RDONLY);
    ZERO(fcntl(fd, F_OFD_GETLK, &range));
    ZERO(close(fd));
    return range.l_type != F_UNLCK;
}

static void write_burst(struct actor *a, long value)
{
    for (int i = 0; i < BURST + value; i++)
        tell(BURST_FD + 1);
}
static long burst_length(struct actor *a)
{
    int bytes;
    ZERO(ioctl(BURST_FD, FIONREAD, &bytes));
    return (bytes ? read(BURST_FD, a->piece, bytes) : 0) - BURST;
}

static void set_limits(struct actor *a, long value)
{
    for (int i = 0; i < PROCESSES; i++)
        ZERO(prlimit(pids[i], RLIMIT_LOCKS, &(struct rlimit){ value, RLIM_INFINITY }, NULL));
}
static long limit(struct actor *a)
{
    struct rlimit found;
    ZERO(getrlimit(RLIMIT_LOCKS, &found));
    return found.rlim_cur;
}
static void sample_limit(struct actor *a) { limit(a); }

static const struct subject {
    const char *name;
    long modulus;
    void (*change)(struct actor *, long);
    long (*look)(struct actor *);
    /* Opens the descriptor that the look uses, or has the host get its answer. */
    void (*hold)(struct actor *);
} subjects[] = {
    { "size", 4000, resize, size, NULL },
    { "size of an open file", 4000, resize, held_size, hold_sized },
    { "content", LONG_MAX, overwrite, content, NULL },
    { "content of an open file", LONG_MAX, overwrite, held_content, hold },
    { "content of a long file", LONG_MAX, overwrite_long, held_content, hold_long },
    { "content after a rename", LONG_MAX, replace, content, NULL },
    { "name", 2, set_name, is_there, NULL },
    { "name, opened", 2, set_name, can_be_opened, NULL },
    { "number of names", 2, set_name, other_names, NULL },
    { "target of a link", LONG_MAX, point, target, NULL },
    { "mode", 0100, set_mode, mode, NULL },
    { "mtime", 1000000, set_modified, modified, NULL },
    { "atime", 1000000, set_accessed, accessed, NULL },
    { "mtime of a directory", 1000000, set_folder, folder_modified, NULL },
    { "offset", PIECE, advance, offset, NULL },
    { "record lock", 1, lock_and_close, is_locked, NULL },
    { "bytes in a pipe", 20, write_burst, burst_length, NULL },
    { "limit", 1000000, set_limits, limit, sample_limit },
    /* Last, and only by a child: it leaves its process with fewer early answers. */
    { "content written through a mapping", LONG_MAX, overwrite_mapped, content, NULL },
};

/* The choices of a round. */
struct round {
    int reader, writer, relay, subject, there, back, onward;
};

static struct round choose(struct actor *a)
{
    struct round round;
    round.reader = below(a, ACTORS);
    round.writer = below(a, ACTORS);
    round.relay = below(a, 3) ? round.writer : below(a, ACTORS);
    round.subject = below(a, COUNT(subjects) - (below(a, 4) > 0));
    /* Mostly one that does not lead through home. */
    round.there = below(a, below(a, 2) ? BY_PIPE + 1 : COUNT(channels));
    round.back = below(a, 2) ? round.there : below(a, COUNT(channels));
    round.onward = below(a, 2) ? round.back : below(a, COUNT(channels));
    return round;
}

/* Leaves an early answer on the reader's host: a prefetched one follows the same call each time. */
static void prepare(struct actor *a, const struct subject *subject)
{
    if (subject->hold)
        subject->hold(a);
    else
        CHECK(access(subject->name, F_OK) == -1 && errno_is(ENOENT));
}

/* Has the host cache what the look depends on. */
static void warm_up(struct actor *a, const struct subject *subject)
{
    for (int i = 0; i < 6; i++, usleep(i < 3 ? 0 : 3000)) {
        if (subject->hold)
            subject->hold(a);
        subject->look(a);
    }
}

static void play(struct actor *a, long history, struct round round, bool is_aged)
{
    const struct subject *subject = &subjects[round.subject];
    long value = below(a, INT_MAX) % subject->modulus;
    bool prepares_late = below(a, 3) == 0;
    bool by_child = (below(a, 50) == 0 || subject->change == overwrite_mapped) && subject->change != lock_and_close;
    if (a->self == round.reader && is_aged)
        warm_up(a, subject);
    if (a->self == round.reader && !prepares_late)
        prepare(a, subject);
    const char *there = pass(a, round.reader, round.writer, round.there);
    if (a->self == round.reader && prepares_late)
        prepare(a, subject);
    take(a, round.reader, round.writer, there);
    if (a->self == round.writer && by_child)
        EXITS(CHILD(subject->change(a, value)), 0);
    else if (a->self == round.writer)
        subject->change(a, value);
    const char *back = hand_over(a, round.writer, round.relay, round.back);
    const char *onward = hand_over(a, round.relay, round.reader, round.onward);
    long seen = a->self == round.reader ? subject->look(a) : value;
    if (seen != value)
        guest_failed(__FILE_NAME__, __LINE__,
                     "violation in history %ld of SEED=%ld MEMORY=%s: %s in %s: actor %d%s made it %ld and told %d by "
                     "%s, which told %d by %s; that saw %ld", history, setting("SEED", 1), memories[memory],
                     subject->name, a->directory, round.writer, by_child ? " (its child)" : "", value, round.relay,
                     back, round.reader, onward, seen);
}

static void *act(void *self)
{
    static struct actor all[ACTORS];
    struct actor *a = &all[(long)self];
    char root[PATH_MAX - 128];
    a->self = (long)self, a->random = setting("SEED", 1), a->locked = -1;
    a->locks = OKAY(open("locks", O_RDWR)), a->mail = OKAY(open("mail", O_RDWR));
    CHECK(getcwd(root, sizeof root));
    for (int to = 0; to < ACTORS; to++)
        lock_bytes(a, F_WRLCK, a->self, to, 1, INT_MAX);
    /* A host begins to cache after so many lookups. */
    for (int i = 0; i < 210; i++)
        ZERO(access("/", F_OK));
    int holder = 0;
    for (int next = 1; next <= 2 * ACTORS; holder = next++ % ACTORS)
        hand_over(a, holder, next % ACTORS, BY_PIPE);
    struct round habit = { 0 };
    for (long history = 0; history < setting("HISTORIES", 100); history++) {
        bool has_habit = history / ERA % 2 == 0, is_aged = history % AGED_EVERY == AGED_EVERY - 1;
        if (history % ERA == 0)
            habit = choose(a);
        /* A file that has changed is not cached again, so each aged directory serves once. */
        sprintf(a->directory, "%s/%ld", root, is_aged ? 1 + history / AGED_EVERY : 0);
        for (int rounds = is_aged ? 1 : 1 + below(a, 3); rounds--;) {
            struct round round = choose(a);
            if (has_habit) {
                int subject = is_aged ? round.subject : (habit.subject + history % ERA / 5) % (COUNT(subjects) - 1);
                round = habit, round.subject = subject;
            }
            hand_over(a, holder, round.reader, has_habit ? habit.there : below(a, COUNT(channels)));
            holder = round.reader;
            /* A pipe gets write credit when it is busy. */
            for (int i = 0; has_habit && history % ERA == 0 && habit.back == BY_PIPE && i < 60; i++)
                hand_over(a, holder, round.writer, BY_PIPE), hand_over(a, round.writer, holder, BY_PIPE);
            play(a, history, round, is_aged);
        }
    }
    /* Nobody ends while others may still signal it or look at its locks. */
    for (int i = 1; i < ACTORS; i++, holder = (holder + 1) % ACTORS)
        hand_over(a, holder, (holder + 1) % ACTORS, BY_PIPE);
    return NULL;
}

/* Runs the actors of one process. */
static int run(void *process)
{
    int fd = OKAY(open("pids", O_RDONLY));
    EQUAL(read(fd, pids, sizeof pids), sizeof pids);
    ZERO(close(fd));
    handle(SIGRTMIN, count_signal, SA_RESTART);
    /* Yama: the others may write into this process. */
    prctl(PR_SET_PTRACER, PR_SET_PTRACER_ANY);
    pthread_t thread;
    if ((long)process == THREADED)
        ZERO(pthread_create(&thread, NULL, act, (void *)PROCESSES));
    act(process);
    if ((long)process == THREADED)
        ZERO(pthread_join(thread, NULL));
    return 0;
}

static int go[2];

static int begin(void *process)
{
    /* Each pipe has one reader and one writer. */
    for (int from = 0; from < ACTORS; from++)
        for (int to = 0; to < ACTORS; to++) {
            CHECK(process_of(to) == (long)process || close(PIPE_FD + 2 * pair(from, to)) == 0);
            CHECK(process_of(from) == (long)process || close(PIPE_FD + 2 * pair(from, to) + 1) == 0);
        }
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    await(go[0]);
    if (memory != NONE)
        return run(process);
    /* Only a program that starts on a host answers calls within itself. */
    char number[2] = { '0' + (long)process };
    return OKAY(execl("/proc/self/exe", "actor", number, NULL));
}

static void move_to(int fd, int number) { CHECK(dup2(fd, number) == number && close(fd) == 0); }

static void move_both(int made, int ends[2], int first)
{
    ZERO(made);
    move_to(ends[0], first), move_to(ends[1], first + 1);
}

static void make_files(void)
{
    static struct actor a;
    for (long number = 0; number <= setting("HISTORIES", 100) / AGED_EVERY; number++) {
        sprintf(a.directory, "%ld", number);
        ZERO(mkdir(a.directory, 0700) | mkdir(named(&a, "folder"), 0700) | symlink("0", named(&a, "link")));
        for (const char **name = (const char *[]){ "file", "sized", "linked", "guarded", NULL }; *name; name++)
            put(&a, *name, O_CREAT, 0, 0);
        put(&a, "long", O_CREAT, 0, PIECES * PIECE);
    }
    strcpy(a.directory, ".");
    put(&a, "locks", O_CREAT, 0, 0), put(&a, "mail", O_CREAT, 0, 8 * ACTORS * ACTORS);
    put(&a, "board", O_CREAT, 0, sizeof *board);
    move_to(opened(&a, "0/long", O_RDONLY), OFFSET_FD);
    int ends[2];
    move_both(pipe(ends), ends, BURST_FD);
    for (int i = 0; i < ACTORS; i++)
        move_both(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), ends, SOCKET_FD + 2 * i);
    for (int i = 0; i < ACTORS * ACTORS; i++)
        move_both(pipe(ends), ends, PIPE_FD + 2 * i);
}

static void share_board(void)
{
    if (memory == ANONYMOUS) {
        board = shared(sizeof *board, -1);
    } else if (memory == MAPPED_FILE) {
        int fd = OKAY(open("board", O_RDWR));
        board = shared(sizeof *board, fd);
        ZERO(close(fd));
    } else if (memory == SEGMENT) {
        int segment = OKAY(shmget(IPC_PRIVATE, sizeof *board, 0600));
        board = (void *)OKAY(shmat(segment, NULL, 0));
        ZERO(shmctl(segment, IPC_RMID, NULL));
    }
    for (int from = 0; from < ACTORS; from++)
        for (int to = 0; to < ACTORS; to++)
            ZERO(sem_init(&board->semaphores[from][to], memory != WHOLE, 0));
}

int main(int count, char **words)
{
    while (strcmp(memories[memory], getenv("MEMORY") ?: "none") != 0)
        CHECK(++memory < COUNT(memories));
    if (count == 2)
        return run((void *)atol(words[1]));
    make_files();
    share_board();
    ZERO(pipe(go));
    for (long i = 0; i < PROCESSES; i++) {
        static char stacks[PROCESSES + 1][256 << 10] __attribute__((aligned(16)));
        pids[i] = memory == WHOLE ? OKAY(clone(begin, stacks[i + 1], CLONE_VM | SIGCHLD, (void *)i))
                                  : CHILD(_exit(begin((void *)i)));
    }
    for (int fd = PIPE_FD; fd < PIPE_FD + 2 * ACTORS * ACTORS; fd++)
        ZERO(close(fd));
    int fd = OKAY(open("pids", O_WRONLY | O_CREAT, 0600));
    write_all(fd, pids, sizeof pids);
    ZERO(close(fd));
    for (int i = 0; getenv("PLACES") && i < PROCESSES; i++)
        place(pids[i], getenv("PLACES")[i] - '0');
    /* Only what is older than a second is cached. */
    pause_ms(1050);
    write_all(go[1], "....", PROCESSES);
    for (int i = 0, status; i < PROCESSES; i++)
        if (OKAY(wait(&status)) && status != 0)
            return GUEST_FAILED;
    return ok("apart_causality");
}
