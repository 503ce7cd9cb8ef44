//! Home's end of the path cache (`protocol::messages::path_cache`). [`examine`] finds the facts about a path,
//! [`watches`] notices when they change, and [`view`] tells whether they hold for a thread.
//!
//! The kernel queues its report of a change before the changing call returns. So a look at that queue before each
//! answer to a guest finds every change of which the guest could learn.

mod examine;
mod view;
mod watches;

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use image::process_state::mapped_files::{Digests, FileIdentity};
use protocol::messages::control::{self, ToHost};
use protocol::messages::with_data;
use protocol::{Kind, LaneError, Receiver, SILENCE_MAX, Sender};
use sys::thread::{SMALL_STACK_BYTES, lock};

use crate::hosts::Host;
use watches::Watches;

/// Time after which all is forgotten: watches and open files are scarce, and keep file systems busy.
const LIFETIME: Duration = Duration::from_secs(60);
/// Time for which files stay open after that or a change: a guest may have opened one just before.
const AFTERLIFE: Duration = SILENCE_MAX.saturating_mul(2);
/// Least time between two looks of the thread that tells hosts of changes.
const LOOK_INTERVAL: Duration = Duration::from_millis(2);

/// The path cache of a job.
pub(crate) struct PathCache {
    generation: AtomicU64,
    /// Whether there are watches: spares other jobs the lock.
    is_watching: AtomicBool,
    /// Never locked while a disk or a host is waited for.
    state: Mutex<State>,
    digests: Arc<Digests>,
}

#[derive(Default)]
struct State {
    watches: Option<Watches>,
    /// Files that guests may have opened, by number.
    files: BTreeMap<u64, Kept>,
    last_file: u64,
    /// Hosts that have a cache.
    hosts: Vec<Arc<Host>>,
}

/// A file that guests open without asking.
#[derive(Clone)]
pub(crate) struct Kept {
    pub(crate) file: Arc<File>,
    pub(crate) mapped: Option<FileIdentity>,
    /// When its generation has ended.
    retired: Option<Instant>,
}

impl PathCache {
    pub(crate) fn new(digests: &Arc<Digests>) -> PathCache {
        PathCache {
            generation: 0.into(),
            is_watching: false.into(),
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

    fn renew(&self, state: &mut State) {
        self.generation.fetch_add(1, SeqCst);
        for kept in state.files.values_mut() {
            kept.retired.get_or_insert_with(Instant::now);
        }
        if let Some(watches) = &mut state.watches {
            watches.clear();
        }
    }

    /// Tells `host` the generation, if it has not been told on its control lane.
    pub(crate) fn tell(&self, host: &Host) {
        let generation = self.generation();
        if host.generation.load(SeqCst) < generation {
            host.tell(&ToHost::Generation(generation));
            host.generation.fetch_max(generation, SeqCst);
        }
    }

    /// Returns the file with this number.
    pub(crate) fn file(&self, number: u64) -> Option<Kept> {
        lock(&self.state).files.get(&number).cloned()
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
        let mut state = lock(&self.state);
        state
            .hosts
            .retain(|known| !known.is_lost() && !Arc::ptr_eq(known, host));
        state.hosts.push(Arc::clone(host));
        drop(state);
        loop {
            let asked = control::decode(receiver.recv()?.payload)?;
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
        let tell_all = || {
            let mut state = lock(&self.state);
            state
                .files
                .retain(|_, kept| kept.retired.is_none_or(|at| at.elapsed() < AFTERLIFE));
            let hosts = state.hosts.clone();
            drop(state);
            hosts.iter().for_each(|host| self.tell(host));
        };
        let since = Instant::now();
        while let Some(left) = LIFETIME.checked_sub(since.elapsed()) {
            alarm.wait(left);
            tell_all();
            std::thread::sleep(LOOK_INTERVAL);
        }
        let mut state = lock(&self.state);
        self.renew(&mut state);
        state.watches = None;
        self.is_watching.store(false, SeqCst);
        drop((state, alarm));
        tell_all();
        std::thread::sleep(AFTERLIFE);
        tell_all();
    }
}
