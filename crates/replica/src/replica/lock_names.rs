//! Names that may be locks. Whoever makes such a name first has the lock, so home has to decide.

use super::Replica;
use crate::attr::Time;
use crate::messages::Seq;
use crate::name::{NodeId, Place};
use crate::pid_file::last_word;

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

/// So many of a job's directories wait for home, if no more than so many entries of the log are ahead of them.
const ASKED_DIRECTORIES_MAX: u32 = 4;
const ENTRIES_AHEAD_MAX: u64 = 16;
/// The directories of a git repository that any command makes where they are missing.
const STORES_OF_GIT: [&[u8]; 3] = [b"objects", b"refs", b"logs"];

pub(super) fn looks_like_lock(name: &[u8]) -> bool {
    let last = last_word(name);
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

    /// Whether a name belongs to a cache. Whoever makes it there is content with an equal file of somebody else.
    pub(super) fn is_in_cache(&self, place: &Place) -> bool {
        let has = |dir, name: &[u8]| {
            matches!(
                self.directory(dir).map(|it| it.get(name)),
                Ok(Some(Some(_)))
            )
        };
        std::iter::once(place)
            .chain(self.places_upwards(place.dir))
            .any(|Place { dir, name }| {
                let name = name.as_bytes();
                matches!(name.first(), Some(b'.' | b'_')) && last_word(name).ends_with(b"cache")
                    || STORES_OF_GIT.contains(&name) && has(*dir, b"HEAD")
                    || has(*dir, b"CACHEDIR.TAG")
            })
    }

    /// Whether home is asked first for the new file `id`. mkdir(2) does not tell whether its caller would accept
    /// another's directory, and jobs that start together make the same ones. The names of mkdtemp(3) are random.
    pub(super) fn asks_for_directory(&mut self, place: &Place, id: NodeId) -> bool {
        let asks = self.asked_directories < ASKED_DIRECTORIES_MAX
            && self.log.head <= self.log.applied + ENTRIES_AHEAD_MAX
            && self.directory(id).is_ok()
            && !self.is_scratch(id)
            && !self.is_scratch(place.dir);
        self.asked_directories += u32::from(asks);
        asks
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
