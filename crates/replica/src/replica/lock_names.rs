//! Names that may be locks. Whoever makes such a name first has the lock, so home has to decide.

use super::Replica;
use crate::attr::Time;
use crate::messages::Seq;
use crate::name::{NodeId, Place};

/// The last words of such names, and their beginnings, in lower case.
const ENDINGS: [&str; 8] = [
    "lock",
    "lck",
    "lockfile",
    "lockdir",
    "locked",
    "mutex",
    "pid",
    "singletonlock",
];
const BEGINNINGS: [&str; 2] = ["lck..", ".#"];
/// For so long after home has changed a directory any name in it may be a lock. The clocks may differ by two seconds.
const CONTESTED_SECONDS: u64 = 3;

pub(super) fn looks_like_lock(name: &[u8]) -> bool {
    let last = crate::pid_file::last_word(name);
    let begins = |start: &str| {
        name.get(..start.len())
            .is_some_and(|it| it.eq_ignore_ascii_case(start.as_bytes()))
    };
    ENDINGS
        .iter()
        .any(|word| last.eq_ignore_ascii_case(word.as_bytes()))
        || BEGINNINGS.into_iter().any(begins)
}

impl Replica {
    /// Whether a process at home may want the same new name as a job, and rely on getting it first.
    pub(super) fn may_be_lock(&self, place: &Place, now: Time) -> bool {
        let changed = self.changed_at_home.get(&place.dir);
        changed.is_some_and(|at| now.seconds.abs_diff(at.seconds) <= CONTESTED_SECONDS)
            || looks_like_lock(place.name.as_bytes())
                && (changed.is_some() || !self.is_scratch(place.dir))
    }

    /// Call it when a file has lost a name. If that is a lock, somebody at home may be waiting for it.
    pub(super) fn note_unlocked(&mut self, id: NodeId) {
        let edits = self.nodes.get_mut(&id).and_then(|node| node.edits.as_mut());
        if edits.is_some_and(|edits| std::mem::take(&mut edits.has_lock_name)) {
            self.urgent = self.barrier();
        }
    }

    /// Returns the entry up to which the log is to be sent without delay.
    pub fn urgent(&self) -> Seq {
        self.urgent
    }
}

#[test]
fn names_of_locks_are_told_from_those_of_sources() {
    let locks = "index.lock LOCK .lock .cargo-lock postmaster.pid .X0-lock lock.3 \
        .s.PGSQL.5432.lock LCK..ttyS0 .#notes.txt";
    let others = "block clock.h lock.c lockdep.o package-lock.json rapid 42 unlock";
    assert!(
        locks
            .split(' ')
            .all(|name| looks_like_lock(name.as_bytes()))
    );
    assert!(
        !others
            .split(' ')
            .any(|name| looks_like_lock(name.as_bytes()))
    );
}
