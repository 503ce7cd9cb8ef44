//! Reports what the lookups of a program have [found](crate::observations), before anything that others could notice.

use std::hash::BuildHasher;

use foldhash::quality::FixedState;
use foldhash::{HashMap, HashSet};

use super::Shared;
use super::fd_table::FdTable;
use crate::messages::{Need, Op};
use crate::observations::{Found, NUMBERED_MAX, Observation, PATH_BYTES_MAX, PROGRAM_MAX, Report};

/// Most new observations in one entry of the log.
const NEW_AT_ONCE: usize = 256;

/// The numbers of the observations that the host has sent.
#[derive(Default)]
pub(super) struct Numbers {
    by_hash: HashMap<u64, u32>,
    next: u32,
}

/// The observations of one program.
#[derive(Default)]
pub(super) struct Observer {
    hashes: HashSet<u64>,
    unsent: Report,
    /// The hashes of [`Report::new`].
    new: Vec<u64>,
}

impl FdTable {
    /// Records what was `found` at `path`, which begins at `start` if it is relative.
    pub(super) fn observe(
        &mut self,
        shared: &mut Shared,
        (start, path, follows): (&[u8], &[u8], bool),
        found: Found,
    ) {
        let Some(observer) = &mut self.observer else {
            return;
        };
        if observer.hashes.len() >= PROGRAM_MAX || start.len() + path.len() >= PATH_BYTES_MAX {
            observer.unsent.is_incomplete = true;
            self.report_observations(shared);
            self.observer = None;
            return;
        }
        let hash = FixedState::default().hash_one((start, path, follows, found));
        if !observer.hashes.insert(hash) {
            return;
        }
        if let Some(number) = shared.observations.by_hash.get(&hash) {
            return observer.unsent.known.push(*number);
        }
        observer.new.push(hash);
        observer.unsent.new.push(Observation {
            path: super::lookups::want(start, path, Need::Attrs).path,
            follows,
            found,
        });
        if observer.new.len() == NEW_AT_ONCE {
            self.report_observations(shared);
        }
    }

    /// Logs the observations that home lacks.
    pub(super) fn report_observations(&mut self, shared: &mut Shared) {
        let has_news = |of: &&mut Observer| of.unsent != Report::default();
        let Some(observer) = self.observer.as_mut().filter(has_news) else {
            return;
        };
        let numbers = &mut shared.observations;
        let room = NUMBERED_MAX - numbers.next as usize;
        for hash in observer.new.drain(..).take(room) {
            numbers.by_hash.insert(hash, numbers.next);
            numbers.next += 1;
        }
        let (pid, report) = (self.pid, std::mem::take(&mut observer.unsent));
        shared.log.push(Op::Observed { pid, report });
    }
}
