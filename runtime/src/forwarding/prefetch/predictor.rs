//! Which calls have followed which: the last few for each call.

use std::collections::VecDeque;
use std::sync::Arc;

use foldhash::HashMap;
use protocol::messages::prefetch::GUESSES_MAX;
use smallvec::SmallVec;

use super::{Guess, Last};

/// Followers that are remembered for each call.
const FOLLOWERS: usize = 3;
/// Most calls and pairs of calls in the table. A full table is cleared, and learns anew.
const CALLS_MAX: usize = 64 * 1024;
/// Longest call that is predicted, in encoded bytes: others have very long paths.
const LEARNED_BYTES_MAX: usize = 512;
/// Most predictions sent with one call: each costs one or two microseconds.
const TOGETHER_MAX: usize = 32;
const _: () = assert!(TOGETHER_MAX <= GUESSES_MAX);
/// How many calls ahead are predicted.
const STEPS_MAX: u32 = 96;
/// Most bytes of all predictions with one call.
const BYTES_MAX: usize = 8192;
/// Credit for a prediction that came true. One that is sent costs 1.
const WORTH: i32 = 32;
/// Bounds of the credit.
const CREDIT: std::ops::RangeInclusive<i32> = -256..=8192;
/// Without credit, one call of so many is sent with predictions, to see whether they pay by now.
const SELDOM: u32 = 16;

/// Credit at the start.
const CREDIT_AT_FIRST: i32 = 2048;

/// Call sequences of a job's processes on this node.
pub(crate) struct Table {
    followers: HashMap<u64, SmallVec<[Arc<Guess>; FOLLOWERS]>>,
    credit: i32,
    poor: u32,
}

impl Default for Table {
    fn default() -> Table {
        Table {
            followers: HashMap::default(),
            credit: CREDIT_AT_FIRST,
            poor: 0,
        }
    }
}

impl Table {
    /// Learns that the read-only call `next` has followed `last`.
    pub(crate) fn follows(&mut self, last: Last, next: &[u8]) {
        if next.len() > LEARNED_BYTES_MAX {
            return;
        }
        if self.followers.len() > CALLS_MAX - 4 {
            self.followers.clear();
        }
        let mut guess = None;
        for key in [last.way, last.both(), last.call, last.kind] {
            if key == 0 {
                continue;
            }
            let known = self.followers.entry(key).or_default();
            let at = known.iter().position(|guess| *guess.bytes == *next);
            let found = at.map(|at| known.remove(at)).or(guess.take());
            let found = found.unwrap_or_else(|| Arc::new(Guess::of(next)));
            guess = Some(Arc::clone(&found));
            known.truncate(FOLLOWERS - 1);
            known.insert(0, found);
        }
    }

