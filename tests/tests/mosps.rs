//! `mosps`: what is shown of processes at home and elsewhere, and to whom.

use std::process::{Command, Output};
use std::time::{Duration, Instant};

use homenode_tests::{BOUND_TO_HOME, Case, Running, Way, mosexec};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Waits for a file, without children: a shell that has just made one by vfork cannot move.
const SCRIPT: &str = "echo ready; while [ ! -e over ]; do :; done";

fn run(arguments: &[&str]) -> Output {
    let program = mosexec().with_file_name("mosps");
    let done = Command::new(program).args(arguments).output();
    done.expect("mosps beside mosexec")
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The shown line of process `pid`, of these columns.
fn line(pid: i32, columns: &str) -> Option<String> {
    let all = stdout(&run(&["-o", &format!("pid,{columns}")]));
    let start = pid.to_string();
    let found = all
        .lines()
        .find_map(|line| line.trim_start().strip_prefix(&start));
    let words = found?.split_whitespace();
    Some(words.collect::<Vec<&str>>().join(" "))
}

fn shows(pid: i32, columns: &str, expected: &str) {
    assert_eq!(line(pid, columns).as_deref(), Some(expected), "{columns}");
}

fn why(pid: i32) -> String {
    let output = run(&["--why", &pid.to_string()]);
    assert!(output.status.success(), "{output:?}");
    stdout(&output)
}

fn migrate(pid: i32, to: &str) {
    let program = mosexec().with_file_name("migrate");
    let mut command = Command::new(program);
    let status = command.args([&pid.to_string(), to]).status();
    assert!(status.expect("migrate beside mosexec").success(), "to {to}");
}

fn end(running: Running, pid: i32) {
    kill(Pid::from_raw(pid), Signal::SIGTERM).expect("a process of one's own");
    assert_eq!(running.finish().problems, Vec::<String>::new());
}

#[test]
fn a_process_is_shown_where_it_runs() {
    let case = Case::script("sh", SCRIPT);
    let running = Running::start(&case, Way::AmongThree);
    running.await_output("ready");
    let pid = running.pid();
    let columns = "home,host,migr,nmigs,why";
    shows(pid, columns, "1 2 >2 0 -");
    migrate(pid, "3");
    shows(pid, columns, "1 3 >3 1 -");
    assert!(
        why(pid).contains("on node 3; its home is node 1. It has moved once. It is free to move")
    );
    migrate(pid, "home");
    shows(pid, columns, "1 1 - 2 -");
    assert!(why(pid).contains("at home, on node 1. It has moved 2 times. It may move:"));
    let command = line(pid, "command").expect("it lives");
    assert!(command.contains("while [ ! -e over ]"), "{command}");
    let json: serde_json::Value =
        serde_json::from_slice(&run(&["--json", "--sort", "time"]).stdout).expect("JSON");
    let all = json.as_array().expect("a list").iter();
    let own: Vec<_> = all.filter(|process| process["pid"] == pid).collect();
    assert_eq!(own.len(), 1, "{json}");
    for (key, expected) in [
        ("node", serde_json::json!(1)),
        ("moves", serde_json::json!(2)),
        ("why", serde_json::Value::Null),
        ("kept", serde_json::json!("free")),
    ] {
        assert_eq!(own[0][key], expected, "{key}: {json}");
    }
    std::fs::write(running.work().join("over"), "").expect("a file of our own");
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status.as_shell(), 0);
}

/// Runs beside nothing: it moves whatever runs.
#[test]
fn all_jobs_move() {
    let case = Case::script("sh", SCRIPT);
    let running = Running::start(&case, Way::AmongThree);
    running.await_output("ready");
    let pid = running.pid();
    let tool = |name: &str, arguments: &[&str]| {
        let mut command = Command::new(mosexec().with_file_name(name));
        let done = command.args(arguments).output();
        done.expect("a tool beside mosexec")
    };
    let to_three = tool("migrate", &["--all", "3"]);
    assert!(to_three.status.success(), "{to_three:?}");
    shows(pid, "host,migr", "3 >3");
    let brought = tool("mosctl", &["bring"]);
    let said = "processes migrated home: 1\n";
    assert_eq!(stdout(&brought), said, "{brought:?}");
    shows(pid, "host,migr", "1 -");
    end(running, pid);
    assert!(tool("migrate", &["--all", "home"]).status.success());
    // Either one process or all.
    for wrong in [
        &["home"][..],
        &["--all", "1", "home"],
        &["--all", "--job", "home"],
    ] {
        assert_eq!(tool("migrate", wrong).status.code(), Some(2), "{wrong:?}");
    }
}

