/* What a program learns from CPUID, in the way that its argument names. With -DLIBRARY it is a library that is loaded late. */
#define _GNU_SOURCE
#include <asm/prctl.h>
#include <assert.h>
#include <cpuid.h>
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/platform/x86.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

__attribute__((noipa)) void *has_avx(void *unused)
{
    unsigned a = 1, b, c, d;
    __asm__ volatile("cpuid" : "+a"(a), "=b"(b), "=c"(c), "=d"(d));
    return c & bit_AVX ? "yes" : "no";
}

#ifndef LIBRARY
static void await_move(int unused)
{
    puts("ready");
    while (access("moved", F_OK))
        usleep(10000);
}

static void everywhere(void)
{
    pthread_t thread;
    void *answer;
    pthread_create(&thread, NULL, has_avx, NULL);
    pthread_join(thread, &answer);
    printf("libc %s, program %s, thread %s, ", CPU_FEATURE_ACTIVE(AVX) ? "yes" : "no", (char *)has_avx(0), (char *)answer);
    if (fork() == 0)
        _exit(printf("child %s\n", (char *)has_avx(0)));
    wait(NULL);
}

static void late(void)
{
    await_move(0);
    void *(*of_library)(void *) = dlsym(dlopen("./library.so", RTLD_NOW), "has_avx");
    printf("program %s, library %s\n", (char *)has_avx(0), (char *)of_library(0));
}

static sigjmp_buf caught;

static void catch(int number) { siglongjmp(caught, 1); }

static void *keeps_signal(void *unused)
{
    struct sigaction action[2];
    sigset_t mask[2];
    for (int after = 0; after < 2; after++, has_avx(0)) {
        sigaction(SIGSEGV, NULL, &action[after]);
        sigprocmask(SIG_BLOCK, NULL, &mask[after]);
    }
    assert(action[0].sa_handler == action[1].sa_handler && action[0].sa_flags == action[1].sa_flags);
    assert(!memcmp(&mask[0], &mask[1], 8));
    return NULL;
}

static void *stays_blocked(void *unused)
{
    sigset_t mask;
    for (int round = 0; round < 50; round++) {
        has_avx(0);
        sigprocmask(SIG_BLOCK, NULL, &mask);
        assert(sigismember(&mask, SIGSEGV));
    }
    return NULL;
}

static void unseen(const char *own_file)
{
    sigset_t none, one, others, all;
    pthread_t threads[4];
    sigemptyset(&none), one = none, sigaddset(&one, SIGSEGV);
    sigfillset(&all), others = all, sigdelset(&others, SIGSEGV);
    struct { void (*handler)(int); sigset_t *mask; } cases[] = {
        {catch, &none}, {catch, &one}, {catch, &others}, {catch, &all}, {SIG_DFL, &none}, {SIG_DFL, &all}, {SIG_IGN, &none}, {SIG_IGN, &all}};
    for (unsigned at = 0; at < sizeof cases / sizeof *cases; at++) {
        signal(SIGSEGV, cases[at].handler);
        sigprocmask(SIG_SETMASK, cases[at].mask, NULL);
        keeps_signal(NULL);
    }
    sigaction(SIGSEGV, &(struct sigaction){.sa_handler = catch, .sa_flags = SA_RESETHAND}, NULL);
    for (int at = 0; at < 4; at++)
        pthread_create(&threads[at], NULL, stays_blocked, NULL);
    for (int at = 0; at < 4; at++)
        pthread_join(threads[at], NULL);
    sigprocmask(SIG_SETMASK, &none, NULL);
    if (!sigsetjmp(caught, 1)) {
        __asm__ volatile("hlt");
        assert(!"the program's own fault is lost");
    }
    keeps_signal(NULL);
    assert(syscall(SYS_arch_prctl, ARCH_GET_CPUID, 0) == 1);

    static char content[1 << 20];
    int file = open(own_file, O_RDONLY), bytes = read(file, content, sizeof content);
    assert(!memcmp(content, mmap(NULL, bytes, PROT_READ, MAP_PRIVATE, file, 0), bytes));
    puts("unseen");
}

/* Writes beside CPUID, so that this page of code moves with the process. */
static void written(void)
{
    volatile char *code = (char *)has_avx;
    mprotect((void *)((long)code & -4096), 4096, PROT_READ | PROT_WRITE | PROT_EXEC);
    *code = *code;
    await_move(0);
    puts(has_avx(0));
}

/* Keeps data in the upper half of a register while it waits. `in_handler`: only the frame of a signal has it meanwhile. */
static void hold(int in_handler, int flags)
{
    long put[4] = {1, 2, 3, getpid()}, got[4];
    sigaction(SIGUSR1, &(struct sigaction){.sa_handler = await_move, .sa_flags = flags}, NULL);
    /* After such an effect it cannot start again. */
    mkdir("held", 0700);
    __asm__ volatile("vmovdqu %0, %%ymm15" : : "m"(put));
    in_handler ? (void)raise(SIGUSR1) : await_move(0);
    __asm__ volatile("vmovdqu %%ymm15, %0" : "=m"(got));
    puts(memcmp(put, got, sizeof put) ? "lost" : "kept");
}

/* Restores an area as XSAVEC leaves it on a processor that has all components, of which none has both MPX and APX. */
static void restore(void)
{
    __asm__ volatile("mov %%rsp, %%rbx; sub $16384, %%rsp; and $-64, %%rsp\n"
                     "lea 64(%%rsp), %%rdi; mov $576, %%ecx; xor %%eax, %%eax; rep stosb\n"
                     "mov $6, %%eax; xor %%edx, %%edx; xsavec 64(%%rsp); orq $0x800e8, 64 + 520(%%rsp)\n"
                     "xrstor 64(%%rsp); mov %%rbx, %%rsp"
                     : : : "rax", "rbx", "rcx", "rdx", "rdi", "memory");
    puts("restored");
}

int main(int count, char **words)
{
    setbuf(stdout, NULL);
#define IS(name) !strcmp(words[1], name)
    if (IS("everywhere")) everywhere();
    if (IS("late")) late();
    if (IS("unseen")) unseen(words[0]);
    if (IS("written")) written();
    if (IS("hold") || IS("handler")) hold(IS("handler"), 0);
    if (IS("nodefer")) hold(1, SA_NODEFER);
    if (IS("restore")) restore();
    if (IS("family")) {
        mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
        fork() ? (void)(fork() ? (void)(wait(NULL), wait(NULL)) : hold(0, 0)) : hold(0, 0);
    }
}
#endif
