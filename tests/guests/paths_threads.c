/* Threads look at paths without a pause. Signals, bad pointers, cancellation and changed code are as ever. */
#include "guest.h"
#include <link.h>
#include <stdatomic.h>
#include <ucontext.h>

static atomic_int signals;
static struct { uintptr_t start, end; } code[16];
static int parts;

static int note_code(struct dl_phdr_info *object, size_t size, void *unused)
{
    (void)size, (void)unused;
    for (const ElfW(Phdr) *part = object->dlpi_phdr; part < object->dlpi_phdr + object->dlpi_phnum; part++)
        if (part->p_type == PT_LOAD && part->p_flags & PF_X) {
            code[parts].start = object->dlpi_addr + part->p_vaddr;
            code[parts].end = code[parts].start + part->p_memsz;
            parts++;
        }
    return 0;
}

static void check_place(int signal, siginfo_t *details, void *context)
{
    (void)signal, (void)details;
    uintptr_t at = ((ucontext_t *)context)->uc_mcontext.gregs[REG_RIP];
    bool is_own = false;
    for (int i = 0; i < parts; i++)
        is_own |= code[i].start <= at && at < code[i].end;
    CHECK(is_own);
    signals++;
}

static void look(const struct stat *expected)
{
    struct stat found;
    char target[8];
    errno = 77;
    ZERO(stat("/usr/bin/env", &found));
    CHECK(errno == 77 && found.st_ino == expected->st_ino && found.st_size == expected->st_size);
    FAILS(readlink("/usr/bin", target, sizeof target), EINVAL);
    FAILS(open("/usr/not there", O_RDONLY), ENOENT);
}

static void *look_for_ever(void *expected)
{
    for (;;)
        look(expected);
    return NULL;
}

int main(void)
{
    struct stat expected;
    OKAY(stat("/usr/bin/env", &expected));
    dl_iterate_phdr(note_code, NULL);
    handle(SIGUSR1, check_place, 0);
    /* The page of readlink becomes the program's own. */
    volatile char *page = (char *)((uintptr_t)readlink & ~4095ul);
    OKAY(mprotect((void *)page, 4096, PROT_READ | PROT_WRITE | PROT_EXEC));
    *page = *page;
    pthread_t other;
    ZERO(pthread_create(&other, NULL, look_for_ever, &expected));
    for (int sent = 1; sent <= 300; sent++) {
        ZERO(pthread_kill(other, SIGUSR1));
        for (int i = 0; i < 100 || signals < sent; i++)
            look(&expected);
    }
    ZERO(pthread_cancel(other));
    ZERO(pthread_join(other, NULL));
    char *volatile bad = (char *)8;
    FAILS(stat("/usr/bin/env", (struct stat *)bad), EFAULT);
    FAILS(access(bad, F_OK), EFAULT);
    CHECK(!strstr(file_text("/proc/self/maps"), "memfd") && !strstr(file_text("/proc/self/smaps"), "[homenode]"));
    return ok("paths_threads");
}
