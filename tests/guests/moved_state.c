/*
 * State that a process has acquired on one node holds on the next, whose cache has not seen the calls that made it.
 * tests/tests/moved_state.rs moves the processes at each `step`. The arguments: a case, and whether to execute before its check.
 */
#include "guest.h"
#include <linux/landlock.h>
#include <sys/inotify.h>
#include <sys/prctl.h>

/* Ends of the pipes to and from the helper, and of the inotify instance: they survive an execve. */
enum { ASK = 20, ASKED, REPLY, REPLIED, WATCHER };

static void step(const char *name)
{
    dprintf(1, "%s\n", name);
    while (rmdir(name) == -1)
        pause_ms(5);
}

static void have_helper_act(void)
{
    tell(ASK);
    await(REPLIED);
}

/* Often enough for the host to answer from its cache. */
static void expect_text(const char *text)
{
    for (int i = 0; i < 5; i++)
        SAME_TEXT(file_text("file"), text);
}

static void enter_directory(void)
{
    await(ASKED);
    OKAY(chdir("dir"));
    tell(REPLY);
}

static void *in_own_directory(void *unused)
{
    OKAY(unshare(CLONE_FS));
    OKAY(chdir("dir"));
    tell(REPLY);
    for (;;) {
        await(ASKED);
        expect_text("inner");
        tell(REPLY);
    }
    return unused;
}

static void *with_own_descriptors(void *unused)
{
    OKAY(unshare(CLONE_FILES));
    tell(REPLY);
    await(ASKED);
    EQUAL(open("file", O_RDONLY), 3);
    EQUAL(lseek(3, 1, SEEK_SET), 1);
    tell(REPLY);
    return unused;
}

static void enter_sandbox(void)
{
    uint64_t handled = LANDLOCK_ACCESS_FS_READ_DIR;
    int rules = (int)OKAY(syscall(SYS_landlock_create_ruleset, &handled, sizeof handled, 0));
    OKAY(syscall(SYS_landlock_restrict_self, rules, 0));
    OKAY(close(rules));
}

static void expect_no_listing(void)
{
    for (int i = 0; i < 5; i++)
        FAILS(open("/usr", O_RDONLY), EACCES);
}

static void *in_own_sandbox(void *unused)
{
    enter_sandbox();
    tell(REPLY);
    await(ASKED);
    expect_no_listing();
    tell(REPLY);
    return unused;
}

static void start_thread(void *(*body)(void *))
{
    pthread_t thread;
    ZERO(pthread_create(&thread, NULL, body, NULL));
    await(REPLIED);
}

static void acquire(const char *state)
{
    if (!strcmp(state, "shared_directory") && OKAY(syscall(SYS_clone, CLONE_FS | SIGCHLD, 0, 0, 0, 0)) == 0) {
        enter_directory();
        _exit(0);
    } else if (!strcmp(state, "shared_descriptors") && OKAY(syscall(SYS_clone, CLONE_FILES | SIGCHLD, 0, 0, 0, 0)) == 0) {
        await(ASKED);
        EQUAL(open("dir/file", O_RDONLY), 3);
        tell(REPLY);
        _exit(0);
    } else if (!strcmp(state, "thread_directory")) {
        start_thread(in_own_directory);
    } else if (!strcmp(state, "thread_descriptors")) {
        start_thread(with_own_descriptors);
    } else if (!strcmp(state, "landlock")) {
        enter_sandbox();
    } else if (!strcmp(state, "landlock_without_root")) {
        OKAY(chmod(".", 0777));
        OKAY(setuid(54321));
        enter_sandbox();
    } else if (!strcmp(state, "thread_landlock")) {
        start_thread(in_own_sandbox);
    } else if (!strcmp(state, "watch")) {
        OKAY(dup2((int)OKAY(inotify_init1(IN_NONBLOCK)), WATCHER));
        OKAY(close(3));
        OKAY(inotify_add_watch(WATCHER, "file", IN_OPEN));
    }
}

static void check(const char *state)
{
    char text[PATH_MAX];
    expect_text("outer");
    if (!strcmp(state, "shared_directory")) {
        have_helper_act();
        SAME_TEXT(strrchr(getcwd(text, sizeof text), '/'), "/dir");
        expect_text("inner");
    } else if (!strcmp(state, "shared_descriptors")) {
        have_helper_act();
        EQUAL(open("file", O_RDONLY), 4);
    } else if (!strcmp(state, "thread_directory")) {
        have_helper_act();
        expect_text("outer");
    } else if (!strcmp(state, "thread_descriptors")) {
        EQUAL(open("file", O_RDONLY), 3);
        have_helper_act();
        EQUAL(read(3, text, 1), 1);
        EQUAL(text[0], 'o');
    } else if (!strcmp(state, "thread_landlock")) {
        have_helper_act();
    } else if (!strcmp(state, "landlock") || !strcmp(state, "landlock_without_root")) {
        expect_no_listing();
        EXITS(CHILD(expect_no_listing()), 0);
    } else if (!strcmp(state, "watch")) {
        OKAY(read(WATCHER, text, sizeof text));
        for (int i = 0; i < 5; i++) {
            SAME_TEXT(file_text("file"), "outer");
            EQUAL(read(WATCHER, text, sizeof text), sizeof(struct inotify_event));
        }
    }
    while (wait(NULL) > 0)
        ;
}

int main(int count, char **words)
{
    if (strcmp(words[2], "executed") != 0) {
        for (int end = ASK; end <= REPLY; end += 2) {
            int ends[2];
            OKAY(pipe(ends));
            OKAY(dup2(ends[1], end));
            OKAY(dup2(ends[0], end + 1));
            OKAY(close(ends[0]));
            OKAY(close(ends[1]));
        }
        step("started");
        acquire(words[1]);
        step("acquired");
    }
    if (!strcmp(words[2], "executes"))
        OKAY(execl(words[0], words[0], words[1], "executed", NULL));
    (void)count;
    check(words[1]);
    return ok("moved_state");
}
