/*
 * What a program without libc may do before its first call that has an effect: allocate, compute for long, fault or trap.
 * gcc: -nostdlib -static -ffreestanding -fno-stack-protector -fno-builtin
 */
static long call(long number, long a, long b, long c, long d)
{
    long result;
    register long r10 __asm__("r10") = d;
    register long r8 __asm__("r8") = -1;
    register long r9 __asm__("r9") = 0;
    __asm__ volatile("syscall"
                     : "=a"(result)
                     : "a"(number), "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8), "r"(r9)
                     : "rcx", "r11", "memory");
    return result;
}

static void check(int condition, long status)
{
    if (!condition)
        call(231 /* exit_group */, status, 0, 0, 0);
}

static void allocate(void)
{
    char *heap = (char *)call(12 /* brk */, 0, 0, 0, 0);
    long end = call(12, (long)heap + 10001, 0, 0, 0);
    char *mapped = (char *)call(9 /* mmap */, 0, 8192, 3, 0x22 /* MAP_PRIVATE | MAP_ANONYMOUS */);
    heap[10000] = mapped[5000] = 7;
    /* Made once: a second time it would fail. */
    check(call(3 /* close */, 0, 0, 0, 0) == 0, 91);
    check(call(12, 0, 0, 0, 0) == end && heap[10000] == 7 && mapped[5000] == 7, 92);
}

static void compute(void)
{
    volatile long sum = 0;
    for (long n = 0; n < 500000000; n++)
        sum += n;
    check(sum == 124999999750000000, 93);
}

/* Executes this program with the argument `what`; the signal that has ended it, or its exit code times 256. */
static int outcome(char *program, char *what)
{
    char *arguments[] = {program, what, 0};
    int status = -1;
    long child = call(57 /* fork */, 0, 0, 0, 0);
    if (child == 0)
        check(call(59 /* execve */, (long)program, (long)arguments, 0, 0) == 0, 94);
    call(61 /* wait4 */, child, (long)&status, 0, 0);
    return status & ~0x80;
}

__attribute__((used)) static void run(char **stack)
{
    char *program = stack[1], *what = stack[2];
    long all = -1, no_core[2] = {0, 0};
    switch (what ? *what : 0) {
    case 'a': allocate(); break;
    case 'c': compute(); break;
    case 'f': __asm__ volatile("movb $0, 0"); break;
    case 't': __asm__ volatile("int3"); break;
    default:
        call(160 /* setrlimit */, 4 /* RLIMIT_CORE */, (long)no_core, 0, 0);
        check(outcome(program, "allocate") == 0, 95);
        check(outcome(program, "compute") == 0, 96);
        call(14 /* rt_sigprocmask */, 0 /* SIG_BLOCK */, (long)&all, 0, 8);
        check(outcome(program, "fault") == 11, 97);
        check(outcome(program, "trap") == 5, 98);
        call(1 /* write */, 1, (long)"OK prologue\n", 12, 0);
    }
    call(231, 0, 0, 0, 0);
}

__asm__(".globl _start\n_start: mov %rsp, %rdi\n andq $-16, %rsp\n call run\n");
