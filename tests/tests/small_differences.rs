//! Corners of signals, /proc and inotify in which a guest is as a native process.

use homenode_tests::{Case, Way, check, mosexec};

fn as_natively(script: &str, says: &str) {
    let script = format!(
        "import ctypes, os, resource, signal, struct, sys, threading
libc = ctypes.CDLL(None, use_errno=True)
def move(node): os.system(f'{} {{os.getpid()}} {{node}} 2> /dev/null')
{script}",
        mosexec().with_file_name("migrate").display()
    );
    check(
        Way::AmongThree,
        &Case::script("python3", &script).says(says),
    );
}

#[test]
fn a_signalfd_reads_the_signals_of_faults() {
    let script =
        "for number in signal.SIGTRAP, signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGFPE:
    signal.pthread_sigmask(signal.SIG_BLOCK, [number])
    fd = libc.signalfd(-1, (1 << number - 1).to_bytes(128, 'little'), os.O_NONBLOCK)
    for node in None, 3, 1, 2:
        os.kill(os.getpid(), number)
        node and move(node)
        print(os.read(fd, 128)[0], end=' ')
if not os.fork(): resource.setrlimit(resource.RLIMIT_CORE, (0, 0)); ctypes.string_at(0)
print(os.wait()[1] & 127)";
    as_natively(script, "5 5 5 5 11 11 11 11 7 7 7 7 4 4 4 4 8 8 8 8 11");
}

#[test]
fn a_blocked_sigtrap_stays_pending() {
    let script = "signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTRAP]); os.kill(os.getpid(), signal.SIGTRAP)
for node in 3, 1, 2, 1: move(node); print(len(signal.sigpending()), end=' ', flush=True)
os.execlp('python3', 'python3', '-c', 'import signal; print(signal.sigwait(signal.sigpending() | {1}) + 0)')";
    as_natively(script, "1 1 1 1 5");
}

#[test]
fn map_files_shows_the_mappings_of_a_guest() {
    let names = "def names(path, **more): return sorted({os.readlink(f'{path}/{name}', **more) for name in os.listdir(os.open(path, 0, **more))})\n";
    for script in [
        "print(names('/proc/self/map_files'))",
        "print(names('map_files', dir_fd=os.open('/proc/self', 0)))",
        "fd = os.open('/proc/self/map_files', 0); move(3); print(sorted({os.readlink(name, dir_fd=fd) for name in os.listdir(fd)}))",
        "os.wait() if os.fork() else print(names(f'/proc/{os.getppid()}/map_files'))",
    ] {
        as_natively(&format!("{names}{script}"), "libc.so");
    }
}

#[test]
fn signals_to_the_own_threads_obey_the_limit_of_the_queue() {
    let script = "signal.signal(signal.SIGRTMIN, print); signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN + 1])
def send(number): return libc.syscall(234, os.getpid(), os.getpid(), number) and ctypes.get_errno()
hard = resource.getrlimit(resource.RLIMIT_SIGPENDING)[1]
print(send(signal.SIGRTMIN + 1)); resource.setrlimit(resource.RLIMIT_SIGPENDING, (0, hard))
for node in 2, 3: move(node); print(send(signal.SIGRTMIN), send(signal.SIGRTMIN + 1))
resource.setrlimit(resource.RLIMIT_SIGPENDING, (hard, hard)); print(send(signal.SIGRTMIN + 1))";
    as_natively(script, "0\n11 11\n11 11\n0");
}

#[test]
fn a_watcher_hears_no_close_of_what_was_cached_before_its_watch() {
    let script = "os.makedirs('directory/inner'); import time
# Only what is older than a second is cached.
time.sleep(1.1)
for _ in range(3): os.listdir('directory/inner')
events = libc.inotify_init1(os.O_NONBLOCK); libc.inotify_add_watch(events, b'directory', 0xfff)
os.chmod('directory/inner', 0o700); move(3); move(1)
data = os.read(events, 4096); print(len(data), hex(struct.unpack_from('I', data, 4)[0]))";
    as_natively(script, "32 0x40000004");
}

#[test]
fn poll_reports_a_file_of_sys_as_changed_only_until_it_is_read() {
    let script = "import select
def changed(fd): watch = select.poll(); watch.register(fd, select.POLLPRI); return len(watch.poll(0))
def read(fd): os.read(fd, 99)
for step in int, read, lambda fd: (read(fd), read(fd), os.lseek(fd, 0, 0)), lambda fd: (read(fd), move(1)):
    fd = os.open('/sys/devices/system/cpu/online', 0); step(fd); print(changed(fd), end=' ')";
    as_natively(script, "1 0 0 0");
}
