//! `--via`, behind a queue of a few lines. `slurm.rs` has a real one.

use testbed::cluster::Said;

use super::site::Site;

/// Starts its command when there is a file `granted`.
const QUEUE: &str = r#"cat > queue <<END
#!/bin/sh
echo "queued \$1" >&2; shift; echo \$\$ >> /run/user/allocations
until [ -e $PWD/granted ]; do sleep 0.02; done
echo granted >&2; exec "\$@"
END
chmod +x queue"#;
const JOB: &str = r#"mosexec --whole --ssh h2 --via "$PWD/queue \"it's\"""#;

fn site() -> Option<Site> {
    Site::of(1).inspect(|site| _ = site.sh(1, QUEUE))
}

#[test]
fn the_queue_is_heard_and_each_job_has_an_allocation_that_ends_with_it() {
    let Some(site) = site() else { return };
    let job = site.spawn(
        1,
        &format!(
            "{JOB} sh -c 'echo made > file; exit 3' 2> said; echo $?; {JOB} cat file 2> /dev/null"
        ),
    );
    site.await_text("said", "queued", 1);
    site.sh(1, "touch granted");
    assert_eq!(Said::at_end_of(job).ok(), "3\nmade\n");
    assert_eq!(
        site.sh(2, "cat said; wc -l < /run/user/allocations"),
        "queued it's\ngranted\n2\n"
    );
    site.await_nothing_left(&[1, 2]);
}

#[test]
fn a_job_that_ends_while_it_waits_leaves_the_queue() {
    let Some(site) = site() else { return };
    for signal in ["INT", "KILL"] {
        let wait = "until grep -sq queued said; do sleep 0.02; done";
        site.run(
            1,
            &format!("rm -f said; set -m; {JOB} true 2> said & {wait}; kill -{signal} -$!; wait"),
        );
        site.await_nothing_left(&[1, 2]);
    }
}

#[test]
fn a_lost_connection_ends_the_allocation_and_asks_for_no_other() {
    let Some(site) = site() else { return };
    let job = site.spawn(
        1,
        &format!("touch granted; {JOB} sh -c 'echo begun > said; exec sleep 999'"),
    );
    site.await_text("said", "begun", 1);
    site.sh(2, "ss -K -Htn state established '( sport = :22 )'");
    let said = Said::at_end_of(job);
    assert!(
        said.status != 0 && said.stderr.contains("the command of --via has ended"),
        "{said:?}"
    );
    site.await_nothing_left(&[1, 2]);
    assert_eq!(site.sh(2, "wc -l < /run/user/allocations"), "1\n");
}

#[test]
fn a_command_that_fails_is_named() {
    let Some(site) = Site::of(1) else { return };
    let said = site.run(1, "mosexec --whole --ssh h2 --via no-such-queue true");
    assert!(
        said.status == 125
            && said
                .stderr
                .contains("not found: check that the command of --via"),
        "{said:?}"
    );
}
