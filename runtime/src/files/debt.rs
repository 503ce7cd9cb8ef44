//! What a thread has done that home has not been told yet. Home is told in order, before the thread's next request
//! or within twice [`flush_interval`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::messages::deferred::{Deferred, WRITE_BYTES_MAX};
use protocol::messages::small_files::Owed;
use protocol::messages::with_data;
use protocol::{Kind, Sender};
use sys::thread::{Ranked, lock};

use super::path_cache::Entry;
use crate::forwarding::round_trip;
use crate::inside::Equipment;
use crate::lock_order::OWED;

/// Most mapped files that home hears of at once.
const MAPPED_MAX: usize = 256;

/// Returns the time after which operations are sent, at most twice that. Until then the host answers for a cached file,
/// which is worth more the farther home is.
pub(crate) fn flush_interval() -> Duration {
    Duration::from_millis(5) + round_trip::time()
}

/// The untold deeds of the thread of one lane.
pub(crate) struct Debt {
    sender: Arc<Ranked<Sender>>,
    /// Locked until a message is sent: a thread that finds nothing owed must send after it.
    owed: Ranked<Untold>,
}

/// Writes that a guest may answer itself.
#[derive(Clone, Copy)]
pub(crate) struct Writes {
    pub(crate) fd: i32,
    /// Room for all of them.
    pub(crate) bytes: usize,
}

/// Leave for a guest to run into debt by itself ([`crate::inside::offers`]).
struct Offer {
    to: Arc<Equipment>,
    since: Instant,
    /// The descriptor that it may open.
    fd: Option<i32>,
    writes: Option<Writes>,
}

/// In the order in which they have happened.
#[derive(Default)]
struct Untold {
    /// Number of messages about earlier deeds.
    told: u64,
    /// That number at the thread's last request, whose answer follows their execution.
    requested: u64,
    /// That number when another process last waited for their execution.
    confirmed: u64,
    /// That number after the last message about a cached file.
    files_told: u64,
    since: Option<Instant>,
    /// What it has done to its last descriptor.
    small: Option<Owed>,
    /// Cached files that it has mapped.
    mapped: Vec<u64>,
    unopened: Option<Unopened>,
    /// A descriptor, and what it has written to that.
    written: (i32, Vec<u8>),
    /// Signals that it has begun or ceased to ignore, and those of them that it ignores; a bit each.
    signals: (u64, u64),
    offer: Option<Offer>,
    /// The descriptor that it has opened by itself, until its worker knows.
    opened: Option<i32>,
}

/// A cached file that the guest has open, and its deputy has not. Mostly it is closed before home needs to know.
pub(crate) struct Unopened {
    pub(crate) entry: Arc<Entry>,
    /// Number of the file at home.
    pub(crate) file: u64,
    pub(crate) flags: i32,
    pub(crate) fd: i32,
    pub(crate) position: u64,
}

impl Debt {
    pub(crate) fn new(sender: &Arc<Ranked<Sender>>) -> Debt {
        Debt {
            sender: Arc::clone(sender),
            owed: Ranked::new(&OWED, Untold::default()),
        }
    }

    /// Adds a read, a seek, a flag or the close of a small file.
    pub(crate) fn owe(&self, mut more: Owed) {
        let mut untold = lock(&self.owed);
        match untold.small {
            _ if untold.unopened.is_some() => self.tell(&mut untold),
            Some(before) if before.fd != more.fd || before.closes => self.tell(&mut untold),
            Some(before) => {
                more.closes_on_exec = more.closes_on_exec.or(before.closes_on_exec);
                if more.seeks.is_none() {
                    (more.seeks, more.consumed) = (before.seeks, before.consumed + more.consumed);
                }
            }
            None => {}
        }
        untold.small = Some(more);
        untold.since.get_or_insert_with(Instant::now);
    }

    /// Adds the open of a cached file.
    pub(crate) fn open(&self, file: Unopened) {
        let mut untold = lock(&self.owed);
        if untold.unopened.is_some() {
            self.tell(&mut untold);
        }
        untold.unopened = Some(file);
        untold.since.get_or_insert_with(Instant::now);
    }

    /// Lets `answer` use that file, if it is `fd` and home still does not know of it.
    pub(crate) fn with_unopened<T>(
        &self,
        fd: i32,
        answer: impl FnOnce(&mut Unopened) -> Option<T>,
    ) -> Option<T> {
        lock(&self.owed)
            .unopened
            .as_mut()
            .filter(|file| file.fd == fd)
            .and_then(answer)
    }

