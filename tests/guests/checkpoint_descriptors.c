// Has sockets and descriptors of the kernel, waits until `over` is there, and uses them: for checkpoints.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <assert.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <termios.h>
#include <unistd.h>

struct server {
    int socket;
    struct sockaddr_storage address;
    socklen_t length;
};

static struct server serve(int type, const void *address, socklen_t length) {
    struct server made = {socket(*(sa_family_t *)address, type, 0), {0}, sizeof made.address};
    int yes = 1;
    assert(setsockopt(made.socket, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes) == 0);
    assert(bind(made.socket, address, length) == 0);
    assert(type == SOCK_DGRAM || listen(made.socket, 7) == 0);
    assert(getsockname(made.socket, (void *)&made.address, &made.length) == 0);
    return made;
}

static void connect_to(const struct server *server, int ends[2]) {
    ends[0] = socket(server->address.ss_family, SOCK_STREAM, 0);
    assert(connect(ends[0], (void *)&server->address, server->length) == 0);
    assert((ends[1] = accept(server->socket, NULL, NULL)) >= 0);
}

static void say(int to, const char *text) { assert(write(to, text, strlen(text)) == (ssize_t)strlen(text)); }

// An empty text is the end of the input.
static void hear(int from, const char *text) {
    char got[32] = "";
    assert(read(from, got, *text ? strlen(text) : 1) == (ssize_t)strlen(text) && !strcmp(got, text));
}

static int timer(struct itimerspec setting) {
    int made = timerfd_create(CLOCK_MONOTONIC, 0);
    assert(timerfd_settime(made, 0, &setting, NULL) == 0);
    return made;
}

