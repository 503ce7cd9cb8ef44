//! The flight recorder, and `mosctl dump`.

use std::process::Command;

use homenode_tests::cluster::Said;
use homenode_tests::{Case, Holds, Running, Way, migrate, mosexec};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Has a secret in its arguments, paths, name and output, and then waits in a call at home.
const WAITS: &str = "import ctypes, os\n\
    ctypes.CDLL(None).prctl(15, b'secret')\n\
    os.mkfifo('secret')\n\
    print('secret is ready', flush=True)\n\
    open('secret')";

fn dump(arguments: &[&str]) -> Said {
    let mut mosctl = Command::new(mosexec().with_file_name("mosctl"));
    Said::of(mosctl.arg("dump").args(arguments).output().expect("mosctl"))
}

/// Returns the number of the last line that has all `words`.
fn line_with(text: &str, words: &[&str]) -> usize {
    let has_all = |line: &&str| words.iter().all(|word| line.contains(word));
    let found = Vec::from_iter(text.lines()).iter().rposition(has_all);
    found.unwrap_or_else(|| panic!("no line with {words:?}:\n{text}"))
}

fn waiting(case: &Case) -> Running {
    let running = Running::start(case, Way::AmongThree);
    running.await_output("ready");
    running.await_call("secret", libc::SYS_openat);
    running
}

#[test]
fn a_dump_shows_events_calls_and_threads_of_all_nodes_and_no_data() {
    let running = waiting(&Case::script("python3", WAITS));
    let pid = running.pid().to_string();
    assert_eq!(migrate(&[&pid, "3"]), (Some(0), String::new()));
    running.await_call("secret", libc::SYS_openat);
    let Said { status, stdout, .. } = dump(&[&pid]);
    assert_eq!(status, 0);
    let call = format!("call {pid} openat begins");
    let story = [
        ["home:", "tell node 2 CallHome"],
        ["node2:", "obey CallHome"],
        ["node3:", "obey Arrive"],
        ["node3:", &call],
        ["home:", &call],
        ["threads of", "home:"],
        [&format!("process {pid} thread {pid}: S"), "in openat"],
        ["threads of", "node3:"],
    ];
    let lines = story.map(|words| line_with(&stdout, &words));
    assert!(lines.is_sorted(), "{lines:?}\n{stdout}");
    assert!(!stdout.contains("secret"), "{stdout}");
}

#[test]
fn a_job_whose_tracer_hangs_is_dumped() {
    let (case, holds) = Holds::of(Case::script("python3", WAITS));
    let running = waiting(&case);
    let signal = || kill(Pid::from_raw(running.pid()), Signal::SIGUSR1).expect("the command");
    let _held = holds.at(&["home:", "stop", "Signal(10)"], signal);
    let Said { stdout, .. } = dump(&[&running.pid().to_string()]);
    line_with(&stdout, &["home:", "stop", "Signal(10)"]);
    line_with(&stdout, &["threads of node2:"]);
}

#[test]
fn recordings_outlive_their_processes() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().to_string_lossy().into_owned();
    let empty = dump(&["--from", &path]);
    assert_eq!(empty.status, 1);
    assert!(empty.stderr.contains("HOMENODE_RECORD="), "{empty:?}");

    let running = waiting(&Case::script("python3", WAITS).env("HOMENODE_RECORD", &path));
    let call = format!("call {} openat begins", running.pid());
    // It kills all processes by SIGKILL.
    drop(running);
    std::fs::write(directory.path().join("cut@1.recording"), "short").expect("a file");
    let Said { stdout, .. } = dump(&["--from", &path]);
    assert!(line_with(&stdout, &["node2:", &call]) < line_with(&stdout, &["home:", &call]));
}
