//! Results of a simulation, and the table of all policies.

use std::fmt::Write;

use crate::policy::Policy;
use crate::process::{Fate, Process};
use crate::world::{Nanos, SECOND};

/// Results of one run.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    /// Seconds from start to end ÷ CPU seconds at reference speed, of each process that ended,
    /// sorted. Processes that were not done when the simulation ended count with what they have so
    /// far.
    pub slowdowns: Vec<f64>,
    /// Mean slowdown.
    pub mean: f64,
    /// Processes that were done.
    pub done: u64,
    /// Processes that ended with a failed node.
    pub lost: u64,
    /// Processes that were not started, since their home was down.
    pub never_started: u64,
    /// Processes that were not done when the simulation ended.
    pub unfinished: u64,
    /// Programs started elsewhere and processes moved.
    pub moved: u64,
    /// Most moves of one process.
    pub moves_most: u32,
    /// What each move for speed has charged to its home's budget, in seconds.
    pub charges: Vec<f64>,
    /// Seconds that each build has taken.
    pub builds: Vec<f64>,
    /// Node-seconds with more memory in use than there is.
    pub seconds_over_memory: f64,
    /// Longest uninterrupted time over memory on one node, in seconds.
    pub longest_over_memory: f64,
    /// When a process last began to run on another node, in seconds.
    pub last_move: f64,
    /// Nodes whose memory did not suffice at the end.
    pub over_memory_at_end: u64,
    /// Simulated seconds.
    pub seconds: f64,
}

impl Outcome {
    pub(crate) fn finish(&mut self, processes: &[Process], now: Nanos) {
        for p in processes {
            self.moves_most = self.moves_most.max(p.moves);
            let ended = match p.fate {
                Fate::Coming => continue,
                Fate::Lost => {
                    self.lost += 1;
                    continue;
                }
                Fate::Done => {
                    self.done += 1;
                    p.ended
                }
                Fate::There => {
                    self.unfinished += 1;
                    now
                }
            };
            let at = p.job.at.as_nanos() as Nanos;
            let took = ended.saturating_sub(at) as f64 / SECOND as f64;
            self.slowdowns.push(took / p.job.need.cpu);
        }
        self.slowdowns.sort_by(f64::total_cmp);
        let count = self.slowdowns.len().max(1) as f64;
        self.mean = self.slowdowns.iter().sum::<f64>() / count;
        self.lost -= self.never_started.min(self.lost);
        self.seconds = now as f64 / SECOND as f64;
    }

    /// The slowdown that this share of processes does not exceed.
    pub fn quantile(&self, share: f64) -> f64 {
        let at = (self.slowdowns.len() as f64 * share) as usize;
        let last = self.slowdowns.len().saturating_sub(1);
        self.slowdowns.get(at.min(last)).copied().unwrap_or(0.0)
    }
}

/// The table of all policies, as Markdown.
pub fn table(outcomes: &[(Policy, Outcome)]) -> String {
    let best = outcomes
        .iter()
        .find(|(p, _)| *p == Policy::Omniscient)
        .map(|(_, o)| o.mean);
    let mut text = String::from(
        "| policy | mean slowdown | ÷ omniscient | median | p99 | moves and remote starts | seconds over memory | not done |\n\
         |---|---|---|---|---|---|---|---|\n",
    );
    for (policy, o) in outcomes {
        let ratio = best.map_or("".into(), |b| format!("{:.3}", o.mean / b));
        let _ = writeln!(
            text,
            "| {} | {:.3} | {ratio} | {:.2} | {:.1} | {} | {:.0} | {} |",
            policy.name(),
            o.mean,
            o.quantile(0.5),
            o.quantile(0.99),
            o.moved,
            o.seconds_over_memory,
            o.unfinished,
        );
    }
    text
}
