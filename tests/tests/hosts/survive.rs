//! A power cut under a job that survives by its node's configuration.

use homenode_tests::cluster::{Cluster, Said, wait_for};

use crate::{await_nothing_left, lines, start, stop};

#[test]
fn a_job_with_effects_outlives_a_power_cut() {
    let Some(mut cluster) = Cluster::of_hosts(2, "survive = true") else {
        return;
    };
    let script = r#"exec perl -e '$| = 1; open F, ">>lines";
        until (-e "stop") { syswrite F, ++$n . "\n"; print "$n\n"; select undef, undef, undef, 0.05 }'"#;
    let job = start(cluster.node(1), "n2", script, &[]);
    let count = |cluster: &Cluster| lines(cluster.node(1)).len();
    wait_for(|| count(&cluster) >= 5, || "no lines".to_owned());
    cluster.power_off(2);
    let home = cluster.node(1);
    let events = || home.mosctl(&["events"]).ok();
    wait_for(|| events().contains("has outlived node n2"), events);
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
    await_nothing_left(&cluster, &[1]);
}
