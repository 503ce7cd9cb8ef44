/* Opens an io_uring of ENTRIES in each of two threads, prints how many it has got, and asks to be moved to the node of its argument.
 * With LIBUV it has the text by which libuv is known. */
#include <linux/io_uring.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

#ifdef LIBUV
const char variable[] = "UV_USE_IO_URING";
#endif

static int rings;

void *uv_loop_init(void *unused)
{
    rings += syscall(SYS_io_uring_setup, ENTRIES, &(struct io_uring_params){0}) >= 0;
    return unused;
}

int main(int count, char **words)
{
    char command[99];
    pthread_t thread;
    uv_loop_init(NULL);
    pthread_create(&thread, NULL, uv_loop_init, NULL);
    pthread_join(thread, NULL);
    snprintf(command, sizeof command, "migrate %d %s 2> /dev/null", getpid(), words[count - 1]);
    printf("%d %s\n", rings, count == 1 || system(command) != 0 ? "stays" : "moves");
}
