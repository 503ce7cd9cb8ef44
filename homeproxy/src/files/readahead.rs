//! Files that are read ahead: their content is sent before the guest asks.
//!
//! The host decides which files are worth it, and counts what the guest has read
//! (`protocol::messages::readahead`). Home takes the lease, sends as much as the host allows, and
//! moves the descriptor's position by what was read. A lane's thread never waits for a host that
//! does not read: it has to process messages about positions at any time.

use std::fs::{File, OpenOptions};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::stat::{SFlag, fstat};
use nix::unistd::{Whence, lseek};
use protocol::messages::readahead::{Ahead, End, PUSHED_BYTES_MAX, Pushed, WINDOW_BYTES_MAX};
use protocol::{Kind, LaneError, PAYLOAD_START, Sender};
use sys::pidfd;
use sys::window::Call;

use crate::deputies::Deputies;
use crate::deputy::{Deputy, DeputyThread, has_returned};
use crate::files::file_systems::is_local;
use crate::files::lease_breaks::LeaseBreaks;
use crate::files::leases::Leases;
use crate::files::path_cache::PathCache;
use crate::hosts::host::StreamId;
use crate::pending_signals::SignalWatch;

/// The stream of one lane, if any.
pub(crate) struct Reading {
    needs: Arc<Needs>,
    stream: Option<Stream>,
}

/// Resources for the streams of a job.
pub(crate) struct Needs {
    pub(crate) deputies: Arc<Deputies>,
    pub(crate) signals: Arc<SignalWatch>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) paths: Arc<PathCache>,
    pub(crate) breaks: Arc<LeaseBreaks>,
}

struct Stream {
    id: StreamId,
    needs: Arc<Needs>,
    /// Otherwise the file is not read ahead.
    has_lease: bool,
    /// Offset in the file at which the stream starts.
    start: u64,
    sent: u64,
    consumed: u64,
    limit: u64,
    stopped: bool,
    /// Whether its last frame has been sent.
    ended: bool,
    deputy: Arc<Deputy>,
}

impl Drop for Stream {
    fn drop(&mut self) {
        if self.has_lease {
            self.needs.leases.release(self.id);
        }
    }
}

impl Reading {
    /// A lane without a stream.
    pub(crate) fn new(needs: &Arc<Needs>) -> Reading {
        Reading {
            needs: Arc::clone(needs),
            stream: None,
        }
    }

    /// Processes a message of the host, which has been told of this `generation` of the path cache.
    ///
    /// # Errors
    /// What is wrong with it.
    pub(crate) fn heed(
        &mut self,
        thread: &DeputyThread,
        said: &Ahead,
        generation: u64,
    ) -> Result<(), &'static str> {
        if said.consumed > 0 {
            advance(thread, said.fd, Whence::SeekCur, said.consumed);
        }
        if said.start {
            if self.stream.is_some() {
                return Err("a stream begun before the last has ended");
            }
            self.stream = Some(Stream::start(&self.needs, thread, said, generation));
        }
        if let Some(stream) = self.stream.as_mut().filter(|s| s.id.stream == said.stream) {
            stream.consumed = stream.consumed.saturating_add(said.consumed);
            stream.limit = stream.limit.max(said.limit);
            if said.stop {
                stream.stopped = true;
                self.needs.leases.release(stream.id);
            }
            if stream.stopped && stream.ended {
                self.stream = None;
            }
        }
        thread.deputy.file_messages.add_one();
        Ok(())
    }

    /// Whether there is something to send.
    pub(crate) fn wants(&self) -> bool {
        self.stream.as_ref().is_some_and(Stream::wants)
    }

    /// Sends one frame, or as much of it as goes without waiting.
    pub(crate) fn push(&mut self, sender: &mut Sender) -> Result<(), LaneError> {
        let Some(stream) = self.stream.as_mut() else {
            return Ok(());
        };
        stream.push(sender)?;
        if stream.stopped && stream.ended {
            self.stream = None;
        }
        Ok(())
    }

    /// Ends the stream: the lane serves another thread from now on.
    pub(crate) fn leave(&mut self) {
        self.stream = None;
    }
}

impl Stream {
    fn start(needs: &Arc<Needs>, thread: &DeputyThread, said: &Ahead, generation: u64) -> Stream {
        let opened = open(&thread.deputy, said.fd);
        let id = thread.deputy.host.stream(said.stream);
        let start = opened.and_then(|(file, start)| {
            let watcher = needs.breaks.watcher()?;
            needs
                .leases
                .take(watcher, &thread.deputy, id, file)
                .then_some(start)
        });
        let mut stream = Stream {
            id,
            needs: Arc::clone(needs),
            start: start.unwrap_or(0),
            has_lease: start.is_some(),
            sent: 0,
            consumed: 0,
            limit: 0,
            stopped: false,
            ended: false,
            deputy: Arc::clone(&thread.deputy),
        };
        // The content may tell of a change that has also invalidated cached paths.
        if stream.has_lease
            && !(stream.is_in_order(thread) && needs.paths.generation() == generation)
        {
            needs.leases.release(id);
            stream.has_lease = false;
        }
        tracing::debug!(
            "descriptor {} of process {} is read ahead, stream {}: {}",
            said.fd,
            stream.deputy.pid,
            id.stream,
            stream.has_lease
        );
        stream
    }

