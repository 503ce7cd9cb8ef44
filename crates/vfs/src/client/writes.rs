//! Write-back, within the credit that home has granted.
//!
//! A write is logged, and the home proxy makes it, if its room is certain: home has reserved that for a regular file, and has
//! found it in a pipe that nobody else can write.
//!
//! A write to any other pipe or to a terminal may block, so the deputy makes it and only its own process waits. Nobody else may
//! learn of such a write earlier: the process has one thread and no shared memory, and its next request follows the write.

use std::time::Duration;

use super::descriptors::OFFSET_MAX;
use super::fd_table::FdTable;
use super::{Answer, Caller, Client, Shared, SignalCount, TableId};
use crate::messages::{Ask, AskFile, DATA_MAX, DeputyCall, OpenFile, Opened, PIPE_BUF, Writers};

/// First and largest credit for a regular file. Each renewal is four times the last one.
const CREDIT_MIN: u64 = DATA_MAX;
const CREDIT_MAX: u64 = 256 << 20;
/// What a write costs besides its bytes if it does not continue the last one: it may begin and end in new blocks.
const SEEK_COST: u64 = 8 << 10;
/// Longest write to a [`Stream`] that is deferred: a buffer of stdio, or of Python.
const STREAM_WRITE_MAX: u64 = 8 << 10;
/// What the shortest one costs. That limits the calls which wait for a deputy.
const STREAM_COST_MIN: u64 = 4;
/// Forwarded writes after which credit for a pipe or a terminal is asked for, and asked for again.
const STREAM_MISSES_MIN: u32 = 8;
/// Those after which home is to search for other writers of a pipe.
const SEARCH_MISSES_MIN: u32 = 32;
/// The same for writes of a full buffer of stdio or more, which many others tend to follow.
const BULK_MISSES_MIN: u32 = 4;
const BULK_BYTES_MIN: u64 = 4096;
/// Lifetime of a [`Stream`], besides the RTT: a tick of the scheduler, which a writer may lose natively.
const STREAM_TERM: Duration = Duration::from_millis(4);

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

    /// A file whose content is `written` here is small, and so has few blocks.
    fn cost(&self, offset: Option<u64>, bytes: u64, written: Option<&Vec<u8>>) -> u64 {
        match (offset, written) {
            _ if self.is_of_pipe => cost_in_pipe(bytes, self.left),
            (Some(offset), Some(written)) if offset + bytes <= DATA_MAX => {
                (offset + bytes).saturating_sub(written.len() as u64)
            }
            _ if offset == self.end => bytes,
            _ => bytes + SEEK_COST,
        }
    }
}

/// Returns how much a write of so many `bytes` takes of the room that is `left` in a pipe, which ends with a page. The kernel adds the
/// bytes beyond a whole number of pages to the last page if they fit. All others begin a new page, and the rest of the last one stays empty.
fn cost_in_pipe(bytes: u64, left: u64) -> u64 {
    const PAGE: u64 = PIPE_BUF as u64;
    let (odd, in_last_page) = (bytes % PAGE, left % PAGE);
    match () {
        () if bytes <= in_last_page => bytes,
        () if odd <= in_last_page => in_last_page + bytes - odd,
        () => in_last_page + bytes,
    }
}

/// Credit for a terminal, or for a pipe that others may write. It ends with the next reply, which may say that the reader has ended.
pub(super) struct Stream {
    pub(super) fd: i32,
    left: u64,
    until: Duration,
    /// Those of the process when it got the credit, which the next signal ends.
    signals: Option<SignalCount>,
    is_used: bool,
}

