/* The guest's part in the races of tests/life_cycle.rs. Its argument names an action, which it takes when the file "act" exists. */
#include "guest.h"
#include <setjmp.h>
#include <sys/shm.h>

static sigjmp_buf after_fault;

static void await_file(const char *name)
{
    while (access(name, F_OK))
        pause_ms(5);
}

static void say(const char *line) { write_all(1, line, strlen(line)); }

static void *exit_on_request(void *unused)
{
    await_file("exit");
    return unused;
}

static void leave_fault(int signal) { siglongjmp(after_fault, signal); }

int main(int count, char **arguments)
{
    EQUAL(count, 2);
    const char *action = arguments[1];
    pthread_t thread;
    if (strstr(action, "thread"))
        ZERO(pthread_create(&thread, NULL, exit_on_request, NULL));
    say("ready\n");
    await_file("act");
    if (strstr(action, "shmat")) {
        int id = (int)OKAY(shmget(IPC_PRIVATE, 4096, 0600));
        void *first = (void *)OKAY(shmat(id, NULL, 0));
        OKAY(shmctl(id, IPC_RMID, NULL));
        say("attached\n");
        await_file("detach");
        OKAY(shmdt(first));
    }
    if (strstr(action, "home-call"))
        FAILS(syscall(SYS_io_destroy, 0), EINVAL);
    if (strstr(action, "execve"))
        OKAY(execl(arguments[0], arguments[0], "nothing", NULL));
    if (strstr(action, "instruction") && !sigsetjmp(after_fault, 1)) {
        signal(SIGILL, leave_fault);
        /* `push %es`, which 64-bit mode lacks. */
        __asm__ volatile(".byte 0x06");
    }
    say("acted\n");
    /* Computes with a number in rax, and with flags in rdi by which clone(2) would make an untraced child. */
    if (atoi(action))
        __asm__ volatile("1: jmp 1b" : : "a"(atol(action)), "D"(-1L));
    await_file("end");
    return ok("life_cycle");
}