    /// Whether the content may be sent with the number of the last signal. A process that wrote the
    /// file before the lease may have sent a signal before or after. The deputy stops for that
    /// signal before it executes another call: so have it execute one first.
    fn is_in_order(&self, thread: &DeputyThread) -> bool {
        let result = thread.own_slot().call(Call::new(libc::SYS_getpid, &[]));
        self.needs.signals.look(&thread.deputy);
        if thread.deputy.tells_later() && thread.withholds_signal() {
            return false;
        }
        // The leases of a process that has ended meanwhile are released already.
        has_returned(result) && self.needs.deputies.thread(thread.tid).is_some()
    }

    fn wants(&self) -> bool {
        // Send whole frames: a host that waits has consumed all, and so allows them.
        !self.ended && (self.stopped || !self.has_lease || self.room() >= PUSHED_BYTES_MAX as u64)
    }

    /// Bytes that may be sent now.
    fn room(&self) -> u64 {
        let unread = self.sent.saturating_sub(self.consumed);
        let window = WINDOW_BYTES_MAX.saturating_sub(unread);
        self.limit.saturating_sub(self.sent).min(window)
    }

    fn push(&mut self, sender: &mut Sender) -> Result<(), LaneError> {
        let room = (self.room() as usize).min(PUSHED_BYTES_MAX);
        let out = sender.begin_sized(Pushed::BYTES + room);
        let content = PAYLOAD_START + Pushed::BYTES;
        let (leases, offset) = (&self.needs.leases, self.start + self.sent);
        let read = (self.has_lease && !self.stopped)
            .then(|| leases.read_at(self.id, &mut out[content..], offset));
        let (bytes, end) = match read {
            None => (0, End::Refused),
            Some(None) => (0, End::Recalled),
            // The guest's own read meets the error, too.
            Some(Some(Err(_))) => (0, End::Refused),
            Some(Some(Ok(bytes))) if bytes < room => (bytes, End::OfFile),
            Some(Some(Ok(bytes))) => (bytes, End::No),
        };
        out.truncate(content + bytes);
        let front = Pushed {
            stream: self.id.stream,
            signals: self.deputy.signals.load(Ordering::SeqCst),
            end,
        };
        if let Some(into) = out[PAYLOAD_START..].first_chunk_mut() {
            front.encode(into);
        }
        self.sent += bytes as u64;
        self.ended = end != End::No;
        sender.send_some(Kind::Pushed, 0).map(drop)
    }
}

/// Opens the file behind descriptor `fd` again. Returns it with the descriptor's position, or
/// `None` if the file is not to be read ahead.
fn open(deputy: &Deputy, fd: i32) -> Option<(File, u64)> {
    let theirs = pidfd::getfd(deputy.pidfd.as_fd(), fd).ok()?;
    let flags = OFlag::from_bits_retain(fcntl(&theirs, FcntlArg::F_GETFL).ok()?);
    let is_plain = flags & OFlag::O_ACCMODE == OFlag::O_RDONLY
        && !flags.intersects(OFlag::O_DIRECT | OFlag::O_PATH);
    let stat = fstat(&theirs).ok()?;
    let kind = SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT;
    if !is_plain || kind != SFlag::S_IFREG || !is_local(&theirs) {
        return None;
    }
    let start = lseek(&theirs, 0, Whence::SeekCur).ok()?;
    // Do not break the lease of another process for it.
    let quiet = libc::O_NONBLOCK | (flags & OFlag::O_NOATIME).bits();
    let ours = OpenOptions::new()
        .read(true)
        .custom_flags(quiet)
        .open(format!("/proc/self/fd/{}", theirs.as_raw_fd()));
    (start < stat.st_size).then_some((ours.ok()?, start as u64))
}

/// Moves the position of descriptor `fd`, as the guest's reads would have.
pub(crate) fn advance(thread: &DeputyThread, fd: i32, from: Whence, bytes: u64) {
    let own = pidfd::getfd(thread.deputy.pidfd.as_fd(), fd);
    let moved = own.and_then(|file| Ok(lseek(&file, bytes as i64, from)?));
    if moved.is_err() {
        // The process's leader has ended before its other threads.
        let args = [fd as u64, bytes, from as u64];
        let moved = thread.own_slot().call(Call::new(libc::SYS_lseek, &args));
        if moved < 0 {
            // The process has just been killed.
            tracing::debug!("move the position of descriptor {fd} by {bytes}: {moved}");
        }
    }
}
