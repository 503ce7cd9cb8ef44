//! A host's cache gives right answers to a process that has arrived with unusual state: `guests/moved_state.c`.
#![allow(clippy::unwrap_used, reason = "a test ends at the first failure")]

use std::fs;
use std::time::Duration;

use homenode_tests::{Case, Running, Way, can_confine, guest, migrate};
use testbed::cluster::wait_for;

/// A file is cached when it has not changed for a second.
const SETTLED: Duration = Duration::from_millis(1100);

fn case(state: &str, then: &str) -> Case {
    guest("moved_state")
        .argument(state)
        .argument(then)
        .prepare(|work| {
            fs::create_dir(work.join("dir")).unwrap();
            fs::write(work.join("file"), "outer").unwrap();
            fs::write(work.join("dir/file"), "inner").unwrap();
            std::thread::sleep(SETTLED);
        })
}

/// Has the guest acquire its state on node `first`, and check it on node 3.
fn run(case: &Case, first: &str) {
    let running = Running::start(case, Way::AmongThree);
    for (step, node) in [("started", first), ("acquired", "3")] {
        running.await_output(step);
        for process in running.processes("moved_state") {
            let moved = || migrate(&[&process.pid.to_string(), node]).1;
            // One that has just come home for a call is refused for a while.
            wait_for(|| moved().contains("it is there already"), moved);
        }
        fs::create_dir(running.work().join(step)).unwrap();
    }
    let outcome = running.finish();
    assert_eq!(String::from_utf8_lossy(&outcome.stderr), "");
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert!(outcome.stdout.ends_with(b"OK moved_state\n"));
}

fn from_home_and_from_a_host(case: &Case) {
    run(case, "home");
    run(case, "2");
}

#[test]
fn a_working_directory_that_processes_share() {
    from_home_and_from_a_host(&case("shared_directory", "continues"));
    run(&case("shared_directory", "executes"), "home");
}

#[test]
fn descriptors_that_processes_share() {
    from_home_and_from_a_host(&case("shared_descriptors", "continues"));
}

#[test]
fn a_thread_with_its_own_working_directory() {
    run(&case("thread_directory", "continues"), "home");
}

#[test]
fn a_thread_with_its_own_descriptors() {
    run(&case("thread_descriptors", "continues"), "home");
}

#[test]
fn a_watch_for_opens() {
    from_home_and_from_a_host(&case("watch", "continues"));
    run(&case("watch", "executes"), "home");
}

/// The home proxy has `NoNewPrivs` too, as in many containers: so that does not tell them apart.
fn sandboxed(state: &str, then: &str) -> Case {
    case(state, then).around(r#"exec setpriv --no-new-privs "$@""#)
}

#[test]
fn a_landlock_domain() {
    if !can_confine() {
        return;
    }
    from_home_and_from_a_host(&sandboxed("landlock", "continues"));
    run(&sandboxed("landlock", "executes"), "home");
    run(&sandboxed("thread_landlock", "continues"), "home");
    run(
        &sandboxed("landlock", "continues").option("--confine"),
        "home",
    );
}

/// A restart would lose the state.
fn is_not_saved(case: &Case, why: &str) {
    for way in [Way::AtHome, Way::Elsewhere] {
        let running = Running::start(case, way);
        running.await_output("started");
        fs::create_dir(running.work().join("started")).unwrap();
        running.await_output("acquired");
        let file = running.work().join("saved");
        let pid = running.pid().to_string();
        let (status, said) = migrate(&[&pid, "checkpoint", file.to_str().unwrap()]);
        assert!(status == Some(1) && said.contains(why), "{said}");
        fs::create_dir(running.work().join("acquired")).unwrap();
        assert!(running.finish().stdout.ends_with(b"OK moved_state\n"));
    }
}

#[test]
fn no_checkpoint_is_made_of_tables_that_are_not_one_for_each_process() {
    for state in ["shared_directory", "shared_descriptors"] {
        is_not_saved(&case(state, "continues"), "with another process");
    }
    for state in ["thread_directory", "thread_descriptors"] {
        is_not_saved(&case(state, "continues"), "its threads differ");
    }
}

#[test]
fn no_checkpoint_is_made_of_a_landlock_domain() {
    if can_confine() {
        for state in ["landlock", "thread_landlock"] {
            is_not_saved(&sandboxed(state, "continues"), "entered a Landlock domain");
        }
    }
}

#[test]
fn no_checkpoint_is_made_of_a_landlock_domain_that_has_given_up_root() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("NOT RUN: it needs root");
    }
    if can_confine() {
        let case = sandboxed("landlock_without_root", "continues");
        is_not_saved(&case, "entered a Landlock domain");
    }
}
