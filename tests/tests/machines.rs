//! A cluster of two virtual machines, which differ in what namespaces share: kernel, processor, and the
//! time since boot. `machines/run` boots them.

use std::fs;
use std::path::Path;
use std::process::Command;

use homenode_tests::{PATH, guest_program, mosexec};

/// Exit status of `machines/run` where there can be no machines.
const UNTRIED: i32 = 3;

#[test]
fn programs_move_between_machines_that_differ() {
    run(&["instructions", "clocks_by_vdso"]);
}

#[test]
fn a_program_that_starts_on_a_better_processor_runs_on_at_home() {
    run_scenario(&["better"], &[], &[("CPUS", "SandyBridge max")]);
}

#[test]
fn campaign_a_lesser_laptop_uses_this_machine_as_it_is() {
    run_script("laptop", &[], &[], &[]);
}

#[test]
fn campaign_a_lesser_laptop_uses_this_machine_without_cpuid_faulting() {
    run_script("laptop", &[], &[], &[("SERVER_FAULT", "cpuid-faulting")]);
}

#[test]
fn campaign_more_programs_move_between_machines_that_differ() {
    run(&[
        "threads_sync",
        "instructions",
        "clock_jumps",
        "clocks_by_vdso",
        "clocks_deadlines",
        "mmap_large",
        "apart_mappings",
    ]);
}

#[test]
fn campaign_jobs_outlive_a_power_cut_and_a_shutdown() {
    let machines = [
        ("KERNELS", "6.1 6.12 6.1"),
        ("CPUS", "max max max"),
        ("PACKAGES", "python3 make tcc libc6-dev"),
        ("PATIENCE", "900"),
    ];
    run_scenario(&["losses"], &[], &machines);
}

#[test]
fn campaign_a_guest_outlasts_a_real_sleep_of_home() {
    let expected = "since home has slept\nsteps back: 0 memory is whole: True\nstatus 0\n";
    run_scenario(&["lid"], &[], &[]).inspect(|said| assert_eq!(said, expected));
}

#[test]
fn campaign_the_oldest_kernel_is_home_and_host() {
    let machines = [
        ("KERNELS", "5.10 5.10 6.12"),
        ("CPUS", "max max max"),
        ("PATIENCE", "900"),
    ];
    run_scenario(
        &["moves", "jumps", "clocks.py"],
        &["threads_sync", "threads_cancel"],
        &machines,
    );
}

#[test]
fn campaign_files_are_on_nfs_and_below_an_automounter() {
    run_scenario(
        &["nfs", "clocks.py"],
        &[],
        &[
            ("PACKAGES", "nfs-kernel-server autofs"),
            ("PATIENCE", "900"),
        ],
    );
}

/// The first checkpoint is taken of guests on a host with the newer kernel.
#[test]
fn campaign_a_checkpoint_continues_under_a_newer_kernel_and_an_older_one() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let [disk, last] = ["disk", "last"].map(|name| directory.path().join(name));
    let boot = |kernels, files: &[&Path]| {
        let files = files.iter().map(|file| file.to_str().expect("UTF-8"));
        let files = Vec::from_iter(["reboots"].into_iter().chain(files));
        let machines = [
            ("KERNELS", kernels),
            ("CPUS", "max max"),
            ("PATIENCE", "900"),
        ];
        run_scenario(&files, &[], &machines)
    };
    let Some(saved) = boot("6.1 6.12", &[]) else {
        return;
    };
    fs::write(&disk, saved).expect("room");
    let saved = boot("6.12", &[&disk]).expect("a machine");
    fs::write(&disk, saved).expect("room");
    fs::write(&last, "").expect("room");
    let ended = boot("6.1", &[&disk, &last]);
    assert_eq!(ended.as_deref(), Some("each line once\n"));
}

/// Runs the scenario `moves`, which moves Python and whichever of its guest programs it is given.
fn run(guests: &[&str]) {
    run_scenario(&["moves", "jumps", "clocks.py"], guests, &[]);
}

/// `files`: the scenario, and what else of `machines/` it needs. Returns its output; `None`: there can be no machines.
fn run_scenario(files: &[&str], guests: &[&str], environment: &[(&str, &str)]) -> Option<String> {
    run_script("run", files, guests, environment)
}

fn run_script(
    script: &str,
    files: &[&str],
    guests: &[&str],
    environment: &[(&str, &str)],
) -> Option<String> {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("machines");
    let programs = mosexec();
    let done = Command::new(scripts.join(script))
        .args(files.iter().map(|name| scripts.join(name)))
        .args(guests.iter().copied().map(guest_program))
        .envs(environment.iter().copied())
        .env("HOMENODE_BIN_DIR", programs.parent().expect("a directory"))
        .env("PATH", PATH)
        .output()
        .expect("a script of our own");
    let said = [&done.stdout, &done.stderr].map(|output| String::from_utf8_lossy(output));
    let said = said.join("\n");
    if done.status.code() == Some(UNTRIED) && std::env::var_os("CI").is_none() {
        eprintln!("NOT RUN: {said}");
        return None;
    }
    println!("{said:.20000}");
    assert!(done.status.success(), "{said}");
    Some(String::from_utf8_lossy(&done.stdout).into_owned())
}
