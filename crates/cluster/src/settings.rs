//! The figures that decisions depend on, with their defaults.

use std::time::Duration;

/// Parameters of decisions.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Settings {
    /// Processes that want a core, for each core of the home node: below this nothing is started
    /// elsewhere or leaves home for being slow there.
    pub leave_above: f64,
    /// A process moves only where it is done in less than 1 / (1 + this) of the time, all costs
    /// included …
    pub gain: f64,
    /// … and earlier by at least this many seconds.
    pub gain_seconds: f64,
    /// Seconds that a program loses before a wrong placement is noticed and undone.
    pub trial: f64,
    /// Seconds of a move that may be staked on a guessed lifetime. What it takes longer counts twice.
    pub stake: f64,
    /// Probability that a process comes back whose traffic has only been estimated.
    pub way_back: f64,
    /// Shortest stay of a process after its first move, unless memory runs out. Each further move triples it.
    pub residency: Duration,
    /// Only candidates where it is done within 1 + this of the soonest are compared by cost.
    pub near_soonest: f64,
    /// Candidates whose opportunity cost is at most 1 + this times the smallest are equals.
    pub near_equal: f64,
    /// If less than this share of memory will be free a node sends processes away …
    pub memory_low: f64,
    /// … and if processes wait for memory for more than this share of time. Such a node gets no guests.
    pub memory_pressure: f64,
    /// Share of memory that guests must leave free, and that a node has free after it has sent
    /// processes away: more than `memory_low`.
    pub memory_reserve: f64,
    /// How far memory ushering looks ahead, in seconds, besides the duration of a move: from the
    /// age of a node's memory figures until a decision based on them takes effect.
    pub usher_ahead: f64,
    /// Speed at which memory follows a process and becomes free on its old node, in bytes a second,
    /// until it has been measured: rather too low, since both ends are busy when it matters.
    pub usher_pace: f64,
    /// Seconds for which memory must suffice, at its present growth, on a node to which a process
    /// goes only to be done sooner: else the process would soon be sent away again.
    pub memory_lasts: f64,
    /// A guest that spends more than this share of its time on forwarding goes home.
    pub forwarding: f64,
    /// Weight of each of a node's own processes, in guests, when cores are shared.
    pub own_priority: f64,
    /// Assumed CPU time of an unknown program, in seconds at reference speed.
    pub unknown_cpu: f64,
    /// Assumed memory of an unknown program, in bytes.
    pub unknown_memory: u64,
    /// Greatest age of a load vector on which decisions are based.
    pub vector_age: Duration,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            leave_above: 0.05,
            gain: 0.1,
            gain_seconds: 0.05,
            trial: 1.0,
            stake: 2.0,
            way_back: 0.2,
            residency: Duration::from_secs(1),
            near_soonest: 0.1,
            near_equal: 0.05,
            memory_low: 0.04,
            memory_pressure: 0.1,
            memory_reserve: 0.08,
            usher_ahead: 3.0,
            usher_pace: 10e6,
            memory_lasts: 10.0,
            forwarding: 0.5,
            own_priority: 4.0,
            unknown_cpu: 1.0,
            unknown_memory: 64 << 20,
            vector_age: Duration::from_secs(10),
        }
    }
}

impl Settings {
    /// Takes in the measured speed at which memory follows processes, in bytes a second.
    pub fn follows(&mut self, pace: Option<f64>) {
        const SLOWEST: f64 = 1e6;
        if let Some(pace) = pace.filter(|pace| pace.is_finite()) {
            self.usher_pace = pace.max(SLOWEST);
        }
    }

    /// How far memory ushering looks ahead when `memory` bytes move, in seconds.
    pub(crate) fn usher_ahead(&self, memory: u64) -> f64 {
        self.usher_ahead + memory as f64 / self.usher_pace
    }
}
