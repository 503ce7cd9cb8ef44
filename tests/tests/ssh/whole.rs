//! Whole jobs on hosts that have nothing but sshd.

use super::site::Site;

#[test]
fn one_login_serves_many_jobs_and_the_cache_the_next_container() {
    let Some(site) = Site::of(1) else { return };
    let said = site.sh(
        1,
        r#"head -c 8000000 /dev/urandom > given
        megabytes() { python3 -c 'import json; print(json.load(open("stats"))["whole"]["sent_bytes"] // 4_000_000 * 4)'; }
        mosexec -q --whole --ssh h2 --stats stats sh -c 'head -c 8000000 /dev/urandom > made; cat given made | cksum' > sum; cat given made | cksum | cmp - sum
        HOMENODE_SSH_HOSTS=h2 mosexec -q --whole true; HOMENODE_SSH_HOSTS=h2 mosexec -q --whole --on h2 true; megabytes
        mosctl containers | wc -l; mosctl containers --end
        mosexec -q --whole --ssh h2 --linger 0 --stats stats cat given made | cmp - <(cat given made); megabytes"#,
    );
    assert_eq!(said, "8\n2\n0\n");
    assert_eq!(site.sh(2, "grep -c Accepted /run/sshd.log"), "2\n");
    site.await_nothing_left(&[1, 2]);
}

#[test]
fn a_host_that_cannot_serve_is_passed_over_or_named() {
    let Some(site) = Site::of(2) else { return };
    site.sh(
        2,
        "touch /run/closed; chmod 0 /run/closed; mount --bind /run/closed /dev/fuse",
    );
    let refused = site.run(1, "mosexec --whole --ssh h2 echo run");
    assert_eq!(
        (refused.status, &*refused.stdout, &*refused.stderr),
        (
            125,
            "",
            "mosexec: --whole on h2: this user may not open /dev/fuse, until the administrator runs: chmod 666 /dev/fuse\n"
        )
    );
    let said = site.run(1, "export HOMENODE_SSH_HOSTS=h2,h3; mosexec --whole -v --linger 0 echo run; mosctl doctor | grep -e --whole | cut -c 1-12");
    assert!(said.stderr.contains("the whole job runs on h3"), "{said:?}");
    assert_eq!(said.ok(), "run\nnote  h2 can\nok    h3 can\n");
    site.await_nothing_left(&[1, 2, 3]);
}

#[test]
fn a_job_gets_a_new_container_if_the_host_has_rebooted() {
    let Some(mut site) = Site::of(1) else { return };
    site.sh(1, "mosexec --whole --ssh h2 true");
    site.network.power_off(2);
    site.network.power_on(2);
    site.start_sshd(2, false);
    assert_eq!(
        site.sh(1, "sleep 2; mosexec --whole --ssh h2 --linger 0 echo again"),
        "again\n"
    );
}

/// Runs a command on a terminal, and prints what that shows.
const ON_TERMINAL: &str = "python3 -c 'import pty, sys; pty.spawn(sys.argv[1:])'";

#[test]
fn a_long_wait_is_shown_in_both_directions() {
    let Some(site) = Site::of(1) else { return };
    site.sh(
        1,
        "head -c 20000000 /dev/urandom > given; mosexec --whole --ssh h2 cp /etc/passwd copy",
    );
    let slow = "tc qdisc add dev eth0 root tbf rate 2mbit burst 16kb latency 100ms";
    (1..=2).for_each(|host| _ = site.sh(host, slow));
    let job = site.spawn(1, &format!("{ON_TERMINAL} mosexec --whole --ssh h2 --linger 0 cp given copy > shown; cmp given copy"));
    for (host, text) in [(1, "the job waits for its files"), (2, "MB are left")] {
        site.await_text("shown", text, 1);
        site.sh(host, "tc qdisc del dev eth0 root");
    }
    assert_eq!(testbed::cluster::Said::at_end_of(job).ok(), "");
}
