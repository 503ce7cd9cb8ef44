//! Hosts of their own with Debian's sshd. Host 1 is home; on the others an ordinary user has an account, and nothing else.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use homenode_tests::{CleanEnvironment, PATH, mosexec};
use tempfile::TempDir;
use testbed::cluster::{Said, wait_for};
use testbed::hardware::CORES;
use testbed::hosts::Network;

/// Hash of the user's password, `secret`.
const PASSWORD: &str = "$5$homenode$LyWxeoQu.00OmpvafOYy2ktLU5j/oO/cvavO2M.ZJI9";

pub(crate) struct Site {
    pub(crate) network: Network,
    directory: TempDir,
}

impl Site {
    /// Home and so many other hosts, which ssh knows as `h2` and so on, and as `behind2` through the last one.
    pub(crate) fn of(others: usize) -> Option<Site> {
        let directory = TempDir::with_prefix("homenode-ssh-").unwrap();
        fs::set_permissions(&directory, PermissionsExt::from_mode(0o755)).unwrap();
        let site = Site {
            network: Network::of(1 + others)?,
            directory,
        };
        let (shown, last) = (site.directory.path().display(), 1 + others);
        let mut config =
            format!("Host behind*\n ProxyJump h{last}\nHost asks*\n PubkeyAuthentication no\n");
        for number in 2..=last + 1 {
            config += &format!(
                "Host h{number} behind{number} asks{number}\n HostName 10.77.0.{number}\n"
            );
        }
        config += &format!(
            "Host *\n User user\n IdentityFile {shown}/key\n UserKnownHostsFile {shown}/known\n StrictHostKeyChecking yes\n \
             KexAlgorithms curve25519-sha256\n"
        );
        fs::write(site.path("config"), config).unwrap();
        site.sh(1, "ssh-keygen -q -t ed25519 -N '' -f key && echo \"* $(cat key.pub)\" > known && mount --bind config /etc/ssh/ssh_config");
        (2..=last).for_each(|number| site.start_sshd(number, number == last && others > 1));
        Some(site)
    }

    /// Starts the sshd of a host that has just booted. Only one that `forwards` can be a jump host.
    pub(crate) fn start_sshd(&self, number: usize, forwards: bool) {
        let (shown, forwards) = (
            self.directory.path().display(),
            if forwards { "yes" } else { "no" },
        );
        self.sh(number, &format!(
                "mkdir /run/sshd /run/user && chown 1234 /run/user && \
                 printf '%s\\n' 'sshd:x:99:99::/run/sshd:/bin/false' 'user:{PASSWORD}:1234:1234::/run/user:/bin/bash' > /run/passwd && \
                 mount --bind /run/passwd /etc/passwd && \
                 /usr/sbin/sshd -f /dev/null -h {shown}/key -oAuthorizedKeysFile={shown}/key.pub -oStrictModes=no -oPidFile=none -E /run/sshd.log \
                 -oAllowTcpForwarding={forwards} -oAllowStreamLocalForwarding=no \
                 -oAcceptEnv={CORES} && until ss -Htln | grep -q :22; do sleep 0.01; done"
            ));
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts a script as root of a host, without a terminal.
    pub(crate) fn spawn(&self, host: usize, script: &str) -> Child {
        let (entrance, programs) = (self.network.entrance(host), mosexec().with_file_name(""));
        let mut command = Command::new(&entrance[0]);
        command
            .args(&entrance[1..])
            .args(["setsid", "-w", "env", "-C"])
            .arg(self.directory.path())
            .args(["bash", "-c", script]);
        command
            .clean_env()
            .env("PATH", format!("{}:{PATH}", programs.display()))
            .env("HOMENODE_CACHE", self.path("cache"));
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    }

    pub(crate) fn run(&self, host: usize, script: &str) -> Said {
        Said::at_end_of(self.spawn(host, script))
    }

    /// Returns the output of a script that succeeds.
    pub(crate) fn sh(&self, host: usize, script: &str) -> String {
        self.run(host, script).ok()
    }

    /// Waits until a file has `text` so many `times`.
    pub(crate) fn await_text(&self, name: &str, text: &str, times: usize) {
        let read = || fs::read_to_string(self.path(name)).unwrap_or_default();
        wait_for(
            || read().matches(text).count() >= times,
            || format!("no {text:?} in {name}: {}", read()),
        );
    }

    /// Waits until a guest of this name runs on a host.
    pub(crate) fn await_guest(&self, host: usize, name: &str) {
        let names = || self.network.processes(host);
        wait_for(
            || names().iter().any(|own| own == name),
            || format!("{:?}", names()),
        );
    }

    /// Waits until nothing runs on these hosts but their sshd.
    pub(crate) fn await_nothing_left(&self, hosts: &[usize]) {
        for host in hosts {
            let (names, expected) = (
                || self.network.processes(*host),
                if *host == 1 { &[][..] } else { &["sshd"] },
            );
            wait_for(
                || names() == expected,
                || format!("host {host}: {:?}", names()),
            );
        }
    }
}
