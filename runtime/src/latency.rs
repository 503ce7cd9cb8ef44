//! Latencies of a process's calls, kept only for statistics, and the [`Stopwatch`] of a lane, which runs only
//! for a report or a timeline.
//!
//! Latencies are measured as the guest sees them: from the notification to its answer. Each system call
//! has a histogram of fixed size; home receives the buckets and adds them up.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::mem;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use protocol::messages::control::{BUCKETS_MAX, Latencies, ToHome, encode};
use protocol::messages::waited::Waited;
use protocol::{Kind, Sender};

/// Longest latency that is told apart: an hour.
const LATENCY_US_MAX: u64 = 3_600_000_000;
/// Significant digits of a latency: a histogram has 13 KiB then.
const DIGITS: u8 = 2;
/// Most time spent waiting for content that home does not know of: a reader may never make another request.
const UNREPORTED_US_MAX: u64 = 10_000;

/// Outcome of a notified call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Answered with this result.
    Result(i64),
    /// Executed by the kernel here.
    Native,
}

/// Notified calls of one process, by number.
#[derive(Default)]
pub(crate) struct Calls {
    forwarded: BTreeMap<u32, Timed>,
    native: BTreeMap<u32, u64>,
}

struct Timed {
    histogram: Histogram<u32>,
    max_us: u32,
}

impl Calls {
    pub(crate) fn count(&mut self, nr: u32, outcome: Outcome, took: Duration) {
        if outcome == Outcome::Native {
            *self.native.entry(nr).or_default() += 1;
            return;
        }
        let us = (took.as_micros() as u64).clamp(1, LATENCY_US_MAX);
        let timed = match self.forwarded.entry(nr) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let Ok(histogram) = Histogram::new_with_bounds(1, LATENCY_US_MAX, DIGITS) else {
                    return;
                };
                let max_us = 0;
                new.insert(Timed { histogram, max_us })
            }
        };
        timed.histogram.saturating_record(us);
        timed.max_us = timed.max_us.max(us as u32);
    }

    /// Splits the calls into messages for home, each within its limits.
    pub(crate) fn parts(self, pid: i32) -> Vec<ToHome> {
        let mut parts = Vec::new();
        let mut forwarded = Vec::new();
        let mut buckets = 0;
        let part = |forwarded, native| ToHome::Statistics {
            pid,
            forwarded,
            native,
        };
        for (nr, timed) in self.forwarded {
            let latencies = timed.told(nr);
            buckets += latencies.buckets.len();
            if buckets > BUCKETS_MAX {
                buckets = latencies.buckets.len();
                parts.push(part(mem::take(&mut forwarded), Vec::new()));
            }
            forwarded.push(latencies);
        }
        let native: Vec<_> = self.native.into_iter().collect();
        if !(forwarded.is_empty() && native.is_empty()) {
            parts.push(part(forwarded, native));
        }
        parts
    }
}

impl Timed {
    fn told(&self, nr: u32) -> Latencies {
        let buckets = self.histogram.iter_recorded().map(|bucket| {
            let upper = bucket.value_iterated_to().min(u64::from(self.max_us));
            (upper as u32, bucket.count_at_value())
        });
        Latencies {
            nr,
            max_us: self.max_us,
            buckets: buckets.take(BUCKETS_MAX).collect(),
        }
    }
}

/// Times the waits of one lane for home. A report leaves with the next request, so it costs no packet.
#[derive(Default)]
pub(crate) struct Stopwatch {
    pub(crate) is_on: bool,
    /// When the last request began.
    asked: Option<Instant>,
    unreported: Waited,
}

impl Stopwatch {
    /// Begins to time a request, and queues the report of earlier waits before it.
    pub(crate) fn asks(&mut self, sender: &mut Sender) {
        if self.is_on {
            self.report(sender, Sender::queue);
            self.asked = Some(Instant::now());
        }
    }

    /// Notes that the answer, or a further part of it, has arrived.
    pub(crate) fn answered(&mut self) {
        self.unreported.answer_us = self.asked.map(|asked| asked.elapsed().as_micros() as u64);
    }

    /// Notes that a call about `fd` has waited for home without a request.
    pub(crate) fn record_stall(&mut self, fd: i32, stalled: Duration, sender: &mut Sender) {
        if !self.is_on || stalled.is_zero() {
            return;
        }
        self.unreported.fd = fd;
        self.unreported.content_us += stalled.as_micros() as u64;
        if self.unreported.content_us > UNREPORTED_US_MAX {
            self.report(sender, Sender::send);
        }
    }

    fn report<E>(
        &mut self,
        sender: &mut Sender,
        send: fn(&mut Sender, Kind, u64) -> Result<(), E>,
    ) {
        let waited = mem::take(&mut self.unreported);
        if waited == Waited::default() {
            return;
        }
        if encode(&waited, sender.begin()).is_ok() {
            // The next request finds that the lane is lost.
            let _ = send(sender, Kind::Waited, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test ends at the first failure")]

    use super::*;

    #[test]
    fn latencies_add_up() {
        let mut calls = Calls::default();
        for us in [0, 7, 7, 300, 1_000_001] {
            calls.count(0, Outcome::Result(-1), Duration::from_micros(us));
        }
        calls.count(9, Outcome::Native, Duration::from_micros(5));
        let [
            ToHome::Statistics {
                pid: 5,
                forwarded,
                native,
            },
        ] = &calls.parts(5)[..]
        else {
            panic!("one part")
        };
        assert_eq!(native, &[(9, 1)]);
        let [read] = &forwarded[..] else {
            panic!("one call")
        };
        assert_eq!((read.nr, read.max_us), (0, 1_000_001));
        let counts: Vec<u32> = read.buckets.iter().map(|bucket| bucket.1).collect();
        assert_eq!(counts, [1, 2, 1, 1]);
        let bounds: Vec<u32> = read.buckets.iter().map(|bucket| bucket.0).collect();
        assert_eq!((bounds[0], bounds[1]), (1, 7));
        assert!((300..=303).contains(&bounds[2]) && bounds[3] == 1_000_001);
    }

    #[test]
    fn many_latencies_are_told_in_parts() {
        let mut calls = Calls::default();
        for nr in 0..100 {
            for us in 1..200 {
                calls.count(nr, Outcome::Result(0), Duration::from_micros(us));
            }
        }
        let parts = calls.parts(1);
        let buckets = |part: &ToHome| match part {
            ToHome::Statistics { forwarded, .. } => {
                forwarded.iter().map(|call| call.buckets.len()).sum()
            }
            _ => usize::MAX,
        };
        assert_eq!(parts.iter().map(buckets).sum::<usize>(), 100 * 199);
        assert!(parts.iter().all(|part| buckets(part) <= BUCKETS_MAX));
        for part in parts {
            protocol::messages::control::encode(&part, &mut Vec::new()).unwrap();
        }
    }
}
