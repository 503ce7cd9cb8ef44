//! Whatever a program could have learned of, by any channel, its next call sees: `guests/apart_causality.c`.
//! No state is lost when a move, an execve or a lost host hands it to another mechanism: `guests/handovers.c`.

use homenode_tests::{Case, Running, Status, Way, guest, guest_program, mosexec};

/// Runs so many `histories` from `seed`, among processes that share `memory`. `places` has a node for each of the four,
/// 1 being home; without it they run where `way` has them.
fn run(
    way: Way,
    (memory, places): (&str, Option<&str>),
    options: &[&str],
    seed: u32,
    histories: u32,
) {
    let mut case = guest("apart_causality")
        .env("MEMORY", memory)
        .env("SEED", &seed.to_string())
        .env("HISTORIES", &histories.to_string())
        .time_limit(homenode_tests::PATIENCE.as_secs() + u64::from(histories) / 10);
    if let Some(places) = places {
        let migrate = mosexec().with_file_name("migrate");
        case = case
            .env("PLACES", places)
            .env("MIGRATE", &migrate.to_string_lossy());
    }
    let case = options
        .iter()
        .fold(case, |case, option| case.option(option));
    let outcome = Running::start(&case, way).finish();
    assert_eq!(String::from_utf8_lossy(&outcome.stderr), "");
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.stdout, b"OK apart_causality\n");
}

/// For each arrangement a short test, and one of the campaign: ten times 10,000 histories.
macro_rules! arrangements {
    ($($name:ident: $way:ident, $processes:expr, $options:expr;)*) => {
        $(#[test] fn $name() { run(Way::$way, $processes, &$options, 1, 60) })*
        mod campaign_of_histories {
            use super::{Way, run};
            $(#[test] fn $name() { (2..7).for_each(|seed| run(Way::$way, $processes, &$options, seed, 2000)) })*
        }
    };
}

arrangements! {
    at_home_and_on_two_hosts: AmongThree, ("none", Some("1223")), [];
    three_on_one_host: AmongThree, ("none", Some("2223")), [];
    with_anonymous_memory: Elsewhere, ("anonymous", None), [];
    with_a_mapped_file: Elsewhere, ("file", None), [];
    with_a_segment: Elsewhere, ("segment", None), [];
    with_one_address_space: Elsewhere, ("clone_vm", None), [];
    with_writes_into_other_processes: Elsewhere, ("process_vm", None), [];
    apart_with_anonymous_memory: AmongThree, ("anonymous", Some("1223")), [];
    apart_with_a_mapped_file: AmongThree, ("file", Some("2323")), [];
    while_they_move: Stirred, ("anonymous", None), ["--apart"];
}

/// The checker itself.
#[test]
fn natively() {
    run(Way::Native, ("anonymous", None), &[], 1, 200);
}

/// Runs the history of `seed` with these `faults`, and compares it with the native run. The job may fail only if it `survives` the
/// loss of hosts, and says that it has lost one.
fn hand_over(seed: u32, steps: u32, faults: &str, survives: bool) {
    let case = || {
        Case::new([guest_program("handovers")])
            .env("SEED", &seed.to_string())
            .env("STEPS", &steps.to_string())
    };
    let native = Running::start(&case(), Way::Native).finish();
    assert_eq!(native.status, Status::Exited(0));
    let mut case = case()
        .env(
            "MIGRATE",
            &mosexec().with_file_name("migrate").to_string_lossy(),
        )
        .env("HOMENODE_FAULT", faults)
        .as_linker();
    if survives {
        case = case.option("--survive");
    }
    let outcome = Running::start(&case, Way::AmongThree).finish();
    let said = String::from_utf8_lossy(&outcome.stderr);
    let context = format!("SEED={seed} STEPS={steps} HOMENODE_FAULT={faults}: {said}");
    assert!(
        outcome.problems.is_empty() && !said.contains("violation"),
        "{:?} {context}",
        outcome.problems
    );
    if !(survives && outcome.status != Status::Exited(0) && said.contains("is lost")) {
        assert_eq!(
            (outcome.status, outcome.stdout),
            (native.status, native.stdout),
            "{context}"
        );
    }
}

#[test]
fn handovers_with_failing_writes() {
    (1..3).for_each(|seed| hand_over(seed, 100, "write-back", false));
}

#[test]
fn handovers_with_a_lost_host() {
    for (seed, faults) in [
        (4, "write-back,sent:2"),
        (5, "fetched:4"),
        (6, "write-back,result:150"),
    ] {
        hand_over(seed, 50, faults, true);
    }
}

#[test]
fn campaign_of_handovers() {
    let moments = [
        "fetched", "running", "result", "stopped", "sent", "answered",
    ];
    for (seed, moment) in (10..70).zip(moments.iter().cycle()) {
        hand_over(seed, 300, "write-back", false);
        let count = if *moment == "result" {
            7 * seed
        } else {
            seed / 6
        };
        hand_over(seed, 150, &format!("write-back,{moment}:{count}"), true);
    }
}
