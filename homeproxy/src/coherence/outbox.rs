//! Sends to a host without ever waiting for it: a host may be sending to home meanwhile, and other hosts
//! must not wait for a slow one.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use protocol::messages::coherence::FromHome;
use protocol::messages::with_data::encode;
use protocol::{Kind, LaneError, Sender};
use sys::thread::{SMALL_STACK_BYTES, lock};

use crate::hosts::Host;

/// Most bytes that may wait for a host: a run of pages for each of a thousand threads.
const WAITING_BYTES_MAX: usize = 256 << 20;

/// The sending half of a host's lane for paged objects.
#[derive(Clone)]
pub(super) struct Outbox {
    host: Arc<Host>,
    queue: Arc<Mutex<Queue>>,
}

#[derive(Default)]
struct Queue {
    /// `None`: a thread is sending what waits.
    sender: Option<Sender>,
    waiting: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl Outbox {
    pub(super) fn new(host: &Arc<Host>, sender: Sender) -> Outbox {
        let queue = Queue {
            sender: Some(sender),
            ..Queue::default()
        };
        Outbox {
            host: Arc::clone(host),
            queue: Arc::new(queue.into()),
        }
    }

    /// Sends a message with its data, now or later. A host that cannot get it is lost.
    pub(super) fn send(&self, message: &FromHome, data: &[u8]) {
        self.check(self.try_send(message, data));
    }

    fn try_send(&self, message: &FromHome, data: &[u8]) -> Result<(), LaneError> {
        let mut queue = lock(&self.queue);
        let Some(mut sender) = queue.sender.take() else {
            let mut payload = Vec::new();
            encode(message, data, &mut payload)?;
            queue.bytes += payload.len();
            if queue.bytes > WAITING_BYTES_MAX {
                return Err(LaneError::Refused(
                    "it does not read the pages that it asks for",
                ));
            }
            queue.waiting.push_back(payload);
            return Ok(());
        };
        encode(message, data, sender.begin())?;
        if sender.send_some(Kind::Coherence, self.host.outbox.recalled())? {
            queue.sender = Some(sender);
            return Ok(());
        }
        let own = self.clone();
        let started = sys::thread::spawn("send-pages", SMALL_STACK_BYTES, move || {
            own.check(own.drain(sender))
        });
        started.map(drop).map_err(|source| LaneError::Io {
            doing: "start a thread",
            source,
        })
    }

    /// Sends all that waits.
    fn drain(&self, mut sender: Sender) -> Result<(), LaneError> {
        sender.flush()?;
        loop {
            let mut queue = lock(&self.queue);
            let Some(payload) = queue.waiting.pop_front() else {
                queue.sender = Some(sender);
                return Ok(());
            };
            queue.bytes -= payload.len();
            drop(queue);
            sender.begin().extend_from_slice(&payload);
            sender.send(Kind::Coherence, self.host.outbox.recalled())?;
        }
    }

    /// Loses the host after an error.
    pub(super) fn check(&self, sent: Result<(), LaneError>) {
        if let Err(error) = sent {
            tracing::debug!("send pages to node {}: {error}", self.host.name);
            self.host.lanes.close();
        }
    }
}
