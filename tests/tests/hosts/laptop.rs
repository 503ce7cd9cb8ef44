//! A home or a member that is away for a while: the other one waits.

use std::net::Ipv4Addr;

use testbed::cluster::{Cluster, Said};

use super::{GOES_ON, KILLED, await_nothing_left, await_on, ends_right, pause, start, stop};

/// Longer than the silence after which programs start again.
const AWAY_S: f64 = 20.0;

#[test]
fn guests_outlast_a_home_that_is_offline_and_gets_another_address() {
    let Some(mut cluster) = Cluster::empty_hosts(2) else {
        return;
    };
    // It listens on all addresses, as by default.
    let config = cluster.prepare("").directory().join("mosd.toml");
    let text = std::fs::read_to_string(&config).expect("a file of our own");
    std::fs::write(config, text.replace("listen", "# listen")).expect("a file of our own");
    let _ = cluster.node(1).mosctl(&["init", "--no-start"]).ok();
    cluster.node_mut(1).start();
    cluster.add("");
    cluster.await_up(2);
    let home = cluster.node(1);
    let jobs = [
        start(home, "n2", GOES_ON, &["a"]),
        start(
            home,
            "n2",
            "while [ ! -e stop ]; do :; done; echo ends",
            &[],
        ),
    ];
    await_on(home, &jobs, &["n2", "n2"]);
    let _ = home.script("ip addr flush dev eth0").ok();
    pause(AWAY_S);
    cluster.hosts().renumber(1, Ipv4Addr::new(10, 77, 0, 99));
    stop(home);
    jobs.into_iter().for_each(ends_right);
    await_nothing_left(&cluster, &[1, 2]);
}

/// Its processes stand still, and nothing of it answers.
#[test]
fn guests_outlast_a_home_that_sleeps() {
    let Some(cluster) = Cluster::of_hosts(2, "") else {
        return;
    };
    let home = cluster.node(1);
    let jobs = [start(home, "n2", GOES_ON, &["a"])];
    await_on(home, &jobs, &["n2"]);
    let pid = home.pid(&jobs[0]).expect("a process");
    let proxy = home
        .script(&format!(
            "awk '/^TracerPid/ {{ print $2 }}' /proc/{pid}/status"
        ))
        .ok();
    let _ = home.script(&format!("kill -STOP {proxy}")).ok();
    cluster.hosts().cut(1);
    pause(std::env::var("ASLEEP").map_or(AWAY_S, |seconds| seconds.parse().expect("seconds")));
    cluster.hosts().mend(1);
    let _ = home.script(&format!("kill -CONT {proxy}")).ok();
    stop(home);
    jobs.into_iter().for_each(ends_right);
    await_nothing_left(&cluster, &[1, 2]);
}

#[test]
fn guests_end_when_their_home_is_back_without_them() {
    let Some(mut cluster) = Cluster::of_hosts(2, "") else {
        return;
    };
    let jobs = [start(cluster.node(1), "n2", GOES_ON, &["a"])];
    await_on(cluster.node(1), &jobs, &["n2"]);
    cluster.power_off(1);
    for job in jobs {
        assert_eq!(Said::at_end_of(job).status, KILLED);
    }
    cluster.power_on(1);
    await_nothing_left(&cluster, &[1, 2]);
}

#[test]
fn a_firewall_that_rejects_proves_nothing_and_a_reboot_does() {
    let Some(mut cluster) = Cluster::of_hosts(2, "") else {
        return;
    };
    let [outlasts, ends] = [GOES_ON, super::COMPUTES]
        .map(|script| super::start_exposed(cluster.node(1), "n2", script, &["a"]));
    (1..=2).for_each(|host| {
        cluster
            .hosts()
            .firewall(host, "ip protocol icmp accept; reject")
    });
    pause(AWAY_S);
    (1..=2).for_each(|host| cluster.hosts().firewall(host, "accept"));
    stop(cluster.node(1));
    ends_right(outlasts);
    cluster.power_off(2);
    pause(AWAY_S / 2.0);
    cluster.power_on(2);
    super::ends_as_lost(ends, "n2");
    await_nothing_left(&cluster, &[1, 2]);
}
