//! `Deputy`, which composes the parts for all threads.

use std::fs::File;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use foldhash::{HashMap, HashSet};
use protocol::Traffic;
use sys::thread::{Ranked, RankedGuard, lock};

use super::mirror::Mirror;
use super::sent::Sent;
use super::servers::Servers;
use super::shadows::Shadows;
use super::state::State;
use super::twins::Twins;
use crate::shared::outbox::Outbox;
use crate::shared::setup::Setup;
use crate::shared::sockets::Endpoint;
use crate::shared::threads;
use crate::shared::timed::Timed;
use crate::shared::wire::ToHost;

pub(super) struct Deputy {
    pub(super) setup: Setup,
    pub(super) dirty_list: File,
    /// The directory for temporary files of confined jobs.
    pub(super) temporary: Option<PathBuf>,
    pub(super) began: Instant,
    pub(super) twins: Twins,
    pub(super) servers: Servers,
    pub(super) shadows: Shadows,
    /// Held while a batch of the log is applied, and by whoever else changes home's files, withdraws failures or gives
    /// the log up.
    pub(super) batch: Ranked<()>,
    /// Updates are queued under its lock, so they keep their order.
    pub(super) mirror: Timed<Mirror>,
    /// The programs and libraries that the host has been told to prefetch.
    pub(super) announced: Mutex<HashSet<PathBuf>>,
    pub(super) sent: Mutex<Sent>,
    /// For the key of each command that has run, the number of used files when its history was written.
    pub(super) histories: Mutex<HashMap<[u8; 32], usize>>,
    /// What the deputy had used when the last task ended.
    pub(super) accounted: Mutex<Usage>,
    pub(super) host: Arc<Outbox<ToHost>>,
    pub(super) traffic: Arc<Traffic>,
    pub(super) state: Ranked<State>,
    pub(super) changed: Condvar,
}

/// What the deputy has used since its start.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    pub(super) round_trips: u64,
    pub(super) sent_bytes: u64,
    pub(super) received_bytes: u64,
    pub(super) cpu: Duration,
    pub(super) locked: Duration,
}

impl Deputy {
    pub(super) fn start(
        self: &Arc<Self>,
        name: &'static str,
        work: impl FnOnce(&Arc<Deputy>) + Send + 'static,
    ) -> std::io::Result<()> {
        let deputy = Arc::clone(self);
        threads::spawn(name, move || work(&deputy))
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut lock(&self.state));
        self.changed.notify_all();
        result
    }

    /// Waits until the state `is_ready`, or the host is lost.
    pub(super) fn wait(&self, is_ready: impl Fn(&State) -> bool) -> RankedGuard<'_, State> {
        self.state.wait(&self.changed, None, |state| {
            state.is_lost() || is_ready(state)
        })
    }

    /// The same, at most for the time `limit`.
    pub(super) fn wait_within(
        &self,
        limit: Duration,
        is_ready: impl Fn(&State) -> bool,
    ) -> RankedGuard<'_, State> {
        self.state.wait(&self.changed, Some(limit), |state| {
            state.is_lost() || is_ready(state)
        })
    }

    /// Calls `act`, and sends the updates that it has caused.
    pub(super) fn with_mirror<T>(&self, act: impl FnOnce(&mut Mirror) -> T) -> T {
        self.with_mirror_then(act, |result| result)
    }

    /// The same while no [batch](Self::batch) is under way.
    pub(super) fn between_batches<T>(&self, act: impl FnOnce(&mut Mirror) -> T) -> T {
        let _batch = lock(&self.batch);
        self.with_mirror(act)
    }

    /// Calls `act`, sends its updates, and calls `then` before any later update is sent.
    pub(super) fn with_mirror_then<T, U>(
        &self,
        act: impl FnOnce(&mut Mirror) -> T,
        then: impl FnOnce(T) -> U,
    ) -> U {
        let mut mirror = lock(&self.mirror);
        // Reads of content leave them open.
        mirror.close_directories();
        let result = act(&mut mirror);
        mirror
            .finish()
            .into_iter()
            .for_each(|update| self.host.send(&ToHost::Update(update)));
        then(result)
    }

    /// Gives the host up.
    pub(super) fn lose(&self, why: String) {
        self.twins.clear();
        self.between_batches(Mirror::abandon);
        self.shadows.clear();
        let streams = self.change(|state| {
            state.link.lost.get_or_insert(why);
            state.streams.all()
        });
        streams.iter().for_each(|stream| stream.abandon());
    }

    /// Whether the container's sockets may reach this address, or have a twin there.
    pub(super) fn may_use(&self, address: &Endpoint) -> bool {
        self.setup
            .confined
            .as_ref()
            .is_none_or(|confined| match address {
                Endpoint::Internet(_) => confined.net,
                Endpoint::Abstract(_) => false,
                // The mirror decides.
                Endpoint::File(_) => true,
            })
    }

    pub(super) fn usage(&self) -> Usage {
        let round_trips = lock(&self.state).link.round_trips;
        Usage {
            round_trips,
            sent_bytes: self.traffic.sent_bytes(),
            received_bytes: self.traffic.received_bytes(),
            cpu: sys::process::cpu_time(std::process::id().cast_signed()),
            locked: self.mirror.held(),
        }
    }
}
