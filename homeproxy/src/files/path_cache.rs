//! Home's end of the path cache (`protocol::messages::path_cache`). [`examine`] finds the facts about a path,
//! [`watches`] notices when they change, and [`view`] tells whether they hold for a thread.
//! [`kept`] has the files that guests open.

mod examine;
mod kept;
mod view;
mod watches;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use image::process_state::mapped_files::{Digests, FileIdentity};
use protocol::messages::control::{self, ToHost};
use protocol::messages::path_cache::Request;
use protocol::messages::with_data;
use protocol::{Kind, LaneError, Receiver, Sender};
use sys::thread::{SMALL_STACK_BYTES, lock};

use crate::deputies::Deputies;
use crate::deputy::DeputyThread;
use crate::hosts::Host;
use kept::KeptFiles;
use watches::Watches;

/// Time after which all is forgotten: watches and open files are scarce, and keep file systems busy.
const LIFETIME: Duration = Duration::from_secs(60);
/// Longest wait for hosts to release the files of an old generation. Those of a late host stay open.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// Least time between two looks of the thread that tells hosts of changes.
const LOOK_INTERVAL: Duration = Duration::from_millis(2);

/// Threads of stopped deputies that have yet to open a cached file, by tid, and their count of deferred calls after that.
type Late = BTreeMap<i32, (Arc<DeputyThread>, u64)>;

/// The path cache of a job.
pub(crate) struct PathCache {
    generation: AtomicU64,
    /// Whether there are watches: spares other jobs the lock.
    is_watching: AtomicBool,
    /// Whether answers have to wait until files of an old generation are closed.
    has_retired: AtomicBool,
    closed: Condvar,
    deputies: Arc<Deputies>,
    /// Never locked while a disk or a host is waited for.
    state: Mutex<State>,
    digests: Arc<Digests>,
}

#[derive(Default)]
struct State {
    watches: Option<Watches>,
    files: KeptFiles,
    /// Hosts that have a cache, each with the generation before which it has released all files.
    hosts: Vec<(Arc<Host>, u64)>,
    /// Files from before this generation were not released in time. While one is open, nobody waits for files again.
    overdue: u64,
}

impl PathCache {
    pub(crate) fn new(digests: &Arc<Digests>, deputies: &Arc<Deputies>) -> PathCache {
        PathCache {
            generation: 0.into(),
            is_watching: false.into(),
            has_retired: false.into(),
            closed: Condvar::new(),
            deputies: Arc::clone(deputies),
            state: Mutex::default(),
            digests: Arc::clone(digests),
        }
    }

    /// Returns the generation, after a look for changes.
    pub(crate) fn generation(&self) -> u64 {
        if self.is_watching.load(SeqCst) {
            let mut state = lock(&self.state);
            if state.watches.as_mut().is_some_and(Watches::have_changed) {
                self.renew(&mut state);
            }
        }
        self.generation.load(SeqCst)
    }

    /// Begins a new generation, if anything is cached.
    pub(crate) fn invalidate(&self) {
        if self.is_watching.load(SeqCst) {
            self.renew(&mut lock(&self.state));
        }
    }

    fn renew(&self, state: &mut State) {
        self.generation.fetch_add(1, SeqCst);
        if let Some(watches) = &mut state.watches {
            watches.clear();
        }
        self.close_released(state);
    }

    /// Closes the files that all hosts have released.
    fn close_released(&self, state: &mut State) {
        let generation = self.generation.load(SeqCst);
        state.hosts.retain(|(host, _)| !host.is_lost());
        let released = state.hosts.iter().map(|(_, released)| *released);
        state
            .files
            .close_before(released.fold(generation, u64::min));
        let is_awaited =
            state.files.has_open_before(generation) && !state.files.has_open_before(state.overdue);
        self.has_retired.store(is_awaited, SeqCst);
        self.closed.notify_all();
    }

    /// Checks for changes, and waits until the files of old generations are closed. Returns the generation.
    pub(crate) fn close_retired(&self) -> u64 {
        let generation = self.generation();
        if self.has_retired.load(SeqCst) {
            self.tell_all();
            let is_open = |state: &mut State| state.files.has_open_before(generation);
            let waited =
                self.closed
                    .wait_timeout_while(lock(&self.state), RELEASE_TIMEOUT, is_open);
            let state = &mut waited.unwrap_or_else(PoisonError::into_inner).0;
            state.overdue = generation.max(state.overdue);
            self.close_released(state);
        }
        generation
    }

