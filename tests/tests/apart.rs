//! Processes that share memory and run on different nodes.

use std::fs;
use std::os::unix::fs::FileExt;

use homenode_tests::{
    Case, Holds, InSuite, Running, Status, Way, check, guest, in_both_suites, migrate, mosexec,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use node::api::job::{self, Client};
use testbed::cluster::wait_for;

/// Runs a guest that places its own processes, and checks that they stay there.
fn placed(name: &str) {
    let migrate = mosexec().with_file_name("migrate");
    let case = guest(name).env("MIGRATE", &migrate.to_string_lossy());
    ends_with(
        Running::start(&case, Way::AmongThree),
        &format!("OK {name}\n"),
    );
    check(
        Way::Wandering,
        &guest(name).option("--apart").env("SHUFFLED", "1"),
    );
}

fn ends_with(running: Running, text: &str) {
    let outcome = running.finish();
    assert_eq!(String::from_utf8_lossy(&outcome.stderr), "");
    assert_eq!(outcome.problems, Vec::<String>::new());
    let said = String::from_utf8_lossy(&outcome.stdout);
    assert!(said.ends_with(text), "{said}");
}

#[test]
fn no_litmus_test_has_a_forbidden_result() {
    placed("apart_litmus");
}

#[test]
fn locks_of_every_kind() {
    placed("apart_futexes");
}

#[test]
fn memory_of_every_kind_and_calls_that_use_it() {
    placed("apart_mappings");
}

#[test]
fn no_addition_is_lost_when_a_process_at_home_maps_their_file() {
    placed("apart_latecomer");
}

#[test]
fn a_lock_passes_to_its_waiter_when_its_owner_ends() {
    let migrate = mosexec().with_file_name("migrate");
    let case = guest("apart_owners").env("MIGRATE", &migrate.to_string_lossy());
    check(Way::AtHome, &guest("apart_owners"));
    ends_with(Running::start(&case, Way::AmongThree), "OK apart_owners\n");
}

#[test]
fn a_robust_lock_waits_for_the_body_of_its_killed_owner() {
    let migrate = mosexec().with_file_name("migrate");
    let (case, holds) =
        Holds::of(guest("apart_killed_owner").env("MIGRATE", &migrate.to_string_lossy()));
    let running = Running::start(&case, Way::AmongThree);
    running.await_output("ready");
    let kill = || fs::write(running.work().join("kill"), "").expect("a file");
    let held = holds.at(&["node3:", "obey", "Kill"], kill);
    holds.await_events(&[&["home:", "futex ends with ESRCH"]]);
    drop(held);
    ends_with(running, "OK apart_killed_owner\n");
}

/// Moves the owner of a lock by these `steps` of `migrate`, and kills it while the last one is held at an `event`.
fn is_killed_with_its_lock(steps: &[&[&str]], event: &[&str]) {
    for arguments in [["memory", "main"], ["memory", "other"], ["file", "main"]] {
        let (case, holds) = Holds::of(
            arguments
                .into_iter()
                .fold(guest("apart_killed_moving"), Case::argument),
        );
        let running = Running::start(&case, Way::AmongThree);
        running.await_output("ready");
        let owner = fs::read_to_string(running.work().join("owner")).expect("the program's file");
        let step = |words: &[&str]| {
            let (node, options) = words.split_last().expect("a node");
            migrate(&[options, &[&owner, node]].concat())
        };
        let (last, earlier) = steps.split_last().expect("a step");
        for words in earlier {
            assert_eq!(step(words), (Some(0), String::new()), "{words:?}");
        }
        std::thread::scope(|scope| {
            let held = holds.at(event, || drop(scope.spawn(|| step(last))));
            let pid = owner.parse().expect("a pid");
            kill(Pid::from_raw(pid), Signal::SIGKILL).expect("a process of the job");
            let has_ended = || homenode_tests::Process::read(pid).is_none_or(|it| it.state == 'Z');
            // Only home's tracer lets it end.
            wait_for(
                || event[0] == "home:" || has_ended(),
                || "the owner does not end".to_owned(),
            );
            drop(held);
        });
        let outcome = running.finish();
        assert_eq!(outcome.problems, Vec::<String>::new(), "{arguments:?}");
        assert_eq!(outcome.status, Status::Exited(0), "{outcome:?}");
    }
}

const ARRIVES: &[&str] = &["node3:", "order", "Arrive"];
const LEAVING_HOME: [&[&str]; 3] = [
    &["home:", "phase", "-> away"],
    &["home:", "tell node 3", "Place"],
    ARRIVES,
];

#[test]
fn a_robust_lock_passes_on_when_its_owner_is_killed_while_its_group_leaves_home() {
    for event in LEAVING_HOME {
        is_killed_with_its_lock(&[&["home"], &["3"]], event);
    }
}

#[test]
fn a_robust_lock_passes_on_when_its_owner_is_killed_while_it_leaves_alone() {
    for event in LEAVING_HOME {
        is_killed_with_its_lock(&[&["home"], &["--alone", "3"]], event);
    }
}

#[test]
fn a_robust_lock_passes_on_when_its_owner_is_killed_between_two_hosts() {
    let steps: [&[&str]; 3] = [&["home"], &["--alone", "2"], &["--alone", "3"]];
    is_killed_with_its_lock(&steps, ARRIVES);
    is_killed_with_its_lock(&steps, &["node2:", "send the pages"]);
}

#[test]
fn a_robust_lock_passes_on_when_its_owner_is_killed_on_its_way_home() {
    is_killed_with_its_lock(&[&["home"]], &["node2:", "send the pages"]);
}

#[test]
fn waits_keep_their_end_and_no_call_or_pin_ends_a_process() {
    let migrate = mosexec().with_file_name("migrate");
    let case = guest("apart_pins").env("MIGRATE", &migrate.to_string_lossy());
    ends_with(Running::start(&case, Way::AmongThree), "OK apart_pins\n");
}

fn programs_for_one_machine_are_shuffled_apart(suite: InSuite) {
    for name in [
        "shared_calls",
        "shared_duplicate",
        "shared_files",
        "shared_results",
        "threads_sync",
    ] {
        check(suite(Way::Wandering), &guest(name).option("--apart"));
    }
}

fn pools(way: Way) {
    let case =
        Case::new(["python3", "pools.py"]).file("pools.py", include_str!("../programs/pools.py"));
    check(way, &case.as_linker().option("--apart").time_limit(600));
}

#[test]
fn pools_of_python_and_writers_of_sqlite() {
    pools(Way::Stirred);
}

#[test]
fn campaign_pools_that_move_all_the_time() {
    pools(Way::Wandering);
}

/// Starts two processes that add to a shared counter under a lock, with `pause` seconds in between, until there is
/// a file `end`. Returns the pid of the second one, too.
fn counters(pause: &str, change: impl FnOnce(Case) -> Case) -> (Running, i32) {
    let case = Case::script("python3", include_str!("../programs/counters.py")).env("PAUSE", pause);
    let running = Running::start(&change(case.as_linker()), Way::AmongThree);
    running.await_output("ready");
    let child = fs::read_to_string(running.work().join("child")).expect("its pid");
    (running, child.parse().expect("a number"))
}

fn end_right(running: Running) {
    fs::write(running.work().join("end"), "").expect("a file of our own");
    ends_with(running, "none lost\n");
}

fn listed(pid: i32) -> job::Process {
    let listing = Client::of_process(pid)
        .and_then(Client::list)
        .expect("a job that runs");
    listing
        .processes
        .into_iter()
        .find(|process| process.pid == pid)
        .expect("a process that runs")
}

fn await_listed(pid: i32, is_right: impl Fn(&job::Process) -> bool) {
    wait_for(|| is_right(&listed(pid)), || format!("{:?}", listed(pid)));
}

fn await_nodes(pids: [i32; 2], nodes: [u32; 2]) {
    for (pid, node) in pids.into_iter().zip(nodes) {
        await_listed(pid, |process| process.node == node && !process.moving);
    }
}

fn alone(pid: i32, node: &str) -> (Option<i32>, String) {
    migrate(&["--alone", &pid.to_string(), node])
}

/// Moves a process as the balancer does.
fn try_on(running: &Running, pid: i32, node: &str) {
    let proxy = running.processes("homenode-homeproxy")[0].pid;
    let moved = job::migrate_because(proxy, pid, node, "a test").expect("an answer");
    assert_eq!(moved.stayed, []);
}

#[test]
fn one_moves_alone_and_all_come_home_together() {
    let (running, child) = counters("0.001", |case| case);
    let both = [running.pid(), child];
    for (node, number) in [("3", 3), ("home", 1), ("3", 3)] {
        assert_eq!(alone(child, node), (Some(0), String::new()));
        await_nodes(both, [2, number]);
    }
    await_listed(child, |process| {
        process
            .sharing
            .as_ref()
            .is_some_and(|text| text.contains("on 2 nodes"))
    });
    assert_eq!(migrate(&[&child.to_string(), "home"]).0, Some(0));
    await_nodes(both, [1, 1]);
    end_right(running);
}

#[test]
fn a_trial_ends_when_pages_go_to_and_fro() {
    let (running, child) = counters("0", |case| case);
    let both = [running.pid(), child];
    try_on(&running, child, "3");
    await_listed(child, |process| process.tied);
    await_nodes(both, [1, 1]);
    try_on(&running, child, "3");
    await_nodes(both, [3, 3]);
    end_right(running);
}

#[test]
fn they_stay_together_where_the_user_or_the_host_says_so() {
    let kept: fn(Case) -> Case = |case| case.option("--together");
    let unable: fn(Case) -> Case = |case| case.env("HOMENODE_FAULT", "share-pages");
    for (change, reason) in [
        (kept, "it was started with --together"),
        (unable, "cannot share memory with other nodes"),
    ] {
        let (running, child) = counters("0.001", change);
        let (status, said) = alone(child, "3");
        assert!(status == Some(1) && said.contains(reason), "{said}");
        try_on(&running, child, "3");
        await_nodes([running.pid(), child], [3, 3]);
        end_right(running);
    }
}

#[test]
fn a_host_that_cannot_run_one_sends_all_back_with_their_memory() {
    let (running, child) = counters("0.001", |case| case.env("HOMENODE_FAULT", "rebuild"));
    assert_eq!(alone(child, "3").0, Some(1));
    await_nodes([running.pid(), child], [1, 1]);
    end_right(running);
}

#[test]
fn a_stranger_at_home_reads_and_writes_their_file() {
    let (running, child) = counters("0.001", |case| case);
    assert_eq!(alone(child, "3").0, Some(0));
    let path = running.work().join("counter");
    let first = fs::read(&path).expect("their file");
    wait_for(
        || fs::read(&path).is_ok_and(|now| now != first),
        String::new,
    );
    await_nodes([running.pid(), child], [2, 3]);
    // This byte ends them, too.
    let file = fs::File::options().write(true).open(&path);
    file.and_then(|file| file.write_all_at(&[1], 24))
        .expect("their file");
    ends_with(running, "none lost\n");
}

#[test]
fn a_lost_host_ends_only_those_whose_pages_it_had() {
    let script = "import mmap, os, time\n\
                  memory = mmap.mmap(-1, 4096); memory[0] = 7\n\
                  if os.fork() == 0:\n \
                  open('child', 'w').write(str(os.getpid())); print('ready', flush=True)\n \
                  while not os.path.exists('go'): time.sleep(.01)\n \
                  exec(os.environ['USE']); print('used', flush=True); time.sleep(300)\n\
                  os.wait(); print(memory[0])";
    for (uses, survives) in [("memory[0]", true), ("memory[0] = 8", false)] {
        let running = Running::start(
            &Case::script("python3", script).env("USE", uses),
            Way::AmongThree,
        );
        running.await_output("ready");
        let runtimes = || {
            running
                .processes("homenode-runtime")
                .into_iter()
                .map(|runtime| runtime.pid)
        };
        let earlier: Vec<i32> = runtimes().collect();
        let child = fs::read_to_string(running.work().join("child")).expect("its pid");
        assert_eq!(migrate(&["--alone", &child, "home"]).0, Some(0));
        fs::write(running.work().join("go"), "").expect("a file of our own");
        running.await_output("used");
        let near = runtimes()
            .find(|pid| !earlier.contains(pid))
            .expect("a runtime on the home node");
        kill(Pid::from_raw(near), Signal::SIGKILL).expect("a process of one's own");
        let outcome = running.finish();
        let said = String::from_utf8_lossy(&outcome.stderr);
        assert_eq!(outcome.problems, Vec::<String>::new());
        assert_eq!(outcome.stdout.ends_with(b"7\n"), survives, "{said}");
        assert_eq!(
            said.contains("which alone had a part of it"),
            !survives,
            "{said}"
        );
        assert_eq!(
            Status::as_shell(outcome.status),
            if survives { 0 } else { 137 }
        );
    }
}

in_both_suites! {
    programs_for_one_machine_are_shuffled_apart
}
