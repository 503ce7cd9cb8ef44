//! Whole jobs whose host is silent or lost, or whose home is.

use std::process::Child;
use std::time::Duration;

use testbed::cluster::Said;

use super::site::Site;

const WHOLE: &str = "mosexec --whole --ssh h2";
/// Reads its files, and waits for SIGUSR1. Then it writes a file, and more than the console takes at once.
const WORKS: &str = "perl -e 'opendir D, q(.); readdir D; $SIG{USR1} = sub { $go = 1 }; warn qq(begun\\n); sleep 1 until $go; \
                     open F, q(>made); for (1..100000) { print F qq($_\\n); print qq($_\\n) }'";

/// Starts mosexec with these `words`, and waits until its command has said that it has begun. The files `NAME` and `NAME.pid` have its
/// standard error and its pid.
pub(super) fn start(site: &Site, name: &str, words: &str) -> Child {
    let script =
        format!("echo $$ > {name}.pid; exec env --default-signal {WHOLE} {words} > {name} 2>&1");
    let job = site.spawn(1, &script);
    site.await_text(name, "begun", 1);
    job
}

fn status_of(job: Child) -> i32 {
    Said::at_end_of(job).status
}

/// Lets the job of [`WORKS`] do its work, and waits for its end on the host.
fn finish_there(site: &Site) {
    site.sh(
        2,
        "perl=$(pgrep -x perl); kill -USR1 $perl; while [ -e /proc/$perl ]; do sleep 0.1; done",
    );
}

fn assert_fetched(site: &Site) {
    let said = site.run(
        1,
        &format!("{WHOLE} --linger 0 --fetch; seq 100000 | cmp - made"),
    );
    assert_eq!(
        said.stderr,
        "mosexec: the changes of 1 file are fetched from h2\n"
    );
    assert_eq!(said.ok(), "");
    site.await_nothing_left(&[1, 2]);
    assert_eq!(site.sh(2, "find /run/user -path '*/unsent/*'"), "");
}

#[test]
fn a_job_runs_on_in_an_outage_and_its_output_and_files_follow() {
    outlast_an_outage(false);
}

#[test]
fn the_same_holds_through_a_tunnel() {
    outlast_an_outage(true);
}

fn outlast_an_outage(is_tunnelled: bool) {
    let Some(site) = Site::of(1) else { return };
    if is_tunnelled {
        site.network.firewall(1, "");
    }
    let on_terminal = "python3 -c 'import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))'";
    let job = site.spawn(
        1,
        &format!("{on_terminal} {WHOLE} --linger 0 {WORKS} > said"),
    );
    site.await_text("said", "begun", 1);
    site.network.cut(1);
    finish_there(&site);
    site.await_text(
        "said",
        "h2 is silent: the job runs on there, and mosexec waits up to 15 min",
        1,
    );
    site.network.mend(1);
    assert_eq!(status_of(job), 0);
    site.await_text("said", "h2 is back after", 1);
    site.sh(1, "seq 100000 | cmp - made && grep -q ^100000 said");
    site.await_nothing_left(&[1, 2]);
    assert_eq!(site.sh(2, "find /run/user -path '*/unsent/*'"), "");
}

#[test]
fn a_host_whose_processes_are_stopped_is_given_up() {
    for (is_tunnelled, options, signal, status) in [
        (false, "--host-timeout 9s", "CONT", 137),
        (true, "", "INT", 130),
    ] {
        let Some(site) = Site::of(1) else { return };
        if is_tunnelled {
            site.network.firewall(1, "");
        }
        let job = start(&site, "said", &format!("{options} {WORKS}"));
        site.sh(2, "kill -STOP $(pgrep homenode-runtim)");
        site.sh(1, &format!("kill -{signal} $(cat said.pid)"));
        assert_eq!(status_of(job), status);
        site.await_text("said", "h2 is silent", 1);
        site.sh(2, "kill -CONT $(pgrep homenode-runtim)");
        site.await_nothing_left(&[1, 2]);
    }
}

#[test]
fn a_command_runs_once_at_home_if_the_link_has_just_died() {
    let Some(site) = Site::of(1) else { return };
    let keeps = start(&site, "said", WORKS);
    site.network.cut(1);
    site.sh(
        1,
        &format!("{WHOLE} -q --or-home sh -c 'grep -c homenode /proc/1/comm >> ran; :'"),
    );
    site.network.mend(1);
    finish_there(&site);
    assert_eq!(status_of(keeps), 0);
    assert_eq!(site.sh(1, "mosctl containers --end; cat ran"), "0\n");
}

#[test]
fn a_job_that_is_given_up_frees_its_locks_and_is_fetched() {
    for (options, signal, status) in [("--host-timeout 9s", "CONT", 137), ("", "INT", 130)] {
        let Some(site) = Site::of(1) else { return };
        let job = start(&site, "said", &format!("{options} flock key {WORKS}"));
        site.network.cut(1);
        finish_there(&site);
        site.sh(1, &format!("kill -{signal} $(cat said.pid)"));
        assert_eq!(status_of(job), status);
        site.await_text("said", "`mosexec --whole --ssh h2 --fetch` gets them", 1);
        site.sh(1, "flock -n key test ! -e made");
        site.network.mend(1);
        assert_fetched(&site);
    }
}

