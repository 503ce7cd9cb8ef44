//! Races in the life cycle of a guest (`docs/design/life-cycle.md`), each forced by holds.

use std::thread::{self, JoinHandle};
use std::time::Duration;

use homenode_tests::{Case, Holds, Running, Status, Way, guest, migrate};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// A run of `guests/life_cycle.c`, which begins on node 2.
struct Guest {
    running: Running,
    holds: Holds,
}

impl Guest {
    fn start(action: &str) -> Guest {
        Guest::of(guest("life_cycle").argument(action))
    }

    fn of(case: Case) -> Guest {
        let (case, holds) = Holds::of(case);
        let running = Running::start(&case, Way::AmongThree);
        running.await_output("ready");
        holds.await_events(&[&["home:", "obey", "Running"]]);
        Guest { running, holds }
    }

    /// Creates a file that the guest waits for.
    fn tell(&self, file: &str) {
        std::fs::write(self.running.work().join(file), "").expect("a file");
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.running.pid()), signal).expect("the command");
    }

    /// Starts a migration. Its thread panics if that is refused.
    fn migrate(&self, node: &'static str) -> JoinHandle<()> {
        let pid = self.running.pid().to_string();
        thread::spawn(move || assert_eq!(migrate(&[&pid, node]), (Some(0), String::new())))
    }

    fn ends(self, status: Status) {
        self.tell("act");
        self.tell("end");
        let outcome = self.running.finish();
        assert_eq!(outcome.problems, Vec::<String>::new());
        assert_eq!(String::from_utf8_lossy(&outcome.stderr), "");
        assert_eq!(outcome.status, status);
    }
}

#[test]
fn home_learns_of_a_body_that_is_killed_in_an_injected_call() {
    let guest = Guest::start("shmat");
    guest.tell("act");
    guest.running.await_output("attached");
    let munmap = ["node2:", "inject", "call 11"];
    let held = guest.holds.at(&munmap, || guest.tell("detach"));
    let event = guest.holds.await_events(&[&munmap]);
    let body = event.rsplit(' ').nth(2).and_then(|pid| pid.parse().ok());
    kill(Pid::from_raw(body.expect("a pid")), Signal::SIGKILL).expect("the body");
    drop(held);
    guest.ends(Status::Killed(libc::SIGKILL));
}

const THREAD_EXIT: [&str; 3] = ["home:", "order", "ThreadExited"];

#[test]
fn an_image_waits_for_the_exit_of_a_thread_that_it_has_overtaken() {
    // Without a pre-copy, whose messages would wait behind the one that is held.
    let case = guest("life_cycle").argument("thread");
    let guest = Guest::of(case.option("--later-min=999999999999"));
    let held = guest.holds.at(&THREAD_EXIT, || guest.tell("exit"));
    let migration = guest.migrate("home");
    guest.holds.await_events(&[&["home:", "obey Return"]]);
    drop(held);
    migration.join().expect("a migration");
    guest.ends(Status::Exited(0));
}

#[test]
fn a_call_that_needs_home_is_repeated_after_a_transient_refusal() {
    let guest = Guest::start("thread,home-call");
    let request = guest
        .holds
        .at(&["home:", "obey", "AskReturn"], || guest.tell("act"));
    let exit = guest.holds.at(&THREAD_EXIT, || guest.tell("exit"));
    drop(guest.holds.at(&["node2:", "Returned"], || drop(request)));
    drop(exit);
    guest.ends(Status::Exited(0));
}

#[test]
fn a_call_that_needs_home_is_repeated_after_a_stop() {
    let guest = Guest::start("home-call");
    let request = guest
        .holds
        .at(&["home:", "order", "AskReturn"], || guest.tell("act"));
    guest.signal(Signal::SIGSTOP);
    guest.holds.await_events(&[&["obey", "Freeze"]]);
    drop(request);
    guest.holds.await_events(&[&["obey", "AskReturn"]]);
    guest.signal(Signal::SIGCONT);
    guest.ends(Status::Exited(0));
}

