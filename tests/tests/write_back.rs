//! Writes that a host answers itself lose no error.

use homenode_tests::{Case, Outcome, Running, Status, Way, check, mosexec};

fn run(case: &Case) -> (Outcome, String) {
    let outcome = Running::start(case, Way::Elsewhere).finish();
    let said = String::from_utf8_lossy(&outcome.stderr).into_owned();
    (outcome, said)
}

/// Writes a file whose disk fails, and then does `more`.
fn failing(more: &str) -> Case {
    let script = format!(
        "import os\nfd = os.open('out', os.O_WRONLY | os.O_CREAT)\nos.write(fd, b'a')\n{more}"
    );
    Case::script("python3", &script).env("HOMENODE_FAULT", "write-back")
}

#[test]
fn a_failed_write_is_reported_by_fsync_and_by_close() {
    for call in ["fsync", "close"] {
        let (outcome, said) = run(&failing(&format!(
            "try: os.{call}(fd)\nexcept OSError as error: print(error.errno)"
        )));
        assert_eq!(
            (outcome.status, outcome.stdout),
            (Status::Exited(0), b"5\n".to_vec()),
            "{said}"
        );
    }
}

#[test]
fn a_failed_write_that_no_call_reports_fails_the_process() {
    let (outcome, said) = run(&failing(""));
    assert_eq!(outcome.status, Status::Exited(74));
    assert!(
        said.contains("could not write") && said.contains("/out"),
        "{said}"
    );
}

#[test]
fn each_close_reports_a_failed_write() {
    let script = "import os
for name in ('sound', 'new'):
    fd = os.open(name, os.O_WRONLY | os.O_CREAT); os.write(fd, b'a')
    try: os.close(fd)
    except OSError as error: print(error.errno); os._exit(74)
try: os.rename('new', 'sound')
except OSError as error: print(error.errno)
assert open('sound').read() == 'a'";
    let case = Case::script("python3", script).env("PYTHONUNBUFFERED", "1");
    let (outcome, said) = run(&case.env("HOMENODE_FAULT", "later-write-back"));
    assert_eq!(
        (outcome.status, outcome.stdout),
        (Status::Exited(74), b"5\n".to_vec()),
        "{said}"
    );
}

/// Ways in which a process gets from one mechanism to the next, after its write has failed.
const HANDOVERS: [&str; 5] = [
    "move(1)",
    "move(1); move(3)",
    "move(3)",
    "import mmap; mmap.mmap(os.open('/dev/zero', os.O_RDONLY), 1, mmap.MAP_PRIVATE, mmap.PROT_READ)",
    "move(1); import threading; threading.Thread(target=move, args=[1]).start()",
];

/// Returns status and output of a process whose write fails, and which then does `more`.
fn after_failure(more: &str, faults: &str) -> (i32, String) {
    let script = format!(
        "def move(node): os.system(f'{} {{os.getpid()}} {{node}} 2> /dev/null')
def errno(call, *arguments):
    try: call(*arguments)
    except OSError as error: return error.errno
{more}",
        mosexec().with_file_name("migrate").display()
    );
    let case = failing(&script).env("HOMENODE_FAULT", faults);
    let outcome = Running::start(&case, Way::AmongThree).finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    (
        outcome.status.as_shell(),
        String::from_utf8_lossy(&outcome.stdout).into_owned(),
    )
}

#[test]
fn a_failed_write_follows_its_process() {
    for handover in HANDOVERS {
        let ends = |more: &str| after_failure(&format!("{handover}\n{more}"), "write-back");
        assert_eq!(ends(""), (74, String::new()), "{handover}");
        let calls = "print(errno(os.write, fd, b'b'), errno(os.fsync, fd), os.fstat(fd).st_size)";
        assert_eq!(ends(calls), (0, "5 None 0\n".into()), "{handover}");
    }
}

#[test]
fn a_failed_write_follows_an_execve_that_starts_at_home() {
    let ends = |more| after_failure(more, "write-back,executed");
    assert_eq!(ends("os.execlp('true', 'true')").0, 74);
    assert_eq!(ends("os.execlp('sh', 'sh', '-c', 'exit 3')").0, 3);
    let closes = "os.set_inheritable(fd, True)
os.execlp('perl', 'perl', '-MPOSIX', '-e', f'POSIX::close({fd}) or print $! + 0')";
    assert_eq!(ends(closes), (0, "5".into()));
}

#[test]
fn a_failed_write_belongs_to_the_open_file() {
    for place in ["", "move(1)"] {
        let ends = |more: &str| after_failure(&format!("{place}\n{more}"), "write-back");
        let duplicate = "d = os.dup(fd); print(errno(os.fsync, d), errno(os.fsync, fd))";
        assert_eq!(ends(duplicate), (0, "5 None\n".into()), "{place}");
        let others = "again = errno(os.close, os.open('out', os.O_WRONLY))
os.dup2(os.open('other', os.O_WRONLY | os.O_CREAT), fd); print(again, errno(os.close, fd))";
        assert_eq!(ends(others), (74, "None None\n".into()), "{place}");
        let child = "if not os.fork(): os._exit(errno(os.fsync, fd) or 0)
print(os.wait()[1] >> 8, errno(os.fsync, fd))";
        assert_eq!(ends(child), (0, "5 5\n".into()), "{place}");
    }
}

