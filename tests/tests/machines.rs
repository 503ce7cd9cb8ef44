//! A cluster of two virtual machines, which differ in what namespaces share: kernel, processor, and the
//! time since boot. `machines/run` boots them.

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
        ("PACKAGES", "python3"),
        ("PATIENCE", "900"),
    ];
    run_scenario(&["losses"], &[], &machines);
}

/// Runs the scenario `moves`, which moves Python and whichever of its guest programs it is given.
fn run(guests: &[&str]) {
    run_scenario(&["moves", "jumps", "clocks.py"], guests, &[]);
}

/// `files`: the scenario, and what else of `machines/` it needs.
fn run_scenario(files: &[&str], guests: &[&str], environment: &[(&str, &str)]) {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("machines");
    let programs = mosexec();
    let done = Command::new(scripts.join("run"))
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
        return;
    }
    println!("{said}");
    assert!(done.status.success(), "{said}");
}
