//! Writes that a host answers itself lose no error.

use homenode_tests::{Case, Outcome, Running, Status, Way};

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
