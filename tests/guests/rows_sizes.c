/* Calls whose data have a size that depends on other arguments, at the end of a page; a pointer within a structure;
   and kcmp of what only bodies share. */
#include "guest.h"
#include <linux/capability.h>
#include <linux/kcmp.h>
#include <mqueue.h>
#include <semaphore.h>

static char *page_end;
static sem_t notified;

static void mount_identifiers(void)
{
    struct file_handle *handle = calloc(1, sizeof *handle + MAX_HANDLE_SZ);
    int id, *last = (int *)page_end - 1;
    handle->handle_bytes = MAX_HANDLE_SZ;
    /* Not every file system has handles. */
    int result = name_to_handle_at(AT_FDCWD, ".", handle, &id, 0);
    EQUAL(name_to_handle_at(AT_FDCWD, ".", handle, last, 0), result);
    CHECK(result == -1 || *last == id);
}

static void first_capabilities(void)
{
    struct __user_cap_header_struct header = {_LINUX_CAPABILITY_VERSION_3, 0};
    struct __user_cap_data_struct all[2], *last = (struct __user_cap_data_struct *)page_end - 1;
    OKAY(syscall(SYS_capget, &header, all));
    header.version = _LINUX_CAPABILITY_VERSION_1;
    OKAY(syscall(SYS_capget, &header, last));
    EQUAL(last->effective, all[0].effective);
    EXITS(CHILD(OKAY(syscall(SYS_capset, &header, last))), 0);
}

static void on_message(union sigval value)
{
    EQUAL(value.sival_int, 42);
    sem_post(&notified);
}

static void notification_by_thread(void)
{
    char name[32];
    struct sigevent event = {.sigev_notify = SIGEV_THREAD, .sigev_notify_function = on_message, .sigev_value.sival_int = 42};
    snprintf(name, sizeof name, "/rows-sizes-%d", getpid());
    mqd_t queue = OKAY(mq_open(name, O_RDWR | O_CREAT | O_EXCL, 0600, &(struct mq_attr){.mq_maxmsg = 1, .mq_msgsize = 1}));
    OKAY(mq_unlink(name));
    /* A cookie that cannot be read. */
    FAILS(syscall(SYS_mq_notify, queue, &(struct sigevent){.sigev_notify = SIGEV_THREAD, .sigev_value.sival_ptr = page_end}), EFAULT);
    OKAY(sem_init(&notified, 0, 0));
    OKAY(mq_notify(queue, &event));
    OKAY(mq_send(queue, "!", 1, 0));
    OKAY(sem_wait(&notified));
}

static int sleeper(void *nothing)
{
    (void)nothing;
    return syscall(SYS_pause);
}

static long order(pid_t one, pid_t other, int kind)
{
    return OKAY(syscall(SYS_kcmp, one, other, kind, 0L, 0L));
}

static void shared_resources(void)
{
    static char stacks[2][1 << 16];
    /* Containers forbid the call. */
    if (syscall(SYS_kcmp, getpid(), getpid(), KCMP_VM, 0L, 0L) == -1)
        return;
    pid_t own = getpid(), forked = CHILD(pause());
    pid_t with_memory = OKAY(clone(sleeper, stacks[0] + sizeof *stacks, CLONE_VM | SIGCHLD, NULL));
    pid_t with_handlers = OKAY(clone(sleeper, stacks[1] + sizeof *stacks, CLONE_VM | CLONE_SIGHAND | SIGCHLD, NULL));
    EQUAL(order(own, with_memory, KCMP_VM), 0);
    EQUAL(order(with_handlers, with_memory, KCMP_VM), 0);
    EQUAL(order(own, with_handlers, KCMP_SIGHAND), 0);
    CHECK(order(own, with_memory, KCMP_SIGHAND) != 0);
    CHECK(order(own, with_memory, KCMP_FILES) != 0);
    CHECK(order(own, forked, KCMP_VM) != 0);
    const pid_t children[] = {forked, with_memory, with_handlers};
    for (int i = 0; i < 3; i++) {
        OKAY(kill(children[i], SIGKILL));
        DIES(children[i], SIGKILL);
    }
}

int main(void)
{
    page_end = (char *)OKAY(mmap(NULL, 8192, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0)) + 4096;
    OKAY(mprotect(page_end, 4096, PROT_NONE));
    mount_identifiers();
    first_capabilities();
    shared_resources();
    notification_by_thread();
    return ok("rows_sizes");
}
