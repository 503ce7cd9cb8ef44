//! ssh as people have it configured.

use std::io::{BufRead, BufReader, Write};

use testbed::cluster::{Said, wait_for};
use testbed::programs::UNTIMED;

use super::site::Site;

/// Adds `lines` to the configuration of all hosts.
fn configure(site: &Site, lines: &str) {
    site.sh(1, &format!("cat >> config <<END\n{lines}\nEND"));
}

#[test]
fn what_is_meant_for_interactive_logins_is_left_out() {
    let Some(site) = Site::of(1) else { return };
    configure(
        &site,
        "RequestTTY force\nRemoteCommand exec tmux\nExitOnForwardFailure yes\nRemoteForward 7000 localhost:7000\n\
         PermitLocalCommand yes\nLocalCommand touch ran\nSessionType none\nStdinNull yes\nForkAfterAuthentication yes",
    );
    for ssh in ["", "HOMENODE_SSH='/usr/bin/ssh -4'"] {
        assert_eq!(
            site.sh(
                1,
                &format!("{ssh} mosexec --ssh h2 echo done; [ ! -e ran ]")
            ),
            "done\n"
        );
    }
    site.await_nothing_left(&[1, 2]);
}

#[test]
fn a_job_is_no_master_for_other_sessions_of_a_host_or_a_jump_host() {
    let Some(site) = Site::of(2) else { return };
    configure(&site, "ControlMaster auto\nControlPath $PWD/master-%h");
    let masters = site.sh(1, "mosexec --ssh behind2 -- find . -name 'master*'");
    assert_eq!(masters, "");
}

#[test]
fn no_password_is_tried_where_nobody_can_type_it() {
    let Some(site) = Site::of(2) else { return };
    configure(
        &site,
        "Host via\n HostName 10.77.0.2\n ProxyCommand ssh -W %h:%p asks3\nHost hop\n HostName 10.77.0.2\n ProxyJump asks3",
    );
    for host in ["asks3", "via", "hop"] {
        let said = site.run(
            1,
            &format!("DISPLAY=:0 SSH_ASKPASS=/none mosexec --ssh {host} true"),
        );
        assert!(
            said.status == 125 && said.stderr.contains("ssh-copy-id"),
            "{said:?}"
        );
    }
    assert_eq!(
        site.sh(3, "grep -c 'Failed password' /run/sshd.log || :"),
        "0\n"
    );
    site.await_nothing_left(&[1, 2, 3]);
}

#[test]
fn a_dropped_connection_is_tried_again() {
    let Some(site) = Site::of(1) else { return };
    configure(
        &site,
        "ProxyCommand sh -c 'mkdir first 2> /dev/null || exec busybox nc %h 22'",
    );
    assert_eq!(site.sh(1, "mosexec --ssh h2 echo done"), "done\n");
}

#[test]
fn a_job_goes_on_when_its_shared_connection_is_silent() {
    let Some(site) = Site::of(1) else { return };
    site.network.firewall(1, "");
    configure(&site, "ControlPath $PWD/master");
    let mut master = site.spawn(1, "ssh -M h2 cat <&0 & echo $! > pid; wait");
    wait_for(|| site.path("master").exists(), || "no master".to_owned());
    let mut job = site.spawn(1, "exec mosexec --lock --ssh h2 -- cat");
    site.await_guest(2, "cat");
    let (mut input, mut output) = (
        job.stdin.take().unwrap(),
        BufReader::new(job.stdout.take().unwrap()),
    );
    for fault in ["", "kill -STOP $(cat pid)"] {
        site.sh(1, fault);
        writeln!(input, "line").unwrap();
        assert_eq!(output.read_line(&mut String::new()).unwrap(), 5);
    }
    site.sh(1, "kill -KILL $(cat pid)");
    master.wait().unwrap();
    drop(input);
    assert_eq!(Said::at_end_of(job).status, 0);
}

#[test]
fn a_slow_upload_is_no_silence() {
    let Some(site) = Site::of(2) else { return };
    site.sh(1, "mosexec --ssh h2 true");
    // The first bytes of a file take eleven seconds.
    site.sh(
        1,
        r#"cat > slow.py <<'END'
import os, sys, time
data = b''
while part := os.read(0, 1 << 20):
    data += part
    while len(data) > 60000 and not os.path.exists('slowed'):
        for _ in range(11): os.write(1, data[:1000]); data = data[1000:]; time.sleep(1)
        open('slowed', 'w')
    sys.stdout.buffer.write(data); sys.stdout.flush(); data = b''
END
echo '[ $2 = h2 ] && exec ssh "$@"; python3 slow.py | ssh "$@"' > slow"#,
    );
    let said = site.run(
        1,
        &format!("env -u {UNTIMED} HOMENODE_SSH='sh slow' mosexec --ssh h2,h3 --on h3 true"),
    );
    let is_progress = |line: &str| line.starts_with("mosexec: copying Homenode to h3: ");
    assert!(
        said.status == 0 && said.stderr.lines().all(is_progress),
        "{said:?}"
    );
}
