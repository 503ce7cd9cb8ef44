//! Random numbers are chained through every kind of effect while hosts are lost, so that a lost or doubled one shows.

use homenode_tests::{Running, Way, guest};
use protocol::fault_injection::CRASHES;

/// What runs of chains have outlived.
#[derive(Debug, Default)]
struct Outlived {
    runs: usize,
    /// Hosts that were lost while they had guests, or were about to get them.
    losses: usize,
    recoveries: usize,
}

impl Outlived {
    /// Runs chains of so many `links`, which must stay whole. Returns the number of hosts that were lost.
    fn run_chains(&mut self, links: &str, fault: &str, way: Way, options: &[&str]) -> usize {
        let case = guest("survive_chain")
            .argument(links)
            .env("HOMENODE_FAULT", fault);
        let options = ["--verbose", "--lock"].iter().chain(options);
        let case = options.fold(case, |case, option| case.option(option));
        let outcome = Running::start(&case, way).finish();
        let said = String::from_utf8_lossy(&outcome.stderr);
        assert!(
            outcome.status.as_shell() == 0
                && outcome.files.is_empty()
                && outcome.problems.is_empty(),
            "{fault} {:?} {:?} {:?} after {self:?}\n{said}",
            outcome.status,
            outcome.files,
            outcome.problems
        );
        let is_lost = |node: &u32| said.contains(&format!("node {node} is lost"));
        let losses = (2..=64).filter(is_lost).count();
        self.runs += 1;
        self.losses += losses;
        self.recoveries += ["from its snapshot", "starts again"]
            .map(|text| said.matches(text).count())
            .iter()
            .sum::<usize>();
        losses
    }
}

/// Has `run` run chains until hosts have been lost so many times.
fn until_lost(losses_min: usize, run: impl Fn(&mut Outlived) -> usize) {
    let mut outlived = Outlived::default();
    while outlived.losses < losses_min {
        run(&mut outlived);
        assert!(outlived.runs < 10 * losses_min, "hosts are not lost");
        println!("{outlived:?}");
    }
}

/// Returns the number in this variable of the environment.
fn count(variable: &str) -> Option<usize> {
    std::env::var(variable).ok()?.parse().ok()
}

/// Loses each host at each moment of a move and a snapshot, when that comes for the Nth time.
fn crashes(times: impl Iterator<Item = u32>) {
    for time in times {
        for moment in CRASHES {
            let fault = format!("{moment}:{time}");
            let is_lost = |links| {
                Outlived::default().run_chains(links, &fault, Way::Wandering, &["--survive"]) > 0
            };
            // A host that has had only that one guest is not missed.
            let may_not_come = time > 2 || ["unused", "exited"].contains(&moment);
            // Random moves may not bring that moment in a short run.
            let mut lengths = ["6", "12", "24", "48"].into_iter();
            assert!(
                lengths.any(|links| is_lost(links) || may_not_come),
                "{fault} has not come"
            );
        }
    }
}

#[test]
fn stay_whole_at_every_moment() {
    crashes(2..=2);
}

#[test]
fn campaign_of_moments() {
    crashes(1..=12);
}

#[test]
fn stay_whole() {
    until_lost(6, |outlived| outlived.run_chains("25", "", Way::Dying, &[]));
}

/// `$LOSSES` replaces their number.
#[test]
fn campaign_of_chains() {
    until_lost(count("LOSSES").unwrap_or(500), |outlived| {
        match outlived.runs % 4 {
            0 => outlived.run_chains("25", "", Way::Dying, &[]),
            _ => outlived.run_chains("40", "", Way::DyingOften, &[]),
        }
    });
}

/// Each host is lost at the same step of a move or a snapshot. `$FAULTS` replaces their number.
#[test]
fn campaign_of_faulty_moves() {
    let moments = Vec::from_iter(
        CRASHES
            .into_iter()
            .filter(|moment| !["result", "unused", "exited"].contains(moment)),
    );
    until_lost(count("FAULTS").unwrap_or(500), |outlived| {
        let (moment, round) = (
            moments[outlived.runs % moments.len()],
            outlived.runs / moments.len(),
        );
        let fault = format!("{moment}:{}", 1 + round % 5);
        outlived.run_chains("40", &fault, Way::AmongMany, &["--shuffle=10"])
    });
}

/// The node that replaces the first is lost while it gets the guests.
#[test]
fn the_second_host_dies_during_the_recovery() {
    for fault in ["fetched:1", "running:1"] {
        let losses = Outlived::default().run_chains("20", fault, Way::AmongThree, &["--survive"]);
        assert_eq!(losses, 2, "{fault}");
    }
}