int main(void) {
    struct sockaddr_in loopback = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}, {0}};
    struct sockaddr_un named = {AF_UNIX, "socket"};
    struct server servers[3] = {
        serve(SOCK_STREAM, &loopback, sizeof loopback),
        serve(SOCK_STREAM, &named, sizeof named),
        // The kernel chooses an abstract name.
        serve(SOCK_STREAM, &named, sizeof(sa_family_t)),
    };
    struct server datagrams = serve(SOCK_DGRAM, &loopback, sizeof loopback);
    struct server mailbox = serve(SOCK_DGRAM, &named, sizeof(sa_family_t));
    int unnamed = socket(AF_UNIX, SOCK_DGRAM, 0);
    assert(sendto(unnamed, "one", 3, 0, (void *)&mailbox.address, mailbox.length) == 3);
    assert(sendto(mailbox.socket, "two", 3, 0, (void *)&mailbox.address, mailbox.length) == 3);
    assert(chmod("socket", 0751) == 0);
    int fresh = socket(AF_INET, SOCK_DGRAM, 0), both[3][2], shut[3][2], closed[3][2];
    for (int at = 0; at < 3; at++) {
        connect_to(&servers[at], both[at]);
        say(both[at][0], "there");
        say(both[at][1], "back");
        connect_to(&servers[at], shut[at]);
        say(shut[at][0], "last");
        assert(shutdown(shut[at][0], SHUT_WR) == 0);
        connect_to(&servers[at], closed[at]);
        say(closed[at][0], "gone");
        close(closed[at][0]);
    }

    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGRTMIN);
    assert(sigprocmask(SIG_BLOCK, &set, NULL) == 0);
    int signals = signalfd(-1, &set, 0);
    assert(sigqueue(getpid(), SIGRTMIN, (union sigval){42}) == 0);
    int expired = timer((struct itimerspec){{0, 0}, {0, 1}});
    int late = timer((struct itimerspec){{500, 0}, {1000, 0}});
    int often = timer((struct itimerspec){{0, 1000000}, {0, 1000000}});
    pid_t child = fork();
    if (child == 0) {
        hear(both[0][1], "there");
        hear(both[0][1], "end");
        _exit(3);
    }
    int process = syscall(SYS_pidfd_open, child, 0), waits = epoll_create1(0);
    struct epoll_event event = {EPOLLIN, {.u64 = 77}};
    assert(epoll_ctl(waits, EPOLL_CTL_ADD, process, &event) == 0);
    int system = open("/proc/sys/kernel/ostype", O_RDONLY), own = open("/proc/self/comm", O_RDONLY | O_CLOEXEC);
    hear(system, "Li");
    int nameless = open(".", O_TMPFILE | O_RDWR, 0600);
    assert(pwrite(nameless, "kept", 4, 0) == 4);
    unlink("fifo");
    assert(mkfifo("fifo", 0600) == 0);
    struct pollfd fifo = {open("fifo", O_RDONLY | O_NONBLOCK), POLLIN, 0};
    int master = posix_openpt(O_RDWR | O_NOCTTY);
    assert(unlockpt(master) == 0);
    int slave = open(ptsname(master), O_RDWR | O_NOCTTY);
    struct termios settings;
    assert(tcgetattr(slave, &settings) == 0);
    cfmakeraw(&settings);
    assert(tcsetattr(slave, TCSANOW, &settings) == 0);

    int driven[2];
    sigset_t urgent;
    sigemptyset(&urgent);
    sigaddset(&urgent, SIGRTMIN + 1);
    assert(sigprocmask(SIG_BLOCK, &urgent, NULL) == 0 && socketpair(AF_UNIX, SOCK_STREAM, 0, driven) == 0);
    assert(fcntl(driven[0], F_SETOWN, getpid()) == 0 && fcntl(driven[0], F_SETSIG, SIGRTMIN + 1) == 0);
    assert(fcntl(driven[0], F_SETFL, O_ASYNC | O_NONBLOCK) == 0);

    say(1, "ready\n");
    while (access("over", F_OK) != 0) usleep(5000);

    siginfo_t readable;
    say(driven[1], "wake");
    assert(sigwaitinfo(&urgent, &readable) == SIGRTMIN + 1 && readable.si_fd == driven[0]);
    assert(fcntl(driven[0], F_GETFL) == (O_RDWR | O_ASYNC | O_NONBLOCK));
    hear(nameless, "kept");
    assert(poll(&fifo, 1, 0) == 0);
    say(open("fifo", O_WRONLY), "first");
    hear(fifo.fd, "first");
    say(master, "in");
    hear(slave, "in");
    say(slave, "out\n");
    hear(master, "out\n");
    hear(system, "nux\n");
    hear(own, "checkpoint_");
    assert(fcntl(own, F_GETFD) == FD_CLOEXEC && fcntl(system, F_GETFD) == 0);
    say(both[0][0], "end");
    assert(epoll_wait(waits, &event, 1, -1) == 1 && event.data.u64 == 77);
    siginfo_t ended;
    assert(waitid(P_PIDFD, process, &ended, WEXITED) == 0 && ended.si_pid == child && ended.si_status == 3);
    struct signalfd_siginfo signal;
    assert(read(signals, &signal, sizeof signal) == sizeof signal && signal.ssi_int == 42);
    uint64_t count;
    assert(read(expired, &count, 8) == 8 && count == 1);
    assert(read(often, &count, 8) == 8 && read(often, &count, 8) == 8);
    struct itimerspec left;
    assert(timerfd_gettime(late, &left) == 0 && left.it_interval.tv_sec == 500 && left.it_value.tv_sec > 500);
    for (int at = 0, again[2]; at < 3; at++) {
        if (at > 0) hear(both[at][1], "there");
        hear(both[at][0], "back");
        hear(shut[at][1], "last");
        hear(shut[at][1], "");
        say(shut[at][1], "answer");
        hear(shut[at][0], "answer");
        hear(closed[at][1], "gone");
        hear(closed[at][1], "");
        connect_to(&servers[at], again);
    }
    struct tcp_info info;
    socklen_t length = sizeof info;
    assert(getsockopt(servers[0].socket, IPPROTO_TCP, TCP_INFO, &info, &length) == 0 && info.tcpi_sacked == 7);
    struct stat meta;
    assert(stat("socket", &meta) == 0 && (meta.st_mode & 0777) == 0751);
    assert(sendto(fresh, "one", 3, 0, (void *)&datagrams.address, datagrams.length) == 3);
    hear(datagrams.socket, "one");
    char text[9];
    struct sockaddr_storage from;
    length = sizeof from;
    assert(recv(mailbox.socket, text, 9, MSG_PEEK) == 3 && recv(mailbox.socket, text, 9, MSG_PEEK) == 3 && text[0] == 'o');
    hear(mailbox.socket, "one");
    assert(recvfrom(mailbox.socket, text, 9, 0, (void *)&from, &length) == 3 && !memcmp(text, "two", 3));
    assert(length == mailbox.length && !memcmp(&from, &mailbox.address, length));
    say(1, "OK checkpoint_descriptors\n");
    return 0;
}
