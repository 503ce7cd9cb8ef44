//! Two machines become a cluster, as a new user has them: with firewalls, busy ports and copied disks.

use std::fs;
use std::path::Path;
use std::process::Command;

use homenode_tests::{PATH, mosexec};
use testbed::cluster::Cluster;

/// One rule for everything.
const OPEN: &str = "meta l4proto { tcp, udp } th dport 7746 accept";

/// The words of the command that `mosctl init` or `invite` has printed.
fn join(printed: &str) -> Vec<&str> {
    let line = printed
        .lines()
        .find(|line| line.starts_with("mosctl join "));
    let line = line.unwrap_or_else(|| panic!("no invitation: {printed}"));
    line.split_whitespace().skip(1).collect()
}

/// Hosts with nodes that listen on all addresses, as by default.
fn hosts(count: usize) -> Option<Cluster> {
    let mut cluster = Cluster::empty_hosts(count)?;
    for _ in 0..count {
        let node = cluster.prepare("");
        let shown = node.directory().display();
        let (name, config) = (&node.name, node.directory().join("mosd.toml"));
        let text =
            format!("name = \"{name}\"\nstate = \"{shown}/state\"\nsocket = \"{shown}/socket\"\n");
        fs::write(config, text).expect("a file of our own");
    }
    Some(cluster)
}

/// Each firewall lets in what one rule for port 7746 does, and nothing else.
#[test]
fn one_open_port_suffices() {
    let Some(cluster) = hosts(2) else {
        return;
    };
    for number in [1, 2] {
        cluster.hosts().firewall(number, OPEN);
    }
    let made = cluster.node(1).mosctl(&["init"]).ok();
    let said = cluster.node(2).mosctl(&join(&made));
    assert_eq!(
        said.stderr, "Try it: mosexec -v --on n1 -- true\n",
        "{said:?}"
    );
    assert!(said.stdout.contains("the cluster has 2 nodes"), "{said:?}");
    // Many lanes, and memory that goes there and back.
    let script =
        "for i in 1 2 3; do (ls / | wc -l) >/dev/null & done; wait; uname -n >/dev/null; echo ends";
    for (home, on) in [(1, "n2"), (2, "n1")] {
        let node = cluster.node(home);
        let said = node.run("mosexec", &["--on", on, "--", "sh", "-c", script]);
        assert_eq!(said.ok(), "ends\n");
    }
    let said = cluster.node(1).mosctl(&["doctor"]);
    assert_eq!(said.status, 0, "{said:?}");
    for expected in [
        "TCP to n2",
        "TCP from n2",
        "UDP to n2",
        "UDP from n2",
        "a program runs on node n2",
    ] {
        assert!(
            said.stdout.contains(&format!("ok    {expected}\n")),
            "{said:?}"
        );
    }
}

#[test]
fn a_closed_port_is_named() {
    let Some(cluster) = hosts(2) else {
        return;
    };
    let made = cluster.node(1).mosctl(&["init"]).ok();
    cluster.hosts().firewall(1, "udp dport 7746 accept");
    let said = cluster.node(2).mosctl(&join(&made));
    let expected =
        "10.77.0.1:7746 does not answer: the machine is off, or a firewall drops TCP port 7746";
    assert!(
        said.status == 1 && said.stderr.contains(expected),
        "{said:?}"
    );
    for number in [1, 2] {
        cluster
            .hosts()
            .firewall(number, "tcp dport 7746 accept\n meta l4proto udp drop");
    }
    let said = cluster.node(2).mosctl(&join(&made));
    assert!(said.stderr.contains("`mosctl doctor` says why"), "{said:?}");
    let said = cluster.node(2).mosctl(&["doctor"]);
    assert_eq!(said.status, 1, "{said:?}");
    for expected in [
        "FAILS UDP to n1: no datagram arrives: open UDP port 7746 there",
        "FAILS UDP from n1: no datagram arrives: open UDP port 7746 on this machine",
        "ok    TCP to n1",
    ] {
        assert!(said.stdout.contains(expected), "{said:?}");
    }
    // The other way round.
    cluster.hosts().firewall(1, OPEN);
    cluster.hosts().firewall(2, "udp dport 7746 accept");
    let said = cluster.node(2).mosctl(&["doctor"]);
    let expected = "TCP from n1: open TCP port 7746 on this machine";
    assert!(
        said.stdout.contains(&format!("FAILS {expected}")),
        "{said:?}"
    );
    // A node that joins says so at once.
    let _ = cluster.node(2).mosctl(&["leave"]).ok();
    let made = cluster.node(1).mosctl(&["invite"]).ok();
    let said = cluster.node(2).mosctl(&join(&made));
    assert!(
        said.status == 0 && said.stderr.contains(expected),
        "{said:?}"
    );
}

