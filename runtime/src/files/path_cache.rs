//! The host's end of the path cache (`protocol::messages::path_cache`): one for all guests of the job here.
//!
//! No guest waits for it. A path that guests ask for a second time is examined by home meanwhile, on a lane of its
//! own.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::time::{Duration, Instant};

use foldhash::HashMap;
use image::process_state::mapped_files::FileIdentity;
use protocol::messages::path_cache::{Answering, Examine, Facts, Request};
use protocol::messages::{control, with_data};
use protocol::{Kind, Lane, LaneError};
use sys::thread::{SMALL_STACK_BYTES, lock};

use crate::forwarding::prefetch;
use crate::guest::{Thread, Threads};
use crate::guest_memory::Common;
use crate::inside::table::Table;

/// Looks at paths after which a job gets a cache: most programs are done before.
const LOOKS_MIN: u64 = 200;
/// Most paths that are remembered, and most bytes of their files.
const PATHS_MAX: usize = 64 << 10;
const BYTES_MAX: usize = 64 << 20;
/// Most paths that wait to be examined.
const QUEUED_MAX: usize = 1024;
/// Time until home is asked again about a path of which it could not say enough.
const AGAIN_AFTER: Duration = Duration::from_secs(1);

/// What home has said about a path.
pub(crate) struct Entry {
    pub(crate) path: Vec<u8>,
    pub(crate) facts: Facts<FileIdentity>,
    /// The first bytes of its file.
    pub(crate) content: Vec<u8>,
}

/// The path cache.
pub(crate) struct PathCache {
    is_on: AtomicBool,
    looks: AtomicU64,
    hits: AtomicU64,
    /// Changes only under the lock.
    generation: AtomicU64,
    state: Mutex<State>,
    /// `None` only wakes the thread that asks home.
    queue: mpsc::SyncSender<Option<Examine>>,
    /// Taken by the thread that asks home.
    queued: Mutex<Option<mpsc::Receiver<Option<Examine>>>>,
    threads: Arc<Threads>,
    /// The part that guests read themselves.
    pub(crate) table: Table,
}

#[derive(Default)]
struct State {
    paths: HashMap<Vec<u8>, Seen>,
    bytes: usize,
}

#[derive(Default)]
struct Seen {
    entry: Option<Arc<Entry>>,
    /// When home was last asked, and whether for the content.
    asked: Option<(Instant, bool)>,
}

/// Entries that have arrived, and that guests do not see yet.
///
/// An entry may show a change that is newer than the prefetched answers of a process. So those that were requested
/// before its arrival are invalidated first. After a short wait most have expired anyway.
struct Arrived {
    entries: Vec<Entry>,
    due: Instant,
    /// Each address space, with the number of its calls at the arrival.
    calls: Vec<(Weak<Common>, u64)>,
}

impl PathCache {
    pub(crate) fn new(answering: Answering, threads: &Arc<Threads>) -> PathCache {
        let (queue, queued) = mpsc::sync_channel(QUEUED_MAX);
        PathCache {
            is_on: (answering != Answering::Off).into(),
            looks: 0.into(),
            hits: 0.into(),
            generation: 0.into(),
            state: Mutex::default(),
            queue,
            queued: Some(queued).into(),
            threads: Arc::clone(threads),
            table: Table::new(answering),
        }
    }

    /// Counts a look at a path. Returns whether the cache is in use.
    pub(crate) fn is_used(&self) -> bool {
        self.is_on.load(SeqCst) && self.looks.fetch_add(1, SeqCst) >= LOOKS_MIN
    }

    /// Counts a call that the cache has answered. Returns whether their number has doubled.
    pub(crate) fn hit(&self) -> bool {
        let hits = self.hits.fetch_add(1, SeqCst);
        hits >= LOOKS_MIN && hits.is_power_of_two()
    }

    /// Ends the cache for good: a guest may see files otherwise in a way that cannot be followed.
    pub(crate) fn turn_off(&self) {
        self.is_on.store(false, SeqCst);
        self.table.turn_off();
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(SeqCst)
    }

    /// Forgets all answers that are older than `generation`.
    pub(crate) fn advance(&self, generation: u64) {
        let mut state = lock(&self.state);
        if generation > self.generation() {
            // A path that was asked for twice is examined again at its next miss.
            state
                .paths
                .retain(|_, seen| std::mem::take(seen).asked.is_some());
            state.bytes = 0;
            self.table.clear();
            self.generation.store(generation, SeqCst);
            // If the queue is full, the thread is awake.
            let _ = self.queue.try_send(None);
        }
    }

    /// Returns what is known of an absolute path.
    pub(crate) fn get(&self, path: &[u8]) -> Option<Arc<Entry>> {
        lock(&self.state).paths.get(path)?.entry.clone()
    }

