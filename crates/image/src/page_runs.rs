//! Sets of pages, as runs in order that do not overlap.
//!
//! They are slices and no `RangeSet`: that would join the runs of neighbouring mappings, and would have to be built for each call,
//! often while a process is stopped.

use crate::schema::{PAGE_BYTES, PageRun};

/// Pages of `from` that are in `other`, each run within one of `from`.
pub fn common(from: &[PageRun], other: &[PageRun]) -> Vec<PageRun> {
    let mut found = Vec::new();
    let mut others = other.iter().peekable();
    for own in from {
        while others.next_if(|other| other.end() <= own.start).is_some() {}
        for other in others.clone().take_while(|other| other.start < own.end()) {
            found.push(PageRun::between(
                own.start.max(other.start),
                own.end().min(other.end()),
            ));
        }
    }
    found
}

/// Pages of `from` that are not in `other`, each run within one of `from`.
pub fn without(from: &[PageRun], other: &[PageRun]) -> Vec<PageRun> {
    let mut left = Vec::new();
    let mut others = other.iter().peekable();
    for own in from {
        while others.next_if(|other| other.end() <= own.start).is_some() {}
        let mut at = own.start;
        for other in others.clone().take_while(|other| other.start < own.end()) {
            if at < other.start {
                left.push(PageRun::between(at, other.start));
            }
            at = other.end();
        }
        if at < own.end() {
            left.push(PageRun::between(at, own.end()));
        }
    }
    left
}

/// Pages of either; runs that touch are one.
pub fn united(first: &[PageRun], second: &[PageRun]) -> Vec<PageRun> {
    let mut all: Vec<PageRun> = first.iter().chain(second).copied().collect();
    all.sort_unstable_by_key(|run| run.start);
    let mut united: Vec<PageRun> = Vec::with_capacity(all.len());
    for own in all {
        match united.last_mut() {
            Some(last) if own.start <= last.end() => {
                *last = PageRun::between(last.start, last.end().max(own.end()))
            }
            _ => united.push(own),
        }
    }
    united
}

/// Returns their length in bytes.
pub fn bytes(runs: &[PageRun]) -> u64 {
    runs.iter().map(PageRun::bytes).sum()
}

/// Returns the first pages of `runs`, of so many `bytes` at most.
pub fn first(runs: &[PageRun], bytes: u64) -> Vec<PageRun> {
    let mut left = bytes / PAGE_BYTES;
    let part = |run: &PageRun| {
        let count = run.count.min(left);
        left -= count;
        (count > 0).then_some(PageRun { count, ..*run })
    };
    runs.iter().map_while(part).collect()
}

/// Adds the page at `start`, which lies behind all `runs`.
pub fn append(runs: &mut Vec<PageRun>, start: u64) {
    match runs.last_mut() {
        Some(last) if last.end() == start => last.count += 1,
        _ => runs.push(PageRun { start, count: 1 }),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::schema::PAGE_BYTES;

    fn runs_of(pages: &BTreeSet<u64>) -> Vec<PageRun> {
        let single: Vec<PageRun> = pages
            .iter()
            .map(|page| PageRun::between(page * PAGE_BYTES, (page + 1) * PAGE_BYTES))
            .collect();
        united(&single, &[])
    }

    fn pages_of(runs: &[PageRun]) -> Vec<u64> {
        runs.iter()
            .flat_map(|run| (0..run.count).map(|n| run.start / PAGE_BYTES + n))
            .collect()
    }

    proptest! {
        #[test]
        fn they_are_sets(a in prop::collection::btree_set(0u64..40, 0..40), b in prop::collection::btree_set(0u64..40, 0..40)) {
            let (first, second) = (runs_of(&a), runs_of(&b));
            prop_assert_eq!(pages_of(&common(&first, &second)), a.intersection(&b).copied().collect::<Vec<_>>());
            prop_assert_eq!(pages_of(&without(&first, &second)), a.difference(&b).copied().collect::<Vec<_>>());
            prop_assert_eq!(pages_of(&united(&first, &second)), a.union(&b).copied().collect::<Vec<_>>());
            prop_assert_eq!(bytes(&first), a.len() as u64 * PAGE_BYTES);
        }
    }
}
