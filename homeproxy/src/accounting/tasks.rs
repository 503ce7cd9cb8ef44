//! What `--report` says of tasks. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use super::fact::Fact;

/// Most reasons that are counted, and most that are shown.
const REASONS_MAX: usize = 256;
const SHOWN_MAX: usize = 4;

/// The sums of a job's tasks.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tasks {
    ended: u64,
    /// The tasks that have started again at home, and the time that they had used.
    dropped: (u64, Duration),
    round_trips: u64,
    sent_bytes: u64,
    received_bytes: u64,
    /// How often each program has stayed at home for each reason.
    kept: BTreeMap<(String, String), u64>,
}

impl Tasks {
    pub(super) fn apply(&mut self, fact: Fact<'_>) {
        match fact {
            Fact::TaskEnded(used) => {
                self.ended += 1;
                self.round_trips = self.round_trips.saturating_add(used.round_trips);
                self.sent_bytes = self.sent_bytes.saturating_add(used.sent_bytes);
                self.received_bytes = self.received_bytes.saturating_add(used.received_bytes);
            }
            Fact::TaskDropped(cpu) => {
                self.dropped = (self.dropped.0 + 1, self.dropped.1.saturating_add(cpu))
            }
            Fact::NoTask { name, why } if self.kept.len() < REASONS_MAX => {
                *self
                    .kept
                    .entry((name.to_owned(), why.to_owned()))
                    .or_default() += 1;
            }
            _ => {}
        }
    }

    /// Returns lines of the report, each with its label.
    pub(super) fn lines(&self) -> Vec<(&'static str, String)> {
        let [sent, received] = [self.sent_bytes, self.received_bytes].map(bytesize::ByteSize);
        let mut kept = Vec::from_iter(&self.kept);
        kept.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        let kept = kept.into_iter().take(SHOWN_MAX);
        let sums = [
            (
                "tasks on hosts",
                format!("{}, round trips: {}", self.ended, self.round_trips),
            ),
            ("carried", format!("{sent} from home, {received} to home")),
        ];
        let kept =
            kept.map(|((name, why), count)| ("kept at home", format!("{name} ({count}): {why}")));
        let (count, cpu) = self.dropped;
        let dropped = (count > 0).then(|| {
            (
                "tasks dropped",
                format!("{count}, after {:.1} s of CPU time", cpu.as_secs_f64()),
            )
        });
        sums.into_iter().chain(dropped).chain(kept).collect()
    }
}