#[test]
fn a_move_is_told_in_one_line() {
    let case = Case::script("sh", SCRIPT).option("-v");
    let running = Running::start(&case, Way::AmongThree);
    running.await_output("ready");
    let pid = running.pid();
    migrate(pid, "3");
    kill(Pid::from_raw(pid), Signal::SIGTERM).expect("a process of one's own");
    let said = String::from_utf8_lossy(&running.finish().stderr).into_owned();
    let expected = format!("mosexec: sh[{pid}] moved 2 → 3: requested by the user\n");
    assert!(said.contains(&expected), "{said}");
}

#[test]
fn why_a_process_stays_is_told() {
    let case = Case::script("python3", BOUND_TO_HOME);
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let pid = running.pid();
    let reason = "it called modify_ldt";
    shows(pid, "migr,why", "- modify_ldt");
    let expected = format!("It stays there until it executes another program: {reason}.");
    assert!(why(pid).contains(&expected), "{}", why(pid));
    end(running, pid);
}

#[test]
fn a_process_that_has_come_home_for_a_call_goes_back() {
    let script = "import ctypes, os\n\
                  assert ctypes.CDLL(None).unshare(0x200) == 0 # CLONE_FS\n\
                  print('ready', flush=True)\n\
                  while not os.path.exists('over'): pass";
    let case = Case::script("python3", script);
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let pid = running.pid();
    let since = Instant::now();
    loop {
        let said = why(pid);
        if said.contains("on node 2") {
            break;
        }
        let is_told = said.contains("because it called unshare, and may leave again in")
            || said.contains("It is in transit")
            || said.contains("It may move");
        assert!(
            is_told && since.elapsed() < homenode_tests::PATIENCE,
            "{said}"
        );
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(why(pid).contains("It has moved 2 times."), "{}", why(pid));
    end(running, pid);
}

#[test]
fn restrictions_by_the_user_are_shown() {
    let case = Case::script("sh", SCRIPT);
    let running = Running::start(&case, Way::AtHome);
    running.await_output("ready");
    let pid = running.pid();
    shows(pid, "migr,why", "- home-only");
    assert!(
        why(pid).contains("it was started with --home"),
        "{}",
        why(pid)
    );
    end(running, pid);
}

/// A host that stands still blocks neither the tool nor the job.
#[test]
fn a_host_that_does_not_answer_is_not_waited_for() {
    let case = Case::script("sh", "echo ready; exec sleep 300");
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let pid = running.pid();
    let runtimes = running.await_processes("homenode-runtime");
    let each = |signal| {
        for runtime in &runtimes {
            kill(Pid::from_raw(runtime.pid), signal).expect("a process of one's own");
        }
    };
    each(Signal::SIGSTOP);
    for _ in 0..3 {
        shows(pid, "migr", ">2");
    }
    each(Signal::SIGCONT);
    end(running, pid);
}

#[test]
fn a_stranger_sees_nothing() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("NOT RUN: another user needs root");
    }
    let case = Case::script("sh", SCRIPT);
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let pid = running.pid();
    let script = format!(
        "dir=$(mktemp -d -p /tmp) && chmod 755 $dir && cp '{}' $dir && \
             as() {{ setpriv --reuid 65534 --regid 65534 --clear-groups \"$@\"; }}; \
             as $dir/mosps -o pid | grep -cw {pid}; as $dir/mosps --why {pid} 2>&1; echo $?; rm -r $dir",
        mosexec().with_file_name("mosps").display()
    );
    let said = Command::new("sh").args(["-c", &script]).output();
    let said = stdout(&said.expect("a shell"));
    assert_eq!(
        said,
        "0\nmosps: user 65534 may not see processes of user 0\n1\n"
    );
    end(running, pid);
}

/// A network namespace has sockets of its own, so there is no job in a new one.
#[test]
fn without_jobs_there_is_a_heading_only() {
    let mosps = mosexec().with_file_name("mosps");
    let ask = |more: &[&str]| {
        let mut command = Command::new("unshare");
        let command = command.arg("-rn").arg(&mosps).args(more);
        let output = command.output().expect("unshare");
        assert!(output.status.success(), "{output:?}");
        stdout(&output)
    };
    let heading = "PID USER HOME HOST MIGR NMIGS WHY %CPU RSS FWD/S TIME COMMAND\n";
    assert_eq!(ask(&[]), heading);
    assert_eq!(ask(&["--json"]), "[]\n");
    let output = run(&["--why", "1"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        said.contains("process 1 was not started by mosexec"),
        "{said}"
    );
}

#[test]
fn a_compiler_has_a_title_although_its_file_is_beyond_the_listed_command() {
    let script = r#"cp /bin/sh cc1plus; mkfifo held
        mosexec --on n2 ./cc1plus -c 'read word < held' $(seq -f -I/usr/include/%g 50) db/table.cc &
        until mosps --json | grep '"title"'; do sleep 0.05; done; echo > held; wait"#;
    let said = testbed::cluster::Cluster::of(2, "")
        .node(1)
        .script(script)
        .ok();
    assert!(said.contains(r#""title": "cc1plus table.cc""#), "{said}");
}
