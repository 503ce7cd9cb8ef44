/* Calls with a timeout or a partial result, while something interrupts them that the program must not notice.
 *
 *   interrupted_calls moves|stops|ignored CALL:PROPERTY...
 *
 * The cases come from the table of system calls, and all run at once, each in a thread. A wait must not end early.
 * Interruptions continue until all have ended, and are more frequent than the timeout: a wait that began anew would
 * never end. */
#include "guest.h"
#include <linux/aio_abi.h>
#include <linux/futex.h>
#include <linux/io_uring.h>
#include <mqueue.h>
#include <netinet/in.h>
#include <stdatomic.h>
#include <sys/epoll.h>
#include <sys/sem.h>
#include <sys/un.h>
#include <termios.h>

enum { TIMEOUT_MS = 600, CASES_MAX = 128, LOW_WATER = 4, PIECE = 1 << 16, STREAMED = 6 * PIECE, LARGE = 4 << 20 };
enum { FUTEX_WAITV = 449, FUTEX2_WAIT = 455, FUTEX2_PRIVATE_U32 = 128 | 2, EPOLL_PWAIT2 = 441 };

#define IS(name) (strcmp(call, name) == 0)
#define SPAN (&(struct timespec){0, TIMEOUT_MS * 1000000L})
#define EXPECT(condition) \
    do { \
        if (!(condition)) \
            guest_failed(__FILE_NAME__, __LINE__, "%s: not so: %s (result %ld, errno %d)", call, #condition, result, errno); \
    } while (0)

/* A stop ends some waits with EINTR, and transfers with a part: signal(7). */
static bool is_stopped;
static char pattern[LARGE];
static atomic_int unfinished;

static long now_ms(void)
{
    struct timespec now;
    OKAY(clock_gettime(CLOCK_MONOTONIC, &now));
    return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static struct timespec *deadline(clockid_t clock, struct timespec *at)
{
    OKAY(clock_gettime(clock, at));
    at->tv_nsec += TIMEOUT_MS * 1000000L;
    at->tv_sec += at->tv_nsec / 1000000000, at->tv_nsec %= 1000000000;
    return at;
}

static long no_case(const char *call)
{
    guest_failed(__FILE_NAME__, __LINE__, "the table has a property of %s for which there is no case here", call);
}

/* A wait that began at `since` has timed out, with 0 or with `error`. The kernel counts some in ticks. */
static void timed_out(const char *call, long since, long result, int error)
{
    if (is_stopped && result == -1 && errno == EINTR)
        return;
    EXPECT(error ? result == -1 && errno == error : result == 0);
    result = now_ms() - since;
    EXPECT(result >= TIMEOUT_MS - 11);
}

#define WAITS(wait, error) \
    do { \
        long since_ = now_ms(); \
        timed_out(call, since_, wait, error); \
    } while (0)

static void wait_for_message_queue(const char *call)
{
    char name[64], byte = 0;
    struct timespec at;
    snprintf(name, sizeof name, "/%s-%d", call, getpid());
    mqd_t queue = OKAY(mq_open(name, O_RDWR | O_CREAT | O_EXCL, 0600, &(struct mq_attr){.mq_maxmsg = 1, .mq_msgsize = 1}));
    OKAY(mq_unlink(name));
    if (IS("mq_timedreceive"))
        WAITS(mq_timedreceive(queue, &byte, 1, NULL, deadline(CLOCK_REALTIME, &at)), ETIMEDOUT);
    else if (OKAY(mq_send(queue, &byte, 1, 0)) == 0)
        WAITS(mq_timedsend(queue, &byte, 1, 0, deadline(CLOCK_REALTIME, &at)), ETIMEDOUT);
}

static void *send_late(void *socket)
{
    pause_ms(TIMEOUT_MS + 100);
    tell(*(int *)socket);
    return NULL;
}

/* The kernel checks this timeout only after a message. Until it is over, the call waits for the second one. */
static void wait_for_messages(const char *call)
{
    int pair[2];
    char byte;
    pthread_t sender;
    struct iovec piece = {&byte, 1};
    struct mmsghdr messages[2] = {[0 ... 1].msg_hdr = {.msg_iov = &piece, .msg_iovlen = 1}};
    OKAY(socketpair(AF_UNIX, SOCK_DGRAM, 0, pair));
    tell(pair[1]);
    ZERO(pthread_create(&sender, NULL, send_late, &pair[1]));
    long result = recvmmsg(pair[0], messages, 2, 0, &(struct timespec){1000, 0});
    EXPECT(result == 2 || is_stopped);
    ZERO(pthread_join(sender, NULL));
}

static void own_timeout(const char *call)
{
    struct epoll_event event;
    struct io_event done;
    struct timespec at;
    aio_context_t context = 0;
    sigset_t set;
    unsigned word = 0;
    sigemptyset(&set);
    sigaddset(&set, SIGUSR2);
    int epoll = strstr(call, "epoll") ? OKAY(epoll_create1(0)) : -1;
    if (IS("poll"))
        WAITS(syscall(SYS_poll, NULL, 0, TIMEOUT_MS), 0);
    else if (IS("select"))
        WAITS(syscall(SYS_select, 0, NULL, NULL, NULL, &(struct timeval){0, TIMEOUT_MS * 1000}), 0);
    else if (IS("pselect6"))
        WAITS(pselect(0, NULL, NULL, NULL, SPAN, &set), 0);
    else if (IS("ppoll"))
        WAITS(ppoll(NULL, 0, SPAN, &set), 0);
    else if (IS("epoll_wait"))
        WAITS(syscall(SYS_epoll_wait, epoll, &event, 1, TIMEOUT_MS), 0);
    else if (IS("epoll_pwait"))
        WAITS(epoll_pwait(epoll, &event, 1, TIMEOUT_MS, &set), 0);
    else if (IS("epoll_pwait2"))
        WAITS(syscall(EPOLL_PWAIT2, epoll, &event, 1, SPAN, NULL, 8), 0);
    else if (IS("nanosleep"))
        WAITS(syscall(SYS_nanosleep, SPAN, NULL), 0);
    else if (IS("clock_nanosleep")) {
        WAITS(syscall(SYS_clock_nanosleep, CLOCK_BOOTTIME, 0, SPAN, &at), 0);
        WAITS(syscall(SYS_clock_nanosleep, CLOCK_MONOTONIC, TIMER_ABSTIME, deadline(CLOCK_MONOTONIC, &at), NULL), 0);
    } else if (IS("rt_sigtimedwait"))
        WAITS(sigtimedwait(&set, NULL, SPAN), EAGAIN);
    else if (IS("futex")) {
        WAITS(syscall(SYS_futex, &word, FUTEX_WAIT, 0, SPAN), ETIMEDOUT);
        WAITS(syscall(SYS_futex, &word, FUTEX_WAIT_BITSET, 0, deadline(CLOCK_MONOTONIC, &at), NULL, ~0u), ETIMEDOUT);
    } else if (IS("futex_waitv")) {
        uint64_t waiter[3] = {0, (uintptr_t)&word, FUTEX2_PRIVATE_U32};
        WAITS(syscall(FUTEX_WAITV, waiter, 1, 0, deadline(CLOCK_MONOTONIC, &at), CLOCK_MONOTONIC), ETIMEDOUT);
    } else if (IS("futex_wait")) {
        /* Since Linux 6.7. */
        if (syscall(FUTEX2_WAIT, &word, 1L, 1L, FUTEX2_PRIVATE_U32, NULL, 0) == -1 && errno != ENOSYS)
            WAITS(syscall(FUTEX2_WAIT, &word, 0L, 1L, FUTEX2_PRIVATE_U32, deadline(CLOCK_MONOTONIC, &at), CLOCK_MONOTONIC), ETIMEDOUT);
    } else if (IS("semtimedop")) {
        int semaphores = OKAY(semget(IPC_PRIVATE, 1, 0600));
        WAITS(semtimedop(semaphores, &(struct sembuf){.sem_op = -1}, 1, SPAN), EAGAIN);
        OKAY(semctl(semaphores, 0, IPC_RMID));
    } else if (IS("mq_timedsend") || IS("mq_timedreceive"))
        wait_for_message_queue(call);
    else if (IS("recvmmsg"))
        wait_for_messages(call);
    else if (IS("io_getevents") || IS("io_pgetevents")) {
        OKAY(syscall(SYS_io_setup, 1, &context));
        WAITS(syscall(IS("io_getevents") ? SYS_io_getevents : SYS_io_pgetevents, context, 1L, 1L, &done, SPAN, NULL), 0);
    } else if (IS("io_uring_enter")) {
        struct io_uring_getevents_arg extended = {.ts = (uintptr_t)SPAN};
        /* Many systems forbid it. */
        int ring = syscall(SYS_io_uring_setup, 1, &(struct io_uring_params){0});
        if (ring != -1)
            WAITS(syscall(SYS_io_uring_enter, ring, 0, 1, IORING_ENTER_GETEVENTS | IORING_ENTER_EXT_ARG, &extended, sizeof extended), ETIME);
    } else
        no_case(call);
}

static int file_of(size_t bytes)
{
    int file = OKAY(open(".", O_TMPFILE | O_RDWR, 0600));
    write_all(file, pattern, bytes);
    return file;
}

/* Transfers `bytes` between `data` and descriptor `fd`; a copy sends the pattern instead. Returns the bytes. */
static long transfer(const char *call, int fd, char *data, size_t bytes)
{
    struct iovec pieces[2] = {{data, bytes / 2}, {data + bytes / 2, bytes - bytes / 2}};
    struct msghdr message = {.msg_iov = pieces, .msg_iovlen = 2};
    struct mmsghdr messages[2] = {{.msg_hdr = {.msg_iov = pieces, .msg_iovlen = 1}}, {.msg_hdr = {.msg_iov = pieces + 1, .msg_iovlen = 1}}};
    if (IS("sendmmsg") || IS("recvmmsg")) {
        long result = IS("sendmmsg") ? sendmmsg(fd, messages, 2, 0) : recvmmsg(fd, messages, 2, 0, NULL);
        EXPECT(messages[0].msg_hdr.msg_iov == pieces && messages[1].msg_hdr.msg_iov == pieces + 1);
        return result <= 0 ? result : (long)messages[0].msg_len + (result == 2 ? messages[1].msg_len : 0);
    }
    if (IS("sendfile") || IS("copy_file_range")) {
        int file = file_of(bytes);
        off_t at = 0;
        long result = IS("sendfile") ? syscall(SYS_sendfile, fd, file, &at, bytes) : copy_file_range(file, &at, fd, NULL, bytes, 0);
        int error = errno;
        EXPECT(at == (result < 0 ? 0 : result));
        close(file), errno = error;
        return result;
    }
    if (IS("splice") || IS("tee")) {
        int ends[2];
        OKAY(pipe(ends));
        OKAY(fcntl(ends[1], F_SETPIPE_SZ, STREAMED));
        write_all(ends[1], pattern, bytes);
        /* It asks for more than there is, and must not wait for that. */
        long result = IS("tee") ? tee(ends[0], fd, 2 * bytes, 0) : splice(ends[0], NULL, fd, NULL, 2 * bytes, 0);
        int error = errno;
        close(ends[0]), close(ends[1]), errno = error;
        return result;
    }
    return IS("read") ? read(fd, data, bytes)
        : IS("readv") ? readv(fd, pieces, 2)
        : IS("pread64") ? pread(fd, data, bytes, 0)
        : IS("preadv") ? preadv(fd, pieces, 2, 0)
        : IS("preadv2") ? preadv2(fd, pieces, 2, -1, 0)
        : IS("recvfrom") ? recv(fd, data, bytes, MSG_WAITALL)
        : IS("recvmsg") ? recvmsg(fd, &message, MSG_WAITALL)
        : IS("getrandom") ? syscall(SYS_getrandom, data, bytes, 0)
        : IS("write") ? write(fd, data, bytes)
        : IS("writev") ? writev(fd, pieces, 2)
        : IS("pwrite64") ? pwrite(fd, data, bytes, 0)
        : IS("pwritev") ? pwritev(fd, pieces, 2, 0)
        : IS("pwritev2") ? pwritev2(fd, pieces, 2, -1, 0)
        : IS("sendto") ? send(fd, data, bytes, 0)
        : IS("sendmsg") ? sendmsg(fd, &message, 0)
        : IS("vmsplice") ? vmsplice(fd, pieces, 2, 0)
        : no_case(call);
}

static int with_timeout(int socket, int option)
{
    OKAY(setsockopt(socket, SOL_SOCKET, option, &(struct timeval){0, TIMEOUT_MS * 1000}, sizeof(struct timeval)));
    return socket;
}

static int listener(struct sockaddr_in *address)
{
    int fd = OKAY(socket(AF_INET, SOCK_STREAM, 0));
    *address = (struct sockaddr_in){.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    OKAY(bind(fd, (void *)address, sizeof *address));
    OKAY(getsockname(fd, (void *)address, &(socklen_t){sizeof *address}));
    OKAY(listen(fd, 0));
    return fd;
}

static void socket_timeout(const char *call, int option)
{
    struct sockaddr_in address;
    struct timeval kept;
    char bytes[2] = "";
    int pair[2], fd;
    if (IS("accept") || IS("accept4")) {
        fd = with_timeout(listener(&address), option);
        WAITS(syscall(IS("accept") ? SYS_accept : SYS_accept4, fd, NULL, NULL, 0), EAGAIN);
    } else if (IS("connect")) {
        /* The first connection fills the backlog. */
        struct pollfd full = {listener(&address), POLLIN, 0};
        OKAY(connect(OKAY(socket(AF_INET, SOCK_STREAM, 0)), (void *)&address, sizeof address));
        EQUAL(poll(&full, 1, -1), 1);
        fd = with_timeout(OKAY(socket(AF_INET, SOCK_STREAM, 0)), option);
        WAITS(connect(fd, (void *)&address, sizeof address), EINPROGRESS);
    } else if (IS("splice") && option == SO_RCVTIMEO) {
        listener(&address);
        fd = with_timeout(OKAY(socket(AF_INET, SOCK_STREAM, 0)), option);
        OKAY(connect(fd, (void *)&address, sizeof address));
        OKAY(pipe(pair));
        WAITS(splice(fd, NULL, pair[1], NULL, 1, 0), EAGAIN);
    } else {
        OKAY(socketpair(AF_UNIX, SOCK_STREAM, 0, pair));
        fd = with_timeout(pair[0], option);
        while (option == SO_SNDTIMEO && send(fd, pattern, PIECE, MSG_DONTWAIT) > 0)
            ;
        WAITS(transfer(call, fd, bytes, sizeof bytes), EAGAIN);
    }
    OKAY(getsockopt(fd, SOL_SOCKET, option, &kept, &(socklen_t){sizeof kept}));
    EQUAL(kept.tv_usec, TIMEOUT_MS * 1000);
}

static void *read_slowly(void *socket)
{
    char piece[PIECE];
    for (size_t at = 0; at < STREAMED; at += PIECE) {
        pause_ms(TIMEOUT_MS / 6);
        EQUAL(read_all(*(int *)socket, piece, PIECE), PIECE);
        CHECK(memcmp(piece, pattern + at, PIECE) == 0);
    }
    return NULL;
}

static void *write_slowly(void *socket)
{
    for (size_t at = 0; at < STREAMED; at += STREAMED / 2) {
        pause_ms(TIMEOUT_MS / 2);
        write_all(*(int *)socket, pattern + at, STREAMED / 2);
    }
    return NULL;
}

/* One call transfers all, though the other end is slow. */
static void through_socket(const char *call, bool receives)
{
    int pair[2];
    pthread_t other;
    char *data = receives ? calloc(1, STREAMED) : pattern;
    OKAY(socketpair(AF_UNIX, IS("recvmmsg") ? SOCK_SEQPACKET : SOCK_STREAM, 0, pair));
    if (!receives)
        OKAY(setsockopt(pair[0], SOL_SOCKET, SO_SNDBUF, &(int){PIECE / 2}, sizeof(int)));
    ZERO(pthread_create(&other, NULL, receives ? write_slowly : read_slowly, &pair[1]));
    long result = transfer(call, pair[0], data, STREAMED);
    EXPECT(result == STREAMED);
    ZERO(pthread_join(other, NULL));
    EXPECT(memcmp(data, pattern, STREAMED) == 0);
}

/* Calls that never wait transfer all, again and again. */
static void without_waiting(const char *call)
{
    bool is_random = strstr(call, "read") || IS("getrandom"), is_piped = IS("tee") || IS("vmsplice");
    size_t bytes = is_piped ? PIECE / 2 : LARGE;
    char *data = malloc(bytes);
    for (long since = now_ms(), rounds = 0; rounds == 0 || now_ms() - since < TIMEOUT_MS; rounds++) {
        int ends[2];
        if (is_piped)
            OKAY(pipe(ends));
        else
            ends[0] = OKAY(dup(ends[1] = is_random ? OKAY(open("/dev/urandom", O_RDONLY)) : file_of(0)));
        memset(data, 0, bytes);
        long result = transfer(call, ends[1], is_random ? data : pattern, bytes);
        EXPECT(result == (long)bytes);
        if (is_random)
            EXPECT(memmem(data, bytes, (char[16]){0}, 16) == NULL);
        else {
            EQUAL(is_piped ? read(ends[0], data, bytes) : pread(ends[0], data, bytes, 0), bytes);
            EXPECT(memcmp(data, pattern, bytes) == 0);
        }
        close(ends[0]), close(ends[1]);
    }
}

static void *write_bytes_slowly(void *fd)
{
    for (int at = 1; at < LOW_WATER; at++) {
        pause_ms(TIMEOUT_MS / 3);
        write_all(*(int *)fd, pattern + at, 1);
    }
    return NULL;
}

/* A read of `ends[0]` waits for its low-water mark, though a first byte is there at once. */
static void up_to_low_water(const char *call, int ends[2])
{
    char data[2 * LOW_WATER];
    struct iovec pieces[2] = {{data, 2}, {data + 2, sizeof data - 2}};
    pthread_t writer;
    write_all(ends[1], pattern, 1);
    ZERO(pthread_create(&writer, NULL, write_bytes_slowly, &ends[1]));
    long result = IS("recvfrom") ? recv(ends[0], data, sizeof data, 0)
        : IS("recvmsg") ? recvmsg(ends[0], &(struct msghdr){.msg_iov = pieces, .msg_iovlen = 2}, 0)
        : transfer(call, ends[0], data, sizeof data);
    EXPECT(result == LOW_WATER);
    EXPECT(memcmp(data, pattern, LOW_WATER) == 0);
    ZERO(pthread_join(writer, NULL));
}

static void low_water_marks(const char *call)
{
    int ends[2];
    char name[64];
    struct termios raw;
    OKAY(socketpair(AF_UNIX, SOCK_STREAM, 0, ends));
    OKAY(setsockopt(ends[0], SOL_SOCKET, SO_RCVLOWAT, &(int){LOW_WATER}, sizeof(int)));
    up_to_low_water(call, ends);
    if (strstr(call, "recv"))
        return;
    OKAY(unlockpt(ends[1] = OKAY(posix_openpt(O_RDWR | O_NOCTTY))));
    ZERO(ptsname_r(ends[1], name, sizeof name));
    OKAY(tcgetattr(ends[0] = OKAY(open(name, O_RDWR | O_NOCTTY)), &raw));
    cfmakeraw(&raw);
    raw.c_cc[VMIN] = LOW_WATER;
    OKAY(tcsetattr(ends[0], TCSANOW, &raw));
    up_to_low_water(call, ends);
}

/* The first event is there at once, the second comes late. */
static void least_events(const char *call)
{
    int pair[2];
    pthread_t sender;
    aio_context_t context = 0;
    struct io_event done[3];
    OKAY(socketpair(AF_UNIX, SOCK_STREAM, 0, pair));
    OKAY(syscall(SYS_io_setup, 2, &context));
    for (int i = 0; i < 2; i++) {
        struct iocb poll = {.aio_data = i, .aio_lio_opcode = IOCB_CMD_POLL, .aio_fildes = pair[0], .aio_buf = i ? POLLIN : POLLOUT};
        EQUAL(syscall(SYS_io_submit, context, 1L, &(struct iocb *){&poll}), 1);
    }
    ZERO(pthread_create(&sender, NULL, send_late, &pair[1]));
    long result = syscall(IS("io_getevents") ? SYS_io_getevents : SYS_io_pgetevents, context, 2L, 3L, done, NULL, NULL);
    EXPECT(result == 2 && done[0].data == 0 && done[1].data == 1);
    ZERO(pthread_join(sender, NULL));
}

static void whole_count(const char *call)
{
    if (strstr(call, "getevents"))
        return least_events(call);
    if (IS("read") || IS("readv") || IS("preadv2") || IS("recvfrom") || IS("recvmsg"))
        low_water_marks(call);
    bool receives = strstr(call, "recv");
    bool streams = receives || strstr(call, "send") || IS("write") || IS("writev") || IS("pwritev2") || IS("splice");
    if (streams)
        through_socket(call, receives);
    if (!streams || IS("sendfile"))
        without_waiting(call);
}

static void *run(void *name)
{
    char *call = strdup(name), *property = strchr(call, ':');
    *property++ = 0;
    if (strcmp(property, "timeout") == 0)
        own_timeout(call);
    else if (strcmp(property, "SO_RCVTIMEO") == 0)
        socket_timeout(call, SO_RCVTIMEO);
    else if (strcmp(property, "SO_SNDTIMEO") == 0)
        socket_timeout(call, SO_SNDTIMEO);
    else if (strcmp(property, "count") == 0)
        whole_count(call);
    else
        no_case(name);
    unfinished--;
    return NULL;
}

/* Runs the cases; meanwhile sends each thread `signal`, unless that is 0, and with `to_group` the process group too. */
static void run_all(char **names, int count, int signal, bool to_group)
{
    pthread_t threads[CASES_MAX];
    CHECK(count > 0 && count <= CASES_MAX);
    unfinished = count;
    for (int i = 0; i < count; i++)
        ZERO(pthread_create(&threads[i], NULL, run, names[i]));
    for (; signal != 0 && unfinished > 0; pause_ms(40)) {
        for (int i = 0; i < count; i++)
            pthread_kill(threads[i], signal);
        /* This one reaches a guest by its deputy. */
        if (to_group)
            OKAY(killpg(0, signal));
    }
    for (int i = 0; i < count; i++)
        ZERO(pthread_join(threads[i], NULL));
}

int main(int count, char **arguments)
{
    CHECK(count > 2);
    for (size_t at = 0; at < LARGE; at++)
        pattern[at] = at % 251;
    is_stopped = strcmp(arguments[1], "stops") == 0;
    pid_t child = CHILD({
        OKAY(setpgid(0, 0));
        run_all(arguments + 2, count - 2, strstr(arguments[1], "ignored") ? SIGWINCH : 0, !strstr(arguments[1], "threads"));
    });
    for (int round = 0; is_stopped; round++) {
        siginfo_t changed;
        pause_ms(100);
        OKAY(kill(child, round % 2 ? SIGTSTP : SIGSTOP));
        OKAY(waitid(P_PID, child, &changed, WSTOPPED | WEXITED | WNOWAIT));
        if (changed.si_code != CLD_STOPPED)
            break;
        OKAY(kill(child, SIGCONT));
    }
    EXITS(child, 0);
    return ok("interrupted_calls");
}
