//! Node daemons: joining, knowing each other, and what strangers get.

use std::process::Child;

use testbed::cluster::{Cluster, Node, wait_for};

#[test]
fn nodes_join_and_know_each_other() {
    let cluster = Cluster::of(3, "");
    let said = cluster.node(3).mosctl(&["status"]).ok();
    assert!(said.contains("3 of 3 nodes are up"), "{said}");
    let events = cluster.node(1).mosctl(&["events"]).ok();
    for expected in ["node n2 has joined, invited here", "node n3 is up"] {
        assert!(events.contains(expected), "{events}");
    }
    let json = cluster.node(2).mosctl(&["nodes", "--json"]).ok();
    assert!(json.contains("\"name\": \"n3\""), "{json}");
}

#[test]
fn a_node_that_was_refused_may_try_again() {
    let mut cluster = Cluster::of(1, "");
    let join = cluster.node(1).invitation();
    let words: Vec<&str> = join.iter().map(String::as_str).collect();
    let second = cluster.prepare("");
    let said = second.mosctl(&[&words[..], &["--name", "n1"]].concat());
    assert_eq!(said.status, 1, "{said:?}");
    let _ = second.mosctl(&[&words[..], &["--no-start"]].concat()).ok();
}

#[test]
fn a_daemon_that_ends_is_missed_and_comes_back() {
    let mut cluster = Cluster::of(3, "");
    cluster.node_mut(2).kill();
    for number in [1, 3] {
        let node = cluster.node(number);
        node.await_nodes(|nodes| {
            nodes
                .lines()
                .any(|l| l.starts_with("n2 ") && l.contains("silent"))
        });
    }
    cluster.node_mut(2).start();
    cluster.await_up(3);
    let _ = cluster.node(3).mosctl(&["stop"]).ok();
    cluster.node_mut(3).await_end();
    assert!(!cluster.node(3).directory().join("socket").exists());
}

#[test]
fn a_node_that_leaves_or_is_revoked_is_no_member() {
    let mut cluster = Cluster::of(4, "");
    let _ = cluster.node(2).mosctl(&["leave"]).ok();
    cluster.node_mut(2).await_end();
    assert!(!cluster.node(2).directory().join("state").exists());
    let _ = cluster.node(1).mosctl(&["revoke", "n3"]).ok();
    for number in [1, 4] {
        let node = cluster.node(number);
        node.await_nodes(|nodes| !nodes.contains("n2 ") && !nodes.contains("n3 "));
    }
    // The node is refused from now on, also by nodes that heard of it from others.
    let said = cluster
        .node(3)
        .run("mosexec", &["--on", "n4", "--", "true"]);
    assert_eq!(said.status, 125, "{said:?}");
    let said = cluster.node(1).mosctl(&["revoke", "n1"]);
    assert!(said.stderr.contains("does not revoke itself"), "{said:?}");
}

#[test]
fn bytes_of_strangers_change_nothing() {
    use std::io::{Read, Write};
    use std::net::{TcpStream, UdpSocket};
    let cluster = Cluster::of(2, "");
    let address = (cluster.node(1).address, 7746);
    let socket = UdpSocket::bind((cluster.node(1).address, 0)).expect("a socket");
    for length in [0, 1, 8, 40, 1400, 9000] {
        socket
            .send_to(&vec![7; length], address)
            .expect("a datagram");
    }
    for bytes in [
        &b"GET / HTTP/1.1\r\n\r\n-------------------------"[..],
        &[0; 40],
        b"HNMD\x01\0\x01\0",
    ] {
        let mut stream = TcpStream::connect(address).expect("a connection");
        // The connection may have been closed already.
        let _ = stream.write_all(bytes);
        let _ = stream.shutdown(std::net::Shutdown::Write);
        let mut answer = Vec::new();
        // The connection may be reset.
        let _ = stream.read_to_end(&mut answer);
        assert_eq!(answer, b"");
    }
    cluster.await_up(2);
}

#[test]
fn programs_run_on_nodes_by_name() {
    let cluster = Cluster::of(2, "");
    let home = cluster.node(1);
    let said = home.run(
        "mosexec",
        &[
            "--on",
            "n2",
            "--",
            "sh",
            "-c",
            "echo $((6 * 7)); pwd; exit 3",
        ],
    );
    let expected = format!("42\n{}\n", home.directory().display());
    assert_eq!((said.status, said.stdout), (3, expected), "{}", said.stderr);
    let events = cluster.node(2).mosctl(&["events"]).ok();
    assert!(events.contains("runs guests of n1"), "{events}");
    let said = home.run("mosexec", &["--on", "n7", "--", "true"]);
    assert_eq!(said.status, 125);
    assert!(
        said.stderr.contains("no node n7; nodes: n1 (home), n2"),
        "{said:?}"
    );
    let said = home.run("mosexec", &["--best", "--", "echo", "here or there"]);
    assert_eq!(said.ok(), "here or there\n");
}

