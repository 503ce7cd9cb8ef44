//! Reads of regular files.

use std::ops::Range;

use super::fd_table::FdTable;
use super::{Answer, Caller, Client, Missing, Shared, Source};
use crate::messages::{Ask, DATA_MAX, DelegationId, KEPT_MAX, Kind, Op};

/// Content is requested in multiples of these: for a read by itself, and ahead of a sequential reader.
const BLOCK: u64 = 16 << 10;
const AHEAD_BLOCK: u64 = 256 << 10;

impl Shared {
    /// Asks home for those bytes in `range` that have not been requested.
    fn request(&mut self, pid: i32, id: DelegationId, range: Range<u64>) {
        for gap in self.blocks.request(id, range) {
            // A small file comes in one piece, which can be stored.
            let step = if gap.start == 0 {
                DATA_MAX
            } else {
                AHEAD_BLOCK
            };
            for offset in gap.clone().step_by(step as usize) {
                let bytes = step.min(gap.end - offset);
                self.log.push(Op::Read {
                    pid,
                    id,
                    offset,
                    bytes,
                });
            }
        }
    }
}

/// Returns the end of what is requested with a read that ends at `end`.
fn request_end(end: u64, window: u64, size: u64) -> u64 {
    let block = if window > 0 { AHEAD_BLOCK } else { BLOCK };
    (end + window).next_multiple_of(block).min(size)
}

impl FdTable {
    pub(super) fn read(
        &mut self,
        shared: &mut Shared,
        caller: &Caller,
        fd: i32,
        offset: Option<u64>,
        bytes: u64,
    ) -> Result<Answer, Ask> {
        let Some(has_credit) = self.file(fd).map(|file| file.credit.is_some()) else {
            return Err(self.miss(fd, bytes));
        };
        self.touch(shared);
        self.try_read(shared, caller, fd, offset, bytes)
            .ok_or_else(|| match has_credit {
                true => self.renewal(fd),
                false => Ask::default(),
            })
    }

    fn try_read(
        &mut self,
        shared: &mut Shared,
        caller: &Caller,
        fd: i32,
        offset: Option<u64>,
        bytes: u64,
    ) -> Option<Answer> {
        let (pid, (file, _)) = (self.pid, self.use_file(fd)?);
        let (id, start) = (file.inode?, offset.or(file.offset)?);
        let part = |size: u64| start..(start + bytes).min(size).max(start);
        let mode = file.flags & libc::O_ACCMODE;
        let (pieces, range) = match (mode, &shared.dentries.inode(id)?.kind) {
            (libc::O_RDONLY, Kind::File { size, .. }) if start >= *size => {
                (Vec::new(), start..start)
            }
            (libc::O_RDONLY, &Kind::File { size, .. }) => {
                let (range, window) = (part(size), file.readahead.window(start));
                let ahead = request_end(range.end, window, size);
                let is_remote = shared.blocks.is_remote(id);
                let Some(pieces) = shared.blocks.get(id, &range) else {
                    let source = shared.dentries.source(id).filter(|_| !is_remote);
                    let range = if size <= DATA_MAX {
                        0..size
                    } else {
                        start - start % BLOCK..ahead
                    };
                    return Some(Answer::Missing(Missing { id, range, source }));
                };
                file.readahead.count(&range, caller.now, caller.rtt);
                if window > 0 && size > KEPT_MAX {
                    shared.blocks.evict(id, start.saturating_sub(window)..start);
                }
                if window > 0 && size > DATA_MAX && is_remote {
                    shared.request(pid, id, range.end..ahead);
                }
                (pieces, range)
            }
            _ => return None,
        };
        if offset.is_none() {
            file.offset = Some(range.end);
        }
        Some(Answer::Data {
            pieces,
            from: offset.is_none().then_some(start),
        })
    }
}

impl Client {
    /// Adds content that was found on the host.
    pub fn supply(&mut self, id: DelegationId, offset: u64, data: Vec<u8>) {
        if self.shared.dentries.get(id).is_some() {
            self.shared.blocks.insert(id, offset, data);
        }
    }

    /// Asks home for content that a read has missed.
    pub fn fetch(&mut self, caller: &Caller, id: DelegationId, range: Range<u64>) {
        if let (Some(table), Some(_)) =
            (self.tables.get(&caller.table), self.shared.dentries.get(id))
        {
            self.shared.request(table.pid, id, range);
        }
    }

    /// Asks home for the content of a small file that will probably be read.
    pub fn prefetch(&mut self, source: &Source) {
        if self.shared.dentries.get(source.id).is_some() {
            self.shared.request(0, source.id, 0..source.size);
        }
    }
}
