/* A signal ends a large write to a socket, at whatever moment of it it comes, and never one to a regular file. */
#include "guest.h"
#include <netinet/in.h>
#include <stdatomic.h>

static char data[48 << 20];
static pthread_t writer;
static atomic_bool is_over;

static void nothing(int signal, siginfo_t *details, void *context) { (void)signal, (void)details, (void)context; }

static void *keep_signalling(void *unused)
{
    while (!is_over) {
        usleep(rand() % 3000);
        ZERO(pthread_kill(writer, SIGUSR1));
    }
    return unused;
}

static long signalled_write(int fd, long bytes)
{
    pthread_t other;
    is_over = false;
    ZERO(pthread_create(&other, NULL, keep_signalling, NULL));
    long written = write(fd, data, bytes);
    CHECK(written > 0 || errno == EINTR);
    is_over = true;
    ZERO(pthread_join(other, NULL));
    close(fd);
    return written;
}

int main(void)
{
    struct sockaddr_in address = { .sin_family = AF_INET, .sin_addr = { htonl(INADDR_LOOPBACK) } };
    int listener = OKAY(socket(AF_INET, SOCK_STREAM, 0));
    OKAY(bind(listener, &address, sizeof address));
    OKAY(listen(listener, 1));
    OKAY(getsockname(listener, &address, &(socklen_t){ sizeof address }));
    writer = pthread_self();
    handle(SIGUSR1, nothing, 0);
    for (int i = 0; i < 100; i++) {
        int reader = OKAY(socket(AF_INET, SOCK_STREAM, 0));
        OKAY(connect(reader, &address, sizeof address));
        CHECK(signalled_write(OKAY(accept(listener, NULL, NULL)), sizeof data) < (long)sizeof data);
        close(reader);
    }
    for (int i = 0; i < 20; i++)
        EQUAL(signalled_write(OKAY(memfd_create("file", 0)), 6 << 20), 6 << 20);
    return ok("write_large_signal");
}
