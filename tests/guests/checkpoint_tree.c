// A family of processes with all that a checkpoint holds. Prints "ready", waits for the file `over`, and checks
// that everything is as it was: so it passes as the original, and after a restart.
#define _GNU_SOURCE
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { THREADS = 40, PAGE = 4096, MS = 1000000 };
static pthread_mutex_t gate = PTHREAD_ERRORCHECK_MUTEX_INITIALIZER_NP;

static int64_t now(clockid_t clock) {
    struct timespec time;
    assert(clock_gettime(clock, &time) == 0);
    return time.tv_sec * 1000000000L + time.tv_nsec;
}

static void compute(void) {
    while (now(CLOCK_THREAD_CPUTIME_ID) < 60 * MS) {}
}

static void await_over(void) {
    while (access("over", F_OK) != 0) usleep(10000);
}

static void *pass(void *unused) {
    pid_t tid = gettid();
    assert(pthread_mutex_lock(&gate) == 0 && pthread_mutex_unlock(&gate) == 0);
    assert(gettid() == tid);
    return unused;
}

static void expect(int from, const char *text) {
    char found[64] = "";
    assert(read(from, found, sizeof found - 1) == (ssize_t)strlen(text) && !strcmp(found, text));
}

static int status_of(pid_t child) {
    int status;
    assert(waitpid(child, &status, 0) == child);
    return status;
}

static pid_t zombie(int signal) {
    pid_t child = fork();
    if (child == 0) {
        raise(signal);
        _exit(7);
    }
    siginfo_t info;
    assert(waitid(P_PID, child, &info, WEXITED | WNOWAIT) == 0);
    return child;
}

static char *shared(int file) {
    assert(file < 0 || ftruncate(file, 3 * PAGE) == 0);
    char *memory = mmap(0, 3 * PAGE, PROT_READ | PROT_WRITE, MAP_SHARED | (file < 0 ? MAP_ANONYMOUS : 0), file, 0);
    assert(memory != MAP_FAILED);
    memory[2 * PAGE] = 1;
    return memory;
}

