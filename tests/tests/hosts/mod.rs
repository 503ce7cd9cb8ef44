//! Clusters whose nodes are hosts of their own, with links that are cut, slow or lossy, and hosts that
//! are switched off. They need root, to make network namespaces, and say so.
//!
//! Whatever happens, each job ends with the right output, or as if killed and with a message; it does
//! nothing twice, and nothing of it is left anywhere.

mod at_random;
mod clocks;
mod connections;
mod laptop;
mod paths;
mod reruns;
mod survive;
mod switched_off;

use std::fs;
use std::process::Child;
use std::thread;
use std::time::Duration;

use testbed::cluster::{Cluster, Node, Said, wait_for};

/// Exit status of what was killed by SIGKILL.
pub(crate) const KILLED: i32 = 137;

/// Prints numbers up to its second argument, with a bit of work before each, then adds a line to the
/// file `lines` at home.
pub(crate) const COUNTS: &str = "i=0; while [ $i -lt $1 ]; do i=$((i + 1)); j=0; \
     while [ $j -lt 400 ]; do j=$((j + 1)); done; echo $i; done; echo $0 >>lines";

/// Prints more and more numbers until the file `stop` is there.
const GOES_ON: &str =
    "i=0; while [ ! -e stop ]; do i=$((i + 1)); echo $i >>numbers.$0; sleep 0.05; done; echo ends";
/// Makes no call.
const COMPUTES: &str = "while :; do :; done";
/// Hosts and homes give each other up soon.
const IMPATIENT: &str = "host_timeout = '15s'\n[guests]\nkeep_minutes = 0";
/// Has a child that says nothing on the standard error.
const QUIETLY: &str = "while :; do :; done 2>/dev/null & wait";
/// Waits at home for what never comes.
const WAITS: &str = "read -r line <fifo";

/// Output of `COUNTS`.
fn numbers(last: u32) -> String {
    (1..=last).map(|number| format!("{number}\n")).collect()
}

/// Starts a shell script on a node.
fn start(home: &Node, on: &str, script: &str, arguments: &[&str]) -> Child {
    let options = ["--on", on, "--lock", "--", "sh", "-c", script];
    home.spawn("mosexec", &[&options[..], arguments].concat())
}

/// The same, and waits until it has had an effect: before that it would start again if its host is lost.
fn start_exposed(home: &Node, on: &str, script: &str, arguments: &[&str]) -> Child {
    let job = start(home, on, &format!("mkdir begun; {script}"), arguments);
    let begun = home.directory().join("begun");
    wait_for(
        || fs::remove_dir(&begun).is_ok(),
        || "it does not begin".to_owned(),
    );
    job
}

/// Waits until jobs are on these nodes, in their order.
fn await_on(home: &Node, jobs: &[Child], nodes: &[&str]) {
    let expected: Vec<String> = nodes.iter().map(|node| format!(">{node}")).collect();
    home.await_places(jobs, |places| *places == expected);
}

