//! The other tests of whole jobs once more, with the user's files on an overlay, on btrfs and on sshfs.

use std::path::Path;
use std::process::Command;

/// Names the directory in which scripts get their homes.
pub(super) const HOMES: &str = "WHOLE_TESTS_IN";
/// Each test gets another `/tmp`, but keeps this.
const MOUNTED: &str = "/mnt";

/// Runs `script`, which mounts a file system at `$1`, and then each test of whole jobs that is not `left_out`.
fn campaign(script: &str, left_out: &[&str]) {
    let kinds = std::fs::read_to_string("/proc/filesystems").expect("the kernel's file systems");
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("NOT RUN: mounts need root");
    } else if script.contains("btrfs") && !kinds.contains("btrfs") {
        return eprintln!("NOT RUN: this kernel lacks btrfs");
    }
    let mut mount = Command::new("bash");
    mount.args(["-ec", script, "mount", MOUNTED]);
    assert!(
        mount
            .current_dir("/tmp")
            .status()
            .expect("a program of the tests")
            .success()
    );
    let this = std::env::current_exe().expect("a program of the tests");
    let listed = Command::new(&this)
        .arg("--list")
        .output()
        .expect("a program of the tests")
        .stdout;
    let listed = String::from_utf8_lossy(&listed);
    let is_wanted = |name: &&str| {
        let mut left_out = left_out.iter().chain(&["file_systems::"]);
        let own = name.strip_prefix("whole::");
        own.is_some_and(|name| !left_out.any(|start| name.starts_with(start)))
    };
    let fails = |name: &&str| {
        let mut test = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("runner/isolated"));
        test.arg(&this).args(["--exact", name]).env(HOMES, MOUNTED);
        !test.status().expect("a program of the tests").success()
    };
    let names = listed.lines().filter_map(|it| it.strip_suffix(": test"));
    let names = Vec::from_iter(names.filter(is_wanted));
    assert!(names.len() > 50, "{listed}");
    assert_eq!(Vec::from_iter(names.into_iter().filter(fails)), [""; 0]);
}

#[test]
fn campaign_on_an_overlay() {
    campaign(
        "mkdir lower upper work; mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work none $1",
        // These rename a directory while the deputy is stopped. On an overlay home has to be asked first.
        &[
            "crashes::a_runtime_that_is_slow_after_its_kill",
            "crashes::what_a_killed_deputy_has_not_got",
        ],
    );
}

#[test]
fn campaign_on_btrfs() {
    campaign(
        "truncate -s 8G disk; mkfs.btrfs -q disk; mount -o loop disk $1",
        &[],
    );
}

#[test]
fn campaign_on_sshfs() {
    campaign(
        r"mkdir server; printf '#!/bin/sh\nexec /usr/lib/openssh/sftp-server\n' > sftp; chmod +x sftp
        sshfs -o ssh_command=$PWD/sftp,allow_other here:$PWD/server $1",
        &[
            // sshfs has no sockets and no named pipes.
            "beside::",
            "confined::a_job_has_only_the_connections",
            "crashes::what_a_full_disk_has_refused_outlasts",
            "network::a_slow_peer",
            "network::unix_sockets_lead",
            "versions::each_write_through_a_mapping",
            "watchers::a_daemon_hears",
            // It has no extended attributes, and shows the links of a file as different files.
            "files::links_modes_holes",
            "lock_names::a_name_has_one_holder",
            "lock_names::equal_versions",
            "looks::access_control_lists",
            "versions::an_edit_by_another_link",
            // It has no files without names.
            "mounts::files_that_home_lacks",
            // Its times are whole seconds, so the native run of make goes wrong.
            "files::a_build_is_right",
            // So a fetch cannot tell the file of an earlier one from the user's, and keeps both.
            "crashes::a_fetch_gets_the_results_so_far",
            // No host keeps its contents, and its times hide a write through a mapping.
            "scale::",
            // Home holds its new files open only on local file systems.
            "watchers::a_file_that_is_saved_twice",
        ],
    );
}
