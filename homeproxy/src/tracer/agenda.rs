//! What the tracer has yet to do: notices for the features and tasks of its own, at once or at a deadline. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};
use std::time::Instant;

/// Everything of type `T` that is to be done, in order.
pub(super) struct Agenda<T> {
    ready: VecDeque<T>,
    /// By deadline and serial number.
    later: BTreeMap<(Instant, u64), (Owner, T)>,
    serial: u64,
}

/// The [`Deadline`] of an item, if that can be cancelled.
type Owner = Option<Weak<()>>;

/// An item with a deadline. Dropping this cancels it, so it cannot outlive the phase that keeps it.
#[must_use = "dropping this cancels the item"]
pub(super) struct Deadline(#[expect(dead_code, reason = "the agenda watches it")] Rc<()>);

impl<T> Agenda<T> {
    pub(super) fn new() -> Agenda<T> {
        Agenda {
            ready: VecDeque::new(),
            later: BTreeMap::new(),
            serial: 0,
        }
    }

    pub(super) fn push(&mut self, item: T) {
        self.ready.push_back(item);
    }

    /// Takes the oldest item that is ready.
    pub(super) fn pop(&mut self) -> Option<T> {
        self.ready.pop_front()
    }

    /// Adds an item that is due at `when`, if the result still lives then.
    pub(super) fn at(&mut self, when: Instant, item: T) -> Deadline {
        let owner = Rc::new(());
        self.insert(when, Some(Rc::downgrade(&owner)), item);
        Deadline(owner)
    }

    /// Adds an item that is due at `when` in any case.
    pub(super) fn surely_at(&mut self, when: Instant, item: T) {
        self.insert(when, None, item);
    }

    fn insert(&mut self, when: Instant, owner: Owner, item: T) {
        self.serial += 1;
        self.later.insert((when, self.serial), (owner, item));
    }

    /// Returns the next deadline.
    pub(super) fn next_deadline(&mut self) -> Option<Instant> {
        loop {
            let first = self.later.first_entry()?;
            match &first.get().0 {
                Some(owner) if owner.strong_count() == 0 => first.remove(),
                _ => return Some(first.key().0),
            };
        }
    }

    /// Takes the earliest item that is due by `now`.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<T> {
        self.next_deadline().filter(|next| *next <= now)?;
        self.later.pop_first().map(|(_, (_, item))| item)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn items_are_due_in_order_unless_their_deadline_is_dropped() {
        let (mut agenda, start) = (Agenda::new(), Instant::now());
        let second = |number| start + Duration::from_secs(number);
        let _late = agenda.at(second(3), "late");
        drop(agenda.at(second(1), "cancelled"));
        agenda.surely_at(second(2), "first");
        let cancelled_by_first = agenda.at(second(2), "cancelled by the first");
        let _same_time = agenda.at(second(2), "same time");
        assert_eq!(agenda.next_deadline(), Some(second(2)));
        assert_eq!(agenda.pop_due(second(1)), None);
        assert_eq!(agenda.pop_due(second(2)), Some("first"));
        drop(cancelled_by_first);
        assert_eq!(agenda.pop_due(second(2)), Some("same time"));
        assert_eq!(agenda.pop_due(second(2)), None);
        assert_eq!(agenda.next_deadline(), Some(second(3)));
    }
}
