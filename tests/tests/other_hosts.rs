//! Hosts that differ from home: their kernels lack something, or their processors can do more.

use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use homenode_tests::{
    Case, Holds, InSuite, Running, Way, check, guest, guest_program, in_both_suites, mosexec,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testbed::cluster::Cluster;

/// A process has its guard pages there as well, and needs home only to change them.
fn guard_pages_go_where_there_are_none(suite: InSuite) {
    for way in [Way::Elsewhere, Way::Shuffled, Way::Wandering].map(suite) {
        let case = guest("guard_pages")
            .env("HOMENODE_FAULT", "guard-pages")
            .needs_home("its host cannot make guard pages");
        check(way, &case);
    }
}

/// Its node is no choice of the cluster's, and where the user chooses it there is one message.
#[test]
fn a_kernel_that_cannot_run_guests_gets_none() {
    let mut cluster = Cluster::of(1, "speed = 1");
    let join = cluster.node(1).invitation();
    let words: Vec<&str> = join.iter().map(String::as_str).collect();
    let other = cluster.prepare("speed = 100");
    let _ = other.mosctl(&[&words[..], &["--no-start"]].concat()).ok();
    other.launch(&[], &[("HOMENODE_FAULT", "kernel")]);
    cluster.await_up(2);
    let home = cluster.node(1);
    let said = home.run("mosexec", &["--best", "--verbose", "--", "echo", "runs"]);
    assert_eq!((said.status, &*said.stdout), (0, "runs\n"), "{said:?}");
    assert!(said.stderr.contains("runs on node n1"), "{said:?}");
    let why = "node n2 cannot take guests: ";
    let said = home.run("mosexec", &["--on", "n2", "--", "echo", "runs"]);
    assert_eq!((said.status, &*said.stdout), (125, ""), "{said:?}");
    assert!(
        said.stderr.starts_with(&format!("mosexec: {why}")),
        "{said:?}"
    );
    assert_eq!(said.stderr.lines().count(), 1, "{said:?}");
    let mut jobs = [home.spawn("mosexec", &["--", "sleep", "60"])];
    home.await_places(&jobs, |places| places == ["-"]);
    let said = home.run("migrate", &[&jobs[0].id().to_string(), "n2"]);
    assert!(
        said.stderr.starts_with(&format!("migrate: {why}")),
        "{said:?}"
    );
    assert_eq!(home.places(&jobs), ["-"]);
    jobs[0].kill().expect("a child of ours");
    jobs[0].wait().expect("a child of ours");
    let events = cluster.node(2).mosctl(&["events"]).ok();
    assert!(events.contains("this node takes no guests: "), "{events}");
}

/// A program that is placed on a better node can make calls there that work only at home, as can the
/// programs that it executes.
#[test]
fn programs_that_begin_for_better_processors_can_go_home() {
    let better = |case: Case| case.env("HOMENODE_FAULT", "same-processor");
    check(Way::Elsewhere, &better(guest("rows_at_home")));
    for name in ["static_libc", "static_pie", "prologue", "exec_keeps"] {
        check(Way::Elsewhere, &better(guest(name)));
    }
    let script = "for n in 1 2 3; do sh -c 'echo $0 $(ps -o comm= $$)' $n; done; sleep 0.3";
    check(Way::Elsewhere, &better(Case::script("sh", script)));
}

#[test]
fn the_filter_of_a_confined_job_sees_nothing_of_a_start_on_a_better_processor() {
    if homenode_tests::can_confine() {
        let case = Case::new(["env", "false"]).env("HOMENODE_FAULT", "same-processor");
        let case = case
            .option("--confine")
            .ends(homenode_tests::Status::Exited(1));
        check(Way::Elsewhere, &case);
    }
}

/// glibc keeps the answers of CPUID, of which one names the core that has given them.
#[test]
fn the_c_library_of_a_program_on_a_better_host_knows_the_processor_of_home() {
    if std::thread::available_parallelism().is_ok_and(|cores| cores.get() < 2) {
        return eprintln!("NOT RUN: this machine has one core");
    }
    let Some(cluster) = Cluster::laptop_and_server([1, 1], "[guests]\ncpus = [1]") else {
        return;
    };
    let script = r#"set -e
        echo 'int main() { printf("%x", __x86_get_cpuid_feature_leaf(0)->cpuid_array[1] >> 24); }' > core.c
        for linked in pie static; do
            gcc -$linked -include stdio.h -include sys/platform/x86.h core.c
            [ $(taskset -c 0 ./a.out) != $(taskset -c 1 ./a.out) ]
            [ $(taskset -c 0 ./a.out) = $(taskset -c 0 mosexec --report --lock --on n2 env ./a.out 2> report) ]
            sed -n 's/^mosexec: \(remote starts\|moves\) *\([0-9]*\).*/\1 \2/p' report
        done"#;
    assert_eq!(
        cluster.node(1).script(script).ok(),
        "remote starts 2\nmoves 0\n".repeat(2)
    );
}

/// A process that is refused an instruction goes to a node whose processors have more, tries again there, and
/// gets its signal if that refuses it, too.
#[test]
fn refused_instructions_are_tried_on_other_processors() {
    for (fault, moves) in [
        ("processor", "moved home: the processors of node 2 lack"),
        ("same-processor", "moves to node 2: the processors here"),
    ] {
        let done = Command::new(mosexec())
            .args(["--verbose", "--embedded", "2", "--on", "2", "--"])
            .arg(guest_program("signal_refused"))
            .env("HOMENODE_FAULT", fault)
            .output()
            .expect("mosexec");
        let said = String::from_utf8_lossy(&done.stderr);
        assert!(said.contains(moves), "{fault}: {said}");
        assert_eq!(done.stdout, b"OK signal_refused\n", "{fault}: {said}");
        assert!(done.status.success(), "{fault}: {said}");
    }
}

/// Levels for which the dynamic loader looks for libraries, in a job with these options.
fn levels(options: &[&str]) -> Vec<String> {
    let done = Command::new(mosexec())
        .args(options)
        .args(["--", "/lib64/ld-linux-x86-64.so.2", "--help"])
        .output()
        .expect("mosexec");
    let said = String::from_utf8_lossy(&done.stdout);
    assert!(done.status.success(), "{done:?}");
    let lines = said.lines().filter(|line| line.contains("supported"));
    let names = lines.filter_map(|line| line.split_whitespace().next());
    let levels = names.filter(|name| name.starts_with("x86-64-v"));
    levels.map(str::to_owned).collect()
}

#[test]
fn the_c_library_does_without_what_the_user_says() {
    let mut all = levels(&["--home"]);
    all.retain(|level| level == "x86-64-v2");
    for place in [&["--home"][..], &["--embedded", "2", "--on", "2"]] {
        let options = [place, &["--processor", "x86-64-v2"]].concat();
        assert_eq!(levels(&options), all, "{place:?}");
    }
}

#[test]
fn a_node_says_what_its_programs_do_without() {
    let cluster = Cluster::of(2, "processor = \"x86-64-v2\"");
    let tunables = |options: &[&str]| {
        let script = ["--", "sh", "-c", "echo $GLIBC_TUNABLES"];
        let said = cluster.node(1).run("mosexec", &[options, &script].concat());
        said.ok()
    };
    let without = "-AVX2,";
    assert!(tunables(&[]).contains(without));
    assert!(tunables(&["--on", "n2"]).contains(without));
    assert_eq!(tunables(&["--processor", "all"]), "\n");
    // The nodes are alike.
    assert_eq!(tunables(&["--processor", "common"]), "\n");
}

/// They are there all the same, once they have begun.
#[test]
fn programs_for_better_processors_go_to_them() {
    let case = Case::script("sh", "read -r line <fifo")
        .prepare(|dir| {
            let mode = nix::sys::stat::Mode::S_IRWXU;
            nix::unistd::mkfifo(&dir.join("fifo"), mode).expect("a pipe of our own");
        })
        .env("HOMENODE_FAULT", "same-processor");
    let running = Running::start(&case, Way::Elsewhere);
    let place = || {
        let pid = running.pid().to_string();
        let shown = Command::new(mosexec().with_file_name("mosps"))
            .args(["-o", "pid,host"])
            .output();
        let shown = String::from_utf8_lossy(&shown.expect("mosps").stdout).into_owned();
        let mut lines = shown
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>());
        lines.any(|words| words == [pid.as_str(), "2"])
    };
    let since = Instant::now();
    while !place() {
        assert!(
            since.elapsed() < homenode_tests::PATIENCE,
            "it stays at home"
        );
        thread::sleep(Duration::from_millis(20));
    }
    fs::write(running.work().join("fifo"), "over\n").expect("its reader waits");
    assert_eq!(running.finish().problems, Vec::<String>::new());
}

