//! What home has to know when a change does not arrive, or a job is killed.

use std::path::PathBuf;

use super::{Replica, SetAttr};
use crate::attr::{Kind, Time};
use crate::log::Entry;
use crate::messages::{ANYBODY, Author, Seq};
use crate::name::{NodeId, Place};

impl Replica {
    /// Returns the path of a name, relative to the root.
    pub(super) fn path_at(&self, place: &Place) -> PathBuf {
        let upwards = std::iter::once(place).chain(self.places_upwards(place.dir));
        let names = Vec::from_iter(upwards.map(|place| place.name.as_os_str()));
        names.into_iter().rev().collect()
    }

    /// Returns the absolute path that a file has got last.
    pub fn path(&self, id: NodeId) -> PathBuf {
        let relative = self.place(id).map(|place| self.path_at(place));
        PathBuf::from("/").join(relative.unwrap_or_default())
    }

    /// Returns the files whose content waits to be sent, each with its entry of the log.
    pub fn unsent_files(&self) -> impl Iterator<Item = (Seq, NodeId)> {
        self.log.entries.iter().filter_map(|(seq, entry)| {
            let Entry::Data(id) = entry else { return None };
            (self.attr(*id).ok()?.nlink > 0).then_some((*seq, *id))
        })
    }

    /// Makes a `call` of the job `author`.
    pub fn by<T>(&mut self, author: Author, call: impl FnOnce(&mut Replica) -> T) -> T {
        self.author = Some(author);
        let result = call(self);
        self.author = None;
        result
    }

    /// Records that the present call changes a file. Jobs whose changes home has applied are its authors no more.
    pub(super) fn note_author(&mut self, id: NodeId) {
        if let Some((author, node)) = self.author.zip(self.nodes.get_mut(&id)) {
            let authors = &mut node.edit().authors;
            authors.retain(|(other, seq)| *other != author && *seq > self.log.applied);
            authors.push((author, self.log.head + 1));
        }
    }

    /// Returns the jobs that have made the pending changes of a file.
    pub fn authors(&self, id: NodeId) -> Vec<Author> {
        match self.nodes.get(&id).and_then(|node| node.edits.as_ref()) {
            Some(edits) if !edits.authors.is_empty() => {
                edits.authors.iter().map(|(author, _)| *author).collect()
            }
            _ => vec![ANYBODY],
        }
    }

    /// Whether home could not make a change of this file.
    pub fn has_failed(&self, id: NodeId) -> bool {
        self.failed.contains(&id)
    }

    /// Whether home could not make some change.
    pub fn has_failures(&self) -> bool {
        !self.failed.is_empty()
    }

    /// Returns the written files that home has not been told to finish, and whose writer `is_killed`. That tells by a file's id, its
    /// inode number and its last entry of the log.
    pub fn cut_files(&self, is_killed: impl Fn(NodeId, u64, Seq) -> bool) -> Vec<NodeId> {
        let waiting = self.log.entries.values().filter_map(|entry| match entry {
            Entry::Times(id) => Some(*id),
            _ => None,
        });
        let is_cut = |id: &NodeId| {
            self.stat(*id)
                .ok()
                .zip(self.nodes.get(id))
                .is_some_and(|(stat, node)| {
                    stat.kind == Kind::File
                        && stat.nlink > 0
                        && is_killed(*id, stat.ino, node.changed)
                })
        };
        waiting
            .chain(self.unfinished.iter().copied())
            .filter(is_cut)
            .collect()
    }

    /// Records that the jobs are told of their end. What they remove of their own files from now on is incomplete.
    pub fn note_hangup(&mut self) {
        self.hung_up = Some(self.log.head);
    }

    /// Makes an incomplete file look older than its sources.
    pub fn date_back(&mut self, id: NodeId, now: Time) {
        let set = SetAttr {
            mtime: Some(Time::DATED_BACK),
            ..SetAttr::default()
        };
        // ESTALE: it has been removed.
        if self.set_attr(id, set, now).is_ok() {
            self.effects.push(super::Effect::StaleAttr(id));
        }
    }
}
