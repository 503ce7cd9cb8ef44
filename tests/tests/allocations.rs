//! `--slurm` without Slurm: a script stands for srun, and every node is this machine. `slurm.rs` has the real one.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use homenode_tests::{CleanEnvironment, PATH, mosexec};
use testbed::cluster::Said;

/// Starts the daemon of node n1.
const SRUN: &str = r#"#!/bin/sh
shift $(($# - 2))
SLURMD_NODENAME=n1 SLURM_LAUNCH_NODE_IPADDR=127.0.0.1 exec "$@""#;

/// Runs a script as an ordinary user, in the shell of a salloc that has got node n1.
fn in_salloc(script: &str) -> String {
    let directory = tempfile::tempdir().expect("a directory");
    let (path, programs) = (directory.path(), mosexec().with_file_name(""));
    fs::write(path.join("srun"), SRUN).expect("a file of our own");
    fs::set_permissions(path.join("srun"), Permissions::from_mode(0o755)).expect("the same");
    let ended = Command::new("unshare")
        .args([
            "--map-user=9",
            "--map-group=9",
            "--uts",
            "--keep-caps",
            "bash",
            "-ec",
            script,
        ])
        .clean_env()
        .env(
            "PATH",
            format!("{}:{}:{PATH}", path.display(), programs.display()),
        )
        .env("HOME", path.join("home"))
        .env("HOMENODE_CACHE", path.join("history"))
        .env_remove("HOMENODE_SOCKET")
        .envs([
            ("SLURM_JOB_ID", &*std::process::id().to_string()),
            ("SLURM_JOB_NODELIST", "n1"),
        ])
        .current_dir(path)
        .output();
    Said::of(ended.expect("unshare")).ok()
}

#[test]
fn only_allocated_cores_are_counted() {
    let script = "one=$(mosctl cores)
        counts() { for cores in $(mosexec --slurm -j sh -c 'nproc; mosctl cores'); do echo -n $((cores / one)); done; }
        counts
        SLURM_JOB_ID=2$$ SLURM_JOB_NODELIST='n[0-1]' SLURMD_NODENAME=n0 counts
        # As after a salloc within a step of another job.
        SLURM_JOB_ID=3$$ SLURMD_NODENAME=n7 counts
        # The machine belongs to the job, but this shell is not bound to the job's CPUs.
        hostname n1; SLURM_JOB_ID=4$$ counts";
    assert_eq!(in_salloc(script), "11221111");
}

#[test]
fn a_single_process_leaves_an_idle_login_node() {
    let script = "mosexec --slurm -v bash -c 'until [ -e end ]; do for ((i = 0; i < 20000; i++)); do :; done; done' 2> log &
        until grep -qE '(→|on node) n1' log; do sleep 0.05; done; touch end; wait $!; echo left";
    assert_eq!(in_salloc(script), "left\n");
}

#[test]
fn a_job_leaves_nothing_in_the_home_directory() {
    let script =
        "mkdir home; { cat /bin/cat; head -c 1M /dev/urandom; } > program; chmod 700 program
        mosexec --slurm --on n1 ./program /etc/passwd > /dev/null; find home";
    assert_eq!(in_salloc(script), "home\n");
}

#[test]
fn a_job_without_the_option_is_reminded_of_it() {
    let said = in_salloc("mosexec -j true 2>&1");
    assert!(said.contains("add --slurm"), "{said}");
}

#[test]
fn a_cancelled_build_leaves_no_jobserver() {
    let script = r#"printf 'all:\n\t@echo $$$$ > recipe; exec sleep 600' > Makefile
        mosexec -j4 make 2> /dev/null & until [ -s recipe ]; do sleep 0.05; done
        proxy=$(sed -n 's/^TracerPid:\t//p' /proc/$!/status); guard=$(sed -n 's/^PPid:\t//p' /proc/$proxy/status)
        inode=$(stat -Lc %i $(find /proc/$proxy/fd -lname '/tmp/.HOMENODE-*' | head -n 1))
        pipes() { find /tmp -maxdepth 1 -inum $inode; }; test -n "$(pipes)"
        kill $guard $proxy $(cat recipe) $! || :; while [ -n "$(pipes)" ]; do sleep 0.05; done; echo gone"#;
    assert_eq!(in_salloc(script), "gone\n");
}
