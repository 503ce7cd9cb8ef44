//! A host that is silent: the job waits, says so, and can be ended.

use std::io::Write;
use std::net::Ipv4Addr;
use std::process::Child;
use std::time::Duration;

use testbed::cluster::{Said, wait_for};

use super::site::Site;

/// Has an effect, and then copies its input.
const COPIES: &str = "perl -e 'mkdir $$; warn qq(begun\\n); print <STDIN>'";

/// Starts mosexec with these `words`, and waits until its command has said that it has begun. The files `NAME` and `NAME.pid` have its
/// standard error and its pid.
fn start(site: &Site, name: &str, words: &str) -> Child {
    let job = site.spawn(
        1,
        &format!(
            "echo $$ > {name}.pid; exec env --default-signal mosexec --ssh h2 {words} 2> {name}"
        ),
    );
    site.await_text(name, "begun", 1);
    job
}

fn ends_right(mut job: Child) {
    job.stdin.take().unwrap().write_all(b"line\n").unwrap();
    assert_eq!(Said::at_end_of(job).ok(), "line\n");
}

fn status_of(mut job: Child) -> i32 {
    let _input = job.stdin.take();
    Said::at_end_of(job).status
}

fn outlasts_an_outage_and_a_new_address(is_tunnelled: bool) {
    let Some(site) = Site::of(1) else { return };
    if is_tunnelled {
        site.network.firewall(1, "");
    }
    let job = start(&site, "said", &format!("--lock {COPIES}"));
    for round in 1..=2 {
        site.network.cut(1);
        site.await_text(
            "said",
            "node h2 is silent: the job waits for it up to 15 min",
            round,
        );
        assert!(site.sh(1, "mosps").contains("silent-host"));
        if round == 2 {
            site.network.renumber(1, Ipv4Addr::new(10, 77, 0, 99));
            site.sh(2, "rm -r /run/user/.cache");
        }
        site.network.mend(1);
        site.await_text("said", "node h2 is back after", round);
    }
    ends_right(job);
}

#[test]
fn direct_lanes_outlast_an_outage_a_new_address_and_an_emptied_cache() {
    outlasts_an_outage_and_a_new_address(false);
}

#[test]
fn so_does_a_tunnel() {
    outlasts_an_outage_and_a_new_address(true);
}

/// A lane in the tunnel would wait for a new login after each later outage, or for TCP's backoff.
#[test]
fn lanes_stay_direct_if_their_first_connects_after_an_outage_are_lost() {
    let Some(site) = Site::of(1) else { return };
    let echoes = "perl -e 'warn qq(begun\\n); while (<STDIN>) { warn $_; print }'";
    let mut job = start(&site, "said", &format!("--lock {echoes}"));
    let lanes = |to: &str| {
        let listed = site.sh(2, &format!("ss -Htnp state established dst {to}"));
        listed.matches("homenode-runtim").count()
    };
    assert_eq!(lanes("127.0.0.1"), 0);
    site.sh(
        1,
        "nft 'add table inet slow; add chain inet slow input { type filter hook input priority 0; }
              add rule inet slow input iif eth0 tcp flags == syn numgen inc mod 1000000 < 3 drop'",
    );
    site.network.reset(2);
    job.stdin.as_ref().unwrap().write_all(b"again\n").unwrap();
    site.await_text("said", "again", 1);
    wait_for(
        || lanes("127.0.0.1") == 0,
        || "lanes stay in the tunnel".to_owned(),
    );
    assert!(lanes("10.77.0.0/24") > 0);
    drop(job.stdin.take());
    assert_eq!(Said::at_end_of(job).ok(), "again\n");
}

#[test]
fn a_waiting_job_can_be_ended_and_leaves_nothing_on_its_host() {
    let Some(site) = Site::of(1) else { return };
    let handles = COPIES.replace(
        "mkdir",
        "$SIG{$_} = sub { warn qq(handled\\n) } for qw(INT TERM); sleep 1; mkdir",
    );
    let [patient, twice, terminated] = ["patient", "twice", "terminated"]
        .map(|name| start(&site, name, &format!("--lock {handles}")));
    let [plain, moving] =
        ["plain", "moving"].map(|name| start(&site, name, &format!("--lock {COPIES}")));
    site.network.cut(1);
    let migrate = site.spawn(1, "migrate $(cat moving.pid) home");
    site.await_text("moving", "is silent", 1);
    site.sh(
        1,
        "kill -INT $(cat {plain,moving,patient,twice}.pid); kill -TERM $(cat terminated.pid)",
    );
    site.await_text("twice", "press it again", 1);
    site.sh(1, "kill -INT $(cat twice.pid)");
    assert_eq!(
        [plain, moving, twice, terminated, migrate].map(status_of),
        [130, 130, 130, 143, 1]
    );
    site.network.mend(1);
    site.await_text("patient", "handled", 1);
    ends_right(patient);
    site.await_nothing_left(&[1, 2]);
}

