//! The contact between home and a host: when silence is only reported, and when the other end is given up. Pure.
//!
//! ```text
//!   heard ──4 s──► silent ──7 s──► reported ──timeout, refusals or proof──► lost
//!     ▲──────────────┴────────────────┘ any sign of life
//! ```
//!
//! Nothing else ends a job's contact for its silence: lanes and tunnels connect again for as long as it takes.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Interval at which a runtime gives a sign of life.
pub const BEAT_EVERY: Duration = Duration::from_secs(1);
/// Silence from which no further process goes to the node. Nodes are probed once a second.
pub const SILENT_AFTER: Duration = Duration::from_secs(4);
/// Silence of which the user is told. A single lost connection has been replaced by then.
pub const REPORTED_AFTER: Duration = Duration::from_secs(7);
/// Shortest wait for a node whose programs can start again. Most networks find another route sooner.
pub const SHORT_WAIT: Duration = Duration::from_secs(15);
/// Default of the longest wait: about as long as TCP retransmits (`tcp_retries2`).
pub const TIMEOUT: Duration = Duration::from_mins(15);
/// Refusals for so long prove an end. A live node refuses for at most the timeout of the handshakes that fill its queue.
const REFUSED_MAX: Duration = Duration::from_secs(8);
/// A longer time between two samples means that this end was asleep or stopped, and does not count.
const STEP_MAX: Duration = Duration::from_secs(12);
/// Work that would have to be repeated is worth a wait of this fraction of it.
const WORK_PER_WAIT: u32 = 10;

/// What is lost with the other end. The variants are ordered by their weight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stake {
    /// Nothing runs there.
    Nothing,
    /// Guests would continue from snapshots, and repeat this much work at most.
    Snapshots(Duration),
    /// Programs would start again, and repeat this much.
    Reruns(Duration),
    /// A process would end.
    Processes,
}

/// What the node of a silent end has answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// Nothing, or that the end lives.
    None,
    /// A machine at its address refuses connections.
    Refusal,
    /// The node has proved who it is, and does not have that end any more.
    Gone,
}

/// One observation of the other end.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// Time since the previous sample.
    pub step: Duration,
    /// Time since its last sign of life.
    pub unheard: Duration,
    /// The latest answer of its node.
    pub answer: Answer,
    /// What would be lost with it.
    pub stake: Stake,
}

/// Why the other end is given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// It has been silent for as long as its stake is worth.
    Timeout,
    /// Its node answers without it.
    Proof,
}

/// A change of the contact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum News {
    /// The other end is silent, and is waited for this long in all.
    Silent(Duration),
    /// It is heard again, after such news and this much silence.
    Back(Duration),
    /// It is given up. No news follow.
    Lost(Loss),
}

/// The state of one end.
#[derive(Debug, Clone, Copy)]
pub struct Contact {
    /// The longest wait, if the user has chosen it.
    timeout: Option<Duration>,
    /// Waking time without a sign of life.
    silence: Duration,
    /// Waking time since the first refusal in a row.
    refused: Option<Duration>,
    phase: Phase,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Unreported,
    /// With the wait that was announced.
    Reported(Duration),
    Lost,
}

impl Contact {
    /// Returns the contact with an end that has just been heard, and is waited for at most for the `timeout` that the user has chosen.
    pub fn new(timeout: Option<Duration>) -> Contact {
        Contact {
            timeout,
            silence: Duration::ZERO,
            refused: None,
            phase: Phase::Unreported,
        }
    }

    /// Whether the other end has not been heard for [`SILENT_AFTER`].
    pub fn is_silent(&self) -> bool {
        self.silence >= SILENT_AFTER
    }

    fn wait_for(&self, stake: Stake) -> Duration {
        self.timeout.unwrap_or(TIMEOUT).min(match stake {
            Stake::Nothing => SHORT_WAIT,
            Stake::Snapshots(work) => SILENT_AFTER.max(work / WORK_PER_WAIT),
            Stake::Reruns(work) if self.timeout.is_none() => SHORT_WAIT.max(work / WORK_PER_WAIT),
            Stake::Reruns(_) | Stake::Processes => Duration::MAX,
        })
    }

    /// Records a sample.
    pub fn observe(&mut self, sample: Sample) -> Option<News> {
        let step = if sample.step > STEP_MAX {
            Duration::ZERO
        } else {
            sample.step
        };
        let before = self.silence;
        self.silence = (before + step).min(sample.unheard);
        let refused = self
            .refused
            .map_or(Duration::ZERO, |time| (time + step).min(self.silence));
        self.refused = (sample.answer == Answer::Refusal).then_some(refused);
        let is_proven = sample.answer == Answer::Gone || self.refused >= Some(REFUSED_MAX);
        let wait = self.wait_for(sample.stake);
        let (phase, news) = match self.phase {
            Phase::Lost => return None,
            Phase::Reported(_) if !self.is_silent() => (Phase::Unreported, News::Back(before)),
            _ if !self.is_silent() => return None,
            _ if is_proven => (Phase::Lost, News::Lost(Loss::Proof)),
            _ if self.silence >= wait => (Phase::Lost, News::Lost(Loss::Timeout)),
            // Only a stake that has turned out higher is reported again.
            Phase::Reported(told) if told == wait || sample.stake != Stake::Processes => {
                return None;
            }
            _ if self.silence < REPORTED_AFTER || sample.stake == Stake::Nothing => return None,
            _ => (Phase::Reported(wait), News::Silent(wait)),
        };
        self.phase = phase;
        Some(news)
    }
}

#[cfg(test)]
mod tests;
