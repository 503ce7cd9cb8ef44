//! `mosexec --report` and `--timeline`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::job::{ELSEWHERE, mosexec, run, shell, stderr};
use serde_json::Value;
use tempfile::TempDir;

/// Returns the text of the report's line with this label.
fn line(output: &Output, label: &str) -> String {
    let text = stderr(output);
    let mut lines = text.lines();
    let found = lines.find_map(|line| line.strip_prefix("mosexec:")?.trim().strip_prefix(label));
    found.expect(&text).trim().to_owned()
}

/// Returns the spans of one category.
fn spans(trace: &[u8], category: &str) -> Vec<Value> {
    let trace: Value = serde_json::from_slice(trace).expect("JSON");
    let events = trace["traceEvents"].as_array().expect("events").iter();
    let spans = events.filter(|event| event["cat"] == category);
    spans.cloned().collect()
}

fn read(file: &Path) -> Vec<u8> {
    fs::read(file).expect("a timeline")
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

#[test]
fn the_report_names_calls_directories_and_bytes() {
    let dir = TempDir::new().expect("a directory");
    let place = dir.path().canonicalize().expect("a directory");
    let script = "for (1..3000) { mkdir $_ } open F, '>big'; syswrite F, pack 'N*', map rand 2**32, 1..6e5; close STDERR; exit 3";
    let output = run(mosexec(ELSEWHERE)
        .args(["--report", "--", "perl", "-e", script])
        .current_dir(&place));
    let said = stderr(&output);
    assert_eq!(
        (output.status.code(), said.lines().count()),
        (Some(3), 10),
        "{said}"
    );
    assert!(
        said.lines()
            .next()
            .is_some_and(|first| first.contains("would keep home busy for")),
        "{said}"
    );
    let calls = line(&output, "by call");
    let mkdir = calls.split(", ").find(|call| call.starts_with("mkdir "));
    assert!(
        mkdir.is_some_and(|call| call.ends_with(" (3000)")),
        "{said}"
    );
    assert!(
        line(&output, "by directory").contains(text(&place)),
        "{said}"
    );
    assert!(line(&output, "carried").ends_with(" MiB to home"), "{said}");
    assert!(line(&output, "CPU time").contains("s on node 2;"), "{said}");
    assert!(line(&output, "remote starts").starts_with("1, "), "{said}");
    assert!(line(&output, "moves").starts_with("0, "), "{said}");
}

#[test]
fn the_report_of_a_command_at_home() {
    let output = run(mosexec(&["--home", "--report"]).args(["--", "sh", "-c", "true & wait"]));
    assert!(line(&output, "elapsed").ends_with("all of it at home"));
    assert!(line(&output, "busy cores").ends_with("processes: 2"));
    assert_eq!(
        line(&output, "waited for home"),
        "0 s summed over threads, round trips: 0"
    );
    assert_eq!(line(&output, "carried"), "0 B from home, 0 B to home");
}

#[test]
fn a_call_that_blocks_by_its_nature_blocks_at_home() {
    // The timeout of select(2) runs at home, since the call has a descriptor.
    let script = "pipe R, W; vec($r, fileno R, 1) = 1; select $r, undef, undef, 0.3; mkdir '/'";
    let output = run(mosexec(ELSEWHERE).args(["--timeline", "-", "--", "perl", "-e", script]));
    let waits = spans(&output.stderr, "wait");
    let is_select = |wait: &&Value| {
        wait["name"]
            .as_str()
            .is_some_and(|name| name.contains("select"))
    };
    let select = &waits.iter().find(is_select).expect("a wait in select")["args"];
    assert!(select["at_home_us"].as_u64() >= Some(300_000), "{select}");
}

#[test]
fn the_timeline_has_programs_and_moves_on_their_nodes() {
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("trace.json");
    let migrate = Path::new(mosexec(&[]).get_program()).with_file_name("migrate");
    let mut job = mosexec(ELSEWHERE)
        .args(["--report", "--timeline", text(&file)])
        .args(["--", "sh", "-c", "/bin/true; echo ready; read word"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("mosexec starts");
    let mut stdout = BufReader::new(job.stdout.take().expect("a pipe"));
    stdout.read_line(&mut String::new()).expect("a line");
    let moved = run(Command::new(migrate).args([&job.id().to_string(), "1"]));
    assert!(moved.status.success(), "{moved:?}");
    let output = job.wait_with_output().expect("a child of ours");
    assert_eq!(output.status.code(), Some(1));
    assert!(line(&output, "moves").starts_with("1, "), "{output:?}");
    let trace = read(&file);
    let has = |category, node: u32, name: &str| {
        let mut spans = spans(&trace, category).into_iter();
        assert!(
            spans.any(|span| span["pid"] == node && span["name"] == name),
            "{name}"
        );
    };
    has("start", 2, "start of sh");
    has("program", 2, "true");
    has("wait", 2, "wait4");
    has("move", 1, "move from node 2");
    has("program", 1, "sh");
}

#[test]
fn both_are_written_when_the_command_is_interrupted_or_killed() {
    for (name, signal) in [("-INT", libc::SIGINT), ("-KILL", libc::SIGKILL)] {
        let dir = TempDir::new().expect("a directory");
        let file = dir.path().join("trace.json");
        // A shell ignores SIGINT in what it starts in the background, such as these tests.
        let script = "$SIG{INT} = 'DEFAULT'; $| = 1; print qq(ready\\n); sleep 600";
        let mut job = mosexec(ELSEWHERE)
            .args([
                "--report",
                "--timeline",
                text(&file),
                "--",
                "perl",
                "-e",
                script,
            ])
            .process_group(0)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("mosexec starts");
        let mut stdout = BufReader::new(job.stdout.take().expect("a pipe"));
        stdout.read_line(&mut String::new()).expect("a line");
        let kill = format!("kill {name} -{}", job.id());
        assert!(run(Command::new("sh").args(["-c", &kill])).status.success());
        assert_eq!(job.wait().expect("a child of ours").signal(), Some(signal));
        let output = job.wait_with_output().expect("a child of ours");
        assert!(line(&output, "remote starts").starts_with("1, "));
        let programs = spans(&read(&file), "program");
        assert!(programs.iter().any(|span| span["name"] == "perl"), "{name}");
    }
}

#[test]
fn a_timeline_that_cannot_be_written() {
    for file in ["/nonexistent/trace.json", "/"] {
        let output = shell(&["--timeline", file], "echo has run");
        assert_eq!((output.status.code(), output.stdout.len()), (Some(125), 0));
        let message = format!("mosexec: the timeline cannot be written to {file}: ");
        assert!(stderr(&output).starts_with(&message), "{output:?}");
    }
    let output = shell(&["--timeline", "/dev/full"], "exit 5");
    assert_eq!(output.status.code(), Some(5));
    assert!(line(&output, "the timeline cannot be written:").contains("No space"));
}

#[test]
fn the_command_sees_neither_option() {
    // Compilers get a changed C library, which shows in their mappings; under --stats they do not.
    let dir = TempDir::new().expect("a directory");
    let compiler = dir.path().join("cc1");
    fs::copy("/bin/cat", &compiler).expect("a copy");
    let script = format!(
        "ls /proc/self/fd; {} /proc/self/maps | wc -l",
        text(&compiler)
    );
    let plain = shell(&[], &script);
    let observed = shell(&["--report", "--timeline", "/dev/null"], &script);
    assert!(plain.status.success(), "{plain:?}");
    assert_eq!(plain.stdout, observed.stdout);
}

#[test]
fn a_command_within_another_job_says_that_it_has_no_report() {
    let inner = mosexec(&[]);
    let inner = text(Path::new(inner.get_program()));
    let output = shell(&[], &format!("{inner} --report -- echo joined"));
    assert_eq!(output.stdout, b"joined\n");
    assert!(
        stderr(&output).contains("ask the outer mosexec"),
        "{output:?}"
    );
}