#[test]
fn processes_move_between_nodes_by_name() {
    let cluster = Cluster::of(3, "");
    let home = cluster.node(1);
    let script = "echo $$; n=0; while [ ! -e stop ]; do n=$((n + 1)); done; echo end";
    let options = ["--on", "n2", "--lock"];
    let mut job = home.spawn(
        "mosexec",
        &[&options[..], &["--", "sh", "-c", script]].concat(),
    );
    let pid = job.id().to_string();
    for (to, expected) in [
        ("n3", 0),
        ("home", 0),
        ("n2", 0),
        ("n2", 1),
        ("n9", 1),
        ("n1", 0),
    ] {
        // The program may not have begun at first.
        let moved = || home.run("migrate", &[&pid, to]).status == expected;
        wait_for(moved, || format!("to {to}"));
    }
    std::fs::write(home.directory().join("stop"), "").expect("a file of our own");
    let status = job.wait().expect("a child of ours");
    assert!(status.success(), "{status:?}");
}

#[test]
fn a_node_that_drains_takes_no_guests() {
    let cluster = Cluster::of(2, "");
    let _ = cluster.node(2).mosctl(&["drain"]).ok();
    let home = cluster.node(1);
    home.await_nodes(|nodes| nodes.contains("drains"));
    let said = home.run("mosexec", &["--on", "n2", "--", "true"]);
    assert_eq!(said.status, 125);
    assert!(
        said.stderr.contains("cannot take guests: it is drained"),
        "{said:?}"
    );
    let _ = cluster.node(2).mosctl(&["undrain"]).ok();
    assert_eq!(home.run("mosexec", &["--on", "n2", "--", "true"]).status, 0);
}

/// Jobs have connections of their own.
#[test]
fn daemons_that_crash_take_no_job_with_them() {
    let mut cluster = Cluster::of(2, "");
    let script = "echo begins; while [ ! -e stop ]; do :; done; echo ends";
    let options = ["--on", "n2", "--lock", "--", "sh", "-c", script];
    let jobs = [cluster.node(1).spawn("mosexec", &options)];
    cluster
        .node(1)
        .await_places(&jobs, |places| places[0] == ">n2");
    cluster.node_mut(1).kill();
    cluster.node_mut(2).kill();
    std::fs::write(cluster.node(1).directory().join("stop"), "").expect("a file of our own");
    for job in jobs {
        let done = job.wait_with_output().expect("a child of ours");
        assert!(done.status.success(), "{done:?}");
        assert_eq!(String::from_utf8_lossy(&done.stdout), "begins\nends\n");
    }
}

/// Three jobs wait at once: one that only says nothing, one for SIGTERM, and one for a host that comes back.
#[test]
fn a_host_whose_runtime_is_stopped_is_silent() {
    let script = r#"set +e; await() { until eval "$1"; do sleep 0.02; done; }
        mkfifo never; exec 7<> never; start() {
            mosexec --on n2 --lock sh -c 'trap "exit 3" USR1; mkdir $0.made; echo begun; read line' $1 <&7 > $1 2>&1 &
            eval $1=$!; await "grep -qs begun $1"
            runtime=$(pgrep -x homenode-runtim -P $(pgrep -d , -x mosd) | tail -n 1)
        }
        halt() { kill -STOP $runtime; await "! ps -Lo state= -p $runtime | grep -qv T"; }
        start quiet; start ended; halt; start back; halt
        kill $ended; wait $ended; echo $?; await 'grep -q silent back'; kill -CONT $runtime; await 'grep -q "is back" back'
        kill -USR1 $back $quiet; wait $back; echo $?; wait $quiet; grep -c silent quiet; pkill -CONT homenode-runtim"#;
    let said = Cluster::of(2, "").node(1).script(script);
    assert_eq!(said.stdout, "143\n3\n0\n", "{said:?}");
}

/// Computes until it is told to stop, and looks for that seldom.
const COMPUTES: &str = "while [ ! -e stop ] && [ -d \"$PWD\" ]; do i=0; while [ $i -lt 100000 ]; do i=$((i + 1)); done; done; echo $i";

