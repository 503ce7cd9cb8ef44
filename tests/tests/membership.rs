//! What a member may do, and how that is taken back.
#![allow(clippy::unwrap_used, reason = "a test ends at the first failure")]

use std::os::unix::fs::PermissionsExt;

use testbed::cluster::{Cluster, Node, Said, wait_for};

/// Lets one more node join by an invitation of node `inviter`.
fn admit(cluster: &mut Cluster, inviter: usize, options: &[&str]) {
    let invitation = cluster
        .node(inviter)
        .mosctl(&[&["invite"], options].concat())
        .ok();
    let words = Vec::from_iter(invitation.split_whitespace().skip(1).chain(["--no-start"]));
    let node = cluster.prepare("");
    let _ = node.mosctl(&words).ok();
    node.start();
}

fn names(node: &Node) -> Vec<String> {
    let shown = node.mosctl(&["nodes"]).ok();
    shown
        .lines()
        .skip(1)
        .map(|line| line.split(' ').next().unwrap().to_owned())
        .collect()
}

fn refused(said: Said, why: &str) {
    assert!(said.status != 0 && said.stderr.contains(why), "{said:?}");
}

#[test]
fn nodes_that_a_revoked_one_has_admitted_are_shown_and_can_go_with_it() {
    let mut cluster = Cluster::of(3, "");
    admit(&mut cluster, 2, &[]);
    admit(&mut cluster, 4, &[]);
    let (first, third) = (cluster.node(1), cluster.node(3));
    wait_for(|| names(first).len() == 5, || first.log());
    let said = first.mosctl(&["revoke", "n2"]);
    assert!(said.stderr.contains("stay members: n4, n5."), "{said:?}");
    let shown = || third.mosctl(&["nodes"]).stderr;
    wait_for(
        || shown() == "n4 was admitted by n2, which is revoked\n" && names(third).len() == 4,
        shown,
    );
    assert_eq!(
        third.mosctl(&["revoke", "--with-admitted", "n2"]).ok(),
        "nodes revoked: n4, n5\n"
    );
    wait_for(|| names(first) == ["n1", "n3"], || first.log());
}

#[test]
fn a_host_only_node_runs_guests_and_nothing_else() {
    let mut cluster = Cluster::of(1, "");
    admit(&mut cluster, 1, &["--host-only"]);
    cluster.await_up(2);
    let host = cluster.node(2);
    assert_eq!(
        cluster
            .node(1)
            .run("mosexec", &["--on", "n2", "echo", "hello"])
            .ok(),
        "hello\n"
    );
    refused(host.mosctl(&["invite"]), "host-only");
    refused(host.mosctl(&["revoke", "n1"]), "host-only");
    refused(host.run("mosexec", &["--on", "n1", "true"]), "host-only");

    // Its owner makes it a full member in its own state.
    let list = host.directory().join("state/members.json");
    cluster.node_mut(2).kill();
    let text = std::fs::read_to_string(&list).unwrap();
    std::fs::write(
        &list,
        text.replace("\"host_only\": true", "\"host_only\": false"),
    )
    .unwrap();
    cluster.node_mut(2).start();
    admit(&mut cluster, 2, &[]);
    refused(
        cluster.node(2).run("mosexec", &["--on", "n1", "true"]),
        "node n2 is host-only",
    );
    // A revocation is sent to all members before it is answered, and the whole list with it.
    admit(&mut cluster, 2, &[]);
    let (first, host) = (cluster.node(1), cluster.node(2));
    let _ = host.mosctl(&["revoke", "n4"]).ok();
    assert_eq!(names(first), ["n1", "n2"]);
}

#[test]
fn under_roots_daemon_only_a_containers_runtime_reaches_its_unsent_changes() {
    if !nix::unistd::geteuid().is_root() {
        assert!(std::env::var_os("CI").is_none(), "NOT RUN: it needs root");
        return eprintln!("NOT RUN: it needs root");
    }
    let cluster = Cluster::of(2, "[guests]\nwhole = true\ncache_mib = 0");
    let host = cluster.node(2).directory().display();
    let said = cluster.node(1).script(&format!(
        r#"until [ -e end ]; do sleep 0.05; done | mosexec --whole --on n2 --linger 0 sh -c 'echo; cat' | {{
            trap 'touch end' EXIT; read line; stat -c '%u %a' {host}/state/saved {host}/state/saved/*-0
            runtime=$(sed -n 's/.*runtime \([0-9]*\) runs guests.*/\1/p' {host}/mosd.log)
            readlink /proc/$runtime/fd/* | grep -c /state/saved/
        }}"#
    ));
    assert_eq!(said.ok(), "0 700\n65534 700\n1\n");
}

#[test]
fn under_roots_daemon_guests_are_served_by_nobody_and_hidden_from_other_users() {
    if !nix::unistd::geteuid().is_root() {
        assert!(std::env::var_os("CI").is_none(), "NOT RUN: it needs root");
        return eprintln!("NOT RUN: it needs root");
    }
    let cluster = Cluster::of(2, "");
    let (home, host) = (cluster.node(1), cluster.node(2));
    let mut job = [home.spawn("mosexec", &["--lock", "--on", "n2", "sleep", "4711"])];
    home.await_places(&job, |places| places == [">n2"]);
    let log = host.log();
    let runtime = log
        .split_once("runtime ")
        .unwrap()
        .1
        .split(' ')
        .next()
        .unwrap();
    let status = std::fs::read_to_string(format!("/proc/{runtime}/status")).unwrap();
    for line in [
        "Uid:\t65534\t65534\t65534\t65534",
        "CapPrm:\t0000000000000000",
        "NoNewPrivs:\t1",
    ] {
        assert!(status.lines().any(|shown| shown == line), "{status}");
    }

    std::fs::set_permissions(cluster.directory(), PermissionsExt::from_mode(0o755)).unwrap();
    let ask = |node: &Node, user: u32, request: &str| {
        let script = "import socket, sys; s = socket.socket(socket.AF_UNIX); s.connect(sys.argv[1]); \
                      s.sendall(sys.argv[2].encode() + b'\\n'); print(s.makefile().read())";
        let mut python = std::process::Command::new("/usr/bin/python3");
        std::os::unix::process::CommandExt::uid(&mut python, user);
        python
            .args(["-I", "-c", script])
            .arg(node.directory().join("socket"))
            .arg(request);
        Said::of(python.output().unwrap()).ok()
    };
    assert!(ask(host, 0, "\"guests\"").contains("sleep 4711"));
    assert!(ask(host, 1234, "\"guests\"").contains("\"command\":\"[guest]\""));
    ask(
        home,
        1234,
        r#"{"recovered":{"pid":77,"node":"n2","lost_ms":1}}"#,
    );
    let sees = |user| ask(home, user, "\"events\"").contains("process 77");
    assert_eq!([0, 1234, 1235].map(sees), [true, true, false]);
    job[0].kill().unwrap();
    job[0].wait().unwrap();
}