#[test]
fn a_link_that_loses_large_packets_is_named() {
    let Some(cluster) = hosts(2) else {
        return;
    };
    let made = cluster.node(1).mosctl(&["init"]).ok();
    cluster.hosts().narrow(2);
    let _ = cluster.node(2).mosctl(&join(&made)).ok();
    let said = cluster
        .node(2)
        .run("mosexec", &["--on", "n1", "--", "true"]);
    let expected = "or large packets get lost on the way";
    assert!(
        said.status == 125 && said.stderr.contains(expected),
        "{said:?}"
    );
}

#[test]
fn a_node_whose_address_changes_stays_a_member() {
    let Some(cluster) = hosts(2) else {
        return;
    };
    let made = cluster.node(1).mosctl(&["init"]).ok();
    let _ = cluster.node(2).mosctl(&join(&made)).ok();
    let address = std::net::Ipv4Addr::new(10, 77, 0, 99);
    cluster.hosts().renumber(2, address);
    let address = format!("{address}:7746");
    let has_moved = |line: &str| line.split_whitespace().take(3).eq(["n2", &address, "up"]);
    for number in [1, 2] {
        let node = cluster.node(number);
        node.await_nodes(|nodes| nodes.lines().any(has_moved) && !nodes.contains("silent"));
    }
}

/// A daemon that runs keeps nothing of whoever has started it.
#[test]
fn a_lock_of_the_caller_is_free_again() {
    let mut cluster = Cluster::empty();
    let node = cluster.prepare("");
    let lock = node.directory().join("lock");
    let flock = |options: &[&str], command: &[&Path]| {
        let mut flock = Command::new("flock");
        flock.args(options).arg(&lock).args(command);
        let ended = flock.env("PATH", PATH).status().expect("flock");
        ended.success()
    };
    let mosctl = mosexec().with_file_name("mosctl");
    let config = node.directory().join("mosd.toml");
    let start = [&mosctl, Path::new("--config"), &config, Path::new("init")];
    assert!(flock(&[], &start));
    let is_free = flock(&["--nonblock"], &[Path::new("true")]);
    let _ = node.mosctl(&["stop"]).ok();
    assert!(is_free);
}

#[test]
fn a_copy_of_a_machine_leaves_without_the_original() {
    let mut cluster = Cluster::of(2, "");
    let original = cluster.node(2).directory().join("state");
    let copy = cluster.prepare("");
    let copied = Command::new("cp")
        .arg("-a")
        .args([&original, copy.directory()])
        .status();
    assert!(copied.expect("cp").success());
    let said = copy.mosctl(&["start"]);
    let expected = "is a copy of that of the node at";
    assert!(
        said.status == 1 && said.stderr.contains(expected),
        "{said:?}"
    );
    let _ = cluster.node(3).mosctl(&["leave"]).ok();
    cluster.await_up(2);
}

#[test]
fn events_are_shown_as_they_come() {
    use std::io::{BufRead, BufReader};
    let cluster = Cluster::of(1, "");
    let node = cluster.node(1);
    let config = node.directory().join("mosd.toml");
    let config = config.to_str().expect("a name of our own");
    let options = ["--config", config, "events", "--follow", "--lines", "1"];
    let mut follower = node.spawn("mosctl", &options);
    let output = follower.stdout.take().expect("a pipe");
    let mut lines = BufReader::new(output).lines().map_while(Result::ok);
    assert!(lines.next().is_some());
    let _ = node.mosctl(&["drain"]).ok();
    let next = lines.next().unwrap_or_default();
    follower.kill().expect("a child of ours");
    follower.wait().expect("a child of ours");
    assert!(next.ends_with("this node takes no more guests"), "{next}");
}