int main(void) {
    int full[2], widowed[2], told[2], pair[2], to_cat[2], from_cat[2];
    assert(pipe(full) == 0 && pipe(widowed) == 0 && pipe(told) == 0);
    assert(socketpair(AF_UNIX, SOCK_STREAM, 0, pair) == 0);
    assert(write(widowed[1], "last", 4) == 4 && close(widowed[1]) == 0);
    assert(write(pair[0], "unread", 6) == 6 && shutdown(pair[0], SHUT_WR) == 0);
    assert(mkfifo("fifo", 0600) == 0);
    int fifo = open("fifo", O_RDWR), output = open("output", O_CREAT | O_WRONLY | O_TRUNC, 0600);
    assert(write(fifo, "named", 5) == 5 && write(output, "a", 1) == 1);
    int deleted = open("deleted", O_CREAT | O_RDWR, 0600), named = open("named", O_CREAT | O_RDWR, 0600);
    assert(unlink("deleted") == 0 && pwrite(deleted, "far", 3, 1L << 32) == 3);
    int memory_file = memfd_create("own", MFD_CLOEXEC);
    char *memories[] = {shared(-1), shared(memory_file), shared(named)};
    assert(close(named) == 0);
    static char large[1 << 18];
    for (size_t at = 0; at < sizeof large; at++) large[at] = at % 251;

    if (fork() == 0) {
        compute();
        _exit(0);
    }
    assert(wait(0) > 0);
    pid_t ended = zombie(0), killed = zombie(SIGTERM);
    // An orphan in a session of its own.
    pid_t middle = fork();
    if (middle == 0) {
        if (fork() != 0) _exit(0);
        pid_t own = setsid();
        assert(write(told[1], "", 1) == 1);
        await_over();
        assert(getpid() == own && getsid(0) == own && write(told[1], "orphan", 6) == 6);
        _exit(0);
    }
    assert(status_of(middle) == 0 && read(told[0], &(char){0}, 1) == 1);
    // Blocked in the middle of a write, as the leader of a group.
    pid_t parent = getpid(), writer = fork();
    if (writer == 0) {
        assert(write(full[1], large, sizeof large) == sizeof large);
        assert(getppid() == parent && getpgrp() == getpid() && write(output, "b", 1) == 1);
        for (int at = 0; at < 3; at++) memories[at][2 * PAGE]++;
        _exit(0);
    }
    assert(setpgid(writer, writer) == 0);
    // Another program, in that group.
    assert(pipe2(to_cat, O_CLOEXEC) == 0 && pipe2(from_cat, O_CLOEXEC) == 0);
    pid_t cat = fork();
    if (cat == 0) {
        assert(setpgid(0, writer) == 0 && dup2(to_cat[0], 0) == 0 && dup2(from_cat[1], 1) == 1);
        execlp("cat", "cat", NULL);
    }
    assert(write(to_cat[1], "runs", 4) == 4);
    expect(from_cat[0], "runs");

    int locked = open("locked", O_CREAT | O_WRONLY, 0600);
    struct flock range = {.l_type = F_WRLCK, .l_start = 5, .l_len = 10};
    assert(flock(locked, LOCK_EX) == 0 && fcntl(locked, F_SETLK, &range) == 0);
    int counter = eventfd(2, EFD_SEMAPHORE), epoll = epoll_create1(0);
    struct epoll_event event = {.events = EPOLLIN, .data.u64 = 0xfeed00000001};
    assert(epoll_ctl(epoll, EPOLL_CTL_ADD, counter, &event) == 0);
    timer_t unused, timer;
    assert(timer_create(CLOCK_MONOTONIC, 0, &unused) == 0 && timer_create(CLOCK_MONOTONIC, 0, &timer) == 0);
    assert(timer_delete(unused) == 0 && timer_settime(timer, 0, &(struct itimerspec){{7, 0}, {1000, 0}}, 0) == 0);
    pthread_t threads[THREADS];
    assert(pthread_mutex_lock(&gate) == 0);
    for (int at = 0; at < THREADS; at++) assert(pthread_create(&threads[at], 0, pass, 0) == 0);
    compute();
    const clockid_t clocks[] = {CLOCK_MONOTONIC, CLOCK_BOOTTIME, CLOCK_PROCESS_CPUTIME_ID, CLOCK_THREAD_CPUTIME_ID};
    int64_t before[4];
    for (int at = 0; at < 4; at++) before[at] = now(clocks[at]);
    printf("ready\n");
    fflush(stdout);

    await_over();
    // The tests move clocks by days.
    for (int at = 0; at < 4; at++) assert(now(clocks[at]) >= before[at] && now(clocks[at]) < before[at] + 3600000L * MS);
    struct rusage usage;
    assert(getrusage(RUSAGE_CHILDREN, &usage) == 0);
    assert(usage.ru_utime.tv_sec + usage.ru_stime.tv_sec > 0 || usage.ru_utime.tv_usec + usage.ru_stime.tv_usec >= 30000);
    assert(getpid() == parent && pthread_mutex_unlock(&gate) == 0);
    for (int at = 0; at < THREADS; at++) assert(pthread_join(threads[at], 0) == 0);
    struct itimerspec left;
    assert(timer_gettime(timer, &left) == 0 && left.it_interval.tv_sec == 7 && left.it_value.tv_sec > 7);
    memset(&event, 0, sizeof event);
    uint64_t count;
    assert(epoll_wait(epoll, &event, 1, 0) == 1 && event.data.u64 == 0xfeed00000001);
    assert(read(counter, &count, 8) == 8 && count == 1 && read(counter, &count, 8) == 8);
    int rival = open("locked", O_WRONLY);
    range = (struct flock){.l_type = F_WRLCK};
    assert(flock(rival, LOCK_EX | LOCK_NB) < 0 && errno == EWOULDBLOCK);
    assert(fcntl(rival, F_OFD_GETLK, &range) == 0 && range.l_pid == parent && range.l_start == 5 && range.l_len == 10);

    char link[64], program[256] = "";
    snprintf(link, sizeof link, "/proc/%d/exe", cat);
    assert(readlink(link, program, sizeof program - 1) > 0 && strstr(program, "/cat"));
    assert(getpgid(cat) == writer && close(to_cat[1]) == 0 && status_of(cat) == 0);
    for (size_t at = 0; at < sizeof large;) {
        char piece[PAGE];
        ssize_t bytes = read(full[0], piece, sizeof piece);
        assert(bytes > 0 && !memcmp(piece, large + at, bytes));
        at += bytes;
    }
    assert(status_of(writer) == 0 && status_of(ended) == 7 << 8 && status_of(killed) == SIGTERM);
    for (int at = 0; at < 3; at++) assert(memories[at][2 * PAGE] == 2);
    char text[4] = "";
    assert(pread(memory_file, text, 1, 2 * PAGE) == 1 && text[0] == 2);
    assert(pread(open("named", O_RDONLY), text, 1, 2 * PAGE) == 1 && text[0] == 2);
    assert(pread(deleted, text, 4, 1L << 32) == 3 && !strcmp(text, "far") && access("deleted", F_OK) != 0);
    assert(write(output, "c", 1) == 1);
    expect(open("output", O_RDONLY), "abc");
    expect(told[0], "orphan");
    expect(fifo, "named");
    expect(widowed[0], "last");
    expect(widowed[0], "");
    expect(pair[1], "unread");
    expect(pair[1], "");
    printf("OK checkpoint_tree\n");
    return 0;
}