#[test]
fn changes_are_fetched_after_a_reboot_of_home() {
    let Some(mut site) = Site::of(1) else { return };
    site.network.firewall(1, "");
    let job = start(
        &site,
        "said",
        &format!(r#"sh -c 'sleep 0; "$@"; sleep 1000' - {WORKS}"#),
    );
    site.network.cut(1);
    site.network.power_off(1);
    drop(Said::at_end_of(job));
    finish_there(&site);
    site.network.power_on(1);
    site.sh(1, "mount --bind config /etc/ssh/ssh_config");
    let said = site.run(
        1,
        &format!("{WHOLE} --linger 0 --fetch; seq 100000 | cmp - made"),
    );
    assert_eq!(
        said.stderr,
        "mosexec: the changes of 1 file are fetched from h2\n\
         mosexec: a job that has lost its home still runs on h2: its later changes need another --fetch\n"
    );
    assert_eq!(said.ok() + &site.sh(2, "pgrep -cf '^sleep 1000'"), "1\n");
}

#[test]
fn a_job_that_has_ended_in_an_outage_outlasts_its_host() {
    let Some(site) = Site::of(1) else { return };
    let job = start(&site, "said", WORKS);
    site.network.cut(1);
    finish_there(&site);
    site.sh(2, "until find /run/user -path '*/unsent/*' ! -name 'draft*' | grep -q .; do sleep 0.1; done; kill -9 $(pgrep homenode-runtim)");
    site.network.mend(1);
    assert_eq!(status_of(job), 137);
    assert_fetched(&site);
}

#[test]
fn the_files_that_a_lost_host_had_not_sent_are_named() {
    let Some(mut site) = Site::of(1) else { return };
    let writes = "sh -c 'head -c 1 /dev/urandom > /dev/null; echo begun; read go; for n in 1 2 3; do head -c 9000000 /dev/urandom > made$n; done'";
    let mut job = start(&site, "said", &format!("--host-timeout forever {writes}"));
    site.network.slow(2, "2mbit");
    drop(job.stdin.take());
    site.sh(
        1,
        "until [ -e made1 ] && [ $(stat -c %s made1) -gt 1500000 ]; do sleep 0.1; done",
    );
    site.network.power_off(2);
    site.network.power_on(2);
    site.start_sshd(2, false);
    assert_eq!(status_of(job), 137);
    site.await_text("said", "/made1 is incomplete, and dated back", 1);
    site.await_text("said", "/made3 lacks what the job has written", 1);
    site.await_nothing_left(&[1, 2]);
}

#[test]
fn campaign_of_an_exerciser_on_both_sides_with_outages_and_crashes() {
    let Some(site) = Site::of(1) else { return };
    std::fs::write(site.path("exerciser.py"), include_str!("exerciser.py")).unwrap();
    let pause = |seconds: f64| std::thread::sleep(Duration::from_secs_f64(seconds));
    for round in 0..24 {
        let (name, fault) = (format!("said{round}"), round % 6);
        let exercise = |words: &str| {
            format!(
                "env -C {round} python3 ../exerciser.py {}",
                words.replace('#', &round.to_string())
            )
        };
        site.sh(1, &format!("mkdir {round}; {}", exercise("prepare #")));
        let job = start(&site, &name, &exercise("job #"));
        let home = site.spawn(1, &exercise("home #"));
        site.network.slow(2, ["200mbit", "10mbit"][round / 6 % 2]);
        pause(1.0 + round as f64 * 0.37 % 3.0);
        // Half of the crashes meet a host that has been cut off for a while.
        if fault == 0 || round >= 12 {
            site.network.cut(2);
            pause([2.0, 9.0][round / 6 % 2]);
        }
        let how = match fault {
            0 => "exact",
            1 => (site.network.reset(2), "exact").1,
            2 => (site.sh(1, &format!("kill -9 $(cat {name}.pid)")), "fetched").1,
            3 => (site.sh(1, "kill -9 $(pgrep -x homenode-whole)"), "fetched").1,
            4 => (site.sh(2, "kill -9 $(pgrep homenode-runtim)"), "sound").1,
            _ => (site.sh(2, "kill -9 $(pgrep -u 1234)"), "sound").1,
        };
        site.network.mend(2);
        pause(1.0);
        site.sh(1, &format!("touch {round}/over"));
        let said = || site.sh(1, &format!("cat {name}"));
        assert_eq!(
            [job, home].map(status_of),
            [if how == "exact" { 0 } else { 137 }, 0],
            "{}",
            said()
        );
        let checked = site.run(
            1,
            &format!(
                "mosctl containers --end; {WHOLE} --fetch; {}",
                exercise(&format!("check # {how}"))
            ),
        );
        assert_eq!(checked.status, 0, "round {round}: {checked:?} {}", said());
        eprintln!("round {round}, {how}: {}{}", checked.stderr, checked.stdout);
    }
    site.sh(1, "mosctl containers --end");
    site.await_nothing_left(&[1, 2]);
}