fn lines(home: &Node) -> Vec<String> {
    let text = fs::read_to_string(home.directory().join("lines")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Waits until nothing is left on these hosts but their daemons.
pub(crate) fn await_nothing_left(cluster: &Cluster, numbers: &[usize]) {
    for number in numbers {
        let processes = || cluster.hosts().processes(*number);
        wait_for(
            || processes() == ["mosd"],
            || format!("on n{number}: {:?}", processes()),
        );
        let files = cluster.hosts().run_files(*number);
        assert!(files.is_empty(), "on n{number}: {files:?}");
    }
}

/// The job's host was lost, and that is said.
fn ends_as_lost(job: Child, host: &str) {
    let said = Said::at_end_of(job);
    assert_eq!(said.status, KILLED, "{said:?}");
    let expected = format!("mosexec: node {host} is lost");
    assert!(said.stderr.contains(&expected), "{said:?}");
    assert!(!said.stdout.contains("ends"), "{said:?}");
}

fn ends_right(job: Child) {
    let said = Said::at_end_of(job);
    assert_eq!((said.status, &*said.stdout), (0, "ends\n"), "{said:?}");
}

fn stop(home: &Node) {
    fs::write(home.directory().join("stop"), "").expect("a file of our own");
}

fn pause(seconds: f64) {
    std::thread::sleep(Duration::from_secs_f64(seconds));
}

#[test]
fn nodes_join_and_run_programs_over_their_links() {
    let Some(cluster) = Cluster::of_hosts(3, "") else {
        return;
    };
    let home = cluster.node(1);
    let known = home.mosctl(&["nodes", "--json"]).ok();
    for number in 1..=3 {
        let address = cluster.address(number).to_string();
        assert!(known.contains(&address), "{address} in {known}");
    }
    for node in ["n2", "n3"] {
        let said = Said::at_end_of(start(home, node, COUNTS, &[node, "20"]));
        assert_eq!(said.ok(), numbers(20));
    }
    assert_eq!(lines(home), ["n2", "n3"]);
    await_nothing_left(&cluster, &[1, 2, 3]);
    let files = fs::read_dir(home.directory()).expect("a directory of our own");
    let files = files.flatten().map(|entry| entry.file_name());
    let mut files: Vec<_> = files.filter_map(|name| name.into_string().ok()).collect();
    files.sort();
    assert_eq!(
        files,
        ["cache", "lines", "mosd.log", "mosd.toml", "socket", "state"]
    );
}

#[test]
fn slow_and_lossy_links_change_nothing() {
    let Some(cluster) = Cluster::of_hosts(3, "") else {
        return;
    };
    let home = cluster.node(1);
    cluster.hosts().slow(2, "2mbit");
    cluster.hosts().lossy(3, 10);
    let jobs = ["n2", "n3"].map(|node| start(home, node, COUNTS, &[node, "60"]));
    for job in jobs {
        assert_eq!(Said::at_end_of(job).ok(), numbers(60));
    }
    let mut lines = lines(home);
    lines.sort();
    assert_eq!(lines, ["n2", "n3"]);
    await_nothing_left(&cluster, &[1, 2, 3]);
}

#[test]
fn a_link_that_is_cut_for_a_moment_changes_nothing() {
    let Some(cluster) = Cluster::of_hosts(2, "") else {
        return;
    };
    let home = cluster.node(1);
    let jobs = [
        start(home, "n2", GOES_ON, &["a"]),
        start(
            home,
            "n2",
            "j=0; while [ $j -lt 1000000 ]; do j=$((j + 1)); done; echo ends",
            &[],
        ),
    ];
    await_on(home, &jobs, &["n2", "n2"]);
    for seconds in [1.0, 2.0] {
        cluster.hosts().cut(2);
        pause(seconds);
        cluster.hosts().mend(2);
        pause(0.5);
    }
    stop(home);
    jobs.into_iter().for_each(ends_right);
    await_nothing_left(&cluster, &[1, 2]);
}

/// The process goes on meanwhile, and is the same afterwards; or ends with its host.
#[test]
fn memory_comes_home_ahead_of_its_process_over_a_link_that_is_cut() {
    let Some(cluster) = Cluster::of_hosts(2, IMPATIENT) else {
        return;
    };
    let script = "import os\n\
                  memory = os.urandom(16 << 20)\n\
                  before = hash(memory)\n\
                  open('answer', 'w').close()\n\
                  while not os.path.exists('stop'):\n    \
                      if os.path.exists('question'): os.rename('question', 'answer')\n\
                  assert hash(bytes(bytearray(memory))) == before\n\
                  print('ends')";
    let home = cluster.node(1);
    for is_mended in [true, false] {
        let options = ["--pre-copy", "--on", "n2", "--lock", "--"];
        let job = home.spawn(
            "mosexec",
            &[&options[..], &["python3", "-c", script]].concat(),
        );
        let jobs = [job];
        await_on(home, &jobs, &["n2"]);
        let pid = home.pid(&jobs[0]).expect("a process");
        let answer = home.directory().join("answer");
        let await_answer = || {
            wait_for(|| answer.exists(), || "it stands still".to_owned());
            fs::remove_file(&answer).expect("a file of our own");
        };
        await_answer();
        // All of it would take half a minute.
        cluster.hosts().slow(2, "4mbit");
        let moved = home.spawn("migrate", &[&pid.to_string(), "home"]);
        let pages = || cluster.hosts().resident_pages(1, pid);
        wait_for(|| pages() > 256, || format!("{} pages", pages()));
        fs::write(home.directory().join("question"), "").expect("a file of our own");
        await_answer();
        assert_eq!(home.places(&jobs), [">n2"]);
        cluster.hosts().cut(2);
        let [job] = jobs;
        if is_mended {
            pause(1.0);
            cluster.hosts().mend(2);
            assert_eq!(Said::at_end_of(moved).ok(), "");
            stop(home);
            ends_right(job);
            fs::remove_file(home.directory().join("stop")).expect("a file of our own");
        } else {
            ends_as_lost(job, "n2");
            assert_eq!(Said::at_end_of(moved).status, 1);
        }
        await_nothing_left(&cluster, &[1, 2]);
    }
}

#[test]
fn a_host_that_is_cut_off_is_lost_and_ends_its_guests() {
    let Some(cluster) = Cluster::of_hosts(3, IMPATIENT) else {
        return;
    };
    let home = cluster.node(1);
    nix::unistd::mkfifo(
        &home.directory().join("fifo"),
        nix::sys::stat::Mode::S_IRWXU,
    )
    .expect("a fifo of our own");
    let cut = [GOES_ON, COMPUTES, WAITS].map(|script| start_exposed(home, "n2", script, &["cut"]));
    let other = [start(home, "n3", GOES_ON, &["other"])];
    await_on(home, &cut, &["n2", "n2", "n2"]);
    await_on(home, &other, &["n3"]);
    cluster.hosts().cut(2);
    for job in cut {
        ends_as_lost(job, "n2");
    }
    // The host receives no notice, and ends its guests all the same.
    await_nothing_left(&cluster, &[2]);
    stop(home);
    other.into_iter().for_each(ends_right);
    cluster.hosts().mend(2);
    let again = || home.run("mosexec", &["--on", "n2", "--", "echo", "again"]);
    wait_for(|| again().stdout == "again\n", || format!("{:?}", again()));
    await_nothing_left(&cluster, &[1, 2, 3]);
}

/// One job is told to move after its host has died, the other is not: both learn of it at the same time.
#[test]
fn what_is_sent_to_a_lost_host_delays_no_news() {
    let Some(cluster) = Cluster::of_hosts(2, IMPATIENT) else {
        return;
    };
    let home = cluster.node(1);
    let jobs = [COMPUTES, COMPUTES].map(|script| start_exposed(home, "n2", script, &[]));
    await_on(home, &jobs, &["n2", "n2"]);
    let pid = home.pid(&jobs[1]).expect("a process").to_string();
    cluster.hosts().cut(2);
    // The kernel would count anew from here on.
    pause(7.0);
    let moved = home.spawn("migrate", &[&pid, "home"]);
    let ends = jobs.map(|job| {
        ends_as_lost(job, "n2");
        std::time::Instant::now()
    });
    assert_eq!(Said::at_end_of(moved).status, 1);
    let apart = ends[1].duration_since(ends[0]);
    assert!(apart < Duration::from_secs(4), "{apart:?}");
}

#[test]
fn a_host_that_is_switched_off_takes_only_its_guests_along() {
    let Some(mut cluster) = Cluster::of_hosts(3, IMPATIENT) else {
        return;
    };
    let home = cluster.node(1);
    let off =
        [GOES_ON, COMPUTES, QUIETLY].map(|script| start_exposed(home, "n2", script, &["off"]));
    let others = [
        start(home, "n3", GOES_ON, &["other"]),
        home.spawn("mosexec", &["--home", "--", "sh", "-c", GOES_ON, "home"]),
    ];
    await_on(home, &off, &["n2", "n2", "n2"]);
    await_on(home, &others[..1], &["n3"]);
    cluster.power_off(2);
    for job in off {
        ends_as_lost(job, "n2");
    }
    let home = cluster.node(1);
    stop(home);
    others.into_iter().for_each(ends_right);
    fs::remove_file(home.directory().join("stop")).expect("a file of our own");
    await_nothing_left(&cluster, &[1, 3]);
    cluster.power_on(2);
    cluster.await_up(3);
    let said = cluster
        .node(1)
        .run("mosexec", &["--on", "n2", "--", "echo", "again"]);
    assert_eq!(said.ok(), "again\n");
}

#[test]
fn bodies_end_when_their_home_is_switched_off() {
    let Some(mut cluster) = Cluster::of_hosts(3, IMPATIENT) else {
        return;
    };
    let home = cluster.node(1);
    let jobs = [
        start(home, "n2", GOES_ON, &["a"]),
        start(home, "n2", COMPUTES, &[]),
        start(home, "n3", GOES_ON, &["b"]),
    ];
    await_on(home, &jobs, &["n2", "n2", "n3"]);
    cluster.power_off(1);
    for job in jobs {
        assert_eq!(Said::at_end_of(job).status, KILLED);
    }
    await_nothing_left(&cluster, &[2, 3]);
    // The others are still a cluster.
    let still = || {
        let options = ["--on", "n3", "--", "echo", "still"];
        cluster.node(2).run("mosexec", &options)
    };
    // A machine that is busy may take longer than a node waits for another.
    wait_for(|| still().stdout == "still\n", || format!("{:?}", still()));
}

#[test]
fn a_process_that_cannot_reach_a_node_goes_on_where_it_was() {
    let Some(mut cluster) = Cluster::of_hosts(4, IMPATIENT) else {
        return;
    };
    // This one has been there, so there is a runtime for it.
    let home = cluster.node(1);
    let jobs = [
        start(home, "n2", GOES_ON, &["a"]),
        start(home, "n3", GOES_ON, &["b"]),
        start(home, "n2", GOES_ON, &["c"]),
    ];
    await_on(home, &jobs, &["n2", "n3", "n2"]);
    let pids = [0, 1, 2].map(|job| home.pid(&jobs[job]).expect("a process").to_string());
    // Soon after its start a process may still be in transit.
    loop {
        let said = home.run("migrate", &[&pids[1], "home"]);
        if !said.stderr.contains("it is in transit already") {
            let _ = said.ok();
            break;
        }
        thread::sleep(Duration::from_millis(20));
    }
    cluster.power_off(4);
    cluster.hosts().cut(3);
    let home = cluster.node(1);
    // From another host and from home, to a node that is dead, one that is cut off, and one that is cut
    // off and was in use.
    let moves = [(&pids[0], "n4"), (&pids[2], "n3"), (&pids[1], "n3")];
    let moves = moves.map(|(pid, to)| home.spawn("migrate", &[pid, to]));
    for (number, moved) in moves.into_iter().enumerate() {
        let said = Said::at_end_of(moved);
        assert_eq!(said.status, 1, "{number}: {said:?}");
        assert!(said.stderr.starts_with("migrate: "), "{said:?}");
    }
    assert_eq!(home.places(&jobs), [">n2", "-", ">n2"]);
    stop(home);
    jobs.into_iter().for_each(ends_right);
    await_nothing_left(&cluster, &[1, 2, 3]);
}

#[test]
fn a_revoked_node_has_no_guests_and_sends_none() {
    let Some(cluster) = Cluster::of_hosts(3, "") else {
        return;
    };
    let script = "while :; do sleep 0.1; done";
    let to_it = start_exposed(cluster.node(1), "n2", script, &[]);
    let from_it = start_exposed(cluster.node(2), "n3", script, &[]);
    let _ = cluster.node(3).mosctl(&["revoke", "n2"]).ok();
    ends_as_lost(to_it, "n2");
    ends_as_lost(from_it, "n3");
    await_nothing_left(&cluster, &[1, 3]);
}
