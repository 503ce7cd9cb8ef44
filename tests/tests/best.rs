//! `migrate --job PID best` and `--best`: where the processes of a job go.

use testbed::cluster::{Cluster, Said, wait_for};

/// One that is known to need more memory than the better node has stays at home, without the others.
#[test]
fn best_is_another_node_for_each_process_of_a_job() {
    let mut cluster = Cluster::of(1, "speed = 1\n[balance]\nmigrate = false");
    cluster.add("speed = 100\nmemory = \"256M\"");
    cluster.await_up(2);
    let home = cluster.node(1);
    // It ends with the file, also when the test fails and its directory is removed.
    let large = "import os, time\nheld = bytearray(400 << 20)\nwhile os.path.exists('hold'): time.sleep(0.05)";
    let learned = ["--best", "--", "python3", "-c", large];
    let _ = home.run("mosexec", &learned).ok();
    let hold = home.directory().join("hold");
    std::fs::write(&hold, "").expect("a file of our own");
    let script = "python3 -c \"$0\" & while kill -0 $! 2>/dev/null; do :; done";
    let job = home.spawn("mosexec", &["--", "bash", "-c", script, large]);
    let place_of_large = || {
        let shown = home.run("mosps", &["-o", "migr,command"]).stdout;
        let mut lines = shown
            .lines()
            .map(|line| line.split_once(' ').unwrap_or_default());
        let found = lines.find(|(_, command)| {
            command.trim_start().starts_with("python3 ") && command.contains("exists('hold')")
        });
        found.map(|(place, _)| place.to_owned())
    };
    let shown = || {
        format!(
            "{:?} {:?}",
            home.places(std::slice::from_ref(&job)),
            place_of_large()
        )
    };
    wait_for(|| place_of_large().is_some(), shown);
    // Not --all: as root that would move the jobs of everybody on this machine.
    let pid = job.id().to_string();
    wait_for(
        || {
            let _ = home.run("migrate", &["--job", &pid, "best"]);
            home.places(std::slice::from_ref(&job)) == [">n2"]
        },
        shown,
    );
    assert_eq!(place_of_large().as_deref(), Some("-"));
    std::fs::remove_file(&hold).expect("a file of our own");
    let said = Said::at_end_of(job);
    assert_eq!(said.status, 0, "{said:?}");
}

#[test]
fn a_new_program_starts_elsewhere_while_its_first_run_still_computes() {
    // A host that counted the load of home's CPU would look as busy as home.
    let cluster = Cluster::of_idle(2, "speed = 1\n[balance]\nmigrate = false");
    // None of them ends before one has been placed, so the daemon learns nothing. One that mostly made calls would stay at home.
    let script = r#"
        echo 'until [ -e end ]; do for ((i = 0; i < 20000; i++)); do :; done; done' > computes
        mosexec -vv --best -- sh -c 'for i in 1 2 3 4 5 6; do bash computes & sleep 0.5; done; wait' 2> log &
        for _ in $(seq 2000); do ! grep -q 'bash.*is placed on n2' log || break; sleep 0.05; done
        touch end; wait $!; cat log"#;
    let log = cluster.node(1).script(script).ok();
    assert!(log.contains("is placed on n2"), "{log}");
}