    /// Closes that file, so that home never learns of it. Returns whether it was `fd`.
    pub(crate) fn close_unopened(&self, fd: i32) -> bool {
        let mut untold = lock(&self.owed);
        let is_closed = untold.unopened.take_if(|file| file.fd == fd).is_some();
        if is_closed
            && untold.small.is_none()
            && untold.mapped.is_empty()
            && untold.written.1.is_empty()
            && untold.signals.0 == 0
        {
            untold.since = None;
        }
        is_closed
    }

    /// Adds a mapping of the cached file with this number.
    pub(crate) fn map(&self, file: u64) {
        let mut untold = lock(&self.owed);
        if untold.mapped.len() == MAPPED_MAX {
            self.tell(&mut untold);
        }
        if !untold.mapped.contains(&file) {
            untold.mapped.push(file);
        }
        untold.since.get_or_insert_with(Instant::now);
    }

    /// Sends that a file is no longer mapped, after the pending mappings and before later ones.
    pub(crate) fn unmap(&self, device: (u32, u32), inode: u64) {
        let mut untold = lock(&self.owed);
        if !untold.mapped.is_empty() {
            self.queue(&mut untold);
        }
        untold.told += 1;
        let mut sender = lock(&self.sender);
        // The thread's next call reports a lost connection.
        let _ = with_data::encode(&Deferred::Unmap { device, inode }, &[], sender.begin())
            .and_then(|()| sender.send(Kind::Deferred, 0));
    }

    /// Adds that `signal` is ignored now and was not, or the reverse. Two such changes cancel out.
    pub(crate) fn toggle_ignored(&self, signal: i32, is_ignored: bool) {
        let (mut untold, bit) = (lock(&self.owed), 1 << (signal - 1));
        let (changed, ignored) = &mut untold.signals;
        *changed ^= bit;
        *ignored = *ignored & !bit | if is_ignored { *changed & bit } else { 0 };
        untold.since.get_or_insert_with(Instant::now);
    }

    /// Adds a write of at most [`WRITE_BYTES_MAX`]. Earlier ones that are still here were to the same descriptor.
    pub(crate) fn write(&self, fd: i32, data: &[u8]) {
        self.add_written(&mut lock(&self.owed), fd, data);
    }

    fn add_written(&self, untold: &mut Untold, fd: i32, data: &[u8]) {
        if untold.written.1.len() + data.len() > WRITE_BYTES_MAX {
            self.tell(untold);
        }
        untold.written.0 = fd;
        untold.written.1.extend_from_slice(data);
        untold.since.get_or_insert_with(Instant::now);
    }

    /// Lets the guest open cached files as `fd`, and make `writes`. It is in a call, and has no other offer.
    pub(crate) fn offer(&self, to: &Arc<Equipment>, fd: Option<i32>, writes: Option<Writes>) {
        let mut untold = lock(&self.owed);
        let fd = fd.filter(|_| untold.unopened.is_none());
        if let Some(fd) = fd {
            to.ledger.offer_descriptor(fd);
        }
        if let Some(Writes { fd, bytes }) = writes {
            to.ledger.offer_room(fd, bytes);
        }
        untold.offer = Some(Offer {
            to: Arc::clone(to),
            since: Instant::now(),
            fd,
            writes,
        });
    }

    /// Ends the offer. Returns the descriptor that the guest has opened by it and not closed.
    pub(crate) fn take_back(&self) -> Option<i32> {
        let mut untold = lock(&self.owed);
        self.collect(&mut untold);
        untold.opened.take()
    }

    /// Ends the offer, and adds what the guest has done by it.
    fn collect(&self, untold: &mut Untold) {
        let Some(Offer { to, fd, writes, .. }) = untold.offer.take() else {
            return;
        };
        if let Some(writes) = writes {
            self.add_written(untold, writes.fd, &to.ledger.take_written());
        }
        if let (Some(fd), Some(open)) = (fd, to.ledger.take_file())
            && let Some(entry) = to.volume.entry(open.entry)
            && let Some(Ok(file)) = entry.facts.open
        {
            untold.unopened = Some(Unopened {
                entry,
                file,
                flags: open.flags,
                fd,
                position: open.position.into(),
            });
            untold.opened = Some(fd);
            untold.since.get_or_insert_with(Instant::now);
        }
    }

