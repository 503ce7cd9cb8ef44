//! Programs on file systems whose files have other numbers in `/proc/PID/maps` than fstat(2) tells.
//! They need mounts: without root these tests say that they are not run.

use homenode_tests::{Case, Running, Way, migrate};
use nix::unistd::geteuid;

/// Runs a program that lies where `mounts`, a shell script within a mount namespace, has put a copy
/// of /usr, and moves it home and away again.
fn leaves_home_from(mounts: &str) {
    if !geteuid().is_root() {
        eprintln!("NOT RUN: mounts need root");
        return;
    }
    let work = "import os, time\n\
                print('ready', flush=True)\n\
                while not os.path.exists('over'): time.sleep(0.01)\n\
                print('over', flush=True)";
    let around = format!(
        "exec unshare --mount bash -c '\n\
             mount -t tmpfs --mkdir none /tmp/mnt && {mounts} || exit 99\n\
             exec \"$@\"' bash \"$@\""
    );
    let case = Case::script("python3", work).around(&around);
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("ready");
    let pid = running.pid().to_string();
    for to in ["home", "2", "home", "2"] {
        assert_eq!(migrate(&[&pid, to]), (Some(0), String::new()), "to {to}");
    }
    std::fs::write(running.work().join("over"), "").expect("a file of our own");
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status.as_shell(), 0, "{outcome:?}");
}

#[test]
fn overlayfs() {
    leaves_home_from(
        "mkdir /tmp/mnt/upper /tmp/mnt/work &&\n\
         mount -t overlay none -o lowerdir=/usr,upperdir=/tmp/mnt/upper,workdir=/tmp/mnt/work /usr &&\n\
         touch /usr/bin/python3.11",
    );
}

#[test]
fn overlayfs_of_several_layers() {
    leaves_home_from(
        "mkdir -p /tmp/mnt/layer/share && mount -t overlay none -o lowerdir=/tmp/mnt/layer:/usr /usr",
    );
}

#[test]
fn btrfs() {
    if homenode_tests::tool("mkfs.btrfs").is_none() {
        eprintln!("NOT RUN: mkfs.btrfs is missing");
        return;
    }
    leaves_home_from(
        "truncate -s 300M /tmp/mnt/disk && mkfs.btrfs -q /tmp/mnt/disk && mkdir /tmp/mnt/b &&\n\
         mount -o loop /tmp/mnt/disk /tmp/mnt/b && btrfs -q subvolume create /tmp/mnt/b/bin &&\n\
         cp -a /usr/bin/python3* /tmp/mnt/b/bin && mount --bind /tmp/mnt/b/bin /usr/local/bin",
    );
}
