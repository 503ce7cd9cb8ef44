//! The Debian package: built, installed in a copy of this machine's file system, used and removed.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use homenode_tests::{CleanEnvironment, mosexec, tool};
use serde_json::Value;
use tempfile::TempDir;
use testbed::hosts::Network;
use testbed::programs::output;

/// Runs `inside` in namespaces of its own, in a copy of the file system that exists in memory only. What
/// has changed in the copy is below `/mnt`; the package is in `/tmp`, and `/srv` is the folder in which it was
/// built.
const COPY: &str = r#"
set -e
mount -t tmpfs copy "$1"
mkdir "$1/changes" "$1/work" "$1/root"
mount -t overlay copy -o lowerdir=/,upperdir="$1/changes",workdir="$1/work" "$1/root"
cd "$1/root"
mount --rbind /dev dev
mount -t proc proc proc
mount -t tmpfs run run
mount -t tmpfs tmp tmp
cp "$2"/*.deb tmp
mount --bind "$1/changes" mnt
mount --bind "$2" srv
mkdir tmp/before
pivot_root . tmp/before
cd /
umount -l /tmp/before
ip link set lo up
exec 2>&1 bash -ec "$3"
"#;

const USE: &str = r#"
dpkg -i /tmp/homenode_*.deb >/tmp/installed
systemd-analyze verify /usr/lib/systemd/system/homenode.service /usr/lib/systemd/system/homenode-sleep.service
XDG_RUNTIME_DIR=/run systemd-analyze --user verify /usr/lib/systemd/user/homenode.service
test -L /etc/systemd/system/multi-user.target.wants/homenode.service
setpriv --reuid 65534 --clear-groups mosexec --version >/dev/null
migrate --version >/dev/null
test -e /usr/share/man/man1/migrate.1.gz
dpkg -S /usr/bin/migrate 2>/dev/null && exit 1
for program in mosexec mosmigrate mosps mostop mosctl mosd; do
    $program --version >/dev/null
    zcat /usr/share/man/man1/$program.1.gz | grep -q "^\.SH OPTIONS"
    bash -n /usr/share/bash-completion/completions/$program
done
grep -q 'profile homenode-runtime /usr/lib/homenode/homenode-runtime' /usr/share/homenode/apparmor
# An upgrade does not enable a unit that the administrator has disabled.
systemctl --quiet disable homenode.service
dpkg -i /tmp/homenode_*.deb >/tmp/upgraded
test ! -L /etc/systemd/system/multi-user.target.wants/homenode.service
systemctl --quiet enable homenode.service
# There is no network here, and the daemon has another socket than usual.
mkdir /etc/homenode
echo 'socket = "/run/own/socket"' >/etc/homenode/mosd.toml
mosctl init >/tmp/init
grep -q '^mosctl join .* ADDRESS:7746$' /tmp/init
mosctl --json invite | grep -q '"address": null'
test "$(mosexec --embedded 2 --on 2 -- sh -c 'echo $((6 * 7))')" = 42
mosctl status
mosexec -j /usr/bin/python3 -c pass 2>/dev/null
dpkg --purge homenode >/tmp/removed
mosctl status 2>/dev/null && exit 1
# dpkg keeps lists and a log of its own, as for every package.
find /mnt '(' -type f -o -type l ')' ! -path '/mnt/var/lib/dpkg/*' ! -path '/mnt/var/log/*' ! -path '/mnt/var/cache/*' \
    ! -path '/mnt/var/lib/systemd/*' >/tmp/left
if [ -s /tmp/left ]; then echo left: $(cat /tmp/left); exit 1; fi
pgrep -l 'mosd|homenode' && exit 1
echo all is gone
"#;

/// As [`USE`], with systemd as the first process of a machine that runs this as a service.
const SYSTEMD: &str = r#"
# Container images forbid packages to start services.
rm -f /usr/sbin/policy-rc.d
mount -t sysfs sys sys
mount -t tmpfs cgroups sys/fs/cgroup
mount -t cgroup2 cgroups sys/fs/cgroup
dpkg -i /tmp/homenode_*.deb >/dev/null
cp /tmp/homenode_*.deb /root
cat >/root/try <<'END'
set -ex
test "$(systemctl is-enabled homenode)" = enabled
systemctl is-active homenode && exit 1
mosctl init
systemctl is-active homenode
mosctl stop
systemctl is-active homenode && exit 1
mosctl start
systemctl is-active homenode
mosctl leave

# A service with hardening runs guests of another node, and says what it cannot have.
serve() {
    printf '[Service]\n%s\n' "$@" >/etc/systemd/system/homenode.service.d/own.conf
    systemctl daemon-reload
    systemctl restart homenode
    until mosexec --on beta -- true 2>/root/why || grep forbids /root/why; do sleep 0.1; done
}
mkdir -p /etc/homenode /etc/systemd/system/homenode.service.d
mosctl secret /etc/homenode/secret
for name in alpha beta; do
    [ $name = alpha ] && number=1 || number=2
    printf '%s\n' "name = '$name'" "listen = '127.0.0.$number'" "peers = ['127.0.0.1', '127.0.0.2']" \
        'secret = "/etc/homenode/secret"' "state = '/var/lib/homenode/$name'" "socket = '/run/homenode/$name'" \
        >/etc/homenode/$name.toml
done
mv /etc/homenode/beta.toml /etc/homenode/mosd.toml
mkdir -p /run/homenode /var/lib/homenode
mosd --config /etc/homenode/alpha.toml &
export HOMENODE_SOCKET=/run/homenode/alpha
hard='NoNewPrivileges=yes ProtectSystem=strict ProtectHome=yes PrivateTmp=yes PrivateDevices=yes ProtectProc=invisible
    SystemCallFilter=@system-service SystemCallFilter=@debug SystemCallFilter=@mount SystemCallFilter=seccomp'
serve $hard
test "$(mosexec --on beta -- echo there)" = there
# Its guests stay at a restart, and go home before the machine sleeps or the service stops.
mosexec --on beta --lock -- sh -c 'echo begun; until [ -e /root/over ]; do :; done' >/root/guest & job=$!
is_away() { migrate $job beta 2>&1 | grep -q 'there already'; }
until [ -s /root/guest ]; do sleep 0.1; done
systemctl restart homenode
is_away
until HOMENODE_SOCKET=/run/homenode/beta mosctl status; do sleep 0.1; done
systemctl start homenode-sleep
pgrep homenode-runtim && exit 1
systemctl stop homenode-sleep
until migrate $job beta; do sleep 0.1; done
systemctl stop homenode
pgrep homenode-runtim && exit 1
touch /root/over
wait $job
serve $hard RestrictNamespaces=yes MemoryDenyWriteExecute=yes ProtectKernelTunables=yes
grep 'systemd forbids here: .* RestrictNamespaces=no MemoryDenyWriteExecute=no ProtectKernelTunables=no' /root/why
mosctl stop

# A service that is not allowed to trace.
cat >/etc/systemd/system/strict.service <<'UNIT'
[Service]
Type=oneshot
SystemCallFilter=@system-service
StandardOutput=append:/root/strict
StandardError=append:/root/strict
ExecStart=/usr/bin/mosexec --home -- echo at home
ExecStart=-/usr/bin/mosexec -- echo anywhere
UNIT
systemctl start strict
grep '^at home$' /root/strict
grep '^mosexec: systemd forbids here: .* SystemCallFilter=@debug$' /root/strict
dpkg --purge homenode
pgrep -l mosd && exit 1
test ! -e /var/lib/homenode
echo all is gone
END
cat >/etc/systemd/system/try.service <<'END'
[Service]
Type=oneshot
StandardOutput=file:/root/said
StandardError=file:/root/said
ExecStart=/bin/bash /root/try
ExecStopPost=/bin/touch /root/done
END
cat >/etc/systemd/system/try.target <<'END'
[Unit]
Requires=basic.target
After=basic.target
Wants=try.service homenode.service
END
(until [ -e /root/done ]; do sleep 0.1; done; cat /root/said; echo END) &
export container=test
exec /usr/lib/systemd/systemd --system --unit=try.target --log-target=null
"#;

/// What a newcomer does on the first machine, whose firewall lets only port 7746 in, and on the second one.
const FIRST: &str = r#"
hostname alpha
dpkg -i /tmp/homenode_*.deb | grep 'mosctl init'
mosctl init >/srv/said
mv /srv/said /srv/init
until [ -e /srv/joined ]; do sleep 0.1; done
mosexec -v --on beta -- uname -n
touch /srv/done
mosctl leave
"#;
const SECOND: &str = r#"
hostname beta
dpkg -i /tmp/homenode_*.deb >/tmp/installed
MANWIDTH=80 man homenode | grep -q 'mosctl init'
until [ -e /srv/init ]; do sleep 0.1; done
$(grep '^mosctl join' /srv/init)
touch /srv/joined
until [ -e /srv/done ]; do sleep 0.1; done
mosctl leave
"#;

/// Builds the package, and runs `script` in a copy of this machine's file system. Returns what it prints
/// until its end, or until the line `END`. `None`: it cannot be run here.
fn in_copy(script: &str) -> Option<String> {
    let folder = package()?;
    let namespaces = ["unshare", "--net"].map(str::to_owned);
    Some(run_in_copy(folder.path(), &namespaces, script))
}

/// A folder with the package. `None`: it cannot be built or used here.
fn package() -> Option<TempDir> {
    let needed = [
        "dpkg-deb",
        "systemd-analyze",
        "unshare",
        "pivot_root",
        "strip",
        "objdump",
    ];
    let missing = needed.iter().find(|name| tool(name).is_none());
    if !nix::unistd::geteuid().is_root() || missing.is_some() {
        eprintln!("NOT RUN: it needs root and {}", needed.join(", "));
        return None;
    }
    let folder = TempDir::with_prefix("homenode-package-").expect("a directory");
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let programs = mosexec();
    // As an administrator may have it, whose files are nobody else's.
    let built = Command::new("sh")
        .args(["-c", "umask 077; exec \"$@\"", "sh"])
        .arg(format!("{root}/packaging/deb"))
        .arg(folder.path())
        .env("HOMENODE_BIN_DIR", programs.parent().expect("a directory"))
        .env("DPKG_DEB_COMPRESSOR_TYPE", "none")
        .output()
        .expect("packaging/deb");
    assert!(built.status.success(), "{built:?}");
    Some(folder)
}

/// Runs `script` as [`in_copy`] does, by a command that gives it a network.
fn run_in_copy(folder: &Path, network: &[String], script: &str) -> String {
    let copy = TempDir::with_prefix("homenode-copy-").expect("a directory");
    let namespaces = ["--mount", "--pid", "--ipc", "--uts", "--cgroup"];
    let mut used = Command::new(&network[0])
        .args(&network[1..])
        .arg("unshare")
        .args(namespaces)
        .args(["--fork", "--kill-child", "bash", "-c", COPY, "copy"])
        .args([copy.path(), folder])
        .arg(script)
        .clean_env()
        .env("HOME", "/root")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .expect("unshare");
    let output = BufReader::new(used.stdout.take().expect("a pipe"));
    let lines = output.lines().map_while(Result::ok);
    let said: Vec<String> = lines.take_while(|line| line != "END").collect();
    // With all that runs in its namespaces.
    used.kill().expect("a child of ours");
    used.wait().expect("a child of ours");
    said.join("\n")
}

#[test]
fn a_newcomer_runs_a_program_on_another_machine() {
    let (Some(folder), Some(network)) = (package(), Network::of(2)) else {
        return;
    };
    for number in [1, 2] {
        network.firewall(number, "meta l4proto { tcp, udp } th dport 7746 accept");
    }
    let said = std::thread::scope(|scope| {
        let run = |(number, script)| {
            let (folder, entrance) = (folder.path(), network.entrance(number));
            scope.spawn(move || run_in_copy(folder, &entrance, script))
        };
        let hosts = [(1, FIRST), (2, SECOND)].map(run);
        hosts.map(|host| host.join().expect("a test's own thread"))
    });
    // The host name is that of home.
    for expected in ["mosexec: runs on node beta", "\nalpha"] {
        assert!(said[0].contains(expected), "{said:?}");
    }
    let expected = "the cluster has 2 nodes.\nTry it: mosexec -v --on alpha -- true";
    assert!(said[1].ends_with(expected), "{said:?}");
}

#[test]
fn the_package_is_installed_used_and_removed() {
    let said = in_copy(USE);
    assert!(
        said.as_ref()
            .is_none_or(|said| said.ends_with("all is gone")),
        "{said:?}"
    );
}

#[test]
fn systemd_runs_the_daemon_of_a_member() {
    let said = in_copy(SYSTEMD);
    assert!(
        said.as_ref()
            .is_none_or(|said| said.ends_with("all is gone")),
        "{said:?}"
    );
}

/// Only the parser of AppArmor 4 knows its ABI and the rule for user namespaces: an older one checks the
/// rest.
#[test]
fn apparmor_understands_the_profile() {
    let Some(parser) = tool("apparmor_parser") else {
        eprintln!("NOT RUN: it needs apparmor_parser");
        return;
    };
    let profile = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/apparmor");
    let profile = std::fs::read_to_string(profile).expect("the profile");
    let is_old = !Path::new("/etc/apparmor.d/abi/4.0").exists();
    let is_new = |line: &&str| line.starts_with("abi ") || line.starts_with("  userns,");
    let lines = profile.lines().filter(|line| !(is_old && is_new(line)));
    let mut known = tempfile::tempfile().expect("a file");
    for line in lines {
        writeln!(known, "{line}").expect("a file is written");
    }
    known.rewind().expect("a file");
    let parsed = Command::new(parser)
        .args(["--skip-kernel-load", "--skip-cache"])
        .stdin(known)
        .output()
        .expect("apparmor_parser");
    assert!(parsed.status.success(), "{parsed:?}");
}

/// The package for `cargo install` is a workspace of its own, which names versions itself.
#[test]
fn the_package_for_cargo_has_the_versions_of_the_workspace() {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let read = |name: &str| std::fs::read_to_string(format!("{root}/{name}")).expect("a manifest");
    let (own, workspace) = (read("packaging/homenode/Cargo.toml"), read("Cargo.toml"));
    let number = |line: &str| -> Option<(String, String)> {
        let (name, rest) = line.split_once(" = ")?;
        let rest = rest.strip_prefix("{ version = ").unwrap_or(rest);
        let version = rest.strip_prefix('"')?.split('"').next()?;
        let is_version = version.starts_with(|first: char| first.is_ascii_digit());
        is_version.then(|| (name.to_owned(), version.to_owned()))
    };
    let known: Vec<_> = workspace.lines().filter_map(number).collect();
    for line in own.lines().filter_map(number) {
        assert!(known.contains(&line), "the workspace has another {line:?}");
    }
}

/// Names and sources of the programs in those packages of a workspace that are `wanted`.
fn programs(manifest: &str, wanted: &[&str]) -> BTreeSet<(String, PathBuf)> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args([
        "metadata",
        "--offline",
        "--no-deps",
        "--format-version=1",
        "--manifest-path",
        manifest,
    ]);
    let metadata: Value = serde_json::from_str(&output(&mut cargo).expect("cargo")).expect("JSON");
    let packages = metadata["packages"].as_array().expect("packages").iter();
    let packages = packages.filter(|package| wanted.iter().any(|name| package["name"] == *name));
    let targets = packages.flat_map(|package| package["targets"].as_array().expect("targets"));
    let program = |target: &Value| {
        let source = Path::new(target["src_path"].as_str().expect("a path"));
        (
            target["name"].to_string(),
            source.canonicalize().expect("a source"),
        )
    };
    targets
        .filter(|target| target["kind"][0] == "bin")
        .map(program)
        .collect()
}

#[test]
fn the_package_for_cargo_has_the_programs_of_the_workspace() {
    let product = [
        "homenode-cli",
        "homenode-daemon",
        "homenode-homeproxy",
        "homenode-loader",
        "homenode-runtime",
    ];
    let installed = programs("../packaging/homenode/Cargo.toml", &["homenode"]);
    assert!(!installed.is_empty());
    assert_eq!(installed, programs("../Cargo.toml", &product));
}