/// Starts so many of these jobs.
fn compute(node: &Node, options: &[&str], count: usize) -> Vec<Child> {
    let arguments = [options, &["--", "sh", "-c", COMPUTES]].concat();
    (0..count)
        .map(|_| node.spawn("mosexec", &arguments))
        .collect()
}

/// Waits until all of this is told.
fn await_text(told: impl Fn() -> String, expected: &[&str]) {
    let is_told = || {
        let text = told();
        expected.iter().all(|part| text.contains(part))
    };
    wait_for(is_told, || format!("{expected:?}: {}", told()));
}

fn all_end_right(node: &Node, jobs: Vec<Child>) {
    std::fs::write(node.directory().join("stop"), "").expect("a file of our own");
    for job in jobs {
        let done = job.wait_with_output().expect("a child of ours");
        assert!(done.status.success(), "{done:?}");
        assert_eq!(
            String::from_utf8_lossy(&done.stdout),
            "100000\n",
            "{done:?}"
        );
    }
}

#[test]
fn best_is_the_node_where_a_process_is_done_soonest() {
    let mut cluster = Cluster::of(1, "speed = 1");
    cluster.add("speed = 100");
    let home = cluster.node(1);
    let jobs = compute(home, &["--lock"], 1);
    home.await_places(&jobs, |places| places[0] == "-");
    let pid = jobs[0].id().to_string();
    // At first the load of the other node is not known.
    let has_moved = || {
        let _ = home.run("migrate", &[&pid, "best"]);
        home.places(&jobs)[0] == ">n2"
    };
    wait_for(has_moved, || {
        format!("{:?}", home.run("mosps", &["--why", &pid]))
    });
    all_end_right(home, jobs);
}

/// All nodes measure the load of this machine, so what makes one better is that it says it is faster.
#[test]
fn jobs_go_by_themselves_where_they_are_done_sooner() {
    let mut cluster = Cluster::of(1, "speed = 1");
    let mut jobs = compute(cluster.node(1), &[], 3);
    jobs.extend(compute(cluster.node(1), &["--home"], 1));
    cluster
        .node(1)
        .await_places(&jobs, |places| places.iter().all(|place| place == "-"));
    // A daemon that begins anew finds what runs.
    cluster.node_mut(1).kill();
    cluster.node_mut(1).start();
    cluster.add("speed = 100");
    cluster.node(1).await_places(&jobs, |places| {
        places[..3].iter().all(|place| place == ">n2")
    });
    let home = cluster.node(1);
    assert_eq!(home.places(&jobs)[3], "-", "--home");
    let expected = [" sh[", "] moved n1 → n2: ", " [figures: needs "];
    await_text(|| home.mosctl(&["events", "--why"]).ok(), &expected);
    let events = home.mosctl(&["events"]).ok();
    assert!(!events.contains("[figures"), "{events}");
    let causes = ["n2: n1 is overloaded (", "n2: it finishes sooner there"];
    assert!(
        causes.iter().any(|cause| events.contains(cause)),
        "{events}"
    );
    // Part of its memory may still be in transit.
    let pid = jobs[0].id().to_string();
    let expected = [
        "on node n2; its home is node n1",
        "\nBalancer: it stays, because ",
        "\nFigures: needs ",
    ];
    await_text(|| home.run("mosps", &["--why", &pid]).ok(), &expected);
    all_end_right(home, jobs);
}

#[test]
fn a_node_that_drains_is_left_by_its_guests() {
    let cluster = Cluster::of(2, "");
    let home = cluster.node(1);
    let mut jobs = compute(home, &["--on", "n2"], 2);
    jobs.extend(compute(home, &["--on", "n2", "--lock"], 1));
    home.await_places(&jobs, |places| places.iter().all(|place| !place.is_empty()));
    let guests = || cluster.node(2).run("mosps", &[]).ok();
    await_text(
        guests,
        &["guests of other nodes:", " n1 ", "while [ ! -e stop ]"],
    );
    let _ = cluster.node(2).mosctl(&["drain"]).ok();
    home.await_places(&jobs, |places| places[..2].iter().all(|place| place == "-"));
    assert_eq!(home.places(&jobs)[2], ">n2", "--lock");
    // The jobs go on, at home: one can see that the node is empty.
    let _ = home
        .run("migrate", &[&jobs[2].id().to_string(), "home"])
        .ok();
    home.await_nodes(|nodes| {
        let mut lines = nodes.lines().filter(|line| line.starts_with("n2 "));
        lines.any(|line| line.contains("drains") && line.ends_with(" 0"))
    });
    all_end_right(home, jobs);
}

