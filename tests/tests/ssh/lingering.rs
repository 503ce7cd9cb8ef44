//! The login of `-j` waits for the next job.

use super::site::Site;
use testbed::cluster::Said;

fn logins(site: &Site, host: usize) -> String {
    site.sh(host, "grep -c Accepted /run/sshd.log")
}

#[test]
fn ten_builds_log_in_once() {
    let Some(site) = Site::of(1) else { return };
    let said = site.sh(
        1,
        "export HOMENODE_SSH_HOSTS=h2; printf 'all:\\n\\t@migrate $$$$ h2 && echo built' > Makefile
         for _ in $(seq 10); do mosexec -j make 2>&1; done | uniq -c
         mosexec -j --ssh h2 true",
    );
    assert_eq!((said.trim(), &*logins(&site, 2)), ("10 built", "1\n"));
    site.sh(1, "mosexec -j --linger 0 --ssh h2 true");
    site.await_nothing_left(&[1, 2]);
    assert_eq!(logins(&site, 2), "1\n");
}

#[test]
fn a_login_ends_by_itself_and_keeps_no_disk_busy() {
    let Some(site) = Site::of(1) else { return };
    site.sh(
        1,
        "mkdir disk && mount -t tmpfs disk disk && (cd disk && mosexec -j --linger 2s --ssh h2 true) &&
         until umount disk; do sleep 0.01; done && grep -qx mosd /proc/*/comm",
    );
    site.await_nothing_left(&[1, 2]);
}

#[test]
fn the_guests_of_a_killed_job_do_not_linger() {
    let Some(site) = Site::of(1) else { return };
    for is_tunnelled in [false, true] {
        if is_tunnelled {
            site.network.firewall(1, "");
        }
        let job = site.spawn(
            1,
            "rm -f pid; exec mosexec -j --ssh h2 sh -c 'migrate $$ h2; echo $$ > pid; cat'",
        );
        site.await_text("pid", "\n", 1);
        site.sh(
            1,
            "kill -9 $(awk '/^TracerPid/ { print $2 }' /proc/$(cat pid)/status) && rm pid",
        );
        let names = || site.network.processes(2);
        let has_ended = || {
            names()
                .iter()
                .all(|name| name.starts_with("sshd") || name == "mosd")
        };
        testbed::cluster::wait_for(has_ended, || format!("{:?}", names()));
        let _ = Said::at_end_of(job);
    }
    site.sh(1, "mosexec -j --linger 0 --ssh h2 true");
    site.await_nothing_left(&[1, 2]);
}

#[test]
fn a_job_that_would_be_served_worse_logs_in_anew() {
    let Some(site) = Site::of(1) else { return };
    let job = "mosexec -j --linger 1m --ssh h2 true";
    site.sh(
        1,
        &format!("{job}; HOMENODE_SSH=ssh mosexec -j --linger 0 --ssh h2 true"),
    );
    assert_eq!(
        logins(&site, 2),
        "2\n",
        "another command may mean another machine"
    );
    site.sh(2, "kill $(grep -lx mosd /proc/*/comm | cut -d / -f 3)");
    site.await_nothing_left(&[1, 2]);
    site.sh(1, &job.replace("1m", "0"));
    site.await_nothing_left(&[1, 2]);
}

#[test]
fn a_host_that_is_off_does_not_end_the_login_to_another() {
    let Some(site) = Site::of(1) else { return };
    let said = site.run(
        1,
        "export HOMENODE_SSH_HOSTS=h2,h3; for linger in 1m 1m 0; do mosexec -j --linger $linger sh -c 'migrate $$ h2'; done",
    );
    assert_eq!(said.stderr.matches("cannot use h3").count(), 3, "{said:?}");
    assert_eq!((said.status, &*logins(&site, 2)), (0, "1\n"), "{said:?}");
    site.await_nothing_left(&[1, 2]);
}
