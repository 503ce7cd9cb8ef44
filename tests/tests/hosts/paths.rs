//! Paths between hosts as wide networks and tunnels have them: small packets, long ways, losses.

use std::time::Duration;

use testbed::cable::{Cable, Shape};
use testbed::cluster::{Cluster, Said};

use super::{await_nothing_left, stop};

/// Remembers a MiB of random bytes, and reads a file of home again and again.
const REMEMBERS: &str = r#"
import hashlib, os
memory = bytearray(os.urandom(1 << 20))
begun = hashlib.sha256(memory).digest()
while not os.path.exists("stop"):
    if open("known").read() != "known\n" * 50000: print("another file")
print("ends" if hashlib.sha256(memory).digest() == begun else "other memory")
"#;

/// A program moves to the second host and home again, and is the same.
fn moves_to_and_fro(cluster: &Cluster) {
    let home = cluster.node(1);
    let known = home.directory().join("known");
    std::fs::write(known, "known\n".repeat(50000)).expect("a file of our own");
    let options = ["--home", "--", "python3", "-c", REMEMBERS];
    let jobs = [home.spawn("mosexec", &options)];
    home.await_places(&jobs, |places| places == ["-"]);
    let pid = home.pid(&jobs[0]).expect("a process").to_string();
    for to in ["n2", "home"] {
        // Soon after a move its memory may still be on its way.
        let mut said = home.run("migrate", &[&pid, to]);
        while said.stderr.contains("already") {
            std::thread::sleep(Duration::from_millis(50));
            said = home.run("migrate", &[&pid, to]);
        }
        assert_eq!(said.ok(), "", "to {to}");
    }
    stop(home);
    let [job] = jobs;
    assert_eq!(Said::at_end_of(job).ok(), "ends\n");
    await_nothing_left(cluster, &[1, 2]);
}

#[test]
fn programs_move_where_packets_are_small() {
    // The least that IPv6 and IPv4 have.
    for packet_bytes in [1280, 576] {
        let Some(cluster) = Cluster::of_hosts(2, "") else {
            return;
        };
        cluster.hosts().route(packet_bytes);
        moves_to_and_fro(&cluster);
    }
}

#[test]
fn programs_move_over_long_ways_with_losses() {
    let Some(cluster) = Cluster::of_hosts(2, "") else {
        return;
    };
    let plug = |ends: [(u32, &str); 2]| Cable::between(ends, Shape::new(50.0, 1000.0));
    let _cable = cluster.hosts().splice(2, plug).expect("a cable");
    cluster.hosts().lossy(2, 1);
    moves_to_and_fro(&cluster);
}