/// Runs a command as a shell with job control does, and logs each change of its state to `NAME.states`.
const JOB_CONTROL: &str = r#"perl -MPOSIX -e '$| = 1; unless (fork) { setpgrp; exec @ARGV }
    while (waitpid(-1, WUNTRACED) > 0) { $_ = ${^CHILD_ERROR_NATIVE}; print WIFSTOPPED($_) ? "stopped " . WSTOPSIG($_) : "ended " . ($_ & 127), "\n" }'"#;

#[test]
fn a_waiting_job_obeys_ctrl_z_and_the_quit_key() {
    let Some(site) = Site::of(1) else { return };
    let jobs = ["plain", "moving", "handles", "quits"].map(|name| {
        let handler = if name == "handles" { "$SIG{TSTP} = sub {}; sleep 1;" } else { "" };
        let job = site.spawn(1, &format!(
            "ulimit -c unlimited; {JOB_CONTROL} env --default-signal mosexec --ssh h2 --lock perl -e '{handler}
            open F, q(>{name}.pid); print F qq($$\\n); close F; warn qq(begun\\n); <STDIN>' 2> {name} > {name}.states"
        ));
        site.await_text(name, "begun", 1);
        job
    });
    site.network.cut(1);
    let migrate = site.spawn(1, "migrate $(cat moving.pid) home");
    site.await_text("moving", "is silent", 1);
    site.sh(1, "kill -QUIT $(cat quits.pid)");
    for round in 1..=2 {
        site.sh(1, "for name in plain moving; do kill -CONT $(cat $name.pid); kill -TSTP $(cat $name.pid); done");
        site.await_text("plain.states", "stopped 20", round);
        site.await_text("moving.states", "stopped 20", round);
    }
    site.sh(1, "kill -TSTP $(cat handles.pid)");
    site.await_text("handles", "press it again to stop", 1);
    site.sh(1, "kill -TSTP $(cat handles.pid)");
    site.await_text("handles.states", "stopped 20", 1);
    site.await_text("quits.states", "ended 3", 1);
    site.network.mend(1);
    site.await_text("moving", "is back", 1);
    site.sh(1, "kill -CONT $(cat {plain,moving,handles}.pid)");
    let moved = Said::at_end_of(migrate);
    assert!(
        moved.status == 0 || moved.stderr.contains("it is stopped"),
        "{moved:?}"
    );
    jobs.into_iter()
        .for_each(|job| _ = Said::at_end_of(job).ok());
    let twice = "stopped 20\nstopped 20\nended 0\n";
    assert_eq!(
        site.sh(1, "cat {plain,moving,handles}.states; find . -name 'core*'"),
        format!("{twice}{twice}stopped 20\nended 0\n")
    );
}

/// Ends the job's ssh, as a broken connection does.
const BREAKS: &str = "kill $(cat ssh.pid)";

/// Starts a job over a tunnel, whose ssh runs these `commands` before each later login.
fn start_with_later_logins(site: &Site, commands: &str) -> Child {
    site.network.firewall(1, "");
    let login = format!(
        "#!/bin/sh\nif [ -e ssh.pid ]; then {commands}; fi\necho $$ > ssh.pid; exec ssh \"$@\""
    );
    std::fs::write(site.path("login"), login).unwrap();
    let directory = site.path("").display().to_string();
    let job = site.spawn(1, &format!(
        "sed -i '2i cd {directory}' login; chmod +x login; HOMENODE_SSH=$PWD/login exec mosexec --ssh h2 --lock {COPIES} 2> said"
    ));
    site.await_text("said", "begun", 1);
    job
}

#[test]
fn a_new_login_that_waits_for_approval_shows_its_address_and_is_not_ended() {
    let Some(site) = Site::of(1) else { return };
    let waits = "echo '# To authenticate, visit: https://login.example/'$$ >&2; until [ -e approved.$$ ]; do sleep 0.1; done";
    let job = start_with_later_logins(&site, waits);
    site.sh(1, BREAKS);
    site.await_text(
        "said",
        "the login to h2 waits for you: To authenticate, visit: https://",
        1,
    );
    // Longer than other attempts last.
    site.sh(
        1,
        "sleep 12; touch approved.$(sed -n 's|.*example/||p' said)",
    );
    ends_right(job);
}

