//! The test bed's nodes with other hardware than this machine has.

use serde_json::Value;
use testbed::cluster::Cluster;

/// Returns a figure of the load of each node, as home knows it.
fn reported(cluster: &Cluster, figure: &str) -> [u64; 2] {
    let shown = cluster.node(1).mosctl(&["nodes", "--json"]).ok();
    let nodes: Vec<Value> = serde_json::from_str(&shown).expect("a list of nodes");
    ["n1", "n2"].map(|name| {
        let node = nodes.iter().find(|node| node["name"] == name);
        node.and_then(|node| node["load"][figure].as_u64())
            .unwrap_or_else(|| panic!("no {figure} of {name} in {shown}"))
    })
}

#[test]
fn a_server_has_more_cores_and_features_than_its_laptop() {
    let Some(cluster) = Cluster::laptop_and_server([8, 64], "") else {
        return;
    };
    assert_eq!(reported(&cluster, "cores"), [8, 64]);
    let [laptop, server] = reported(&cluster, "features");
    assert_eq!((laptop & !server, (server & !laptop).count_ones()), (0, 1));

    let flags = |number, prefix| {
        let script = format!("{prefix} grep -m1 ^flags /proc/cpuinfo");
        cluster.node(number).script(&script).ok()
    };
    assert_ne!(flags(1, ""), flags(2, ""));
    assert_eq!(flags(1, "mosexec --on n2 --lock"), flags(1, ""));
    assert_eq!(cluster.node(1).script("mosexec -j nproc").ok(), "72\n");
}
