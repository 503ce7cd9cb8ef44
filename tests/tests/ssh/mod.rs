//! `mosexec --ssh`, against a real sshd.
#![allow(clippy::unwrap_used, reason = "a test ends at the first failure")]

mod bad_link;
mod configurations;
mod detached;
mod housekeeping;
mod lingering;
mod lists;
mod outages;
pub(crate) mod site;
mod via;
mod whole;
mod whole_beside;
mod whole_outages;

use std::io::{BufRead, BufReader, Write};

use site::Site;
use testbed::cluster::Said;

const ONLY_SSH: &str = "tcp dport 22 accept";
/// Counts the connections of a host that are not to its sshd or on loopback.
const DIRECT: &str = "ss -Htn state established '( sport != :22 )' | grep -c 10.77.0.1 || :";

#[test]
fn a_machine_with_only_sshd_runs_a_program_behind_a_jump_host() {
    let Some(site) = Site::of(2) else { return };
    site.network.firewall(1, "");
    site.network
        .firewall(2, &format!("ip saddr 10.77.0.3 {ONLY_SSH}"));
    site.sh(
        2,
        "echo 'printf \"Welcome\\nto\"; echo here >&2' > /run/user/.bashrc",
    );
    site.sh(1, "head -c 3M /dev/urandom > data");
    let job = "mosexec --lock --ssh user@behind2 -- sh -c 'mosps -o host,command | grep -c \"^user@behind2 *sh\"; cp data copy; cmp copy data; exit 3'";
    let inodes = || {
        site.sh(
            2,
            "stat -c %i /run/user/.cache/homenode/programs/*/homenode-runtime",
        )
    };
    let mut seen = Vec::new();
    for damage in [
        "",
        "",
        "truncate -s 1M /run/user/.cache/homenode/programs/*/homenode-runtime",
    ] {
        site.sh(2, damage);
        let said = site.run(1, job);
        assert_eq!((said.status, &*said.stdout, &*said.stderr), (3, "1\n", ""));
        seen.push(inodes());
        site.await_nothing_left(&[1, 2, 3]);
    }
    assert!(
        seen[0] == seen[1] && seen[1] != seen[2],
        "the programs are sent once, and again if they are damaged"
    );
    let programs = "cd /run/user/.cache/homenode/programs";
    site.sh(
        2,
        &format!("{programs}; set -- notes $(printf %032d 0); mkdir $@; chown 1234 $@; touch -d '15 days ago' $@"),
    );
    site.sh(1, "mosexec --ssh behind2 true");
    site.await_nothing_left(&[2]);
    let left = site.sh(2, &format!("{programs}; ls -d notes; ls | wc -l"));
    assert_eq!(left, "notes\n2\n", "only unused versions are removed");
}

#[test]
fn several_hosts_are_a_cluster_without_those_that_fail() {
    let Some(site) = Site::of(2) else { return };
    let mut job = site.spawn(
        1,
        "echo $$ > pid; exec mosexec --ssh h2,h4,h3 --on h2 -- cat",
    );
    site.await_guest(2, "cat");
    assert_ne!(
        site.sh(2, DIRECT),
        "0\n",
        "a direct connection is used where there is one"
    );
    assert_eq!(
        site.sh(
            1,
            "migrate $(cat pid) h3 && mosps -o host,command | tail -n 1"
        ),
        "h3   cat\n"
    );
    site.sh(
        1,
        "until mosps --why $(cat pid) | grep 'Balancer: it stays'; do sleep 0.1; done",
    );
    job.stdin.take().unwrap().write_all(b"hello\n").unwrap();
    let said = Said::at_end_of(job);
    assert!(
        said.stderr
            .starts_with("mosexec: cannot use h4: ssh: connect to host")
            && said.stderr.lines().count() == 1,
        "{said:?}"
    );
    assert_eq!(said.ok(), "hello\n");
    site.await_nothing_left(&[1, 2, 3]);
}

