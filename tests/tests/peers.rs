//! Nodes that find each other by a list of peers and a secret that all have.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use testbed::cluster::{Cluster, Node, wait_for};

/// A file with a secret.
fn secret(cluster: &Cluster, name: &str, letter: &str) -> PathBuf {
    let path = cluster.directory().join(name);
    fs::write(&path, letter.repeat(40)).expect("a file of our own");
    fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("a file of our own");
    path
}

/// The settings for these peers.
fn settings(cluster: &Cluster, secret: &Path, peers: &[u8]) -> String {
    let peers: Vec<String> = peers
        .iter()
        .map(|number| format!("\"{}\"", cluster.address(*number)))
        .collect();
    let secret = secret.display();
    format!("peers = [{}]\nsecret = \"{secret}\"", peers.join(", "))
}

/// Starts all nodes at the same time.
fn launch(cluster: &mut Cluster, count: usize) {
    for number in 1..=count {
        cluster.node_mut(number).launch(&[], &[]);
    }
}

fn await_event(node: &Node, expected: &str) {
    let told = || node.mosctl(&["events"]).stdout;
    wait_for(
        || told().contains(expected),
        || format!("{expected}: {}", told()),
    );
}

#[test]
fn nodes_that_start_at_the_same_time_become_one_cluster() {
    let mut cluster = Cluster::empty();
    let secret = secret(&cluster, "secret", "s");
    for _ in 1..=5 {
        let settings = settings(&cluster, &secret, &[1, 2, 3, 4, 5]);
        cluster.prepare(&settings);
    }
    launch(&mut cluster, 5);
    cluster.await_up(5);
    let said = cluster
        .node(4)
        .run("mosexec", &["--on", "n2", "--", "echo", "there"]);
    assert_eq!(said.ok(), "there\n");
    // Lists are the same everywhere: each node once.
    for number in 1..=5 {
        let nodes = cluster.node(number).mosctl(&["nodes"]).ok();
        assert_eq!(nodes.lines().count(), 6, "{nodes}");
    }
    // A node that comes back is the same node.
    cluster.node_mut(3).kill();
    cluster.node_mut(3).start();
    cluster.await_up(5);
    let nodes = cluster.node(1).mosctl(&["nodes"]).ok();
    assert_eq!(nodes.lines().count(), 6, "{nodes}");
}

#[test]
fn peers_are_asked_until_somebody_answers() {
    let mut cluster = Cluster::empty();
    let secret = secret(&cluster, "secret", "s");
    // Only the second knows of the others, one of which does not exist.
    let lists: [&[u8]; 3] = [&[1], &[9, 1, 3], &[3]];
    for list in lists {
        let settings = settings(&cluster, &secret, list);
        cluster.prepare(&settings);
    }
    cluster.node_mut(2).start();
    await_event(
        cluster.node(2),
        "no other node is known yet, peers are asked again",
    );
    cluster.node_mut(3).start();
    cluster.await_up(2);
    cluster.node_mut(1).start();
    cluster.await_up(3);
    await_event(
        cluster.node(2),
        "has the same secret, and is of this cluster",
    );
}

#[test]
fn a_node_with_another_secret_is_refused() {
    let mut cluster = Cluster::empty();
    let (one, other) = (secret(&cluster, "one", "1"), secret(&cluster, "other", "2"));
    for path in [&one, &one, &other] {
        let settings = settings(&cluster, path, &[1, 2, 3]);
        cluster.prepare(&settings);
    }
    launch(&mut cluster, 2);
    cluster.await_up(2);
    let third = cluster.node_mut(3);
    third.start();
    await_event(third, "it has another secret, or none: copy the same file");
    let said = third.mosctl(&["doctor"]).stdout;
    let expected = "FAILS a configured peer answers: no other node is known yet";
    assert!(said.contains(expected), "{said}");
    std::thread::sleep(std::time::Duration::from_secs(3));
    for (number, lines) in [(1, 3), (2, 3), (3, 2)] {
        let nodes = cluster.node(number).mosctl(&["nodes"]).ok();
        assert_eq!(nodes.lines().count(), lines, "{nodes}");
    }
    assert!(
        cluster
            .node(1)
            .log()
            .contains("there is no such invitation")
    );
}

