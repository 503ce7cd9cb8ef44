//! The rolling upgrade of docs/reference/cluster.md, from the last release to this build.

use std::fs;
use std::path::Path;

use homenode_tests::mosexec;
use testbed::cluster::{Cluster, Said, wait_for};

/// Counts until the file `stop` is there.
const COUNTS: &str =
    "n=0; until [ -e stop ]; do n=$((n + 1)); echo $n >> numbers; sleep 0.05; done; echo $n";

/// Each node runs a guest on the other, unless the version of their jobs `differs`; then it says what to do.
fn exchange_guests(cluster: &Cluster, differs: bool) {
    for (home, host) in [("n1", "n2"), ("n2", "n1")] {
        let home = cluster.named(home);
        home.await_nodes(|nodes| nodes.lines().filter(|line| line.contains(" MiB")).count() == 2);
        let said = home.run("mosexec", &["--on", host, "--lock", "cat", "mosd.toml"]);
        assert_eq!(
            said.status == 125 && said.stderr.contains("pgrade"),
            differs,
            "{said:?}"
        );
        home.await_nodes(|nodes| differs == (nodes.contains("older") || nodes.contains("newer")));
        if !differs {
            assert!(said.ok().contains(&home.name));
        }
        assert_eq!(home.run("mosexec", &["-j", "echo", "runs"]).ok(), "runs\n");
    }
}

/// Returns the line with the version of jobs in these `sources`.
fn jobs_version(sources: &Path) -> String {
    let text = fs::read_to_string(sources.join("crates/cluster/src/load.rs")).expect("the sources");
    text.lines()
        .find(|line| line.contains("const JOBS_VERSION"))
        .expect("a version")
        .to_owned()
}

/// Upgrades the nodes in this order, while a job of the first runs on the second.
fn upgrade(order: [usize; 2]) {
    let last = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("last-release/target/debug");
    assert!(
        last.join("mosd").exists(),
        "the last release is not built: run tests/last-release"
    );
    let mut cluster = Cluster::empty();
    for number in [1, 2] {
        cluster.prepare("").programs.clone_from(&last);
        cluster.join(number);
    }
    cluster.await_up(2);
    let directory = cluster.node(1).directory().to_owned();
    let numbers = || fs::read_to_string(directory.join("numbers")).unwrap_or_default();
    let jobs = [cluster
        .node(1)
        .spawn("mosexec", &["--on", "n2", "--lock", "sh", "-c", COUNTS])];
    cluster
        .node(1)
        .await_places(&jobs, |places| places == [">n2"]);
    for number in order {
        let node = cluster.node_mut(number);
        node.programs = mosexec().with_file_name("");
        let _ = node.mosctl(&["stop"]).ok();
        node.await_end();
        node.start();
        exchange_guests(
            &cluster,
            number == order[0] && jobs_version(&last.join("../..")) != jobs_version("..".as_ref()),
        );
        let before = numbers();
        wait_for(|| numbers() != before, || "the job has stopped".to_owned());
    }
    cluster.await_up(2);
    cluster
        .node(1)
        .await_places(&jobs, |places| places == [">n2"]);
    fs::write(directory.join("stop"), "").expect("a file of our own");
    let [job] = jobs;
    let count: u32 = Said::at_end_of(job).ok().trim().parse().expect("a number");
    assert_eq!(
        numbers(),
        String::from_iter((1..=count).map(|number| format!("{number}\n")))
    );
}

#[test]
fn home_first() {
    upgrade([1, 2]);
}

#[test]
fn host_first() {
    upgrade([2, 1]);
}
