/* Counts CPUs and runs on them. Each argument is a step, which prints one line. */
#define _GNU_SOURCE
#include <assert.h>
#include <cpuid.h>
#include <errno.h>
#include <glob.h>
#include <pthread.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

static int allowed(void) {
    cpu_set_t set;
    assert(sched_getaffinity(0, sizeof set, &set) == 0);
    return CPU_COUNT(&set);
}

static int lines(const char *path, const char *start) {
    FILE *file = fopen(path, "r");
    char line[8192];
    int count = 0;
    assert(file);
    /* A text is read in many parts. */
    setvbuf(file, malloc(200), _IOFBF, 200);
    while (fgets(line, sizeof line, file)) count += !strncmp(line, start, strlen(start));
    fclose(file);
    return count;
}

static void count(void) {
    glob_t found = {0};
    glob("/sys/devices/system/cpu/cpu[0-9]*/topology/core_id", 0, NULL, &found);
    printf("%d of %ld %d %d %zu\n", allowed(), sysconf(_SC_NPROCESSORS_ONLN), lines("/proc/cpuinfo", "processor"),
           lines("/proc/stat", "cpu") - 1, found.gl_pathc);
}

static void *is_only_on(void *cpu) {
    char line[64];
    sprintf(line, "Cpus_allowed_list:\t%ld\n", (long)cpu);
    for (int round = 0; round < 20; round++, usleep(100)) assert(sched_getcpu() == (long)cpu);
    assert(allowed() == 1 && lines("/proc/thread-self/status", line) == 1);
    return NULL;
}

/* Pins another thread to CPU 0, and this one with its children to CPU 1. */
static void pin(void) {
    unsigned long first = 1, second = 2, none = 0;
    pthread_attr_t attributes;
    pthread_t thread;
    int status;
    pthread_attr_init(&attributes);
    pthread_attr_setaffinity_np(&attributes, 8, (cpu_set_t *)&first);
    assert(!pthread_create(&thread, &attributes, is_only_on, (void *)0) && !pthread_join(thread, NULL) && allowed() == 2);
    assert(syscall(SYS_sched_setaffinity, 0, 8, &none) == -1 && errno == EINVAL);
    assert(syscall(SYS_sched_setaffinity, 0, 8, 16L) == -1 && errno == EFAULT);
    assert(syscall(SYS_sched_getaffinity, 0, 4, &none) == -1 && errno == EINVAL);
    assert(syscall(SYS_sched_getaffinity, 0, 128, 16L) == -1 && errno == EFAULT);
    assert(syscall(SYS_sched_setaffinity, 0, 8, &second) == 0);
    assert(!pthread_create(&thread, NULL, is_only_on, (void *)1) && !pthread_join(thread, NULL));
    if (!fork()) _exit(is_only_on((void *)1) != NULL);
    assert(wait(&status) > 0 && status == 0);
    puts("pinned");
}

static void *spin(void *highest) {
    for (int round = 0; round < 20000000; round++) {
        int cpu = sched_getcpu();
        if (cpu > *(int *)highest) *(int *)highest = cpu;
    }
    return NULL;
}

/* Enough threads to be spread over the CPUs that they may use. */
static void highest(void) {
    pthread_t threads[4];
    int each[4] = {0}, most = 0;
    for (int at = 0; at < 4; at++) assert(!pthread_create(&threads[at], NULL, spin, &each[at]));
    for (int at = 0; at < 4; at++) {
        pthread_join(threads[at], NULL);
        if (each[at] > most) most = each[at];
    }
    printf("highest %d\n", most);
}

static void apic(void) {
    unsigned a, b, c, d;
    __cpuid(1, a, b, c, d);
    printf("%u\n", b >> 24);
}

int main(int words, char **step) {
    setvbuf(stdout, NULL, _IOLBF, 0);
    while (*++step) {
        if (!strcmp(*step, "count")) count();
        else if (!strcmp(*step, "apic")) apic();
        else if (!strcmp(*step, "pin")) pin();
        else if (!strcmp(*step, "highest")) highest();
        else if (!strcmp(*step, "allowed")) printf("allowed %d\n", allowed());
        else if (!strcmp(*step, "possible")) printf("possible %ld\n", sysconf(_SC_NPROCESSORS_CONF));
        else if (!strcmp(*step, "second")) is_only_on((void *)1), puts("second");
        /* Any other word is a file to wait for. */
        else for (printf("awaits %s\n", *step); access(*step, F_OK);) usleep(10000);
    }
}
