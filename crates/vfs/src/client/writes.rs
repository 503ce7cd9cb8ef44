//! Write-back, within the credit that home has granted.
//!
//! A write is logged, and the home proxy makes it, if its room is certain: home has reserved that for a regular file, and has
//! found it in a pipe that nobody else can write.

use super::descriptors::OFFSET_MAX;
use super::fd_table::FdTable;
use super::{Answer, Caller, Client, Shared, TableId};
use crate::messages::{Ask, AskFile, DATA_MAX, OpenFile, Opened, Writers};

/// First and largest credit for a regular file. Each renewal is four times the last one.
const CREDIT_MIN: u64 = DATA_MAX;
const CREDIT_MAX: u64 = 256 << 20;
/// What a write costs besides its bytes if it does not continue the last one: it may begin and end in new blocks.
const SEEK_COST: u64 = 8 << 10;
/// Forwarded writes after which home is to search for other writers of a pipe.
const SEARCH_MISSES_MIN: u32 = 32;
/// The same for writes of a full buffer of stdio or more, which many others tend to follow.
const BULK_MISSES_MIN: u32 = 4;
const BULK_BYTES_MIN: u64 = 4096;

/// Credit for a regular file, or for a pipe that nobody else can write.
pub(super) struct Credit {
    /// The descriptor by which home writes.
    pub(super) fd: i32,
    left: u64,
    /// End of the last write, if it had an offset.
    end: Option<u64>,
    is_of_pipe: bool,
}

impl Credit {
    pub(super) fn new(fd: i32, granted: &OpenFile) -> Credit {
        Credit {
            fd,
            left: granted.credit,
            end: granted.offset,
            is_of_pipe: granted.kind == Opened::Pipe,
        }
    }

    fn cost(&self, offset: Option<u64>, bytes: u64) -> u64 {
        match () {
            () if self.is_of_pipe => cost_in_pipe(bytes, self.left),
            () if offset == self.end => bytes,
            () => bytes + SEEK_COST,
        }
    }
}

/// Returns how much a write of so many `bytes` takes of the room that is `left` in a pipe, which ends with a page. The kernel adds the
/// bytes beyond a whole number of pages to the last page if they fit. All others begin a new page, and the rest of the last one stays empty.
fn cost_in_pipe(bytes: u64, left: u64) -> u64 {
    const PAGE: u64 = 4096;
    let (odd, in_last_page) = (bytes % PAGE, left % PAGE);
    match () {
        () if bytes <= in_last_page => bytes,
        () if odd <= in_last_page => in_last_page + bytes - odd,
        () => in_last_page + bytes,
    }
}

impl FdTable {
    /// Returns the credit of `fd` to home if that is for a pipe, which is about to get another writer.
    pub(super) fn end_pipe_credit(&mut self, shared: &mut Shared, fd: i32) {
        if let Some(key) = self
            .key(fd)
            .filter(|_| self.is_delegated_as(fd, Opened::Pipe))
        {
            self.return_file(shared, key);
        }
    }

    /// Asks for the file that an open with these `flags` makes at home.
    pub(super) fn ask_for_opened(&self, caller: &Caller, flags: i32) -> Ask {
        let writes = flags & libc::O_ACCMODE != libc::O_RDONLY;
        let credit = if writes { CREDIT_MIN } else { 0 };
        let file = AskFile {
            credit,
            ..AskFile::opened(flags)
        };
        let is_wanted = flags & libc::O_PATH == 0 && (caller.may_write || !writes);
        Ask {
            file: is_wanted.then_some(file),
            view: writes && self.view.is_none(),
            ..Ask::default()
        }
    }

    /// Asks for the credit of `fd` again: a file that is read and written in turns keeps it.
    pub(super) fn renewal(&mut self, fd: i32) -> Ask {
        let of = self.meet(fd);
        of.misses = of.misses.wrapping_add(1);
        Ask {
            file: Some(self.ask_for(fd)),
            ..Ask::default()
        }
    }

