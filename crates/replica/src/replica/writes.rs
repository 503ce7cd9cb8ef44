//! The job's changes of content.

use std::ops::Range;

use super::attempts::{AtHome, Caller};
use super::{Answer, Replica, check};
use crate::attr::{Seal, Time};
use crate::content::SpoolId;
use crate::log::Entry;
use crate::messages::{Attempt, Author};
use crate::name::NodeId;
use crate::node::Node;

/// A write that is about to be made.
#[derive(Debug, Clone, Copy)]
pub struct Write {
    /// `None`: at the end of the file.
    pub offset: Option<u64>,
    /// Its length.
    pub bytes: u64,
    /// Whether the kernel writes a mapped page back. No program would hear of a refusal.
    pub is_of_mapping: bool,
    /// The job that makes it.
    pub author: Author,
}

impl Replica {
    /// Prepares a file for a change that happens `now`.
    pub(super) fn edit(&mut self, id: NodeId, now: Time) -> Answer<&mut Node> {
        self.settled.remove(&id);
        self.note_author(id);
        let node = self.node_mut(id)?;
        node.edit().settled = None;
        node.attr.ctime = now;
        Ok(node)
    }

    /// Begins a write, which [`end_write`](Self::end_write) has to end. Returns the spool file for its data, and their
    /// offset.
    pub fn begin_write(&mut self, id: NodeId, write: Write, now: Time) -> Answer<(SpoolId, u64)> {
        let start = write.offset.unwrap_or(self.attr(id)?.size);
        let has_asked = !write.is_of_mapping && self.has_asked(|| Caller::File(id))?;
        self.check_writable(id)?;
        check(
            write.offset.is_none() || self.attr(id)?.seal == Seal::None,
            libc::EPERM,
        )?;
        let growth = self.growth(id, start..start.saturating_add(write.bytes))?;
        if !write.is_of_mapping {
            self.open_program(id, now)?;
            if self.space(id)?.room.is_some_and(|room| growth > room) {
                check(!has_asked, libc::ENOSPC)?;
                return self.attempt(Attempt::Measure(id), now);
            }
        }
        self.charge(id, growth);
        self.note_author(id);
        self.next_spool += 1;
        let fresh = SpoolId(self.next_spool);
        let edits = self.node_mut(id)?.edit();
        edits.writes += 1;
        Ok((*edits.content.spool.get_or_insert(fresh), start))
    }

    /// Records that the spool file has got this `range`, which is empty after an error.
    pub fn end_write(
        &mut self,
        id: NodeId,
        range: Range<u64>,
        is_append: bool,
        now: Time,
    ) -> Answer<()> {
        self.node_mut(id)?.edit().writes -= 1;
        if range.is_empty() {
            return Ok(());
        }
        let node = self.edit(id, now)?;
        node.attr.size = node.attr.size.max(range.end);
        node.edit().content.write(range, is_append);
        self.content_changed(id, now)
    }

    /// Does what fallocate(2) does with these `flags`.
    pub fn allocate(&mut self, id: NodeId, range: Range<u64>, flags: i32, now: Time) -> Answer<()> {
        if self.has_asked(|| Caller::File(id))? {
            return Ok(());
        }
        self.check_unsealed(id)?;
        let keeps_size = flags & libc::FALLOC_FL_KEEP_SIZE != 0;
        let size = (!keeps_size).then_some(range.end);
        match flags & !libc::FALLOC_FL_KEEP_SIZE {
            0 if self.attr(id)?.nlink > 0 => {
                let file = self.seen(id)?;
                return self.attempt(
                    Attempt::Allocate {
                        file,
                        range,
                        keeps_size,
                    },
                    now,
                );
            }
            0 => {}
            libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_ZERO_RANGE => {
                self.open_program(id, now)?;
                let node = self.edit(id, now)?;
                let range = range.start..range.end.min(node.attr.size);
                if !range.is_empty() {
                    node.edit().content.punch(range);
                }
                self.content_changed(id, now)?;
            }
            _ => check(false, libc::EOPNOTSUPP)?,
        }
        self.grow(id, size, AtHome::Unmade, now)
    }

    /// Gives a file this `size`, unless it is longer.
    pub(super) fn grow(
        &mut self,
        id: NodeId,
        size: Option<u64>,
        at_home: AtHome,
        now: Time,
    ) -> Answer<()> {
        let former = self.attr(id)?.size;
        match size.filter(|size| *size > former) {
            None => Ok(()),
            Some(size) if at_home == AtHome::Unmade => self.resize(id, size, now),
            // A truncation would free the room again.
            Some(size) => {
                let attr = &mut self.edit(id, now)?.attr;
                (attr.size, attr.blocks, attr.mtime) = (size, size.div_ceil(512), now);
                self.log_times(id)
            }
        }
    }

    pub(super) fn resize(&mut self, id: NodeId, size: u64, now: Time) -> Answer<()> {
        let node = self.edit(id, now)?;
        let kept = std::mem::replace(&mut node.attr.size, size).min(size);
        node.edit().content.truncate(kept);
        self.content_changed(id, now)
    }

    /// Asks home before the first write into a program: a process there may be running it.
    pub(super) fn open_program(&mut self, id: NodeId, now: Time) -> Answer<()> {
        let node = self.node(id)?;
        let is_open = node
            .edits
            .as_ref()
            .is_some_and(|edits| edits.is_being_written);
        match node.attr.mode & 0o111 != 0 && node.attr.nlink > 0 && !is_open && !self.is_unsent(id)
        {
            true => self.attempt(Attempt::Open(self.seen(id)?), now),
            false => Ok(()),
        }
    }

    /// Records that home has opened a file for writing. The file's times close it.
    pub(super) fn note_opened(&mut self, id: NodeId) -> Answer<()> {
        self.node_mut(id)?.edit().is_being_written = true;
        self.log_times(id)
    }

    /// Returns the bytes that a write of this `range` takes of home's room.
    fn growth(&mut self, id: NodeId, range: Range<u64>) -> Answer<u64> {
        // FUSE servers state any size for their blocks.
        let block_bytes = self.space(id)?.block_bytes.clamp(1, 4096);
        let node = self.node_mut(id)?;
        Ok(match node.attr.nlink {
            0 => 0,
            _ => node.edit().content.growth(range, block_bytes.into()),
        })
    }

    fn content_changed(&mut self, id: NodeId, now: Time) -> Answer<()> {
        let node = self.node_mut(id)?;
        node.attr.mtime = now;
        let allocated = node.edit().content.allocated_bytes();
        node.attr.blocks = allocated.min(node.attr.size).div_ceil(4096) * 8;
        self.log_data(id)?;
        self.note_opened(id)?;
        self.node_mut(id)?.edit().written = self.log.head;
        Ok(())
    }

    pub(super) fn log_data(&mut self, id: NodeId) -> Answer<()> {
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.attr.nlink > 0) {
            node.edit()
                .data_entry
                .get_or_insert_with(|| self.log.push(Entry::Data(id)));
        }
        Ok(())
    }

    pub(super) fn log_times(&mut self, id: NodeId) -> Answer<()> {
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.attr.nlink > 0) {
            node.changed = self.log.push(Entry::Times(id));
            if let Some(former) = node.edit().times_entry.replace(self.log.head) {
                self.log.entries.remove(&former);
            }
            self.unfinished.remove(&id);
        }
        Ok(())
    }
}