    /// Tells home now.
    pub(crate) fn pay(&self) {
        let mut untold = lock(&self.owed);
        self.collect(&mut untold);
        self.tell(&mut untold);
    }

    /// Tells home together with a request that is about to be sent.
    pub(crate) fn pay_with_request(&self) {
        let mut untold = lock(&self.owed);
        self.collect(&mut untold);
        self.queue(&mut untold);
        untold.requested = untold.told;
    }

    /// Sends everything, between two requests of the thread. Returns the number of messages, unless home has executed
    /// them all.
    pub(crate) fn flush(&self) -> Option<u64> {
        self.pay();
        let untold = lock(&self.owed);
        (untold.told > untold.requested).then_some(untold.told)
    }

    /// Does the same for another process, to which a request under way proves nothing.
    pub(crate) fn flush_for_others(&self) -> Option<u64> {
        self.pay();
        let untold = lock(&self.owed);
        (untold.told > untold.confirmed).then_some(untold.told)
    }

    /// Records that home has executed `count` messages.
    pub(crate) fn confirm(&self, count: u64) {
        lock(&self.owed).confirmed = count;
    }

    /// Sends everything. Returns the number of messages that home has to execute before it closes cached files, if any.
    pub(crate) fn flush_files(&self) -> Option<u64> {
        self.pay();
        Some(std::mem::take(&mut lock(&self.owed).files_told)).filter(|count| *count > 0)
    }

    /// Tells home what may be older than [`flush_interval`]. Returns whether nothing is left.
    pub(crate) fn pay_old(&self) -> bool {
        let mut untold = lock(&self.owed);
        let is_old = |since: Instant| since.elapsed() >= flush_interval();
        let has_expired = untold
            .offer
            .as_ref()
            .is_some_and(|offer| is_old(offer.since));
        if has_expired {
            self.collect(&mut untold);
        }
        if has_expired || untold.since.is_some_and(is_old) {
            self.tell(&mut untold);
        }
        untold.since.is_none() && untold.offer.is_none()
    }

    /// Returns the descriptor that was closed, if its number is still free: the caller tells home.
    pub(crate) fn take_closed(&self) -> Option<i32> {
        let untold = &mut *lock(&self.owed);
        let closed = untold
            .small
            .take_if(|owed| owed.closes && untold.unopened.is_none());
        closed.map(|owed| owed.fd)
    }

    /// How many messages home has been sent.
    pub(crate) fn told(&self) -> u64 {
        lock(&self.owed).told
    }

    /// Forgets all: the thread has ended. Returns the debt of the lane's next thread.
    pub(crate) fn begin_anew(&self) -> Debt {
        *lock(&self.owed) = Untold::default();
        Debt::new(&self.sender)
    }

    /// Errors are ignored: the thread's next call reports a lost connection.
    fn tell(&self, untold: &mut Untold) {
        if untold.since.is_some() {
            self.queue(untold);
            let _ = lock(&self.sender).flush();
        }
    }

    fn queue(&self, untold: &mut Untold) {
        if untold.since.take().is_none() {
            return;
        }
        let (small, unopened) = (untold.small.take(), untold.unopened.take());
        let (mapped, (fd, data)) = (
            std::mem::take(&mut untold.mapped),
            std::mem::take(&mut untold.written),
        );
        let (changed, ignored) = std::mem::take(&mut untold.signals);
        let mut sender = lock(&self.sender);
        if let Some(owed) = small {
            untold.told += 1;
            owed.encode(sender.begin());
            let _ = sender.queue(Kind::Owed, 0);
        }
        let mut send = |call: Deferred, data: &[u8]| {
            untold.told += 1;
            if matches!(call, Deferred::Map(_) | Deferred::Open { .. }) {
                untold.files_told = untold.told;
            }
            let _ = with_data::encode(&call, data, sender.begin())
                .and_then(|()| sender.queue(Kind::Deferred, 0));
        };
        if changed != 0 {
            send(Deferred::Ignore { changed, ignored }, &[]);
        }
        if !mapped.is_empty() {
            send(Deferred::Map(mapped), &[]);
        }
        if let Some(Unopened {
            file,
            flags,
            fd,
            position,
            ..
        }) = unopened
        {
            send(
                Deferred::Open {
                    file,
                    flags,
                    fd,
                    position,
                },
                &[],
            );
        }
        if !data.is_empty() {
            send(Deferred::Write(fd), &data);
        }
    }
}
