/* Counts CPUs and runs on them. Each argument is a step, which prints one line. */
#define _GNU_SOURCE
#include <assert.h>
#include <glob.h>
#include <pthread.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#ifdef ASK
int ASK(void);
/* It may be a system call. */
#define ROUNDS 200000
#else
#define ASK sched_getcpu
#define ROUNDS 20000000
#endif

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

static void *spin(void *highest) {
    for (int round = 0; round < ROUNDS; round++) {
        int cpu = ASK();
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

int main(int words, char **step) {
    setvbuf(stdout, NULL, _IOLBF, 0);
    while (*++step) {
        if (!strcmp(*step, "count")) count();
        else if (!strcmp(*step, "highest")) highest();
        else if (!strcmp(*step, "possible")) printf("possible %ld\n", sysconf(_SC_NPROCESSORS_CONF));
        /* Any other word is a file to wait for. */
        else for (printf("awaits %s\n", *step); access(*step, F_OK);) usleep(10000);
    }
}