#[test]
fn a_parent_at_home_learns_of_the_failed_write_of_its_child() {
    let script = "errno(os.fsync, fd); move(1); written = 0
if not os.fork():
    move(2)
    while os.fstat(fd).st_size == os.lseek(fd, 0, os.SEEK_END) == written:
        written += os.write(fd, b'b')
    os._exit(0)
os.wait(); print(errno(os.fsync, fd))";
    assert_eq!(after_failure(script, "write-back").1, "5\n");
}

#[test]
fn a_file_with_a_failed_write_is_closed_with_its_last_descriptor() {
    let script = "import fcntl; fcntl.flock(fd, fcntl.LOCK_EX); os.dup2(0, fd)
print(errno(fcntl.flock, os.open('out', os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB))";
    assert_eq!(after_failure(script, "write-back"), (74, "None\n".into()));
}

/// Each write that has returned is in the file when the disk is full, whoever fills it.
#[test]
fn a_full_disk_fails_the_write_that_does_not_fit() {
    let script = r#"
import errno, os, subprocess
def fill(other):
    fd, written = os.open("disk/out", os.O_WRONLY | os.O_CREAT), 0
    try:
        while True:
            written += os.write(fd, b"a" * 60000)
            if other and written > 3 << 20:
                other = subprocess.run("cat /dev/zero > disk/other", shell=True, stderr=subprocess.DEVNULL) and None
    except OSError as error:
        assert error.errno == errno.ENOSPC
    os.close(fd)
    assert os.stat("disk/out").st_size == written and os.statvfs("disk").f_bfree == 0
    os.unlink("disk/out")
fill(False)
fill(True)"#;
    let as_root = if nix::unistd::geteuid().is_root() {
        ""
    } else {
        "--map-root-user"
    };
    let around = format!(
        r#"exec unshare --mount {as_root} sh -ec 'mkdir disk; mount -t tmpfs -o size=300m none disk; exec "$@"' sh "$@""#
    );
    let (outcome, said) = run(&Case::script("python3", script).around(&around));
    assert_eq!((outcome.status, said.as_str()), (Status::Exited(0), ""));
}

#[test]
fn the_files_of_a_lost_host_are_named() {
    let script = "import os, time\nos.write(os.open('out', os.O_WRONLY | os.O_CREAT), b'a')\nprint('written', flush=True)\ntime.sleep(99)";
    let running = Running::start(&Case::script("python3", script), Way::Elsewhere);
    running.await_output("written");
    let runtime = nix::unistd::Pid::from_raw(running.await_processes("homenode-runtime")[0].pid);
    nix::sys::signal::kill(runtime, nix::sys::signal::SIGKILL).expect("our own runtime");
    let said = String::from_utf8_lossy(&running.finish().stderr).into_owned();
    assert!(
        said.contains("may be missing in") && said.contains("/out"),
        "{said}"
    );
}

#[test]
fn a_watcher_hears_nothing_of_reserved_room() {
    let around = r#"exec python3 -c '
import ctypes, os, re, subprocess, sys, tempfile
libc = ctypes.CDLL(None)
with tempfile.TemporaryDirectory(dir="/dev/shm") as watched:
    events = libc.inotify_init()
    libc.inotify_add_watch(events, watched.encode(), 2 | 8)
    subprocess.run(sys.argv[1:], cwd=watched, check=True)
    print(set(re.findall(rb"[#\w]{2,}", os.read(events, 1 << 20))))' "$@""#;
    let case = Case::new([
        "dd",
        "if=/dev/zero",
        "of=result",
        "bs=1k",
        "count=200",
        "status=none",
    ]);
    homenode_tests::check(Way::Elsewhere, &case.around(around));
}

/// A pipe has 16 pages, and a short write begins a new one if it does not fit into the last.
#[test]
fn a_pipe_holds_as_much_as_natively() {
    let script = "import os, subprocess
for size, work, is_shared in (64, 0, 0), (64, 2000, 0), (100, 1000, 1), (1000, 9000, 0), (1500, 9000, 1), (7, 100, 0):
    (reader, writer), count = os.pipe(), 4096 // size * 16
    child = subprocess.Popen(['perl', '-e', f'for (1..{count}) {{ syswrite STDOUT, 1 x {size}; $x++ for 1..{work} }}'], stdout=writer)
    if not is_shared: os.close(writer)
    print(child.wait(), len(os.read(reader, 1 << 20)))";
    check(Way::Elsewhere, &Case::script("python3", script));
}
