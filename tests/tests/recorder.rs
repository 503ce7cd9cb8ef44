//! The flight recorder, and `mosctl dump`.

use std::process::Command;

use homenode_tests::{Case, Holds, Running, Way, migrate, mosexec};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testbed::cluster::{Said, wait_for};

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

/// Whether `text` has, in this order, a line with both words of each step of the `story`.
fn tells(text: &str, story: &[[&str; 2]]) -> bool {
    let mut lines = text.lines();
    let mut follows =
        |words: &[&str; 2]| lines.any(|line| words.iter().all(|word| line.contains(word)));
    story.iter().all(&mut follows)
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
    let text = || dump(&[&pid]).stdout;
    wait_for(|| tells(&text(), &story), text);
    assert!(!text().contains("secret"), "{}", text());
}

#[test]
fn a_job_whose_tracer_hangs_is_dumped() {
    let (case, holds) = Holds::of(Case::script("python3", WAITS));
    let running = waiting(&case);
    let signal = || kill(Pid::from_raw(running.pid()), Signal::SIGUSR1).expect("the command");
    let _held = holds.at(&["home:", "stop", "Signal(10)"], signal);
    let Said { stdout, .. } = dump(&[&running.pid().to_string()]);
    let story = [["home:", "Signal(10)"], ["threads of", "node2:"]];
    assert!(tells(&stdout, &story), "{stdout}");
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
    assert!(
        tells(&stdout, &[["node2:", &call], ["home:", &call]]),
        "{stdout}"
    );
}