impl Stream {
    pub(super) fn new(fd: i32, left: u64, caller: &Caller) -> Stream {
        let until = caller.now + STREAM_TERM + caller.rtt;
        Stream {
            fd,
            left,
            until,
            signals: caller.isolation.if_alone(),
            is_used: false,
        }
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

    /// Asks for the data of a write if it may be made here, or if the host keeps a copy of the file.
    pub(super) fn offer_write(
        &mut self,
        caller: &Caller,
        fd: i32,
        offset: Option<u64>,
        bytes: u64,
    ) -> Result<Answer, Ask> {
        if caller.may_write && self.description(fd).is_some_and(|of| of.is_null) {
            return Ok(Answer::Value(bytes as i64));
        }
        match caller.may_write
            && self
                .use_file(fd)
                .is_some_and(|(_, of)| of.written.is_some())
        {
            true => Ok(Answer::Writable),
            false => self.check_credit(caller, fd, offset, bytes),
        }
    }

    fn check_credit(
        &mut self,
        caller: &Caller,
        fd: i32,
        offset: Option<u64>,
        bytes: u64,
    ) -> Result<Answer, Ask> {
        if !caller.may_write {
            return Err(Ask::default());
        }
        if let Some(stream) = &self.stream
            && let Some(signals) = caller.isolation.if_alone()
            && (stream.fd, stream.signals, offset) == (fd, Some(signals), None)
            && bytes.max(1) <= stream.left.min(STREAM_WRITE_MAX)
            && caller.now < stream.until
        {
            return Ok(Answer::Writable);
        }
        let is_streaming = self
            .stream
            .as_ref()
            .is_some_and(|of| of.fd == fd && of.is_used);
        let is_deputy_behind = self.deferred.is_deputy_behind();
        let mut renewed = None;
        if let Some((file, description)) = self.use_file(fd)
            && let Some(credit) = &file.credit
        {
            let at = offset.or(file.offset);
            let is_possible = match file.kind {
                // A guest that shares the memory may hold the other end as idle.
                Opened::Pipe => offset.is_none() && caller.isolation.if_private().is_some(),
                _ => offset.is_none_or(|offset| offset <= OFFSET_MAX),
            };
            if !is_possible {
                return Err(Ask::default());
            }
            let cost = credit.cost(at, bytes.min(DATA_MAX), file.content(description));
            let is_covered = cost <= credit.left;
            if is_covered && !is_deputy_behind {
                return Ok(Answer::Writable);
            }
            renewed = Some(description.credit * if is_covered { 1 } else { 4 });
        }
        let is_private = caller.isolation.if_private().is_some();
        let is_only_writer = is_private && self.meet(fd).is_only_writer;
        // A slow reader, or another call, interrupts a stream for a moment only.
        let resumes =
            self.meet(fd).has_streamed && self.meet(fd).misses.is_multiple_of(STREAM_MISSES_MIN);
        let mut ask = match renewed.is_some() || is_streaming || resumes || is_only_writer {
            true => self.renewal(fd),
            false => self.miss(fd, bytes),
        };
        let misses = self.meet(fd).misses;
        if let Some(file) = &mut ask.file {
            let wanted = renewed.unwrap_or(file.credit).max(2 * bytes);
            // A writer needs no offset.
            file.is_hot = false;
            file.credit = wanted.clamp(CREDIT_MIN, CREDIT_MAX);
            file.streams = caller.isolation.if_alone().is_some()
                && bytes <= STREAM_WRITE_MAX
                && misses >= STREAM_MISSES_MIN;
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
        if let Err(ask) = table.check_credit(caller, fd, offset, bytes) {
            if let Some(file) = table.file(fd) {
                let at = offset.or(file.offset);
                file.exclusive = None;
                table.note_write(fd, at, data);
            }
            return Err(ask);
        }
        table.touch(shared);
        table.report_observations(shared);
        if let Some(stream) = &mut table.stream
            && stream.fd == fd
            && stream.left >= bytes
        {
            (stream.left, stream.is_used) =
                (stream.left.saturating_sub(bytes.max(STREAM_COST_MIN)), true);
            table.deferred.add_to_deputy();
            shared.log.hurry(table.pid);
            let pieces = data.chunks(PIPE_BUF).map(<[u8]>::to_vec);
            table
                .pending
                .extend(pieces.map(|data| DeputyCall::Write { fd, data }));
            return Ok(());
        }
        let (pid, (file, description)) = (table.pid, table.use_file(fd).ok_or_else(Ask::default)?);
        let at = offset.or(file.offset);
        let content = file.content(description);
        let credit = file.credit.as_mut().ok_or_else(Ask::default)?;
        credit.left -= credit.cost(at, bytes, content);
        credit.end = at.map(|at| at + bytes);
        if offset.is_none() {
            file.offset = credit.end;
        }
        if file.exclusive.as_mut().is_none_or(|of| of.change(caller)) {
            shared.log.hurry(pid);
        }
        shared.log.push_write((pid, credit.fd), file.kind, at, data);
        if file.kind == Opened::Pipe {
            table.deferred.add_to_log();
            // Another thread may be waiting at home for the reader's answer, and sends no request that would take the log along.
            if !table.in_flight.is_empty() {
                shared.log.send_now();
            }
        }
        table.note_write(fd, at, data);
        Ok(())
    }

    /// Whether `fd` has credit, and appends or may share its offset with other processes.
    pub fn may_share_offset(&mut self, table: TableId, fd: i32) -> bool {
        let file = self.tables.get_mut(&table).and_then(|table| table.file(fd));
        file.is_some_and(|file| file.credit.is_some() && file.offset.is_none())
    }

    /// Returns the descriptor for which a process has credit until the next reply.
    pub fn stream(&self, table: TableId) -> Option<i32> {
        Some(self.tables.get(&table)?.stream.as_ref()?.fd)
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
