//! Asking home first. A call whose result the replica cannot foresee logs an [`Attempt`], and waits until home has
//! applied the log. If home has made the change, the replica makes it, too. The call is repeated, and takes the result.
//!
//! The kernel locks the directories or the file of a call, so no other call changes those meanwhile.

use std::collections::hash_map::Entry::Occupied;

use foldhash::HashMap;

use super::{Answer, Refusal, Replica};
use crate::attr::{Kind, Time};
use crate::log::Entry;
use crate::messages::{Attempt, Change, Seq, Verdict};
use crate::name::{NodeId, Place};

/// What tells a waiting call from all others: the name that it gives to a file, or else the file.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Caller {
    Name(Place),
    File(NodeId),
}

#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// Each with the time of its call.
    open: HashMap<Seq, (Attempt, Time)>,
    /// Each with its file, and with the entry that brings the replica up to date once the call has been repeated.
    results: HashMap<Caller, (Answer<NodeId>, Option<Seq>)>,
    /// The mode that home has given to a new file, by its mount, its kind and the mode that its call has asked for.
    modes: HashMap<(u64, Kind, u16), u16>,
}

/// Whether home still has to hear of a change of names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AtHome {
    Unmade,
    Made,
}

impl Replica {
    /// Asks home to make a change. The call has to return this refusal.
    pub(super) fn attempt<T>(&mut self, attempt: Attempt, now: Time) -> Answer<T> {
        let seq = self.log.head + 1;
        let node = self.node_mut(attempt.subject())?;
        node.changed = seq;
        let change = attempt.clone().change();
        self.note_author(attempt.subject());
        for place in change.iter().flat_map(Change::places) {
            self.note_author(place.dir);
            self.pending_names.insert(place.clone(), seq);
        }
        self.log
            .push(Entry::Change(Change::Attempt(seq, attempt.clone())));
        self.attempts.open.insert(seq, (attempt, now));
        if self.is_alone {
            self.postpone_attempts();
            return Err(Refusal::Await(0));
        }
        Err(Refusal::Await(self.barrier()))
    }

    /// Logs the changes of all open attempts as usual, because home will not answer.
    pub(super) fn postpone_attempts(&mut self) {
        for seq in std::collections::BTreeSet::from_iter(self.attempts.open.keys().copied()) {
            self.log.entries.remove(&seq);
            self.conclude_attempt(seq, Verdict::Postponed);
        }
        (self.attempts.results.values_mut()).for_each(|(_, refresh)| *refresh = None);
    }

    /// Returns whether a call is repeated because home has made its change. It fails as that change has.
    pub(super) fn has_asked(&mut self, caller: impl FnOnce() -> Caller) -> Answer<bool> {
        Ok(self.take_result(caller)?.is_some())
    }

    /// The same, and returns the file of that change. Home may have done anything to the file and its name since.
    pub(super) fn take_result(
        &mut self,
        caller: impl FnOnce() -> Caller,
    ) -> Answer<Option<NodeId>> {
        if self.attempts.results.is_empty() {
            return Ok(None);
        }
        let Occupied(mut found) = self.attempts.results.entry(caller()) else {
            return Ok(None);
        };
        // Whoever takes a lock has to see what its last holder has done.
        match *found.get_mut().1.get_or_insert(self.refresh) {
            refresh if refresh > self.log.applied => Err(Refusal::Await(refresh)),
            _ => found.remove().0.map(Some),
        }
    }

    /// Gives a new file or directory the mode that the last one like it has got at home. Returns whether there was one.
    /// The server of sshfs has a umask of its own, and FAT has one mode for all files.
    pub(super) fn foresee_mode(&mut self, id: NodeId) -> Answer<bool> {
        let attr = self.attr(id)?;
        let Some(&mode) = self.attempts.modes.get(&(attr.mount, attr.kind, attr.mode)) else {
            return Ok(false);
        };
        self.node_mut(id)?.attr.mode = mode;
        Ok(true)
    }

    pub(super) fn learn_mode(&mut self, id: NodeId, mode: u16) {
        let node = self.nodes.get_mut(&id);
        if let Some(attr) = node.map(|node| &mut node.attr)
            && matches!(attr.kind, Kind::File | Kind::Directory)
        {
            let asked = std::mem::replace(&mut attr.mode, mode);
            self.attempts
                .modes
                .insert((attr.mount, attr.kind, asked), mode);
        }
    }

    pub(super) fn conclude_attempt(&mut self, seq: Seq, verdict: Verdict) {
        let Some((attempt, now)) = self.attempts.open.remove(&seq) else {
            return;
        };
        let result = match verdict {
            Verdict::Made => self.follow(&attempt, AtHome::Made, now),
            Verdict::Postponed => self.follow(&attempt, AtHome::Unmade, now),
            Verdict::Refused(errno) => Err(Refusal::Errno(errno)),
        };
        let id = attempt.subject();
        if matches!(attempt, Attempt::Open(_)) && result.is_ok() {
            // Its call goes on, and may have to ask for more.
            return;
        }
        let name = attempt.new_name();
        if name.is_some_and(|place| result.is_ok() && self.may_be_lock(place, now))
            && let Ok(node) = self.node_mut(id)
        {
            node.edit().has_lock_name = true;
        }
        let caller = name.cloned().map_or(Caller::File(id), Caller::Name);
        self.attempts
            .results
            .insert(caller, (result.map(|()| id), None));
        self.collect(id);
    }

    /// Makes the change of an attempt, before any later update of home is taken in.
    fn follow(&mut self, attempt: &Attempt, at_home: AtHome, now: Time) -> Answer<()> {
        match attempt {
            // The caller's reference keeps the file, even if home removes it before the call is repeated.
            Attempt::Create { place, node, .. } => {
                self.name_new_file(place, *node, at_home, now)?;
                self.refer(*node).map(drop)
            }
            Attempt::Link { place, node } => self.add_name(place, *node, at_home, now),
            Attempt::Rename {
                from,
                to,
                is_exchange,
                ..
            } => self.move_name((from, to), (*is_exchange, false), at_home, now),
            Attempt::Open(file) => self.note_opened(file.node),
            Attempt::Allocate {
                file,
                range,
                keeps_size,
            } => {
                let size = (!keeps_size).then_some(range.end);
                self.note_opened(file.node)
                    .and_then(|()| self.grow(file.node, size, at_home, now))
            }
            Attempt::Measure(id) => {
                self.note_measured(*id);
                Ok(())
            }
            // The repeated call logs them as usual, which changes nothing more at home.
            Attempt::Mode { .. } | Attempt::Xattr { .. } => Ok(()),
        }
    }
}
