//! Kills the hosts of a private cluster at random moments, for [`Way::Dying`] and [`Way::DyingOften`].

use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::processes::{self, Process};
use crate::run::Attempt;
use crate::{Random, Way};

pub(crate) struct PowerCuts {
    next: Instant,
    /// Longest time between two attempts.
    interval_max_us: u64,
    random: Random,
    strikes_once: bool,
    pub(crate) has_struck: bool,
}

impl PowerCuts {
    /// The moments differ with the seed; which work they meet depends on the machine's speed in any case.
    pub(crate) fn of(way: Way, attempt: Attempt) -> Option<PowerCuts> {
        let interval_max_us = match way {
            Way::Dying => 400_000,
            Way::DyingOften => 80_000,
            _ => return None,
        } / attempt.haste
            + 1;
        let mut cuts = PowerCuts {
            next: Instant::now(),
            interval_max_us,
            strikes_once: attempt.loses_one_host,
            has_struck: false,
            random: Random::new(crate::random::next_seed()),
        };
        cuts.plan();
        Some(cuts)
    }

    fn plan(&mut self) {
        let interval = self.random.below(self.interval_max_us);
        self.next = Instant::now() + Duration::from_micros(interval);
    }

    /// Kills a runtime that has guests, if it is time.
    pub(crate) fn strike(&mut self) {
        if Instant::now() < self.next || self.strikes_once && self.has_struck {
            return;
        }
        let all = processes::descendants();
        let parent = |child: &Process| all.iter().find(|process| process.pid == child.parent);
        // A body is a child of the init of its host.
        let mut grandparents = all.iter().filter_map(parent).filter_map(parent);
        if let Some(runtime) = grandparents.find(|process| process.is("homenode-runtime")) {
            // ESRCH: its job has ended.
            self.has_struck |= kill(Pid::from_raw(runtime.pid), Signal::SIGKILL).is_ok();
        }
        self.plan();
    }
}