    /// Returns the calls that will probably follow `last`, then one another.
    pub(crate) fn after(&mut self, last: Last) -> Vec<Arc<Guess>> {
        if self.credit < 0 {
            self.poor += 1;
            if !self.poor.is_multiple_of(SELDOM) {
                return Vec::new();
            }
        }
        let (mut guesses, mut bytes) = (Vec::<Arc<Guess>>::new(), 0);
        let mut lasts = VecDeque::from([last]);
        let mut steps = 0;
        'all: while let Some(last) = lasts.pop_front() {
            for guess in self.likely(last) {
                steps += 1;
                if steps > STEPS_MAX {
                    break 'all;
                }
                if guesses.iter().any(|known| known.key == guess.key) {
                    // Predict each call once: its answer serves repeated calls, too.
                    lasts.push_back(last.then_guess(guess));
                    continue;
                }
                bytes += guess.bytes.len();
                if guesses.len() == TOGETHER_MAX || bytes > BYTES_MAX {
                    break 'all;
                }
                lasts.push_back(last.then_guess(guess));
                guesses.push(Arc::clone(guess));
            }
        }
        self.earn(-(guesses.len() as i32));
        guesses
    }

    /// Predicts the next call: the last one that has followed both this call and the one before; if
    /// that pair is not known, one that has followed this call, or calls of its kind.
    fn likely(&self, last: Last) -> impl Iterator<Item = &Arc<Guess>> {
        let known = |key: u64, most: usize| Some((self.followers.get(&key)?, most));
        let found = known(last.way, 1)
            .or_else(|| known(last.both(), 1))
            .or_else(|| known(last.call, FOLLOWERS))
            .or_else(|| known(last.kind, FOLLOWERS));
        found
            .into_iter()
            .flat_map(|(followers, most)| followers.iter().take(most))
    }

    /// Forgets which calls have followed which.
    pub(crate) fn forget(&mut self) {
        self.followers.clear();
    }

    /// Adds credit for a prediction that came true.
    pub(crate) fn came_true(&mut self) {
        self.earn(WORTH);
    }

    fn earn(&mut self, credit: i32) {
        self.credit = (self.credit + credit).clamp(*CREDIT.start(), *CREDIT.end());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NR: u32 = 89;

    fn last(call: &str) -> Last {
        Last::default().then(NR, call.as_bytes(), true)
    }

    fn text(guesses: Vec<Arc<Guess>>) -> Vec<String> {
        let text = |guess: &Arc<Guess>| String::from_utf8_lossy(guess.bytes()).into_owned();
        guesses.iter().map(text).collect()
    }

    fn after(table: &mut Table, call: &str) -> Vec<String> {
        text(table.after(last(call)))
    }

    #[test]
    fn guesses_what_has_followed() {
        let mut table = Table::default();
        table.follows(last("/ab"), b"a");
        table.follows(last("/ab").then(NR, b"a", true), b"b");
        assert_eq!(after(&mut table, "/ab"), ["a", "b"]);
        // After an unknown pair both followers are possible, the latest first.
        let other = last("before").then(NR, b"/ab", true);
        table.follows(other, b"c");
        let third = last("third").then(NR, b"/ab", true);
        assert_eq!(text(table.after(third))[..2], ["c", "a"]);
        assert_eq!(text(table.after(other)), ["c"]);
        // After an unknown call, the follower of calls of its kind is predicted.
        assert_eq!(after(&mut table, "/new")[0], "c");
        let nothing = Last::default().then(1, b"another kind", true);
        assert!(table.after(nothing).is_empty());
    }

    #[test]
    fn opens_are_distinguished_by_earlier_checks() {
        const OPENS: u32 = 2;
        let mut table = Table::default();
        let opened =
            |before: &str, file: &[u8]| last(before).then(OPENS, file, false).then_another();
        let opens = |before: &str, file: &[u8]| last(before).then(OPENS, file, false);
        table.follows(opens("a", b"one"), b"after a");
        table.follows(opens("b", b"two"), b"after b");
        assert_eq!(text(table.after(opens("a", b"three"))), ["after a"]);
        assert_eq!(text(table.after(opens("b", b"four"))), ["after b"]);
        // A call that predicts nothing lies between: the read-only call before it still counts.
        assert_eq!(opened("a", b"one").looked(), last("a").call);
    }

    #[test]
    fn the_way_from_an_opened_file_tells_apart_what_looks_the_same() {
        const OPENS: u32 = 257;
        // Two headers: in the directories of each the same checks are made before the next one is
        // opened.
        let after_opening = |file: &str| {
            let opened = last("before").then(OPENS, file.as_bytes(), false);
            opened.opened(file.as_bytes())
        };
        let then = |last: Last, look: &[u8]| last.then(NR, look, true);
        let (one, other) = (after_opening("one.h"), after_opening("other.h"));
        let mut table = Table::default();
        for (start, next) in [(one, b"next of one"), (other, b"next of two")] {
            table.follows(start, b"/usr");
            table.follows(then(start, b"/usr"), b"/usr/include");
            table.follows(then(then(start, b"/usr"), b"/usr/include"), next);
        }
        assert_eq!(
            text(table.after(one)),
            ["/usr", "/usr/include", "next of one"]
        );
        assert_eq!(
            text(table.after(other)),
            ["/usr", "/usr/include", "next of two"]
        );
        // A missing file has been checked for as well.
        assert_eq!(one.then_absent(b"/usr").way, then(one, b"/usr").way);
    }

    #[test]
    fn repeated_searches_are_soon_predicted() {
        let mut table = Table::default();
        let mut before = last("x").opened(b"header");
        let mut known = 0;
        for turn in 0..10_000 {
            table.follows(before, b"the same");
            before = before.then(NR, b"the same", true);
            if turn == 1000 {
                known = table.followers.len();
            }
        }
        assert_eq!(table.followers.len(), known);
    }

    #[test]
    fn is_bounded() {
        let mut table = Table::default();
        for number in 0..3 * CALLS_MAX {
            let (call, next) = (number.to_string(), (number + 1).to_string());
            table.follows(last(&call), next.as_bytes());
        }
        assert!(table.followers.len() <= CALLS_MAX);
        let newest = 3 * CALLS_MAX - 100;
        assert!(after(&mut table, &newest.to_string()).len() <= TOGETHER_MAX);
        table.follows(last("x"), &[0; LEARNED_BYTES_MAX + 1]);
        assert!(!table.followers.contains_key(&last("x").call));
    }

    #[test]
    fn guesses_seldom_where_it_does_not_pay() {
        let mut table = Table::default();
        table.follows(last("a"), b"b");
        let at_first = CREDIT_AT_FIRST as u32 + 1;
        assert!((0..at_first).all(|_| !after(&mut table, "a").is_empty()));
        let sent = (0..10 * SELDOM).filter(|_| !after(&mut table, "a").is_empty());
        assert_eq!(sent.count(), 10);
        (0..40).for_each(|_| table.came_true());
        assert!(!after(&mut table, "a").is_empty());
    }
}
