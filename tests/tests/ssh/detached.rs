//! Detached jobs through real logins: outages, a reboot of home, and a queue.

use testbed::cluster::Said;

use super::site::Site;

/// A job that reads what it needs, and then takes a step at each SIGUSR1. It syncs a file in each, and keeps one in the
/// directory for temporary files.
const STEPS: &str = r#"mkdir -p tmp; export TMPDIR=$PWD/tmp; cat > steps <<'END'
use IO::Handle; $| = 1; opendir D, '.'; readdir D; $SIG{USR1} = sub { $go++ };
open M, '/proc/self/maps'; for (<M>) { / (\/.*)/ and open F, $1 and @all = <F> }
open T, ">$ENV{TMPDIR}/scratch"; print T "kept\n"; close T; open L, '>log'; L->autoflush;
for $step (1..3) { print L "step $step\n"; L->sync; $0 = "after$step"; print "line $step\n"; select undef, undef, undef, 0.02 until $go >= $step }
open T, "$ENV{TMPDIR}/scratch"; print <T>; exit 5
END
export XDG_STATE_HOME=$PWD/state"#;
const ATTACH: &str = "XDG_STATE_HOME=$PWD/state mosexec --whole -q --attach train";
const RESULT: &str = "line 1\nline 2\nline 3\nkept\n5\nstep 1\nstep 2\nstep 3\n";

fn detach(site: &Site, options: &str) {
    site.sh(
        1,
        &format!("{STEPS}; mosexec --whole -q --ssh h2 {options} --detach train perl steps"),
    );
    site.await_guest(2, "after1");
}

/// Lets the job take the step behind this one.
fn advance(site: &Site, step: u32) {
    site.await_guest(2, &format!("after{step}"));
    site.sh(2, &format!("pkill -USR1 after{step}"));
}

fn assert_collected(site: &Site) {
    site.await_nothing_left(&[1, 2]);
    let left = site.sh(
        2,
        "find /run/user/.local/state/homenode/unsent state/homenode/detached -mindepth 1",
    );
    assert_eq!(left, "");
}

#[test]
fn a_job_computes_on_in_an_outage_and_finds_home_again_by_itself() {
    let Some(site) = Site::of(1) else { return };
    detach(&site, "");
    site.network.cut(1);
    advance(&site, 1);
    advance(&site, 2);
    site.await_guest(2, "after3");
    site.network.mend(1);
    site.await_text("log", "step 3", 1);
    advance(&site, 3);
    assert_eq!(site.sh(1, &format!("{ATTACH}; echo $?; cat log")), RESULT);
    assert_collected(&site);
}

/// The host's sshd gives the connection up, so no timeout has to pass.
#[test]
fn a_job_that_ends_in_an_outage_is_collected_with_all_its_bytes() {
    let Some(site) = Site::of(1) else { return };
    site.sh(
        1,
        r#"echo 0 > log; cat > late <<'END'
$| = 1; opendir D, '.'; readdir D; $SIG{USR1} = sub { $go++ }; open L, '>>log'; syswrite L, "1\n"; print "early\n";
open M, '/proc/self/maps'; for (<M>) { / (\/.*)/ and open F, $1 and @all = <F> }
$0 = 'after1'; select undef, undef, undef, 0.02 until $go; exit if fork; syswrite L, $_ for <STDIN>; print "late\n"
END
        seq 2 3 | XDG_STATE_HOME=$PWD/state mosexec --whole -q --ssh h2 --detach train perl late"#,
    );
    site.await_guest(2, "after1");
    site.await_text("log", "1", 1);
    site.network.cut(1);
    site.sh(
        2,
        "pkill -9 -f 'mosd --ssh-job [h]ost|^sshd.*: user'; pkill -9 -n homenode-runtim; true",
    );
    advance(&site, 1);
    site.await_nothing_left(&[2]);
    site.sh(1, "pkill -9 homenode-guard; pkill -9 'homenode|mosd|^ssh$'");
    site.network.mend(1);
    let said = site.sh(1, &format!("{ATTACH}; echo $?; cat log*"));
    assert_eq!(said, "early\nlate\n0\n0\n1\n2\n3\n");
    assert_collected(&site);
}