#[test]
fn names_are_only_free_when_their_node_is_gone() {
    let mut cluster = Cluster::empty();
    let secret = secret(&cluster, "secret", "s");
    for _ in 1..=2 {
        let settings = settings(&cluster, &secret, &[1, 2]);
        cluster.prepare(&settings);
    }
    launch(&mut cluster, 2);
    cluster.await_up(2);
    let twin = settings(&cluster, &secret, &[1]);
    let twin = cluster.prepare(&twin);
    let said = twin.mosctl(&["join", "--name", "n2", "--no-start"]).ok();
    assert!(said.contains("Node n2 looks for its peers"), "{said}");
    twin.start();
    await_event(twin, "there is a node \"n2\" already");
    let nodes = cluster.node(1).mosctl(&["nodes"]).ok();
    assert_eq!(nodes.lines().count(), 3, "{nodes}");
}

/// Has a node whose daemon does not run believe that node `name` has left.
fn forget(node: &Node, name: &str) {
    let path = node.directory().join("state/members.json");
    let text = fs::read(&path).expect("a list of members");
    let mut list: serde_json::Value = serde_json::from_slice(&text).expect("a list of members");
    let members = list.as_array_mut().expect("a list of members");
    let member = members.iter_mut().find(|member| member["name"] == name);
    let member = member.expect("a member");
    member["membership"] = "left".into();
    member["revision"] = 100.into();
    fs::write(&path, list.to_string()).expect("a file of our own");
}

#[test]
fn a_node_that_was_taken_for_one_that_is_gone_joins_again() {
    let mut cluster = Cluster::empty();
    let secret = secret(&cluster, "secret", "s");
    for _ in 1..=2 {
        let settings = settings(&cluster, &secret, &[1]);
        cluster.prepare(&settings);
    }
    launch(&mut cluster, 2);
    cluster.await_up(2);
    for number in 1..=2 {
        cluster.node_mut(number).kill();
        forget(cluster.node(number), "n2");
    }
    launch(&mut cluster, 2);
    cluster.await_up(2);
    // A node that left does not come back by itself.
    let _ = cluster.node(2).mosctl(&["leave"]).ok();
    cluster.node_mut(2).await_end();
    let is_alone = |nodes: &str| nodes.lines().count() == 2;
    cluster.node(1).await_nodes(is_alone);
    std::thread::sleep(std::time::Duration::from_secs(1));
    assert!(is_alone(&cluster.node(1).mosctl(&["nodes"]).ok()));
}

#[test]
fn peers_are_told_the_address_that_a_node_was_told() {
    let mut cluster = Cluster::empty();
    let secret = secret(&cluster, "secret", "s");
    for _ in 1..=2 {
        let settings = settings(&cluster, &secret, &[1]);
        cluster.prepare(&settings);
    }
    // Not where it listens: so nobody sees it there, and it asks again when it starts again.
    let told = cluster.address(99).to_string();
    cluster.node_mut(1).start();
    let words = ["join", "--advertise", &told, "--no-start"];
    let _ = cluster.node(2).mosctl(&words).ok();
    for _ in 0..2 {
        cluster.node_mut(2).start();
        await_event(
            cluster.node(2),
            "has the same secret, and is of this cluster",
        );
        let nodes = cluster.node(1).mosctl(&["nodes"]).ok();
        let line = nodes.lines().find(|line| line.starts_with("n2 "));
        assert!(line.is_some_and(|line| line.contains(&told)), "{nodes}");
        cluster.node_mut(2).kill();
    }
}

#[test]
fn nodes_of_a_slurm_job_are_peers() {
    let mut cluster = Cluster::empty();
    let secret = secret(&cluster, "secret", "s");
    let setting = format!("secret = \"{}\"", secret.display());
    for _ in 1..=3 {
        cluster.prepare(&setting);
    }
    // Names that have an address without a name server.
    let first = cluster.address(1).to_string();
    let network = first.strip_suffix('1').expect("its number");
    let list = format!("{network}[1-2],{network}3");
    for number in 1..=3 {
        let variables = [("SLURM_JOB_NODELIST", list.as_str())];
        cluster.node_mut(number).launch(&["--slurm"], &variables);
    }
    cluster.await_up(3);
    let node = cluster.node(1);
    let config = ["--config", "mosd.toml", "--slurm"];
    let said = node.run("mosd", &config);
    assert!(
        said.stderr.contains("SLURM_JOB_NODELIST is not set"),
        "{said:?}"
    );
}
