/* Calls that the C library replaces by others, or that a program makes only when an earlier call has brought it home.
 * Each is the first call of a child. */
#include "shown.h"
#include <linux/kcmp.h>

#ifndef SYS_mseal
#define SYS_mseal 462
#endif
#define FIRST(...) APART(TRY(__VA_ARGS__))

static void option(int family, int level, int name)
{
    static char zeros[32];
    printf("option %d of level %d: ", name, level);
    APART(int fd = socket(family, SOCK_RAW, 0); TRY(setsockopt, fd, level, name, zeros, sizeof zeros));
}

int main(void)
{
    uint64_t set = 1;
    int fd = (int)OKAY(creat("file", 0600));
    FIRST(faccessat, AT_FDCWD, "file", X_OK);
    FIRST(faccessat, AT_FDCWD, "file", W_OK);
    FIRST(utimes, "file", ((long[]){1, 2, 3, 4}));
    struct stat status;
    OKAY(fstat(fd, &status));
    SHOW(status.st_mtim.tv_nsec);
    FIRST(utimes, "file", WILD);
    FIRST(fcntl, fd, F_GETOWN);
    FIRST(signalfd, -1, &set, sizeof set);
    FIRST(signalfd, fd, &set, sizeof set);
    FIRST(timer_gettime, 77, WILD);
    for (int type = 0; type < KCMP_TYPES; type++)
        FIRST(kcmp, getpid(), getpid(), type, fd, fd);
    FIRST(io_cancel, 0, NULL, NULL);
    FIRST(io_destroy, 0);
    FIRST(io_getevents, 0, 0, 0, NULL, NULL);
    FIRST(io_pgetevents, 0, 0, 0, NULL, NULL, NULL);
    FIRST(io_submit, 0, 0, NULL);
    FIRST(io_uring_enter, fd);
    FIRST(io_uring_register, fd);
    FIRST(iopl, 4);
    FIRST(mseal, 1, 0, 0);
    FIRST(process_madvise, fd, NULL, 0, MADV_COLD, 0);
    FIRST(setns, fd, 0);
    /* PACKET_TX_RING and PACKET_FANOUT_DATA; the rings of XDP. */
    option(AF_PACKET, SOL_PACKET, 13);
    option(AF_PACKET, SOL_PACKET, 22);
    for (int name = 3; name <= 6; name++)
        option(AF_XDP, SOL_XDP, name);
    return ok("rows_first");
}
