//! How often a process has forwarded each system call. Counted for every guest, since users ask while
//! it runs; latencies are in the statistics, if those were asked for.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use syscalls::NR_MAX;

use crate::process::deputy::Deputy;
use crate::process::parts::{AtHome, Fate, Part};

/// Counts by the number of the call.
pub(crate) struct CallCounts(Box<[AtomicU64]>);

impl Default for CallCounts {
    fn default() -> CallCounts {
        CallCounts((0..=NR_MAX).map(|_| AtomicU64::new(0)).collect())
    }
}

impl CallCounts {
    /// Counts one call. A number that no system call has is ignored: it comes from another machine.
    pub(crate) fn add(&self, nr: u32) {
        if let Some(count) = self.0.get(nr as usize) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns names and counts of the calls that were made, the most frequent first.
    pub(crate) fn by_name(&self) -> Vec<(String, u64)> {
        let counts = self.0.iter().map(|count| count.load(Ordering::Relaxed));
        let named = (0..).zip(counts).filter(|(_, count)| *count > 0);
        let named =
            named.filter_map(|(nr, count)| Some((syscalls::row(nr)?.name.to_owned(), count)));
        let mut named: Vec<(String, u64)> = named.collect();
        named.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
        named
    }
}

impl Part for Arc<CallCounts> {
    const FORK: Fate<Self> = Fate::Reset;
    const EXECVE: Fate<Self> = Fate::Carried(Arc::clone);
    const MOVE: Fate<Self> = Fate::Reset;
    const HOME: AtHome<Self> = AtHome::Dropped;
}

impl Deputy {
    /// Its forwarded calls by name. The next program of the process continues to count.
    pub(crate) fn call_counts(&self) -> &Arc<CallCounts> {
        self.parts.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_counted_by_name() {
        let counts = CallCounts::default();
        for nr in [1, 0, 0, 3, 400, 9999, u32::MAX] {
            counts.add(nr);
        }
        let expected = [("read", 2), ("close", 1), ("write", 1)];
        assert_eq!(
            counts.by_name(),
            expected.map(|(name, count)| (name.to_owned(), count))
        );
    }
}
