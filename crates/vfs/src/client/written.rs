//! What a host knows of files because its guests have written them.

use std::time::Duration;

use super::fd_table::{Description, FdTable, Key};
use super::{Caller, Shared};
use crate::attrs::Attrs;
use crate::messages::{Ask, Op, WRITTEN_MAX};

/// Most bytes in the copies of a process's open files, which is checked whenever one reaches another step.
const OPEN_BYTES_MAX: usize = 64 << 20;
const OPEN_STEP_BYTES: usize = 256 << 10;
/// Longest hole that a copy fills with zeros.
const HOLE_MAX: u64 = 1 << 20;
/// Granularity of the times of an empty file without a name: so many RTTs, and at most that long.
const GRAIN_ROUND_TRIPS: u32 = 20;
const GRAIN_MAX: Duration = Duration::from_millis(500);

/// A written file that nobody else has open: [`Description::written`] is all its content.
pub(super) struct Exclusive {
    /// `None`: it has changed since home has sent them. Only home's kernel knows the new times.
    attrs: Option<Attrs>,
    /// Number of those changes, and the time of the last.
    version: u64,
    changed_at: Option<Duration>,
    /// The process has read the attributes since.
    is_examined: bool,
    /// Without a name nobody else can set its times.
    is_unlinked: bool,
}

impl Exclusive {
    pub(super) fn new(attrs: Option<Attrs>) -> Exclusive {
        Exclusive {
            attrs,
            version: 0,
            changed_at: None,
            is_examined: false,
            is_unlinked: attrs.is_some_and(|attrs| attrs.links() == 0),
        }
    }

    pub(super) fn examine(&mut self) -> Option<Attrs> {
        self.is_examined = true;
        self.attrs
    }

    /// Records a change. Returns whether another process may be waiting for it, as for the first line of a pid file.
    pub(super) fn change(&mut self, caller: &Caller) -> bool {
        self.changed_at = Some(caller.now);
        (self.attrs, self.version) = (None, self.version + 1);
        self.version == 1 && !self.is_unlinked
    }
}

/// A question for the attributes of an [`Exclusive`] file.
pub(super) struct Refresh {
    key: Key,
    inode: Option<u64>,
    version: u64,
}

impl Description {
    fn written_bytes(&self) -> usize {
        self.written.as_ref().map_or(0, Vec::len)
    }

    fn note_write(&mut self, at: Option<u64>, data: &[u8]) {
        self.written = self.written.take().and_then(|mut written| {
            let is_near = |at: &u64| {
                *at <= written.len() as u64 + HOLE_MAX && at + data.len() as u64 <= WRITTEN_MAX
            };
            let at = at.filter(is_near)? as usize;
            written.resize(written.len().max(at), 0);
            let (over, behind) = data.split_at(data.len().min(written.len() - at));
            written[at..][..over.len()].copy_from_slice(over);
            written.extend_from_slice(behind);
            Some(written)
        });
    }
}

impl FdTable {
    /// Adds a write to the copy of the file of `fd`, or drops that copy.
    pub(super) fn note_write(&mut self, fd: i32, at: Option<u64>, data: &[u8]) {
        let of = self.meet(fd);
        let steps = of.written_bytes() / OPEN_STEP_BYTES;
        of.note_write(at, data);
        if of.written_bytes() / OPEN_STEP_BYTES > steps && self.written_bytes() > OPEN_BYTES_MAX {
            self.meet(fd).written = None;
        }
        if let Some((file, Description { written: None, .. })) = self.use_file(fd) {
            file.exclusive = None;
        }
    }

    fn written_bytes(&self) -> usize {
        self.descriptions
            .values()
            .map(Description::written_bytes)
            .sum()
    }

    /// Cuts an unlinked file to `length`.
    pub(super) fn truncate(
        &mut self,
        shared: &mut Shared,
        caller: &Caller,
        fd: i32,
        length: u64,
    ) -> Option<()> {
        (caller.may_write && shared.options.may_expose).then_some(())?;
        let (pid, (file, description)) = (self.pid, self.use_file(fd)?);
        let fd = file.credit.as_ref()?.fd;
        let exclusive = file.exclusive.as_mut().filter(|file| file.is_unlinked)?;
        let written = description.written.as_mut();
        let written = written.filter(|written| length <= written.len() as u64)?;
        // This changes nothing but the times, which a coarser clock would leave as they are.
        let grain = GRAIN_MAX.min(GRAIN_ROUND_TRIPS * caller.rtt);
        if written.is_empty()
            && exclusive
                .changed_at
                .is_some_and(|at| caller.now < at + grain)
        {
            return Some(());
        }
        written.truncate(length as usize);
        exclusive.change(caller);
        shared.log.push(Op::Truncate { pid, fd, length });
        Some(())
    }

    /// Adds to `ask` the unlinked files whose attributes will probably be read again.
    pub(super) fn begin_refresh(&self, ask: &mut Ask) -> Vec<Refresh> {
        let mut places = ask.attrs.iter_mut();
        let mut refreshed = Vec::new();
        for (&key, file) in &self.files {
            if let (Some(of), Some(credit)) = (&file.exclusive, &file.credit)
                && of.is_unlinked
                && of.is_examined
                && of.attrs.is_none()
                && let Some(asked) = places.next()
            {
                *asked = Some(credit.fd);
                refreshed.push(Refresh {
                    key,
                    inode: file.inode,
                    version: of.version,
                });
            }
        }
        refreshed
    }

    /// Accepts the answers, for files that have not changed meanwhile.
    pub(super) fn end_refresh(&mut self, asked: &[Refresh], answers: &[Attrs]) {
        for (asked, attrs) in asked.iter().zip(answers) {
            if let Some(file) = self.files.get_mut(&asked.key)
                && file.inode == asked.inode
                && let Some(of) = &mut file.exclusive
                && of.version == asked.version
            {
                (of.attrs, of.is_examined) = (Some(*attrs), false);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copies_of_many_open_files_are_bounded() {
        let (mut table, data) = (FdTable::default(), vec![1; 1 << 20]);
        for fd in 0..40 {
            table.meet(fd).written = Some(Vec::new());
            (0..2).for_each(|part| table.note_write(fd, Some(part << 20), &data));
        }
        assert_eq!(table.written_bytes(), OPEN_BYTES_MAX);
    }
}