/// Stops the guest while `node` fetches the image that `cause` sends there. The next event of the new body must be its stop.
fn is_stopped_in_transit(guest: &Guest, node: &str, cause: impl FnOnce()) {
    let held = guest.holds.at(&[node, "order Arrive"], cause);
    guest.signal(Signal::SIGSTOP);
    let freeze = [node, "obey", "Freeze"];
    guest.holds.await_events(&[&freeze]);
    drop(held);
    let pid = format!("{} ", guest.running.pid());
    let next = guest
        .holds
        .await_events(&[&freeze, &[node, "tell home", "Running"], &[node, &pid]]);
    assert!(next.contains(" stop "), "{next}");
    guest.signal(Signal::SIGCONT);
}

#[test]
fn a_process_that_is_stopped_in_a_migration_does_not_run() {
    let guest = Guest::start("nothing");
    let mut migration = None;
    is_stopped_in_transit(&guest, "node3:", || migration = Some(guest.migrate("3")));
    assert!(migration.is_some_and(|thread| thread.join().is_ok()));
    guest.ends(Status::Exited(0));
}

#[test]
fn a_process_that_is_stopped_in_an_execve_does_not_run() {
    let guest = Guest::start("execve");
    is_stopped_in_transit(&guest, "node2:", || guest.tell("act"));
    guest.ends(Status::Exited(0));
}

#[test]
fn a_late_order_to_discard_a_body_spares_the_next_one() {
    // With this fault the next program starts at home.
    let case = guest("life_cycle").env("HOMENODE_FAULT", "executed");
    let guest = Guest::of(case.argument("execve"));
    let held = guest.holds.at(&["order", "Discard"], || guest.tell("act"));
    guest.running.await_output("acted");
    guest.migrate("2").join().expect("a migration");
    drop(held);
    guest.holds.await_events(&[&["obey", "Discard"]]);
    guest.ends(Status::Exited(0));
}

#[test]
fn a_refused_request_does_not_cancel_the_next_recall() {
    let guest = Guest::start("instruction");
    let held = guest
        .holds
        .at(&["node2:", "obey", "Remain"], || guest.tell("act"));
    let migration = guest.migrate("home");
    guest.holds.await_events(&[&["CallHome"]]);
    drop(held);
    migration.join().expect("a migration");
    guest.ends(Status::Exited(0));
}

#[test]
fn the_number_of_a_call_in_a_register_is_not_taken_for_the_call() {
    for number in [libc::SYS_ptrace, libc::SYS_clone] {
        let guest = Guest::start(&number.to_string());
        guest.tell("act");
        guest.running.await_output("acted");
        for node in ["home", "2", "home", "3"] {
            guest.migrate(node).join().expect("a migration");
        }
        guest.signal(Signal::SIGKILL);
        guest.ends(Status::Killed(libc::SIGKILL));
    }
}

#[test]
fn a_call_waits_for_earlier_signals_however_late_its_body_is_reported() {
    let script = "import itertools, os; print('ready', flush=True)\nfor n in itertools.count(): os.mkdir(str(n))";
    let guest = Guest::of(Case::script("python3", script));
    let made = || {
        std::fs::read_dir(guest.running.work())
            .expect("its directory")
            .count()
    };
    let pid = guest.running.pid().to_string();
    let ask = || drop(thread::spawn(move || migrate(&[&pid, "3"])));
    let held = guest.holds.at(&["home:", "order", "Running"], ask);
    guest.signal(Signal::SIGTERM);
    let before = made();
    // Gives a wait that times out the chance to do so.
    thread::sleep(Duration::from_millis(2500));
    assert_eq!(made(), before);
    drop(held);
    assert_eq!(guest.running.finish().status, Status::Killed(libc::SIGTERM));
}

#[test]
fn an_error_of_a_tracer_ends_its_process_with_a_message() {
    let cases = [
        ("trace-home", Way::AtHome, "homenode-homeproxy"),
        ("trace-home", Way::Elsewhere, "homenode-homeproxy"),
        ("trace", Way::Elsewhere, "homenode-runtime"),
    ];
    for (fault, way, tracer) in cases {
        let case = Case::script("sh", "(:); echo continued").env("HOMENODE_FAULT", fault);
        let outcome = Running::start(&case, way).finish();
        let said = String::from_utf8_lossy(&outcome.stderr);
        assert!(
            said.contains(&format!("{tracer} could not ")) && said.contains(": the fault "),
            "{outcome:?}"
        );
        assert_eq!(
            (outcome.status, outcome.problems),
            (Status::Killed(libc::SIGKILL), Vec::new())
        );
    }
}
