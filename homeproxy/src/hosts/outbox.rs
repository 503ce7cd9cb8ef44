//! What is on its way between home and one host: batches of updates, and the host's log.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};

use protocol::messages::batch;
use protocol::{Kind, Sender};
use sys::thread::lock;
use vfs::messages::Update;
use vfs::server::Batch;

use crate::hosts::message_count::MessageCount;
use crate::hosts::timeout;

/// Bytes that may wait for a host before its log is read any further.
const WAITING_BYTES_MAX: u64 = 64 << 20;
/// Longest time until a host that has logged something opens the lane.
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
/// What an update without content counts for.
const UPDATE_BYTES: u64 = 512;

/// A numbered batch; `None` ends the sender.
type Queued = Option<(u64, Vec<Update>)>;

pub(crate) struct Outbox {
    queue: mpsc::Sender<Queued>,
    /// Taken by the thread that sends.
    queued: Mutex<Option<mpsc::Receiver<Queued>>>,
    waiting_bytes: AtomicU64,
    last: AtomicU64,
    recalled: AtomicU64,
    /// Entries of the host's log that have been applied.
    pub(crate) applied: MessageCount,
    is_closed: AtomicBool,
}

fn bytes(updates: &[Update]) -> u64 {
    let bytes = |update: &Update| match update {
        Update::Data { data, .. } => UPDATE_BYTES + data.len() as u64,
        _ => UPDATE_BYTES,
    };
    updates.iter().map(bytes).sum()
}

impl Default for Outbox {
    fn default() -> Outbox {
        let (queue, queued) = mpsc::channel();
        Outbox {
            queue,
            queued: Some(queued).into(),
            waiting_bytes: 0.into(),
            last: 0.into(),
            recalled: 0.into(),
            applied: MessageCount::default(),
            is_closed: false.into(),
        }
    }
}

impl Outbox {
    /// Queues a batch. The caller holds the server's lock.
    pub(crate) fn send(&self, batch: Batch) {
        let number = self.last.fetch_add(1, SeqCst) + 1;
        self.recalled
            .fetch_max(if batch.has_recalls { number } else { 0 }, SeqCst);
        self.waiting_bytes.fetch_add(bytes(&batch.updates), SeqCst);
        // Fails if the host is lost.
        let _ = self.queue.send(Some((number, batch.updates)));
    }

    /// Number of the last batch.
    pub(crate) fn last(&self) -> u64 {
        self.last.load(SeqCst)
    }

    /// Number of the last batch that recalls something.
    pub(crate) fn recalled(&self) -> u64 {
        self.recalled.load(SeqCst)
    }

    /// Returns the loop that sends on the lane until the outbox is closed. `None`: there has been a lane before.
    pub(crate) fn connect(&self, mut sender: Sender) -> Option<impl FnOnce(&Outbox) + use<>> {
        let queued = lock(&self.queued).take()?;
        Some(move |outbox: &Outbox| {
            while let Ok(Some((number, updates))) = queued.recv()
                && batch::send(&mut sender, Kind::Updates, number, &updates).is_ok()
            {
                outbox.waiting_bytes.fetch_sub(bytes(&updates), SeqCst);
            }
            outbox.close();
        })
    }

    /// Waits while the host has too much to receive. Returns `false` if it is lost.
    pub(crate) fn await_room(&self) -> bool {
        while self.waiting_bytes.load(SeqCst) > WAITING_BYTES_MAX && !self.is_closed.load(SeqCst) {
            std::thread::sleep(Duration::from_millis(1));
        }
        !self.is_closed.load(SeqCst)
    }

    /// Waits until entry `number` of the log has been applied. Returns `false` if it never will be.
    pub(crate) fn await_applied(&self, number: u64) -> bool {
        let mut since = None;
        while number > 0 && !self.applied.wait(number) {
            let is_late =
                timeout::left(*since.get_or_insert_with(Instant::now), OPEN_TIMEOUT).is_zero();
            if self.is_closed.load(SeqCst) || is_late && lock(&self.queued).is_some() {
                return self.applied.count() >= number;
            }
        }
        true
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, SeqCst);
        let _ = self.queue.send(None);
    }
}
