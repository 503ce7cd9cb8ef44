/* Two processes add to one counter: one `inside` a job, and one `outside` that begins meanwhile. The second argument says
 * how that one finds the counter. The first one prints how many additions are lost. */
#include "guest.h"
#include <sys/shm.h>
#include <sys/socket.h>
#include <sys/un.h>

enum { TURNS = 20 * 1000 * 1000 };

struct counter {
    long sum;
    volatile long is_over;
};

static const struct sockaddr_un ADDRESS = {AF_UNIX, "socket"};

static struct counter *map(int fd)
{
    return (struct counter *)OKAY(mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0));
}

/* Sends descriptor `fd`, or with -1 receives one. */
static int pass(int by, int fd)
{
    _Alignas(struct cmsghdr) char room[CMSG_SPACE(sizeof fd)] = {0};
    struct msghdr message = {NULL, 0, &(struct iovec){(char[1]){0}, 1}, 1, room, sizeof room, 0};
    struct cmsghdr *header = CMSG_FIRSTHDR(&message);
    *header = (struct cmsghdr){CMSG_LEN(sizeof fd), SOL_SOCKET, SCM_RIGHTS};
    memcpy(CMSG_DATA(header), &fd, sizeof fd);
    OKAY(fd < 0 ? recvmsg(by, &message, 0) : sendmsg(by, &message, 0));
    memcpy(&fd, CMSG_DATA(header), sizeof fd);
    return fd;
}

static void inside(const char *memory)
{
    int told = (int)OKAY(open("told", O_WRONLY)), is_passed = !strcmp(memory, "passed"), fd = -1;
    struct counter *counter;
    if (!strcmp(memory, "segment")) {
        counter = (void *)OKAY(shmat((int)OKAY(shmget(ftok("told", 1), 4096, IPC_CREAT | 0600)), NULL, 0));
    } else {
        int is_named = !strcmp(memory, "file");
        fd = (int)OKAY(open(is_named ? "file" : ".", O_RDWR | (is_named ? O_CREAT : O_TMPFILE), 0600));
        OKAY(ftruncate(fd, 4096));
        counter = map(fd);
    }
    if (!strcmp(memory, "linked")) {
        char link[64];
        snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
        OKAY(linkat(AT_FDCWD, link, AT_FDCWD, "file", AT_SYMLINK_FOLLOW));
    }
    if (is_passed) {
        int by = (int)OKAY(socket(AF_UNIX, SOCK_DGRAM, 0));
        OKAY(connect(by, (const struct sockaddr *)&ADDRESS, sizeof ADDRESS));
        pass(by, fd);
    } else {
        tell(told);
    }
    long own = 0;
    for (; !counter->is_over; own++)
        __atomic_add_fetch(&counter->sum, 1, __ATOMIC_SEQ_CST);
    printf("lost: %ld\n", own + TURNS - counter->sum);
}

static void outside(const char *memory)
{
    int by = (int)OKAY(socket(AF_UNIX, SOCK_DGRAM, 0));
    OKAY(bind(by, (const struct sockaddr *)&ADDRESS, sizeof ADDRESS));
    int told = (int)OKAY(open("told", O_RDONLY));
    struct counter *counter;
    if (!strcmp(memory, "passed")) {
        counter = map(pass(by, -1));
    } else if (!strcmp(memory, "segment")) {
        await(told);
        int id = (int)OKAY(shmget(ftok("told", 1), 0, 0));
        counter = (void *)OKAY(shmat(id, NULL, 0));
        OKAY(shmctl(id, IPC_RMID, NULL));
    } else {
        await(told);
        counter = map((int)OKAY(open("file", O_RDWR)));
    }
    for (long turn = 0; turn < TURNS; turn++)
        __atomic_add_fetch(&counter->sum, 1, __ATOMIC_SEQ_CST);
    counter->is_over = 1;
}

int main(int count, char **arguments)
{
    EQUAL(count, 3);
    strcmp(arguments[1], "inside") ? outside(arguments[2]) : inside(arguments[2]);
    return 0;
}