fn programs_get_their_signals_where_the_kernel_may_lose_answers(suite: InSuite) {
    let old = |case: Case| case.env("HOMENODE_FAULT", "answers");
    for program in ["signal_handler", "threads_cancel", "mmap_file"] {
        check(Way::Elsewhere, &old(guest(program)));
        check(suite(Way::Shuffled), &old(guest(program)));
    }
}

fn programs_get_their_signals_where_calls_are_traced(suite: InSuite) {
    for program in [
        "signal_handler",
        "threads_cancel",
        "mmap_file",
        "threads_sync",
    ] {
        let case = guest(program).env("HOMENODE_FAULT", "killable");
        check(Way::Elsewhere, &case);
        check(suite(Way::Shuffled), &case);
    }
}

/// A signal reaches the body after home has made its mkdir, and before the result does.
#[test]
fn a_signal_neither_loses_nor_doubles_a_traced_call() {
    let program = "\
import os, signal, time
signal.signal(signal.SIGUSR1, lambda *_: print('signal')); print('ready', flush=True)
while not os.path.exists('act'): time.sleep(0.01)
os.mkdir('once'); print('made')";
    let (case, holds) =
        Holds::of(Case::new(["python3", "-BS", "-c", program]).env("HOMENODE_FAULT", "killable"));
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let held = holds.at(&["node2:", "mkdir", "ends"], || {
        fs::write(running.work().join("act"), "").expect("a file")
    });
    kill(Pid::from_raw(running.pid()), Signal::SIGUSR1).expect("the command");
    holds.await_events(&[&["node2:", "obey", "Signal"]]);
    drop(held);
    assert_eq!(
        String::from_utf8_lossy(&running.finish().stdout),
        "ready\nsignal\nmade\n"
    );
}

in_both_suites! {
    programs_get_their_signals_where_calls_are_traced
    guard_pages_go_where_there_are_none
    programs_get_their_signals_where_the_kernel_may_lose_answers
}