    /// Asks for the data of a write if it may be made here.
    pub(super) fn offer_write(
        &mut self,
        caller: &Caller,
        fd: i32,
        offset: Option<u64>,
        bytes: u64,
    ) -> Result<Answer, Ask> {
        if !caller.may_write {
            return Err(Ask::default());
        } else if self.description(fd).is_some_and(|of| of.is_null) {
            return Ok(Answer::Value(bytes as i64));
        }
        let mut renewed = None;
        if let Some((file, description)) = self.use_file(fd)
            && let Some(credit) = &file.credit
        {
            let at = offset.or(file.offset);
            let is_possible = match file.kind {
                // Through shared memory it could tell the reader of a write that is still in the log.
                Opened::Pipe => offset.is_none() && caller.isolation.if_private().is_some(),
                _ => offset.is_none_or(|offset| offset <= OFFSET_MAX),
            };
            if !is_possible {
                return Err(Ask::default());
            }
            if credit.cost(at, bytes.min(DATA_MAX)) <= credit.left {
                return Ok(Answer::Writable);
            }
            renewed = Some(description.credit * 4);
        }
        let is_private = caller.isolation.if_private().is_some();
        let is_only_writer = is_private && self.meet(fd).is_only_writer;
        let mut ask = match renewed.is_some() || is_only_writer {
            true => self.renewal(fd),
            false => self.miss(fd, bytes),
        };
        let misses = self.meet(fd).misses;
        if let Some(file) = &mut ask.file {
            let wanted = renewed.unwrap_or(file.credit).max(2 * bytes);
            // A writer needs no offset.
            file.is_hot = false;
            file.credit = wanted.clamp(CREDIT_MIN, CREDIT_MAX);
            let misses_min = if bytes >= BULK_BYTES_MIN {
                BULK_MISSES_MIN
            } else {
                SEARCH_MISSES_MIN
            };
            let is_search_due = is_private && misses >= misses_min && misses.is_power_of_two();
            file.writers = match is_only_writer {
                true => Some(Writers::OnlyThis),
                false => is_search_due.then_some(Writers::Unknown),
            };
            ask.view = self.view.is_none();
        }
        Err(ask)
    }
}

impl Client {
    /// Makes a write of at most [`DATA_MAX`] bytes.
    ///
    /// # Errors
    /// It is to be forwarded after all, and to ask for this.
    pub fn write(
        &mut self,
        caller: &Caller,
        fd: i32,
        offset: Option<u64>,
        data: &[u8],
    ) -> Result<(), Ask> {
        let (bytes, shared) = (data.len() as u64, &mut self.shared);
        let table = self
            .tables
            .get_mut(&caller.table)
            .ok_or_else(Ask::default)?;
        table.offer_write(caller, fd, offset, bytes)?;
        table.touch(shared);
        table.report_observations(shared);
        let (pid, (file, _)) = (table.pid, table.use_file(fd).ok_or_else(Ask::default)?);
        let at = offset.or(file.offset);
        let credit = file.credit.as_mut().ok_or_else(Ask::default)?;
        credit.left -= credit.cost(at, bytes);
        credit.end = at.map(|at| at + bytes);
        if offset.is_none() {
            file.offset = credit.end;
        }
        shared.log.hurry(pid);
        shared.log.push_write((pid, credit.fd), file.kind, at, data);
        if file.kind == Opened::Pipe {
            table.pipe_writes += 1;
            // Another thread may be waiting at home for the reader's answer, and sends no request that would take the log along.
            if !table.in_flight.is_empty() {
                shared.log.send_now();
            }
        }
        Ok(())
    }

    /// Whether `fd` has credit, and appends or may share its offset with other processes.
    pub fn may_share_offset(&mut self, table: TableId, fd: i32) -> bool {
        let file = self.tables.get_mut(&table).and_then(|table| table.file(fd));
        file.is_some_and(|file| file.credit.is_some() && file.offset.is_none())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::fd::AsFd;

    use nix::fcntl::{FcntlArg, OFlag, fcntl};

    use super::*;

    #[test]
    fn the_credit_of_an_empty_pipe_covers_just_the_writes_that_the_kernel_takes() {
        for sizes in [
            &[1][..],
            &[1000],
            &[2049],
            &[4096],
            &[4097],
            &[1, 4096],
            &[3000, 9000, 70],
            &[8192, 1, 4095, 5000],
        ] {
            let (_reader, mut writer) = std::io::pipe().unwrap();
            fcntl(writer.as_fd(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).unwrap();
            let mut left = fcntl(writer.as_fd(), FcntlArg::F_GETPIPE_SZ).unwrap() as u64;
            for &bytes in sizes.iter().cycle() {
                let is_taken = writer
                    .write(&vec![0; bytes])
                    .is_ok_and(|written| written == bytes);
                let rest = left.checked_sub(cost_in_pipe(bytes as u64, left));
                assert_eq!(rest.is_some(), is_taken, "{sizes:?} with {left} left");
                let Some(rest) = rest else { break };
                left = rest;
            }
        }
    }
}
