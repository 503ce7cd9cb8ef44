//! The [`vfs::Client`] of this host behind its lock, and the two numbers that order other lanes against its own.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::SeqCst};
use std::sync::{Condvar, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use protocol::messages::batch;
use protocol::{Kind, Sender};
use sys::thread::{Ranked, lock};
use vfs::Client;
use vfs::client::{Backlog, Chores, Options, Piece, Source};
use vfs::messages::{Update, Want};

use crate::lock_order::LOG;
use crate::round_trip;

/// Time after which home learns of a [`Backlog`], besides one RTT. Each flush wakes home and a deputy, so for a private one it doubles
/// while guests keep busy.
const FLUSH_AFTER: Duration = Duration::from_millis(5);
const FLUSH_AFTER_MAX: Duration = Duration::from_millis(500);
/// Guests keep busy if the next backlog begins within this time after a flush.
const BUSY_WITHIN: Duration = Duration::from_millis(200);

pub(crate) struct Delegations {
    client: Mutex<Client>,
    /// Number of the last batch of updates. It changes while `client` is locked.
    applied: AtomicU64,
    updated: Condvar,
    /// Notified when lookups are no longer pending.
    looked_up: Condvar,
    /// Locked from when entries are taken from the log until they are sent.
    log: OnceLock<Ranked<Sender>>,
    /// The [`Backlog`] for which the flusher's timer is running. It changes while `client` is locked.
    armed: AtomicU8,
    alarm: Mutex<Alarm>,
    rung: Condvar,
    began: Instant,
}

/// Why the flusher is to wake up.
#[derive(Default)]
struct Alarm {
    /// The log is to be sent now.
    is_urgent: bool,
    /// When home is to learn what others may wait for, and all the rest. So one guest's output does not wake the deputies of all.
    awaited: Option<Instant>,
    private: Option<Instant>,
    /// When the rest was last due, and the wait for that.
    last: Option<Instant>,
    private_wait: Duration,
}

impl Alarm {
    fn arm(&mut self, backlog: Backlog, now: Instant, round_trip: Duration) {
        if backlog == Backlog::Awaited {
            self.awaited.get_or_insert(now + FLUSH_AFTER + round_trip);
        }
        if self.private.is_none() {
            self.private_wait = match self.last.is_some_and(|last| now < last + BUSY_WITHIN) {
                true => FLUSH_AFTER_MAX.min(2 * self.private_wait),
                false => FLUSH_AFTER,
            };
            self.private = Some(now + self.private_wait + round_trip);
            self.last = self.private;
        }
    }

    /// Returns the least backlog that is to be sent `now`, and stops its timer.
    fn take_due(&mut self, now: Instant) -> Option<Backlog> {
        if self.private.take_if(|due| *due <= now).is_some() {
            self.awaited = None;
            return Some(Backlog::Private);
        }
        let awaited = self.awaited.take_if(|due| *due <= now);
        awaited.map(|_| Backlog::Awaited)
    }
}

impl Delegations {
    pub(crate) fn new(options: Options) -> Delegations {
        Delegations {
            client: Client::new(options).into(),
            applied: 0.into(),
            updated: Condvar::new(),
            looked_up: Condvar::new(),
            log: OnceLock::new(),
            armed: (Backlog::None as u8).into(),
            alarm: Mutex::default(),
            rung: Condvar::new(),
            began: Instant::now(),
        }
    }

    /// The client's clock.
    pub(crate) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Uses the client. What that leaves unsent is flushed soon.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut Client) -> T) -> T {
        let mut client = lock(&self.client);
        let result = work(&mut client);
        let backlog = client.backlog();
        if self.armed.fetch_max(backlog as u8, SeqCst) < backlog as u8 {
            lock(&self.alarm).arm(backlog, Instant::now(), round_trip::time());
            self.rung.notify_one();
        }
        result
    }

    /// Gives the log its lane.
    pub(crate) fn connect(&self, sender: Sender) {
        self.log.get_or_init(|| Ranked::new(&LOG, sender));
    }

    /// Sends the log. Waits while the lane is full.
    pub(crate) fn flush(&self) {
        let mut sender = lock(self.log.wait());
        let entries = lock(&self.client).take_log();
        if !entries.is_empty() {
            // The reader of the lane notices its loss.
            let _ = batch::send(&mut sender, Kind::Log, 0, &entries);
        }
    }

    /// Returns the number of the last entry of the log, which another thread sends at once.
    pub(crate) fn flush_soon(&self) -> u64 {
        let client = lock(&self.client);
        if client.has_unsent() {
            lock(&self.alarm).is_urgent = true;
            self.rung.notify_one();
        }
        client.logged()
    }

    /// Waits until the flusher has work. Returns the backlog whose timer has run out, if any.
    pub(crate) fn await_alarm(&self) -> Option<Backlog> {
        let mut alarm = lock(&self.alarm);
        loop {
            let now = Instant::now();
            let due = alarm.take_due(now);
            if std::mem::take(&mut alarm.is_urgent) || due.is_some() {
                return due;
            }
            let next = alarm.awaited.into_iter().chain(alarm.private).min();
            let left = next.map(|next| next - now);
            let woken = self.rung.wait_timeout(alarm, left.unwrap_or(Duration::MAX));
            alarm = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Ends a tick of the flusher. The timer goes on if the client has changed again.
    pub(crate) fn disarm(&self) {
        self.with(|_| self.armed.store(Backlog::None as u8, SeqCst));
    }

    /// Applies batch `number` of updates, and returns the files to prefetch. `keep` gets each file that has arrived before a guest can
    /// read the file, because the guest could then end the job first.
    pub(crate) fn apply(
        &self,
        number: u64,
        updates: Vec<Update>,
        keep: impl FnMut(Vec<Piece>),
    ) -> Vec<Source> {
        let wanted = self.with(|client| {
            self.applied.store(number, SeqCst);
            let Chores { wanted, arrived } = client.apply(number, updates);
            arrived.into_iter().for_each(keep);
            wanted
        });
        self.updated.notify_all();
        wanted
    }

    /// Number of the last batch of updates.
    pub(crate) fn applied(&self) -> u64 {
        self.applied.load(SeqCst)
    }

    /// Waits until batch `number` has been applied. If its lane is lost, the runtime ends.
    pub(crate) fn await_updates(&self, number: u64) {
        if self.applied() < number {
            drop(
                self.updated
                    .wait_while(lock(&self.client), |_| self.applied() < number),
            );
        }
    }

    /// Waits until the pending lookup of `want` has ended, at most for the `timeout`.
    pub(crate) fn await_lookup(&self, want: &Want, timeout: Duration) {
        let is_pending = |client: &mut Client| client.is_pending(want);
        let client = lock(&self.client);
        drop(
            self.looked_up
                .wait_timeout_while(client, timeout, is_pending),
        );
    }

    /// Has `end` call [`Client::end`], and wakes the threads that wait for that lookup.
    pub(crate) fn end_call(&self, end: impl FnOnce(&mut Client) -> bool) {
        if self.with(end) {
            self.looked_up.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_neither_hastens_nor_delays_what_is_private() {
        let (mut alarm, began) = (Alarm::default(), Instant::now());
        let mut private = Vec::new();
        for ms in (0..3000).step_by(5) {
            let now = began + Duration::from_millis(ms);
            let due = alarm.take_due(now);
            assert!(due.is_some() || ms == 0);
            private.extend((due == Some(Backlog::Private)).then_some(ms));
            alarm.arm(Backlog::Awaited, now, Duration::ZERO);
        }
        assert_eq!(
            private,
            [5, 15, 35, 75, 155, 315, 635, 1135, 1635, 2135, 2635]
        );
    }
}