#[test]
fn a_new_login_reaches_the_second_address_of_its_host() {
    let Some(site) = Site::of(1) else { return };
    let job = start_with_later_logins(&site, "set -- -o HostName=both -o ConnectTimeout=5 \"$@\"");
    site.sh(
        1,
        &format!(
            "ip neighbour add 10.77.0.0 lladdr 02:00:00:00:00:02 dev eth0 nud permanent
        printf '10.77.0.%s both\\n' 0 2 > hosts; mount --bind hosts /etc/hosts; {BREAKS}"
        ),
    );
    ends_right(job);
}

/// The shell moves home, and leaves its child on the host. When that has ended, it waits until its programs start there again.
const USES_IT_AGAIN: &str = r#"--lock sh -c 'perl -e "mkdir q(made); sleep" & until [ -e made ] && migrate $$ home; do sleep 0.1; done
    echo begun >&2; wait $!; echo $?; until sh -c "mosps -o host,pid | grep -q \"^h2 *\$\$\$\""; do sleep 0.3; done'"#;

#[test]
fn a_host_that_has_rebooted_ends_the_wait_and_is_used_again() {
    let Some(mut site) = Site::of(1) else { return };
    let job = start(
        &site,
        "said",
        &format!("--host-timeout forever {USES_IT_AGAIN}"),
    );
    site.network.power_off(2);
    site.await_text("said", "the job waits until it is back", 1);
    site.network.power_on(2);
    site.start_sshd(2, false);
    assert_eq!(Said::at_end_of(job).ok(), "137\n");
    site.await_nothing_left(&[1, 2]);
}

#[test]
fn a_host_that_was_given_up_drops_its_guests_and_is_used_again() {
    let Some(site) = Site::of(1) else { return };
    let job = start(&site, "said", &format!("--host-timeout 9s {USES_IT_AGAIN}"));
    site.network.cut(2);
    site.await_text("said", "node h2 is lost (it no longer answers)", 1);
    site.network.mend(2);
    assert_eq!(Said::at_end_of(job).ok(), "137\n");
    site.await_nothing_left(&[1, 2]);
}

#[test]
fn only_a_program_that_would_repeat_itself_is_given_up_soon() {
    let Some(site) = Site::of(1) else { return };
    let waits =
        |text| format!("--lock perl -e 'warn {text}, qq(begun\\n); sleep 1 until -e q(over)'");
    let jobs = [
        start(&site, "plain", &waits("q()")),
        start(&site, "random", &waits("rand")),
        start(
            &site,
            "chosen",
            &format!("--host-timeout 2h {}", waits("q()")),
        ),
    ];
    site.network.cut(2);
    site.await_text("plain", "up to 15 s, and then repeats its work", 1);
    site.await_text("random", "up to 15 min", 1);
    site.await_text("chosen", "up to 2 h", 1);
    site.sh(1, ": > over");
    site.network.mend(2);
    assert_eq!(jobs.map(status_of), [0; 3]);
}

/// Each job moves to and fro all the time, in its own way, so the outages meet them in different phases.
#[test]
fn campaign_of_outages_within_moves_and_starts() {
    let program = r#"perl -e 'open R, q(/dev/urandom); read R, $m, 1 << 20; $sum = unpack q(%32N*), $m; mkdir $$; warn qq(begun\n);
        until (-e q(over)) { `echo x` eq qq(x\n) && $sum == unpack q(%32N*), $m or die; select undef, undef, undef, 0.2 }'"#;
    for is_tunnelled in [false, true] {
        let Some(site) = Site::of(1) else { return };
        if is_tunnelled {
            site.network.firewall(1, "");
        }
        let ways = ["", "", "--pre-copy", "--no-post-copy", "--survive"];
        let jobs = Vec::from_iter(ways.iter().enumerate().map(|(name, way)| {
            start(&site, &name.to_string(), &format!("{way} --lock {program}"))
        }));
        let mover = site.spawn(1, "for pid in $(cat *.pid); do until [ -e over ]; do for to in home h2; do
            migrate $pid $to 2> /dev/null && echo moved || sleep 0.3; done; done & done >> moves; wait");
        for (round, seconds) in [25, 6, 12, 3, 25].into_iter().enumerate() {
            site.network.slow(2, "40mbit");
            site.await_text("moves", "moved", 20 * (round + 1));
            site.network.cut(2);
            std::thread::sleep(Duration::from_secs(seconds));
            site.network.mend(2);
        }
        site.sh(1, ": > over");
        let statuses = Vec::from_iter(jobs.into_iter().chain([mover]).map(status_of));
        assert_eq!(statuses, [0; 6], "{}", site.sh(1, "tail [0-9]"));
        site.await_nothing_left(&[1, 2]);
    }
}
