//! The replica as all threads share it. No I/O happens under its lock, and no thread waits for home: a call that needs
//! home is parked.

pub(super) mod absence;
mod actors;
mod barriers;
pub(super) mod checks;
pub(super) mod chunks;
pub(super) mod heartbeat;
pub(super) mod mappings;
pub(super) mod opens;
mod own_files;
mod packs;
mod parking;
pub(super) mod pid_files;
pub(super) mod prefetch;
mod reads;
pub(super) mod saver;
mod shadows;
pub(super) mod shared_memory;
pub(super) mod spool;
pub(super) mod stale;
pub(super) mod watchers;
mod writes;

use std::collections::VecDeque;
use std::fs::File;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Condvar, Mutex, RwLock};
use std::time::{Duration, Instant};

use foldhash::{HashMap, HashSet};
use protocol::messages::supervisor_setup::Storage;
use protocol::window::{Requests, Sent};
use replica::salvage::Salvage;
use replica::{Effect, NodeId, Refusal, Replica, Request, Seq, SpoolId};
use sys::thread::{Ranked, lock};

use super::kernel::Kernel;
use super::points::Points;
use super::processes::Processes;
use crate::host::lock_order;
use crate::shared::job::Work;
use crate::shared::outbox::Outbox;
use crate::shared::timed::Timed;
use crate::shared::wire::{ToHome, Welcome};
use chunks::Chunks;
use mappings::Mappings;
use parking::Waits;
use shared_memory::Layers;
use spool::{Disk, Spool};
use stale::Stale;
use watchers::Watchers;

/// How long home's figures for a file system are shown before it is asked again.
const SPACE_LASTS: Duration = Duration::from_secs(1);

/// Repeats a call when home has answered, or fails it with an errno.
pub(super) type Parked = Box<dyn FnOnce(&Arc<Files>, Result<(), i32>) + Send>;

pub(super) struct Files {
    pub(super) state: Timed<State>,
    /// Wakes the thread that sends the log.
    pub(super) upload_due: Condvar,
    acknowledged: Condvar,
    pub(super) home: Arc<Outbox<ToHome>>,
    pub(super) chunks: Chunks,
    pub(super) kernel: Arc<Kernel>,
    pub(super) processes: Arc<Processes>,
    pub(super) mappings: Mappings,
    pub(super) stale: Stale,
    pub(super) points: Points,
    pub(super) watchers: Watchers,
    pub(super) actors: actors::Actors,
    /// `None`: `/dev/shm` is a directory as any other, or is the container's own.
    pub(super) shared_memory: Ranked<Option<Layers>>,
    waits: Mutex<Waits>,
    pub(super) disk: Disk,
    written_bytes: AtomicU64,
    /// Held while room is made on the disk, and shared by each write.
    room: RwLock<()>,
    /// Held during a change of a pid file.
    translating: Ranked<()>,
}

/// What jobs have cost since the container's start.
pub(super) struct Costs {
    /// The time for which calls have waited for home, and their number.
    pub(super) waited: Duration,
    pub(super) misses: u64,
    /// The time for which each lock has been held that all calls share.
    pub(super) held: [Duration; 3],
    /// The CPU time of all that runs on the host.
    pub(super) busy: Duration,
    pub(super) work: Work,
}

pub(super) struct State {
    pub(super) replica: Replica,
    pub(super) spools: HashMap<SpoolId, Arc<Spool>>,
    /// The requests that are under way.
    parked: HashMap<Request, Vec<Parked>>,
    /// Calls that return when home has applied an entry.
    syncs: Vec<(Seq, Parked)>,
    /// Somebody waits for the log up to this entry.
    pub(super) wanted: Seq,
    acknowledged: Seq,
    /// The batches that are under way.
    pub(super) batches: VecDeque<Sent>,
    pub(super) window: Requests,
    /// Jobs whose first process runs.
    pub(super) jobs: usize,
    /// Whether the container has any process.
    pub(super) is_busy: bool,
    /// When home has told the state of each mount last.
    measured: HashMap<u64, Instant>,
    /// The files of which home has been told that `--confine` has denied a change.
    denied: HashSet<NodeId>,
    /// Frames that have come from home.
    heard: u64,
    pub(super) is_lost: bool,
    /// How often home has come back to a detached job.
    pub(super) returns: u64,
    shadows: shadows::Shadows,
}

