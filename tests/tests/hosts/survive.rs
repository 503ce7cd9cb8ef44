//! A power cut and a dead link under a job that survives by its node's configuration.

use testbed::cluster::{Cluster, Said, wait_for};

use super::{await_nothing_left, await_on, lines, start, stop};

/// Has a job on n2 outlive what `lose` does to that node, and continue on n3 while `restore` brings n2 back.
fn outlive(lose: impl Fn(&mut Cluster), restore: impl Fn(&mut Cluster)) {
    let Some(mut cluster) = Cluster::of_hosts(3, "survive = true") else {
        return;
    };
    let script = r#"exec perl -e '$| = 1; open F, ">>lines";
        until (-e "stop") { syswrite F, ++$n . "\n"; print "$n\n"; select undef, undef, undef, 0.05 }'"#;
    let job = start(cluster.node(1), "n2", script, &[]);
    let count = |cluster: &Cluster| lines(cluster.node(1)).len();
    wait_for(|| count(&cluster) >= 5, || "no lines".to_owned());
    lose(&mut cluster);
    let jobs = [job];
    await_on(cluster.node(1), &jobs, &["n3"]);
    restore(&mut cluster);
    await_nothing_left(&cluster, &[2]);
    let (home, [job]) = (cluster.node(1), jobs);
    let before = count(&cluster);
    wait_for(
        || count(&cluster) >= before + 5,
        || "no more lines".to_owned(),
    );
    stop(home);
    let said = Said::at_end_of(job);
    let right = Vec::from_iter((1..=count(&cluster)).map(|number| number.to_string()));
    assert_eq!((said.status, said.stdout), (0, right.join("\n") + "\n"));
    assert_eq!(lines(home), right);
    assert!(
        home.mosctl(&["events"])
            .ok()
            .contains("has outlived node n2")
    );
    await_nothing_left(&cluster, &[1, 3]);
}

#[test]
fn a_job_with_effects_outlives_a_power_cut() {
    outlive(
        |cluster| cluster.power_off(2),
        |cluster| cluster.power_on(2),
    );
}

/// The old copy of the guest is still running when the link is back.
#[test]
fn campaign_of_a_link_that_only_seemed_dead() {
    outlive(
        |cluster| cluster.hosts().cut(2),
        |cluster| cluster.hosts().mend(2),
    );
}