    /// Too little is known of a path that a guest looks at, or `is_read`: opens.
    pub(crate) fn miss(&self, path: Vec<u8>, is_read: bool) {
        let mut state = lock(&self.state);
        let is_read = is_read && state.bytes < BYTES_MAX;
        let Some(seen) = state.paths.get_mut(&path) else {
            if state.paths.len() < PATHS_MAX {
                state.paths.insert(path, Seen::default());
            }
            return;
        };
        if seen
            .asked
            .is_none_or(|(at, was_read)| is_read && !was_read || at.elapsed() >= AGAIN_AFTER)
        {
            seen.asked = Some((Instant::now(), is_read));
            // If too many wait, it is asked for again later.
            let _ = self.queue.try_send(Some(Examine { path, is_read }));
        }
    }

    /// Whether home is asked. It answers once it has seen a guest here for which the cache holds.
    pub(crate) fn has_started(&self) -> bool {
        lock(&self.queued).is_none()
    }

    /// Starts the thread that asks home, unless it runs. `open` opens its lane.
    pub(crate) fn start(
        self: &Arc<Self>,
        open: impl FnOnce() -> Result<Lane, LaneError> + Send + 'static,
    ) {
        let Some(queued) = lock(&self.queued).take() else {
            return;
        };
        let own = Arc::clone(self);
        let ask = move || {
            if let Err(error) = open().and_then(|lane| own.ask(lane, &queued)) {
                tracing::debug!("no more paths are cached: {error}");
            }
        };
        if let Err(error) = sys::thread::spawn("path-cache", SMALL_STACK_BYTES, ask) {
            tracing::debug!("no path is cached: {error}");
        }
    }

    fn ask(
        &self,
        mut lane: Lane,
        queued: &mpsc::Receiver<Option<Examine>>,
    ) -> Result<(), LaneError> {
        /// Questions that are under way at once. They fit into the buffers of a connection.
        const AT_ONCE: usize = 16;
        lane.begin();
        lane.send(Kind::Examine, 0)?;
        let (mut arrived, mut released) = (VecDeque::<Arrived>::new(), 0);
        loop {
            let first = match arrived.front() {
                Some(next) => queued
                    .recv_timeout(next.due.duration_since(Instant::now()))
                    .ok(),
                None => queued.recv().ok(),
            };
            if released != self.generation() {
                released = self.generation();
                control::encode(&self.release(released), lane.begin())?;
                lane.send(Kind::Examine, 0)?;
            }
            while let Some(next) = arrived.pop_front_if(|next| next.due <= Instant::now()) {
                self.publish(next);
            }
            let all = first.into_iter().chain(queued.try_iter()).flatten();
            let all: Vec<Examine> = all.take(AT_ONCE).collect();
            if !all.is_empty() {
                arrived.push_back(self.examine(&mut lane, all)?);
            }
        }
    }

    fn examine(&self, lane: &mut Lane, all: Vec<Examine>) -> Result<Arrived, LaneError> {
        for asked in &all {
            control::encode(&Request::Examine(asked.clone()), lane.begin())?;
            lane.send(Kind::Examine, 0)?;
        }
        let mut entries = Vec::new();
        for Examine { path, .. } in all {
            let (facts, content): (Facts<_>, _) = with_data::decode(lane.recv()?.payload)?;
            self.advance(facts.generation);
            entries.push(Entry {
                path,
                facts,
                content: content.to_vec(),
            });
        }
        let calls = |thread: &Arc<Thread>| {
            let common = &thread.process.memory_shared;
            (Arc::downgrade(common), common.calls.load(SeqCst))
        };
        Ok(Arrived {
            entries,
            due: Instant::now() + prefetch::lifetime(),
            calls: self.threads.all().iter().map(calls).collect(),
        })
    }

    fn publish(&self, Arrived { entries, calls, .. }: Arrived) {
        for (common, then) in calls {
            if let Some(common) = common.upgrade() {
                // Fails if the process has made another call, which has invalidated them.
                let _ = common
                    .calls
                    .compare_exchange(then, then + 1, SeqCst, SeqCst);
            }
        }
        entries.into_iter().for_each(|entry| self.insert(entry));
    }

    /// Sends home the pending opens and mappings of files from before `generation`. Returns the message that says so.
    fn release(&self, generation: u64) -> Request {
        let pending = |thread: &Arc<Thread>| {
            let count = thread.debt.as_ref()?.flush_files()?;
            // Home counts anew for the next program.
            (lock(&thread.process.executing).threads == 0).then_some((thread.tid, count))
        };
        let after = self.threads.all().iter().filter_map(pending).collect();
        Request::Release { generation, after }
    }

    fn insert(&self, entry: Entry) {
        let mut state = lock(&self.state);
        if entry.facts.generation == self.generation() {
            let entry = Arc::new(entry);
            self.table.insert(&entry);
            state.bytes += entry.content.len();
            let seen = state.paths.entry(entry.path.clone()).or_default();
            seen.entry = Some(entry);
        }
    }
}
