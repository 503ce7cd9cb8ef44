//! Checkpoints: a process goes on after one, and a new one goes on from it.

mod ending;
mod files;
mod jobs;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use homenode_tests::{Case, PATIENCE, Running, Way, guest, mosexec};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// `migrate PID checkpoint FILE`: its exit status and what it says.
fn checkpoint(pid: i32, file: &Path) -> (Option<i32>, String) {
    let done = Command::new(mosexec().with_file_name("migrate"))
        .arg(pid.to_string())
        .arg("checkpoint")
        .arg(file)
        .output()
        .expect("migrate beside mosexec");
    let said = String::from_utf8_lossy(&done.stderr).into_owned();
    (done.status.code(), said)
}

/// `mosexec --restart` with these options.
fn restart(options: &[&str], file: &Path) -> Child {
    Command::new(mosexec())
        .args(options)
        .arg("--restart")
        .arg(file)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("mosexec")
}

fn counts(what: &str) -> Case {
    guest("checkpoint_counts").env("WHAT", what)
}

fn lines(work: &Path) -> usize {
    fs::read_to_string(work.join("numbers")).map_or(0, |text| text.lines().count())
}

fn await_lines(work: &Path, more: usize) {
    await_line(work, lines(work) + more);
}

fn await_line(work: &Path, wanted: usize) {
    let since = Instant::now();
    while lines(work) < wanted {
        assert!(since.elapsed() < PATIENCE, "it does not count");
        thread::sleep(Duration::from_millis(5));
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Only the checkpoint itself is there, for its owner alone.
fn is_alone(work: &Path) {
    let names: Vec<String> = fs::read_dir(work)
        .expect("the working directory")
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| name.contains("saved"))
        .collect();
    assert_eq!(names, ["saved"]);
    let mode = fs::metadata(work.join("saved"))
        .expect("a checkpoint")
        .permissions()
        .mode();
    assert_eq!(mode & 0o7777, 0o600);
}

/// Takes a checkpoint, lets the original go on, kills it, and restarts.
fn goes_on(what: &str, way: Way, options: &[&str]) {
    let running = Running::start(&counts(what), way);
    running.await_output("ready");
    let (pid, work) = (running.pid(), running.work());
    let file = work.join("saved");
    await_lines(&work, 50);
    assert_eq!(checkpoint(pid, &file), (Some(0), String::new()));
    is_alone(&work);
    await_lines(&work, 50);
    kill(Pid::from_raw(pid), Signal::SIGKILL).expect("a process that goes on");
    let until = Instant::now() + PATIENCE;
    while Path::new(&format!("/proc/{pid}/fd/0")).exists() && Instant::now() < until {
        thread::sleep(Duration::from_millis(5));
    }
    let before = lines(&work);
    let again = restart(options, &file);
    await_line(&work, before + 50);
    fs::write(work.join("over"), "").expect("a file in the working directory");
    let Output {
        status,
        stdout,
        stderr,
    } = again.wait_with_output().expect("an end");
    assert_eq!(
        text(&stdout),
        "restarted\nOK checkpoint_counts\n",
        "{}",
        text(&stderr)
    );
    let is_usual = |line: &&str| line.contains("after the checkpoint is set aside in");
    let stderr = text(&stderr);
    let unusual = stderr.lines().find(|line| !is_usual(line));
    assert_eq!((status.code(), unusual), (Some(0), None));
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status.as_shell(), 137);
}

#[test]
fn one_thread_at_home() {
    goes_on("", Way::AtHome, &[]);
}

#[test]
fn threads_from_elsewhere_to_elsewhere() {
    goes_on("threads", Way::Elsewhere, &["--embedded", "2", "--on", "2"]);
}

#[test]
fn the_original_goes_on_where_it_was() {
    let case = counts("threads").env("HOMENODE_LOG", "info");
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let file = running.work().join("saved");
    for _ in 0..5 {
        assert_eq!(checkpoint(running.pid(), &file), (Some(0), String::new()));
        await_lines(&running.work(), 10);
    }
    let done = Command::new(mosexec().with_file_name("migrate"))
        .args([&running.pid().to_string(), "2"])
        .output()
        .expect("migrate beside mosexec");
    let is_there = text(&done.stderr).contains("it is there already");
    fs::write(running.work().join("over"), "").expect("a file in the working directory");
    let outcome = running.finish();
    assert!(is_there, "{done:?}\n{}", text(&outcome.stderr));
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status.as_shell(), 0, "{}", text(&outcome.stderr));
    assert_eq!(text(&outcome.stdout), "ready\nOK checkpoint_counts\n");
}