#[test]
fn a_job_goes_on_when_its_ssh_connection_is_lost() {
    let Some(site) = Site::of(1) else { return };
    site.network.firewall(1, "");
    let mut job = site.spawn(1, "exec mosexec --lock --ssh h2 -- cat");
    let (mut input, mut output) = (
        job.stdin.take().unwrap(),
        BufReader::new(job.stdout.take().unwrap()),
    );
    let reset = || drop(site.sh(2, "ss -K -Htn state established '( sport = :22 )'"));
    let faults: [&dyn Fn(); 4] = [&|| (), &reset, &reset, &|| site.network.forget(2)];
    for (number, fault) in faults.iter().enumerate() {
        fault();
        let mut line = String::new();
        writeln!(input, "{number}").unwrap();
        output.read_line(&mut line).unwrap();
        assert_eq!(line, format!("{number}\n"));
        assert_eq!(site.sh(2, DIRECT), "0\n");
        site.await_guest(2, "cat");
    }
    site.network.mend(2);
    drop(input);
    assert_eq!(Said::at_end_of(job).status, 0);
    // The sshd of the forgotten connection learns of its end when it next sends.
    site.await_nothing_left(&[1, 2]);
}

#[test]
fn nothing_is_left_whichever_process_is_killed() {
    let Some(site) = Site::of(1) else { return };
    site.network.firewall(1, "");
    for (host, name, options) in [
        (1, "cat", ""),
        (1, "homenode-homepr", ""),
        (1, "mosd", ""),
        (2, "mosd", "--survive"),
    ] {
        let mut job = site.spawn(1, &format!("exec mosexec {options} --lock --ssh h2 -- cat"));
        site.await_guest(2, "cat");
        // All processes that this host shows are the test's own.
        site.sh(
            host,
            &format!("kill -9 $(grep -lx {name} /proc/*/comm | cut -d / -f 3)"),
        );
        site.await_nothing_left(&[2]);
        // Fails if the job has ended.
        let _ = job.stdin.take().unwrap().write_all(b"hello\n");
        let said = Said::at_end_of(job);
        assert!(options.is_empty() || said.stdout == "hello\n", "{said:?}");
        site.await_nothing_left(&[1]);
    }
}

