//! A run leaves nothing behind, however it ends: no process, mount or temporary file; and its
//! parent sees the true status. [`Running::finish`] searches for leftovers.

use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use homenode_tests::{Case, Outcome, Process, Running, Status, Way, kill_together};

const SIGKILL: i32 = 9;
const SIGINT: i32 = 2;
/// Two processes that wait, one of them for the other, and say when they do.
const WAITING: &str = "sleep 300 & echo ready; wait; echo went on";

/// Kills all processes that execute one of these programs.
fn strike(running: &Running, programs: &[&str]) {
    let processes = programs.iter().flat_map(|name| running.processes(name));
    kill_together(&processes.collect::<Vec<_>>());
}

/// Runs two waiting processes on another node, strikes, and sees the end.
fn ended_by(hit: impl Fn(&Running)) -> Outcome {
    let running = Running::start(&Case::script("sh", WAITING), Way::Elsewhere);
    running.await_output("ready");
    // A program that is still on its way to a lost node runs at home.
    running.await_call("sleep", nix::libc::SYS_clock_nanosleep);
    hit(&running);
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert!(!String::from_utf8_lossy(&outcome.stdout).contains("went on"));
    outcome
}

fn says_that_the_node_is_lost(outcome: &Outcome) {
    let stderr = String::from_utf8_lossy(&outcome.stderr);
    assert!(stderr.starts_with("mosexec: node 2 is lost"), "{stderr:?}");
    assert_eq!(stderr.lines().count(), 1, "{stderr:?}");
    assert_eq!(outcome.status.as_shell(), 128 + SIGKILL);
}

#[test]
fn the_end_of_the_runtime() {
    says_that_the_node_is_lost(&ended_by(|running| {
        strike(running, &["homenode-runtime"]);
    }));
}

#[test]
fn the_end_of_the_namespaces_init() {
    says_that_the_node_is_lost(&ended_by(|running| {
        let runtime = running.processes("homenode-runtime");
        let inits = running.processes("homenode-init");
        assert_eq!(runtime.len(), 1);
        let init = inits.into_iter().find(|init| init.parent == runtime[0].pid);
        kill_together(&[init.expect("an init, a child of the runtime")]);
    }));
}

#[test]
fn the_end_of_the_home_proxy() {
    let outcome = ended_by(|running| {
        strike(running, &["homenode-homeproxy"]);
    });
    assert_eq!(outcome.status, Status::Killed(SIGKILL));
}

#[test]
fn the_end_of_all_of_ours_at_once() {
    let outcome = ended_by(|running| {
        strike(running, &["homenode-homeproxy", "homenode-runtime"]);
    });
    assert_eq!(outcome.status, Status::Killed(SIGKILL));
}

#[test]
fn the_end_of_the_command_and_its_child() {
    let outcome = ended_by(|running| {
        // The deputies and their bodies.
        strike(running, &["dash", "sh", "sleep"]);
    });
    assert_eq!(outcome.status, Status::Killed(SIGKILL));
}

#[test]
fn an_interrupt_from_the_terminal() {
    let case = Case::script("sh", "echo ready; sleep 300; echo went on").on_terminal();
    let mut running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    running.await_call("sleep", nix::libc::SYS_clock_nanosleep);
    running.type_text("\x03");
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status.as_shell(), 128 + SIGINT);
}

#[test]
fn success_and_failure() {
    for code in [0, 7] {
        let case = Case::script("sh", &format!("echo | cat; exit {code}"));
        let outcome = Running::start(&case, Way::Elsewhere).finish();
        assert_eq!(
            (outcome.status, outcome.problems),
            (Status::Exited(code), vec![])
        );
    }
}

#[test]
fn a_process_that_ends_before_its_turn_does_not_fail_the_strike() {
    let mut children = [(); 3].map(|()| Command::new("sleep").arg("300").spawn().unwrap());
    let listed = children
        .each_ref()
        .map(|child| Process::read(child.id().cast_signed()).unwrap());
    children[1].kill().unwrap();
    children[1].wait().unwrap();
    kill_together(&listed);
    for mut child in children {
        assert_eq!(child.wait().unwrap().signal(), Some(SIGKILL));
    }
}
