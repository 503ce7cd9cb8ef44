//! All [lasting](super::connection) lanes between home and one host, at either end.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use sys::thread::{SMALL_STACK_BYTES, lock, spawn};

use super::connection::{Connection, Id};
use crate::{Kind, LaneError, Receiver, Sender};

/// Silence of one eagerly probed connection after which all are probed so.
const DOUBT_AFTER: Duration = Duration::from_millis(2500);
/// Most lost connections that one check begins to replace.
const REPLACED_MAX: usize = 128;

/// Most lanes that linger. A peer that never closes its ends must not use up threads and descriptors.
pub(super) const LINGERING_MAX: usize = 256;

/// The lanes. None of them ends by a timeout.
#[derive(Default)]
pub struct LastingLanes {
    all: Mutex<BTreeMap<Id, Weak<Connection>>>,
    /// The connection that [`check`](Self::check) has probed eagerly.
    sentinel: Mutex<Id>,
    is_closed: AtomicBool,
    /// The thread of each lane that lingers has a clone.
    lingering: Arc<()>,
}

impl LastingLanes {
    pub(super) fn add(&self, connection: &Arc<Connection>) {
        lock(&self.all).insert(connection.id, Arc::downgrade(connection));
        if self.is_closed() {
            connection.close();
        }
    }

    pub(super) fn remove(&self, id: &Id) {
        lock(&self.all).remove(id);
    }

    /// Returns a permit for a lane to linger, unless too many do.
    pub(super) fn permit_to_linger(&self) -> Option<Arc<()>> {
        (Arc::strong_count(&self.lingering) <= LINGERING_MAX).then(|| Arc::clone(&self.lingering))
    }

    fn connections(&self) -> Vec<Arc<Connection>> {
        lock(&self.all).values().filter_map(Weak::upgrade).collect()
    }

    /// Ends all lanes, also later ones: the other end is given up.
    pub fn close(&self) {
        self.is_closed.store(true, SeqCst);
        self.connections().iter().for_each(|one| one.close());
    }

    /// Whether the other end is given up.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(SeqCst)
    }

    /// Lets a server's lane go on over the connection of another one, `by`, whose first frame was a [`Kind::Resume`].
    ///
    /// # Errors
    /// The request is malformed or outdated, or that connection is lost too.
    pub fn resume(
        &self,
        mut by: (Sender, Receiver),
        request: u64,
        payload: &[u8],
    ) -> Result<(), LaneError> {
        by.1.connection().stop_lasting();
        let parts = payload
            .split_first_chunk::<32>()
            .and_then(|(id, bytes)| Some((id, bytes.try_into().ok()?)));
        let (id, bytes) = parts.ok_or(LaneError::Refused("a malformed request to resume"))?;
        let meant = lock(&self.all).get(id).and_then(Weak::upgrade);
        match meant.filter(|connection| !connection.is_closed()) {
            Some(connection) => connection.resume(by, request, u64::from_le_bytes(bytes)),
            None => by.0.send(Kind::Error, request),
        }
    }

    /// Replaces a client's lost connections, also of lanes that nobody reads. Call this once a second.
    ///
    /// In an outage it has the kernel give up all connections within seconds. Otherwise the server's retransmissions would back off
    /// for as long as the outage has lasted.
    pub fn check(&self, may_connect: bool) {
        let mut all = Vec::from_iter(
            self.connections()
                .into_iter()
                .filter_map(|one| Some((one.open_stream()?, one))),
        );
        let mut polled = Vec::from_iter(
            all.iter()
                .map(|((stream, _), _)| PollFd::new(stream.as_fd(), PollFlags::empty())),
        );
        // After an error none counts as lost.
        let _ = poll(&mut polled, PollTimeout::ZERO);
        let mut are_lost =
            Vec::from_iter(polled.iter().map(|fd| fd.any() == Some(true))).into_iter();
        let lost = Vec::from_iter(all.extract_if(.., |_| are_lost.next() == Some(true)));
        for ((_, number), one) in lost.into_iter().take(REPLACED_MAX).filter(|_| may_connect) {
            // Without a thread the next check tries again.
            let _ = spawn("reconnect", SMALL_STACK_BYTES, move || {
                drop(one.next(number, false))
            });
        }
        all.retain(|(_, one)| !one.is_loopback());
        let mut sentinel = lock(&self.sentinel);
        let known = all.iter().find(|(_, one)| one.id == *sentinel);
        let is_in_doubt = known.is_some_and(|((stream, _), _)| {
            sys::tcp::unheard_for(stream.as_fd()).is_ok_and(|time| time >= DOUBT_AFTER)
        });
        if let Some((_, one)) = known.or(all.first()) {
            *sentinel = one.id;
        }
        all.iter()
            .for_each(|(_, one)| one.probe_eagerly(is_in_doubt || one.id == *sentinel));
    }
}