/// ssh cannot deliver what the host has sent meanwhile, so it has sshd close that direction, too.
#[test]
fn nothing_is_left_if_the_daemon_at_home_is_killed_while_the_host_sends() {
    let Some(site) = Site::of(1) else { return };
    site.network.firewall(1, "");
    let job = site.spawn(1, "exec mosexec --lock --ssh h2 -- cat");
    site.await_guest(2, "cat");
    site.sh(
        1,
        "pid() { grep -lx $1 /proc/*/comm | cut -d / -f 3; }
         kill -STOP $(pid ssh)
         until ss -Htn dport = :22 | awk '$2 > 0' | grep -q .; do sleep 0.01; done
         kill -9 $(pid mosd)
         while [ -n \"$(pid mosd)\" ]; do sleep 0.01; done
         kill -CONT $(pid ssh)",
    );
    site.await_nothing_left(&[2]);
    let _ = Said::at_end_of(job);
    site.await_nothing_left(&[1]);
}

#[test]
fn a_host_that_cannot_be_used_costs_one_line_with_cause_and_remedy() {
    let Some(site) = Site::of(1) else { return };
    let cache = |options: &str| {
        format!("mkdir -p /run/user/.cache && mount -t tmpfs -o {options} cache /run/user/.cache")
    };
    let arm = "printf '#!/bin/sh\\necho Linux aarch64' > /run/uname && chmod +x /run/uname && mount --bind /run/uname /usr/bin/uname";
    // What runs in a user namespace may be forbidden to make more.
    let limited = "export HOMENODE_SSH='ssh h2 \"unshare -r sh -c \\\"echo 0 > /proc/sys/user/max_user_namespaces; exec sh\\\"\" #';";
    for (there, here, host, expected) in [
        (
            "",
            "",
            "asks2",
            "without a terminal ssh cannot ask for a password: install a key with `ssh-copy-id asks2`",
        ),
        (
            "",
            limited,
            "h2",
            "lacks or forbids: user namespaces (CONFIG_USER_NS, user.max_user_namespaces above 0",
        ),
        (
            &cache("size=1M"),
            "",
            "h2",
            "No space left on device): make room",
        ),
        (
            &cache("noexec"),
            "",
            "h2",
            "as on a noexec mount: make it a link",
        ),
        (
            arm,
            "",
            "h2",
            "it is Linux aarch64, and guests need Linux x86_64",
        ),
        (
            "",
            ": > known;",
            "h2",
            "Host key verification failed: run `ssh h2 true` once",
        ),
        (
            "",
            "PATH=$(dirname $(command -v mosexec));",
            "h2",
            "ssh cannot be started",
        ),
    ] {
        site.sh(2, there);
        let said = site.run(1, &format!("{here} mosexec --ssh {host} -- true"));
        let is_right = said
            .stderr
            .starts_with(&format!("mosexec: cannot use {host}: "))
            && said.stderr.contains(expected);
        assert!(
            is_right && said.status == 125 && said.stderr.lines().count() == 1,
            "{said:?}"
        );
        if there.contains("tmpfs") {
            assert_eq!(site.sh(2, "find /run/user/.cache -type f"), "");
        }
    }
    for name in [
        "-oProxyCommand=touch made",
        "h2;touch made",
        "$(touch made)",
        "user@-oProxyCommand=id",
        "h2,",
    ] {
        let said = site.run(1, &format!("mosexec --ssh='{name}' -- true"));
        assert!(
            said.status == 125
                && said.stderr.contains("expected [USER@]HOST")
                && !site.path("made").exists(),
            "{said:?}"
        );
    }
    site.await_nothing_left(&[1, 2]);
}

#[test]
fn passwords_are_asked_for_in_turn_and_the_terminal_is_the_jobs_afterwards() {
    let Some(site) = Site::of(2) else { return };
    site.network.firewall(1, "");
    let script = r#"
import os, pty, sys, termios
def start(*command):
    pid, terminal = pty.fork()
    if pid == 0:
        os.execvp("mosexec", ["mosexec", "--lock", *command])
    return pid, terminal
def expect(text):
    seen = b""
    while text not in seen:
        seen += os.read(terminal, 1)
# dash would not run a trap whose signal arrives just before its read.
job = "trap 'caught=1' INT; echo ready; until [ $caught ]; do :; done; echo caught; read line; echo got $line"
pid, terminal = start("--ssh", "asks2,asks3", "--on", "asks3", "sh", "-c", job)
for host in b"2", b"3":
    expect(host + b"'s password: ")
    os.write(terminal, b"secret\n")
expect(b"ready")
os.write(terminal, b"\x03")
expect(b"caught")
os.write(terminal, b"on\n")
expect(b"got on")
print(os.waitpid(pid, 0)[1])
pid, terminal = start("--ssh", "asks2", "true")
expect(b"password: ")
os.write(terminal, b"\x03")
print(os.waitpid(pid, 0)[1])
"#;
    std::fs::write(site.path("user.py"), script).unwrap();
    assert_eq!(site.sh(1, "python3 user.py"), "0\n2\n");
    site.await_nothing_left(&[1, 2, 3]);
}

#[test]
fn a_host_needs_no_c_library_and_any_shell_will_do() {
    let Some(site) = Site::of(0) else { return };
    let enter = "mount -t tmpfs root root && cd root && mkdir bin proc dev old && cp /bin/busybox bin && bin/busybox --install bin && \
                 mount --rbind /proc proc && mount --rbind /dev dev && pivot_root . old && PATH=/bin && umount -l /old && \
                 HOME=/ exec sh";
    std::fs::write(site.path("enter"), enter).unwrap();
    let job = "mkdir root; HOMENODE_SSH='unshare -m sh enter' mosexec --lock --ssh box -- sh -c 'mosps -o host | sort -u; python3 -c \"print(6 * 7)\"'";
    assert_eq!(site.sh(1, job), "HOST\nbox\n42\n");
    site.await_nothing_left(&[1]);
}

#[test]
fn listed_hosts_serve_a_job_and_it_can_do_without_them() {
    let Some(site) = Site::of(1) else { return };
    let alone: u32 = site.sh(1, "mosctl cores").trim().parse().unwrap();
    let both = site.sh(
        1,
        "export HOMENODE_SSH_HOSTS=h2; all=$(mosctl cores); echo $all; until mosexec -j --linger 0 nproc | grep -x $all; do :; done",
    );
    assert_eq!(both, format!("{0}\n{0}\n", 2 * alone));
    let configured = "mkdir -p upper/homenode; printf '\\xef\\xbb\\xbfssh = [\"h2\"]\\r\\n' > upper/homenode/mosd.toml; \
                      HOMENODE_SSH='ssh -F config' unshare -m sh -c 'mount -t overlay etc -o lowerdir=upper:/etc /etc; mosctl cores'";
    assert_eq!(site.sh(1, configured), format!("{}\n", 2 * alone));
    let said = site.run(
        1,
        "HOMENODE_SSH=false HOMENODE_SSH_HOSTS=off mosexec -j nproc",
    );
    assert!(said.stderr.contains("cannot use off"), "{said:?}");
    assert_eq!(said.ok(), format!("{alone}\n"));
    let said = site.run(
        1,
        "HOMENODE_SSH='sleep 999 #' HOMENODE_SSH_HOSTS=off mosexec --best true",
    );
    assert!(
        said.status == 0 && said.stderr.contains("off failed last time"),
        "{said:?}"
    );
    site.await_nothing_left(&[1, 2]);
}

/// Its processes stand still, and its connections are gone when it wakes.
#[test]
fn a_job_goes_on_when_its_home_has_slept() {
    let Some(site) = Site::of(1) else { return };
    for is_direct in [true, false] {
        if !is_direct {
            site.network.firewall(1, "");
        }
        let mut job = site.spawn(
            1,
            "exec mosexec --lock --ssh h2 -- sh -c 'echo $$ > pid; read line; echo $line'",
        );
        site.sh(1, "until [ -s pid ]; do sleep 0.05; done; rm pid");
        // All processes that this host shows are the test's own.
        let pids = site.sh(
            1,
            "echo $(grep -lxE 'mosd|ssh|homenode-homepr' /proc/*/comm | cut -d / -f 3)",
        );
        site.sh(1, &format!("kill -STOP {pids}"));
        site.network.cut(1);
        site.sh(
            2,
            "ss -K -Htn state established '( sport = :22 )'; sleep 30",
        );
        site.network.mend(1);
        site.sh(1, &format!("kill -CONT {pids}"));
        job.stdin.take().unwrap().write_all(b"awake\n").unwrap();
        assert_eq!(Said::at_end_of(job).ok(), "awake\n");
        site.await_nothing_left(&[1, 2]);
    }
}

#[test]
fn no_signal_for_the_job_reaches_its_ssh() {
    let Some(site) = Site::of(1) else { return };
    site.network.firewall(1, "");
    // A client of a master handles signals even if it finds them ignored.
    let script = r#"export HOMENODE_SSH='ssh -S master'; ssh -S master -fNM h2 > /dev/null 2>&1; set -m
        mosexec --lock --ssh h2 -- sh -c 'for name in INT TERM USR1 HUP; do trap ": > $name" $name; done; : > begun; until [ -e over ]; do :; done' &
        await() { until [ -e $1 ]; do sleep 0.02; done; }; clients() { grep -lsx ssh /proc/*/comm; }
        await begun; before=$(clients)
        for name in INT TERM USR1 HUP; do kill -$name -- -$!; await $name; done
        [ "$(clients)" = "$before" ] && echo same; : > over; wait $!; echo $?; ssh -S master -O exit h2"#;
    assert_eq!(site.sh(1, script), "same\n0\n");
    site.await_nothing_left(&[1, 2]);
}