fn is_refused(what: &str, why: &str) {
    let running = Running::start(&counts(what), Way::Elsewhere);
    running.await_output("ready");
    let file = running.work().join("saved");
    let (status, said) = checkpoint(running.pid(), &file);
    assert_eq!(status, Some(1), "{said}");
    assert!(said.contains(why), "{said:?} lacks {why:?}");
    assert!(!file.exists());
    await_lines(&running.work(), 10);
    fs::write(running.work().join("over"), "").expect("a file in the working directory");
    let outcome = running.finish();
    assert_eq!(outcome.status.as_shell(), 0, "{}", text(&outcome.stderr));
}

#[test]
fn state_that_cannot_be_restored_is_named() {
    is_refused(
        "socket",
        "is a socket of a kind that cannot be opened again",
    );
    is_refused("inotify", "inotify) is no file");
    is_refused("proc", "refers to process 1, which is not saved");
}

#[test]
fn a_file_that_is_not_right_starts_nothing() {
    let running = Running::start(&counts(""), Way::AtHome);
    running.await_output("ready");
    let work = running.work();
    let (file, bad) = (work.join("saved"), work.join("bad"));
    assert_eq!(checkpoint(running.pid(), &file), (Some(0), String::new()));
    fs::write(work.join("over"), "").expect("a file in the working directory");
    let good = fs::read(&file).expect("a checkpoint");
    let refused = |bytes: &[u8], mode: u32, why: &str| {
        fs::write(&bad, bytes).expect("a file in the working directory");
        fs::set_permissions(&bad, fs::Permissions::from_mode(mode)).expect("an own file");
        let done = restart(&[], &bad).wait_with_output().expect("an end");
        let said = text(&done.stderr);
        assert_eq!(
            (done.status.code(), text(&done.stdout)),
            (Some(125), String::new()),
            "{said}"
        );
        assert!(said.contains(why), "{said:?} lacks {why:?}");
    };
    let changed = |at: usize| {
        let mut bytes = good.clone();
        bytes[at] ^= 0x40;
        bytes
    };
    refused(&changed(0), 0o600, "it is not a checkpoint");
    refused(&changed(8), 0o600, "it is of version");
    refused(&changed(12), 0o600, "it is of machine");
    refused(&changed(17), 0o600, "it is damaged");
    refused(&changed(23), 0o600, "it is damaged");
    refused(&changed(100), 0o600, "another digest");
    refused(&changed(good.len() - 1), 0o600, "another digest");
    refused(&good[..good.len() / 2], 0o600, "it is damaged");
    refused(&good[..10], 0o600, "too short");
    refused(&good, 0o620, "others may write it");
    fs::rename(work.join("log"), work.join("gone")).expect("the program's file");
    refused(&good, 0o600, "log, which was open: No such file");
    fs::create_dir(work.join("log")).expect("a directory");
    refused(&good, 0o600, "log, which was open, is of another kind now");
    drop(running.finish());
}

#[test]
fn again_and_again() {
    let script = format!(
        "exec '{}' --checkpoint-every 1 --checkpoint saved -- \"$@\"",
        mosexec().display()
    );
    let running = Running::start(&counts("threads").around(&script), Way::Native);
    running.await_output("ready");
    let file = running.work().join("saved");
    let written = || fs::metadata(&file).and_then(|meta| meta.modified()).ok();
    let until = Instant::now() + PATIENCE;
    while written().is_none() && Instant::now() < until {
        thread::sleep(Duration::from_millis(20));
    }
    let first = written();
    while written() == first && Instant::now() < until {
        thread::sleep(Duration::from_millis(20));
    }
    assert!(first.is_some() && written() != first);
    fs::write(running.work().join("over"), "").expect("a file in the working directory");
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status.as_shell(), 0, "{}", text(&outcome.stderr));
}

#[test]
fn input_continues_where_it_was_and_a_shortened_file_is_refused() {
    let copies = "read -r line; exec 3> copy; echo $line >&3; echo ready; until [ -e over ]; do :; done; read -r line; echo $line";
    let case = Case::new(["sh", "-c", copies]).around("seq 2 > input; exec \"$@\" < input");
    let running = Running::start(&case, Way::AtHome);
    running.await_output("ready");
    let (work, file) = (running.work(), running.work().join("saved"));
    assert_eq!(checkpoint(running.pid(), &file), (Some(0), String::new()));
    fs::write(work.join("over"), "").expect("a file in the working directory");
    let done = restart(&[], &file).wait_with_output().expect("an end");
    assert_eq!(
        (done.status.code(), text(&done.stdout)),
        (Some(0), "2\n".to_owned())
    );
    for name in ["copy", "input"] {
        let before = fs::read(work.join(name)).expect("its file");
        fs::write(work.join(name), "").expect("its file");
        let done = restart(&[], &file).wait_with_output().expect("an end");
        assert!(
            done.status.code() == Some(125)
                && text(&done.stderr).contains(&format!("{name} has 0 bytes")),
            "{done:?}"
        );
        fs::write(work.join(name), before).expect("its file");
    }
    assert_eq!(running.finish().problems, Vec::<String>::new());
}
