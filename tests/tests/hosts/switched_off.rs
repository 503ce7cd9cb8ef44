//! Hosts that are switched off while a process moves to them, or home from them.

use std::fs;
use std::process::Child;

use testbed::cluster::{Cluster, Said, wait_for};

use super::{KILLED, await_nothing_left, await_on, ends_right, pause, stop};

/// Has 16 MiB of random bytes, which take half a minute on a slow link.
const HOLDS: &str = "import os\n\
    memory = os.urandom(16 << 20)\n\
    before = hash(memory)\n\
    open('begun', 'w').close()\n\
    while not os.path.exists('stop'): pass\n\
    assert hash(bytes(bytearray(memory))) == before\n\
    print('ends')";
const SLOW: &str = "4mbit";

/// Starts the program on the first node, and waits until it has its memory.
fn start(cluster: &Cluster, options: &[&str]) -> Child {
    let home = cluster.node(1);
    let job = home.spawn(
        "mosexec",
        &[options, &["--", "python3", "-c", HOLDS]].concat(),
    );
    let begun = home.directory().join("begun");
    wait_for(|| begun.exists(), || "it does not begin".to_owned());
    fs::remove_file(begun).expect("a file of our own");
    job
}

#[test]
fn a_process_on_its_way_to_a_host_that_is_switched_off_continues_at_home() {
    let Some(mut cluster) = Cluster::of_hosts(2, "") else {
        return;
    };
    // It runs meanwhile, or is stopped.
    for way in ["--pre-copy", "--no-post-copy"] {
        let job = start(&cluster, &[way, "--home"]);
        let pid = cluster.node(1).pid(&job).expect("a process").to_string();
        cluster.hosts().slow(2, SLOW);
        let moved = cluster.node(1).spawn("migrate", &[&pid, "n2"]);
        let there = || cluster.hosts().processes(2);
        wait_for(|| there().len() > 1, || format!("on n2: {:?}", there()));
        pause(2.0);
        cluster.power_off(2);
        let said = Said::at_end_of(moved);
        assert_eq!(said.status, 1, "{way}: {said:?}");
        assert!(said.stderr.starts_with("migrate: "), "{way}: {said:?}");
        assert_eq!(said.stderr.lines().count(), 1, "{way}: {said:?}");
        stop(cluster.node(1));
        ends_right(job);
        await_nothing_left(&cluster, &[1]);
        let stop = cluster.node(1).directory().join("stop");
        fs::remove_file(stop).expect("a file of our own");
        cluster.power_on(2);
        cluster.await_up(2);
    }
}

/// There is no other copy of its memory.
#[test]
fn a_process_on_its_way_home_from_a_host_that_is_switched_off_ends_with_a_message() {
    let Some(mut cluster) = Cluster::of_hosts(2, super::IMPATIENT) else {
        return;
    };
    let jobs = [start(&cluster, &["--on", "n2", "--lock"])];
    let home = cluster.node(1);
    await_on(home, &jobs, &["n2"]);
    let pid = home.pid(&jobs[0]).expect("a process").to_string();
    cluster.hosts().slow(2, SLOW);
    let moved = home.spawn("migrate", &[&pid, "home"]);
    // It runs there before most of its memory has come.
    home.await_places(&jobs, |places| places == ["-"]);
    cluster.power_off(2);
    let [job] = jobs;
    let said = Said::at_end_of(job);
    assert_eq!(said.status, KILLED, "{said:?}");
    let says = ["node n2 is lost", "its memory has not arrived at home"];
    assert!(
        says.iter().any(|text| said.stderr.contains(text)),
        "{said:?}"
    );
    assert!(
        said.stderr.starts_with("mosexec: node n2 is silent"),
        "{said:?}"
    );
    assert_eq!(said.stderr.lines().count(), 2, "{said:?}");
    // It had arrived, or had not.
    let _ = Said::at_end_of(moved);
    await_nothing_left(&cluster, &[1]);
}

/// The others know of it only some seconds later.
#[test]
fn a_command_whose_best_node_was_just_switched_off_runs_at_home() {
    let Some(mut cluster) = Cluster::empty_hosts(2) else {
        return;
    };
    cluster.add("speed = 1");
    cluster.add("speed = 100");
    cluster.await_up(2);
    cluster.power_off(2);
    let options = ["--best", "--verbose", "--", "sh", "-c", "echo runs"];
    let said = cluster.node(1).run("mosexec", &options);
    assert_eq!((said.status, &*said.stdout), (0, "runs\n"), "{said:?}");
    // The first line is of --verbose; the job would end with the second in any case.
    let expected = [
        "mosexec: the command runs at home: node n2 cannot take guests: ",
        "mosexec: node n2 could not be used: node n2 is not reachable: ",
    ];
    assert_eq!(said.stderr.lines().count(), expected.len(), "{said:?}");
    for (line, start) in said.stderr.lines().zip(expected) {
        assert!(line.starts_with(start), "{said:?}");
    }
    await_nothing_left(&cluster, &[1]);
}