#[test]
fn a_home_that_drains_calls_its_processes() {
    let cluster = Cluster::of(2, "");
    let home = cluster.node(1);
    let mut jobs = compute(home, &["--on", "n2"], 2);
    jobs.extend(compute(home, &["--on", "n2", "--lock"], 1));
    home.await_places(&jobs, |places| places.iter().all(|place| place == ">n2"));
    let _ = home.mosctl(&["drain"]).ok();
    home.await_places(&jobs, |places| places[..2].iter().all(|place| place == "-"));
    assert_eq!(home.places(&jobs)[2], ">n2", "--lock");
    let events = home.mosctl(&["events"]).ok();
    assert!(events.contains("its home is draining"), "{events}");
    all_end_right(home, jobs);
}

#[test]
fn locked_processes_stay() {
    let mut cluster = Cluster::of(1, "speed = 1");
    let mut jobs = compute(cluster.node(1), &["--lock"], 1);
    jobs.extend(compute(cluster.node(1), &[], 1));
    cluster.add("speed = 100");
    let home = cluster.node(1);
    home.await_places(&jobs, |places| places[1] == ">n2");
    assert_eq!(home.places(&jobs)[0], "-");
    let why = home
        .run("mosps", &["--why", &jobs[0].id().to_string()])
        .ok();
    assert!(why.contains("it is locked (--lock)"), "{why}");
    all_end_right(home, jobs);
}

/// The fastest node is not among those that a job names, or that its user may use.
#[test]
fn jobs_go_only_where_they_may() {
    let user = nix::unistd::geteuid();
    for (rule, options) in [
        (String::new(), &["--nodes", "n1,n3"][..]),
        (format!("[users.{user}]\nnodes = [\"n3\"]"), &[]),
    ] {
        let mut cluster = Cluster::of(1, &format!("speed = 1\n{rule}"));
        cluster.add("speed = 100");
        cluster.add("speed = 10");
        cluster.await_up(3);
        let home = cluster.node(1);
        let jobs = compute(home, options, 1);
        home.await_places(&jobs, |places| places[0] == ">n3");
        let on = home.run("mosexec", &["--on", "n2", "--", "true"]);
        match rule.is_empty() {
            // An explicit node counts, whatever the policy prefers.
            true => assert_eq!(on.status, 0, "{on:?}"),
            false => {
                assert_eq!(on.status, 125, "{on:?}");
                assert!(on.stderr.contains("may not use node n2"), "{on:?}");
            }
        }
        let unknown = home.run("mosexec", &["--nodes", "n1,n9", "--", "true"]);
        assert_eq!(unknown.status, 125, "{unknown:?}");
        assert!(
            unknown.stderr.contains("--nodes: there is no node n9"),
            "{unknown:?}"
        );
        all_end_right(home, jobs);
    }
}

/// A node's own programs come before its guests, which cannot tell.
#[test]
fn guests_have_the_priority_of_guests() {
    use std::os::unix::fs::PermissionsExt;
    let cluster = Cluster::of(2, "[guests]\nnice = 11");
    let home = cluster.node(1);
    // The kernel gives a process the name of its script.
    let name = format!("nicely{}", std::process::id());
    let script = home.directory().join(&name);
    let text = "#!/bin/sh\nread line </proc/self/stat; echo $line; while [ ! -e stop ]; do sleep 0.1; done\n";
    std::fs::write(&script, text).expect("a file of our own");
    std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755)).expect("a file of our own");
    let job = home.spawn("mosexec", &["--on", "n2", "--", &script.to_string_lossy()]);
    let nice_values = || {
        let mut found: Vec<String> = std::fs::read_dir("/proc")
            .expect("/proc")
            .flatten()
            .filter_map(|entry| std::fs::read_to_string(entry.path().join("stat")).ok())
            .filter(|stat| stat.contains(&format!("({name})")))
            // Field 19 of proc_pid_stat(5).
            .filter_map(|stat| {
                Some(
                    stat.rsplit_once(')')?
                        .1
                        .split_whitespace()
                        .nth(16)?
                        .to_owned(),
                )
            })
            .collect();
        found.sort();
        format!("{found:?}")
    };
    // The deputy, and the body.
    await_text(nice_values, &["[\"0\", \"11\"]"]);
    std::fs::write(home.directory().join("stop"), "").expect("a file of our own");
    let ended = job.wait_with_output().expect("a child of ours");
    let stat = String::from_utf8_lossy(&ended.stdout).into_owned();
    assert!(ended.status.success(), "{ended:?}");
    let nice = stat
        .rsplit_once(')')
        .and_then(|(_, rest)| rest.split_whitespace().nth(16));
    assert_eq!(nice, Some("0"), "{stat}");
}