#[test]
fn a_job_in_an_allocation_outlives_a_reboot_of_home() {
    let Some(mut site) = Site::of(1) else { return };
    site.sh(1, "printf '#!/bin/sh\\necho $$ >> /run/user/allocations; \"$@\"; echo over >&2' > queue; chmod +x queue");
    detach(&site, "--via $PWD/queue");
    site.await_text("tmp/scratch", "kept", 1);
    site.network.power_off(1);
    advance(&site, 1);
    site.network.power_on(1);
    // The hosts share their kernel, and so the id of its boot.
    site.sh(
        1,
        "mount --bind config /etc/ssh/ssh_config; rm tmp/scratch; echo other > /run/boot
        mount --bind /run/boot /proc/sys/kernel/random/boot_id",
    );
    let listed = site.sh(
        1,
        "XDG_STATE_HOME=$PWD/state mosps --detached | awk 'NR > 1 { print $1, $2, $3, $5 }'",
    );
    assert_eq!(listed, "train h2 away perl\n");
    let attached = site.spawn(1, &format!("{ATTACH}; echo $?; cat log"));
    site.await_text("tmp/scratch", "kept", 1);
    advance(&site, 2);
    advance(&site, 3);
    let said = Said::at_end_of(attached);
    assert_eq!(said.stdout, RESULT, "{said:?}");
    // The daemon of the login before the reboot would wait for two hours.
    site.sh(2, "pkill -f 'mosd --ssh-job [h]ost'");
    assert_collected(&site);
    assert_eq!(site.sh(2, "wc -l < /run/user/allocations"), "1\n");
}

#[test]
fn a_host_that_kills_at_logout_is_named_at_the_start() {
    let Some(site) = Site::of(1) else { return };
    site.sh(2, "printf '#!/bin/sh\\necho b true' > busctl; chmod +x busctl; mount --bind busctl /usr/bin/busctl");
    let script =
        "export XDG_STATE_HOME=$PWD/state; mosexec --whole -q --ssh h2 --detach train true 2>&1";
    let said = site.sh(1, &format!("{script}; {ATTACH}"));
    assert!(
        said.contains("systemd on h2 kills this job") && said.contains("enable-linger"),
        "{said}"
    );
    assert_collected(&site);
}

#[test]
fn a_job_gets_all_of_its_programs_while_home_is_there() {
    let Some(site) = Site::of(1) else { return };
    site.sh(
        1,
        "{ cat /bin/busybox; head -c 9000000 /dev/urandom; echo the-end; head -c 999999 /dev/urandom; } > busybox; chmod +x busybox
        XDG_STATE_HOME=$PWD/state mosexec --whole --ssh h2 --detach train ./busybox sh -c 'kill -STOP $$; head -c 9000000 busybox | md5sum'",
    );
    site.sh(
        2,
        "until grep -rqs '[t]he-end' /run/user/.cache --exclude-dir programs; do sleep 0.1; done",
    );
    site.sh(1, "pkill -9 homenode-whole");
    site.sh(2, "pkill -CONT busybox");
    site.await_nothing_left(&[1, 2]);
    site.sh(
        1,
        &format!("{ATTACH} | cmp - <(head -c 9000000 busybox | md5sum)"),
    );
    assert_collected(&site);
}

#[test]
fn a_start_that_is_interrupted_at_its_second_login_leaves_nothing() {
    let Some(site) = Site::of(1) else { return };
    let script = r#"export XDG_STATE_HOME=$PWD/state
        printf '#!/bin/sh\n[ -e first ] && touch second && exec sleep 999; touch first; exec ssh "$@"' > slow; chmod +x slow
        set -m; HOMENODE_SSH=./slow mosexec --whole --ssh h2 --via env --detach train true &
        until [ -e second ]; do sleep 0.02; done; kill -INT -$!; wait; mosps --detached | wc -l
        mosexec -q --whole --ssh h2 --detach other true && mosexec --whole --attach other"#;
    assert_eq!(site.sh(1, script), "1\n");
    assert_collected(&site);
}