impl State {
    /// Returns the spools with the job's bytes of a `salvage`.
    fn spools_of(&self, salvage: &Salvage) -> HashMap<SpoolId, Arc<Spool>> {
        let ids = salvage.outcomes.iter().filter_map(|(_, spool)| *spool);
        ids.filter_map(|id| Some((id, Arc::clone(self.spools.get(&id)?))))
            .collect()
    }

    /// Whether nothing has to wait any longer for home to apply entry `seq`.
    fn is_past(&self, seq: Seq) -> bool {
        self.acknowledged >= seq || self.is_lost || self.replica.is_alone()
    }
}

impl Files {
    /// Begins the replica of the container with this `/proc`.
    pub(super) fn new(
        welcome: &Welcome,
        storage: &Storage,
        points: Points,
        proc: File,
        home: &Arc<Outbox<ToHome>>,
    ) -> anyhow::Result<Files> {
        let kernel = Arc::default();
        let processes = Arc::new(Processes::new(proc, &kernel));
        let chunks = Chunks::new(storage, welcome.identity, home);
        let state = State {
            replica: Replica::new(welcome.root.clone()),
            spools: HashMap::default(),
            parked: HashMap::default(),
            syncs: Vec::new(),
            wanted: 0,
            acknowledged: 0,
            batches: VecDeque::new(),
            window: Requests::default(),
            jobs: 0,
            is_busy: false,
            measured: HashMap::default(),
            denied: HashSet::default(),
            heard: 0,
            is_lost: false,
            returns: 0,
            shadows: shadows::Shadows::default(),
        };
        Ok(Files {
            state: Timed::new(&lock_order::REPLICA, state),
            upload_due: Condvar::new(),
            acknowledged: Condvar::new(),
            home: Arc::clone(home),
            chunks,
            kernel,
            mappings: Mappings::default(),
            stale: Stale::default(),
            points,
            watchers: Watchers::default(),
            actors: actors::Actors::new(&processes),
            processes,
            shared_memory: Ranked::new(&lock_order::SHARED_MEMORY, None),
            waits: Mutex::default(),
            disk: Disk::open(storage.directory.as_deref())?,
            written_bytes: 0.into(),
            room: RwLock::default(),
            translating: Ranked::new(&lock_order::TRANSLATING, ()),
        })
    }

    /// Calls `act` under the lock, and carries out the effects that it has had.
    pub(super) fn with<T>(&self, act: impl FnOnce(&mut State) -> T) -> T {
        let mut state = lock(&self.state);
        let result = act(&mut state);
        let mut unused = Vec::new();
        for effect in state.replica.take_effects() {
            match effect {
                Effect::Unspool(id) => unused.extend(state.spools.remove(&id)),
                // The kernel would detach the mount.
                Effect::StaleName(place)
                    if self
                        .points
                        .find(&state.replica, place.dir, place.name.as_os_str())
                        .is_some() => {}
                stale => self.stale.add(stale),
            }
        }
        let urgent = state.replica.urgent();
        self.want(&mut state, urgent);
        drop(state);
        result
    }

    /// Makes a `call` of the replica that knows all that it needs.
    pub(super) fn call<T>(
        &self,
        call: impl FnOnce(&mut Replica) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        self.with(|state| self.call_in(state, call))
    }

    fn call_in<T>(
        &self,
        state: &mut State,
        call: impl FnOnce(&mut Replica) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let result = call(&mut state.replica);
        if let Err(Refusal::Denied(id)) = result
            && state.denied.insert(id)
        {
            self.home.send(&ToHome::Denied(id));
        }
        result
    }

    pub(super) fn costs(&self, work: Work) -> Costs {
        let ((waited, misses), [fetches, cache]) = (self.waits(), self.chunks.held());
        Costs {
            waited,
            misses,
            work,
            held: [self.state.held(), fetches, cache],
            // On a large host that takes as long as the start of a task.
            busy: if work == Work::Command {
                node::resources::cpus::busy_time()
            } else {
                Duration::ZERO
            },
        }
    }

    pub(super) fn note_heard(&self) {
        lock(&self.state).heard += 1;
    }

    /// Returns whether home sends anything within the time `limit`, when it is asked to.
    pub(super) fn ping(&self, limit: Duration) -> bool {
        let (before, since) = (lock(&self.state).heard, Instant::now());
        self.home.send(&ToHome::Ping);
        while lock(&self.state).heard == before && since.elapsed() < limit {
            std::thread::sleep(Duration::from_millis(10));
        }
        lock(&self.state).heard > before
    }
}
