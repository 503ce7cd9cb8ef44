//! A power cut under a program that has had no effect yet.

use testbed::cluster::{Cluster, wait_for};

use super::{await_nothing_left, ends_right, start, stop};

#[test]
fn a_program_without_effects_outlives_a_power_cut() {
    let Some(mut cluster) = Cluster::of_hosts(2, "") else {
        return;
    };
    // It would not go on if it found what it has written itself.
    let script = "exec perl -e '-e \"out\" and die; open F, \">out\"; syswrite F, 1; 1 until -e \"stop\"; print \"ends\\n\"'";
    let job = start(cluster.node(1), "n2", script, &[]);
    let out = cluster.node(1).directory().join("out");
    wait_for(
        || out.metadata().is_ok_and(|meta| meta.len() == 1),
        || "no output".to_owned(),
    );
    cluster.power_off(2);
    stop(cluster.node(1));
    ends_right(job);
    await_nothing_left(&cluster, &[1]);
}
