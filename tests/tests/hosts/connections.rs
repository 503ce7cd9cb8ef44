//! Connections that are lost while both nodes are well: a firewall has forgotten them, or a router
//! has reset them. The guests go on, and do nothing twice.

use std::fs;
use std::process::Child;

use testbed::cluster::{Cluster, Node, Said, wait_for};

use super::{GOES_ON, await_nothing_left, await_on, pause, start, stop};

/// Waits at home for a line.
const WAITS: &str = "read -r line <fifo; echo $line";

/// Two guests on the second host: one that makes calls all the time, and one that waits in a call.
fn guests(home: &Node) -> [Child; 2] {
    let fifo = home.directory().join("fifo");
    nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).expect("a fifo of our own");
    let jobs = [GOES_ON, WAITS].map(|script| start(home, "n2", script, &["busy"]));
    await_on(home, &jobs, &["n2", "n2"]);
    wait_for(|| numbers(home).len() > 3, || "it stands still".to_owned());
    jobs
}

/// Returns what the busy guest has counted so far.
fn numbers(home: &Node) -> Vec<usize> {
    let text = fs::read_to_string(home.directory().join("numbers.busy")).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Both end as they would have without that, having done everything once.
fn end_right(cluster: &Cluster, jobs: [Child; 2]) {
    let home = cluster.node(1);
    fs::write(home.directory().join("fifo"), "awaited\n").expect("a fifo with a reader");
    let before = numbers(home).len();
    wait_for(
        || numbers(home).len() > before + 5,
        || "it stands still".to_owned(),
    );
    stop(home);
    let [busy, waiting] = jobs;
    assert_eq!(Said::at_end_of(waiting).ok(), "awaited\n");
    assert_eq!(Said::at_end_of(busy).ok(), "ends\n");
    let numbers = numbers(home);
    assert_eq!(numbers, (1..=numbers.len()).collect::<Vec<_>>());
    await_nothing_left(cluster, &[1, 2]);
}

#[test]
fn connections_that_are_reset_end_no_guest() {
    let Some(cluster) = Cluster::of_hosts(2, "") else {
        return;
    };
    let jobs = guests(cluster.node(1));
    for _ in 0..5 {
        cluster.hosts().reset(2);
        pause(0.3);
    }
    end_right(&cluster, jobs);
}

#[test]
fn connections_that_are_reset_lose_no_shared_page() {
    let Some(cluster) = Cluster::of_hosts(2, "") else {
        return;
    };
    let home = cluster.node(1);
    let job = home.spawn(
        "mosexec",
        &[
            "--lock",
            "--",
            &homenode_tests::linker("python3").to_string_lossy(),
            "-c",
            include_str!("../../programs/counters.py"),
        ],
    );
    let child = || fs::read_to_string(home.directory().join("child")).unwrap_or_default();
    wait_for(|| !child().is_empty(), String::new);
    assert_eq!(home.run("migrate", &["--alone", &child(), "n2"]).ok(), "");
    for _ in 0..5 {
        pause(0.3);
        cluster.hosts().reset(2);
    }
    let why = || home.run("mosps", &["--why", &child()]).ok();
    wait_for(|| why().contains("shared memory is in use on 2 nodes"), why);
    fs::write(home.directory().join("end"), "").expect("a file of our own");
    assert_eq!(Said::at_end_of(job).ok(), "ready\nnone lost\n");
    await_nothing_left(&cluster, &[1, 2]);
}

#[test]
fn connections_that_a_firewall_has_forgotten_end_no_guest() {
    let Some(cluster) = Cluster::of_hosts(2, "") else {
        return;
    };
    let jobs = guests(cluster.node(1));
    cluster.hosts().forget(2);
    // By hand the guest may wait for longer.
    pause(std::env::var("IDLE").map_or(0.0, |seconds| seconds.parse().expect("seconds")));
    end_right(&cluster, jobs);
}
