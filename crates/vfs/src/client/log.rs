//! The part of a host's log that has not been sent.

use std::hash::BuildHasher;

use foldhash::quality::FixedState;
use foldhash::{HashMap, HashSet};

use crate::messages::{DATA_MAX, Need, Op, Opened, Want};

/// Bytes of writes after which the log is sent without waiting for more.
const URGENT_BYTES: usize = 64 << 10;
/// Used paths in one entry, and in all.
const USED_AT_ONCE: usize = 256;
const USED_MAX: usize = 128 << 10;

#[derive(Default)]
pub(super) struct Log {
    unsent: Vec<Op>,
    last: u64,
    /// For each process, the last entry that is its own or that it may know of.
    known: HashMap<i32, u64>,
    /// The last entry that concerns all processes, and the last write.
    last_common: u64,
    last_write: u64,
    bytes: usize,
    /// A process waits for an entry.
    is_due: bool,
    /// See [`Backlog::Awaited`](super::Backlog::Awaited).
    pub(super) is_awaited: bool,
    /// The processes whose deputies have to catch up for that.
    pub(super) hurried: HashSet<i32>,
    /// Hashes of the paths that programs have used, and those of them that are not logged yet.
    seen: HashSet<u64>,
    used: HashMap<u32, Vec<Want>>,
}

impl Log {
    pub(super) fn push(&mut self, op: Op) {
        self.is_due |= matches!(op, Op::Read { .. });
        self.is_awaited |= matches!(
            op,
            Op::Forget(_) | Op::ReturnCredit { .. } | Op::Map { .. } | Op::Unmap { .. }
        );
        self.last += 1;
        match op {
            Op::Barrier => self.last_common = self.last,
            Op::Write { pid, .. } => {
                self.last_write = self.last;
                self.know_all(pid);
            }
            Op::ReturnCredit { pid, .. }
            | Op::Map { pid, .. }
            | Op::Unmap { pid, .. }
            | Op::Deputy { pid, .. }
            | Op::Observed { pid, .. } => self.know_all(pid),
            Op::Want(_) | Op::Read { .. } | Op::Forget(_) | Op::Used { .. } => {}
        }
        self.unsent.push(op);
    }

    /// Records that process `pid` may know of all entries so far.
    pub(super) fn know_all(&mut self, pid: i32) {
        self.known.insert(pid, self.last);
    }

    pub(super) fn forget_process(&mut self, pid: i32) {
        self.known.remove(&pid);
    }

    /// Returns the entry that a call of process `pid` has to follow: the last one, unless that is behind writes of which it cannot know.
    pub(super) fn last_for(&self, pid: i32) -> u64 {
        let known = self.known.get(&pid).map(|own| self.last_common.max(*own));
        known
            .filter(|known| *known < self.last_write)
            .unwrap_or(self.last)
    }

    /// Has the log sent without waiting for more.
    pub(super) fn send_now(&mut self) {
        self.is_due = true;
    }

    /// Records that another process may be waiting for what process `pid` has just done.
    pub(super) fn hurry(&mut self, pid: i32) {
        self.is_awaited = true;
        self.hurried.insert(pid);
    }

    /// Logs a write, as a part of the last entry if it continues that. Those to a pipe stay apart: its capacity depends on their sizes.
    pub(super) fn push_write(
        &mut self,
        (pid, fd): (i32, i32),
        kind: Opened,
        offset: Option<u64>,
        new: &[u8],
    ) {
        self.bytes += new.len();
        match self.unsent.last_mut() {
            Some(Op::Write {
                pid: last_pid,
                fd: last_fd,
                offset: start,
                data,
            }) if kind != Opened::Pipe
                && (*last_pid, *last_fd) == (pid, fd)
                && start.map(|start| start + data.len() as u64) == offset
                && (data.len() + new.len()) as u64 <= DATA_MAX =>
            {
                data.extend_from_slice(new);
            }
            _ => self.push(Op::Write {
                pid,
                fd,
                offset,
                data: new.to_vec(),
            }),
        }
    }

    /// Records that `program` uses `path`, which begins at `start` if it is relative.
    pub(super) fn note_used(&mut self, program: u32, start: &[u8], path: &[u8], need: Need) {
        let hash = FixedState::default().hash_one((program, start, path, need));
        if self.seen.len() < USED_MAX && self.seen.insert(hash) {
            let paths = self.used.entry(program).or_default();
            paths.push(super::lookups::want(start, path, need));
            if paths.len() == USED_AT_ONCE {
                self.push_used();
            }
        }
    }

    pub(super) fn push_used(&mut self) {
        for (program, paths) in std::mem::take(&mut self.used) {
            self.push(Op::Used { program, paths });
        }
    }

    pub(super) fn last(&self) -> u64 {
        self.last
    }

    pub(super) fn is_sent(&self) -> bool {
        self.unsent.is_empty()
    }

    /// Whether entry `number` has been taken.
    pub(super) fn has_sent(&self, number: u64) -> bool {
        number + self.unsent.len() as u64 <= self.last
    }

    pub(super) fn is_urgent(&self) -> bool {
        self.is_due || self.bytes >= URGENT_BYTES
    }

    pub(super) fn take(&mut self) -> Vec<Op> {
        (self.bytes, self.is_due) = (0, false);
        std::mem::take(&mut self.unsent)
    }
}