    /// Waits until the deputies of these threads have executed so many deferred calls. Returns those that are late.
    fn await_opens(&self, host: &Arc<Host>, after: Vec<(i32, u64)>) -> Late {
        let since = Instant::now();
        let late = after.into_iter().filter_map(|(tid, count)| {
            let thread = self.deputies.thread_at(host, tid)?;
            let is_done = since.elapsed() < RELEASE_TIMEOUT && thread.settled.wait(count);
            (!is_done).then_some((tid, (thread, count)))
        });
        late.collect()
    }

    /// Records that `host` needs no file from before `generation` any more.
    fn release(&self, host: &Arc<Host>, generation: u64) {
        let mut state = lock(&self.state);
        for (_, released) in state
            .hosts
            .iter_mut()
            .filter(|(known, _)| Arc::ptr_eq(known, host))
        {
            *released = generation.max(*released);
        }
        self.close_released(&mut state);
    }

    fn tell_all(&self) {
        let hosts = lock(&self.state).hosts.clone();
        hosts.iter().for_each(|(host, _)| self.tell(host));
    }

    /// Tells `host` the generation, if it has not been told on its control lane.
    pub(crate) fn tell(&self, host: &Host) {
        let generation = self.generation();
        if host.generation.load(SeqCst) < generation {
            host.tell(&ToHost::Generation(generation));
            host.generation.fetch_max(generation, SeqCst);
        }
    }

    /// Returns the file with this number, and its identity if guests may map it.
    pub(crate) fn file(&self, number: u64) -> Option<(Arc<File>, Option<FileIdentity>)> {
        lock(&self.state).files.get(number)
    }

    /// Answers the questions of `host` until its lane ends. `watcher` is the thread that hears of broken leases.
    pub(crate) fn serve(
        self: &Arc<Self>,
        host: &Arc<Host>,
        (mut sender, mut receiver): (Sender, Receiver),
        watcher: Option<i32>,
    ) -> Result<(), LaneError> {
        if !host.may_examine.load(SeqCst) {
            return Err(LaneError::Refused(
                "its guests have fewer rights than the home proxy",
            ));
        }
        let system = ["/", "/usr"].map(|path| kept::mount_of(Path::new(path)));
        let mut state = lock(&self.state);
        system
            .into_iter()
            .flatten()
            .for_each(|mount| state.files.allow_mount(mount));
        state.hosts.retain(|(known, _)| !Arc::ptr_eq(known, host));
        state
            .hosts
            .push((Arc::clone(host), self.generation.load(SeqCst)));
        drop(state);
        let mut late = Late::new();
        loop {
            let asked = match control::decode(receiver.recv()?.payload)? {
                Request::Examine(asked) => asked,
                Request::Release { generation, after } => {
                    late.extend(self.await_opens(host, after));
                    late.retain(|_, (thread, count)| {
                        !thread.is_over.load(SeqCst) && thread.settled.count() < *count
                    });
                    if late.is_empty() {
                        self.release(host, generation);
                    }
                    continue;
                }
            };
            if let Some(watcher) = watcher {
                self.begin_watching(watcher);
            }
            let (facts, content) = self.examine(&asked);
            with_data::encode(&facts, &content, sender.begin())?;
            sender.send(Kind::Examine, 0)?;
        }
    }

    /// Makes watches, if there are none. Without them nothing is known of any path.
    fn begin_watching(self: &Arc<Self>, watcher: i32) {
        let mut state = lock(&self.state);
        if state.watches.is_some() {
            return;
        }
        let begun = Watches::new(watcher).and_then(|watches| {
            let (own, alarm) = (Arc::clone(self), watches.alarm()?);
            sys::thread::spawn("path-watch", SMALL_STACK_BYTES, move || {
                own.keep_telling(alarm)
            })?;
            Ok(watches)
        });
        match begun {
            Ok(watches) => {
                state.watches = Some(watches);
                self.is_watching.store(true, SeqCst);
                self.renew(&mut state);
            }
            Err(error) => tracing::debug!("no path is cached: {error}"),
        }
    }

    /// Tells hosts of changes whose guests make no call at home, and in the end gives the watches up.
    fn keep_telling(&self, alarm: watches::Alarm) {
        let since = Instant::now();
        while let Some(left) = LIFETIME.checked_sub(since.elapsed()) {
            alarm.wait(left);
            self.tell_all();
            std::thread::sleep(LOOK_INTERVAL);
        }
        let mut state = lock(&self.state);
        self.renew(&mut state);
        state.watches = None;
        self.is_watching.store(false, SeqCst);
        drop((state, alarm));
        self.tell_all();
        self.close_retired();
    }
}
