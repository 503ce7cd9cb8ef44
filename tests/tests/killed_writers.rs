//! A write that has returned survives SIGKILL, and is in its place when the parent learns of the end.

use homenode_tests::{Case, Way, check};

/// Kills workers that count their writes in shared memory. The arguments are what they write, and their number of further threads.
const WORKERS: &str = "import ctypes, mmap, os, pty, sys, threading, time
def shared(name):
    with open(name, 'w+b') as file: file.truncate(1 << 16); return mmap.mmap(file.fileno(), 0)
def drain(fd):
    total = 0
    try:
        while data := os.read(fd, 1 << 16): total += len(data)
    except OSError: pass
    return total
kind, threads = sys.argv[1], int(sys.argv[2])
for round in range(3):
    count = ctypes.c_int.from_buffer(mmap.mmap(-1, 4))
    reader, writer = pty.openpty() if kind == 'terminal' else os.pipe()
    if not (worker := os.fork()):
        for _ in range(threads): threading.Thread(target=time.sleep, args=[999]).start()
        if kind in ('wb', 'ab'): write = open('out', kind, 0).write
        elif kind == 'mapping': write = shared('out').write
        else: write = lambda data: os.write(writer, data)
        for _ in range(3000): sum(range(2000)); write(b'r'); count.value += 1
        while True: pass
    os.close(writer)
    while count.value < 500: time.sleep(0.002)
    os.kill(worker, 9); os.waitpid(worker, 0)
    found = drain(reader) if kind in ('pipe', 'terminal') else open('out', 'rb').read().count(b'r')
    assert found - count.value in (0, 1), (found, count.value)
    if os.path.exists('out'): os.remove('out')";

fn loses_nothing(kind: &str) {
    for threads in ["0", "2"] {
        check(
            Way::Elsewhere,
            &Case::new(["python3", "-BSc", WORKERS, kind, threads]).as_linker(),
        );
    }
}

#[test]
fn of_a_file() {
    loses_nothing("wb");
    loses_nothing("ab");
}

#[test]
fn of_a_pipe() {
    loses_nothing("pipe");
}

#[test]
fn of_a_terminal() {
    loses_nothing("terminal");
}

#[test]
fn of_a_shared_mapping() {
    loses_nothing("mapping");
}

/// The writer makes no further call. Its CPU timer ends it on its host, or it has itself killed at home.
#[test]
fn of_a_process_without_shared_memory() {
    for end in [
        "kill 9, $$",
        "syscall 38, 1, $timer = pack('q4', 0, 0, 0, 1), 0",
    ] {
        let program = format!(
            "open OUT, '>out'; syswrite OUT, 'r' and syswrite STDOUT, 'r' for 1..300; {end}; 1 while 1"
        );
        let case = || {
            Case::new(["perl", "-e", &program])
                .around(r#"{ "$@" | wc -c; } 2> /dev/null; wc -c out"#)
        };
        check(Way::Elsewhere, &case());
        check(Way::Elsewhere, &case().option("--survive"));
    }
}
