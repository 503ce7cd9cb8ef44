//! Threads on any host that wait on futexes in paged objects.
//!
//! A host compares the word while it has the page, and sends the wait before it gives the page away.
//! Whoever changes the word afterwards needs the page first, so no wake-up overtakes its wait.

use std::collections::BTreeMap;

use protocol::messages::coherence::Spot;

/// A thread that waits: the number of its host, and that of the host's question.
pub type Waiter = (u64, u64);

/// The waiters of all futexes of a job, each in the order of their arrival.
#[derive(Debug, Default)]
pub struct FutexQueues {
    /// Waiters with their bits, by futex and turn.
    queued: BTreeMap<(Spot, u64), (Waiter, u32)>,
    places: BTreeMap<Waiter, (Spot, u64)>,
    turns: u64,
}

impl FutexQueues {
    /// Number of waiters.
    pub fn count(&self) -> usize {
        self.queued.len()
    }

    /// Puts a waiter at the end of the queue of `word`.
    pub fn wait(&mut self, word: Spot, bits: u32, waiter: Waiter) {
        self.cancel(waiter);
        self.turns += 1;
        self.queued.insert((word, self.turns), (waiter, bits));
        self.places.insert(waiter, (word, self.turns));
    }

    /// Removes a waiter. Returns whether it was still waiting.
    pub fn cancel(&mut self, waiter: Waiter) -> bool {
        let place = self.places.remove(&waiter);
        place.is_some_and(|place| self.queued.remove(&place).is_some())
    }

    /// Removes the first `count` waiters of `word` that have one of `bits`. Returns them with their bits.
    pub fn take(&mut self, word: Spot, bits: u32, count: u32) -> Vec<(Waiter, u32)> {
        let queue = self.queued.range((word, 0)..=(word, u64::MAX));
        let meant = queue
            .map(|(_, entry)| *entry)
            .filter(|(_, own)| own & bits != 0);
        let taken: Vec<_> = meant.take(count as usize).collect();
        for (waiter, _) in &taken {
            self.cancel(*waiter);
        }
        taken
    }

    /// Removes the waiters of a host that is lost.
    pub fn lose(&mut self, host: u64) {
        self.queued.retain(|_, ((of, _), _)| *of != host);
        self.places.retain(|(of, _), _| *of != host);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_are_woken_in_order_by_word_and_bits() {
        let word = |offset| Spot { object: 1, offset };
        let mut queues = FutexQueues::default();
        for (offset, bits, waiter) in [
            (0, 1, (2, 9)),
            (4, 1, (1, 1)),
            (0, 2, (1, 2)),
            (0, 3, (3, 1)),
            (0, 1, (1, 3)),
            (0, 1, (1, 4)),
        ] {
            queues.wait(word(offset), bits, waiter);
        }
        queues.lose(3);
        assert_eq!(queues.take(word(0), 1, 2), [((2, 9), 1), ((1, 3), 1)]);
        assert_eq!(
            (queues.cancel((1, 3)), queues.cancel((1, 4))),
            (false, true)
        );
        assert_eq!(queues.count(), 2);
    }
}
