//! Sums of the time that the distance from home has cost, by call and by directory. Pure, and of bounded size.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// Stands for the call in requests by which a host copies a mapped file.
pub(crate) const FILE_COPY: &str = "file copies";
/// Stands for the call in the other requests of Homenode itself.
pub(crate) const INTERNAL: &str = "Homenode's own";

/// Most directories that are told apart; beyond that the minor ones count towards their parents.
const DIRECTORIES_MAX: usize = 4096;
/// A directory is listed if it has one part in so many of the time.
const LISTED_SHARE: u64 = 8;

/// What a call is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    /// Files in this directory; in sums also those below it.
    Directory(PathBuf),
    Pipe,
    Socket,
    None,
}

/// One wait of a guest's thread for home.
#[derive(Debug, Clone)]
pub(crate) struct Wait {
    pub(crate) node: u32,
    pub(crate) tid: i32,
    pub(crate) call: &'static str,
    pub(crate) target: Target,
    /// The part that the program would not have waited at home.
    pub(crate) distance_us: u64,
    /// The part in which the call was executed, or blocked by its nature.
    pub(crate) at_home_us: u64,
}

/// Sums for one system call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CallCost {
    pub(crate) round_trips: u64,
    pub(crate) distance_us: u64,
}

/// Sums for a job.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    calls: BTreeMap<&'static str, CallCost>,
    targets: BTreeMap<Target, u64>,
}

impl Waits {
    /// Counts a request.
    pub(crate) fn round_trip(&mut self, call: &'static str) {
        self.calls.entry(call).or_default().round_trips += 1;
    }

    /// Adds the time of a wait.
    pub(crate) fn add(&mut self, wait: &Wait) {
        let cost = self.calls.entry(wait.call).or_default();
        cost.distance_us = cost.distance_us.saturating_add(wait.distance_us);
        add(&mut self.targets, wait.target.clone(), wait.distance_us);
        if self.targets.len() > DIRECTORIES_MAX {
            self.targets = rolled_up(&self.targets, DIRECTORIES_MAX as u64 / 4);
        }
    }

    /// Returns the calls, the costliest first.
    pub(crate) fn by_call(&self) -> Vec<(&'static str, CallCost)> {
        let mut calls: Vec<_> = self.calls.clone().into_iter().collect();
        calls.sort_by_key(|(_, cost)| std::cmp::Reverse(cost.distance_us));
        calls
    }

    /// Returns the deepest directories that have a large share of the time, the costliest first.
    pub(crate) fn by_target(&self) -> Vec<(Target, u64)> {
        let mut targets = Vec::from_iter(rolled_up(&self.targets, LISTED_SHARE));
        targets.retain(|(target, us)| *target != Target::None && *us > 0);
        targets.sort_by_key(|(_, us)| std::cmp::Reverse(*us));
        targets
    }
}

fn add(sums: &mut BTreeMap<Target, u64>, target: Target, us: u64) {
    let sum = sums.entry(target).or_default();
    *sum = sum.saturating_add(us);
}

/// Adds each directory that has no more than one part in `share` of the time to its parent.
fn rolled_up(sums: &BTreeMap<Target, u64>, share: u64) -> BTreeMap<Target, u64> {
    let total_us: u128 = sums.values().copied().map(u128::from).sum();
    let minor_us = total_us / u128::from(share);
    let (mut left, mut kept) = (sums.clone(), BTreeMap::new());
    // A directory sorts behind its parent.
    while let Some((target, us)) = left.pop_last() {
        let parent = match &target {
            Target::Directory(path) if u128::from(us) <= minor_us => path.parent(),
            _ => None,
        };
        match parent {
            Some(parent) => add(&mut left, Target::Directory(parent.to_owned()), us),
            None => add(&mut kept, target, us),
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory(name: &str) -> Target {
        Target::Directory(name.into())
    }

    fn wait(call: &'static str, target: Target, distance_us: u64) -> Wait {
        Wait {
            node: 2,
            tid: 10,
            call,
            target,
            distance_us,
            at_home_us: 1_000_000,
        }
    }

    #[test]
    fn only_the_distance_counts() {
        let mut waits = Waits::default();
        for (call, us) in [("wait4", 10), ("openat", 30), ("openat", 20)] {
            waits.round_trip(call);
            waits.add(&wait(call, Target::None, us));
        }
        let cost = |round_trips, distance_us| CallCost {
            round_trips,
            distance_us,
        };
        let expected = [("openat", cost(2, 50)), ("wait4", cost(1, 10))];
        assert_eq!(waits.by_call(), expected);
        assert_eq!(waits.by_target(), []);
    }

    #[test]
    fn many_small_directories_count_towards_their_ancestor() {
        let mut waits = Waits::default();
        for number in 0..60 {
            let name = format!("/usr/lib/python3/package{number}/cache");
            waits.add(&wait("openat", directory(&name), 10));
        }
        waits.add(&wait("write", directory("/usr/lib/python3/out"), 300));
        waits.add(&wait("write", Target::Pipe, 100));
        let expected = [
            (directory("/usr/lib/python3"), 600),
            (directory("/usr/lib/python3/out"), 300),
            (Target::Pipe, 100),
        ];
        assert_eq!(waits.by_target(), expected);
    }

    #[test]
    fn directories_are_bounded_and_no_time_is_lost() {
        for us in [0, 3, u64::MAX] {
            let mut waits = Waits::default();
            let count = 2 * DIRECTORIES_MAX as u64;
            for number in 0..count {
                waits.add(&wait("openat", directory(&format!("/data/{number}")), us));
                assert!(waits.targets.len() <= DIRECTORIES_MAX);
            }
            if us == 3 {
                assert_eq!(waits.by_target(), [(directory("/data"), 3 * count)]);
            }
        }
    }
}
