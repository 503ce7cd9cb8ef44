/*
 * Gives glibc the room for saved registers that a processor without AVX needs, and waits for the file `moved`. Then it uses
 * the widest registers that there are, and makes glibc save them. With -DLIBRARY it is the library in which that happens.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#ifdef LIBRARY
/* Too large for the spare room of a thread, so that its first use allocates it. */
__thread char of_thread[1 << 16];

int bound_late(void) { return 0; }

int changed_bytes(int has_avx512)
{
    volatile char own[16384];
    int changed = 0;
    for (unsigned at = 0; at < sizeof own; at++)
        own[at] = 7;
    if (has_avx512)
        __asm__ volatile("vpternlogd $255, %zmm31, %zmm31, %zmm31");
    __asm__ volatile("vcmptrueps %ymm15, %ymm15, %ymm15");
    changed += bound_late();
#ifndef STATIC
    changed += of_thread[1];
#endif
    for (unsigned at = 0; at < sizeof own; at++)
        changed += own[at] != 7;
    return changed;
}
#else
/* Sets each variable that an instruction `sub rsp, [rip + distance]` reads behind `and rsp, -64`. Returns how many there are. */
static int shrink(void)
{
    char line[4096], rights[5], *at, *end;
    int count = 0, distance;
    FILE *maps = fopen("/proc/self/maps", "r");
    while (fgets(line, sizeof line, maps) && sscanf(line, "%p-%p %4s", &at, &end, rights) == 3)
        while (!strcmp(rights, "r-xp") && (at = memmem(at, end - at, "\x48\x83\xe4\xc0\x48\x2b\x25", 7))) {
            memcpy(&distance, at + 7, 4);
            at += 11;
            mprotect((void *)((long)(at + distance) & -4096), 4096, PROT_READ | PROT_WRITE);
            *(long *)(at + distance) = 640;
            count++;
        }
    return count;
}

int main(void)
{
    int (*changed_bytes)(int) = dlsym(dlopen("./library.so", RTLD_LAZY), "changed_bytes");
    if (!changed_bytes || !shrink())
        return 2;
    puts("ready");
    fflush(stdout);
    while (access("moved", F_OK))
        usleep(10000);
    printf("%d bytes have changed\n", changed_bytes(__builtin_cpu_supports("avx512f")));
}
#endif
