//! The replica as all threads share it. No I/O happens under its lock, and no thread waits for home: a call that needs home is parked.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Condvar, Mutex, OnceLock, RwLock};
use std::time::{Duration, Instant};

use foldhash::{HashMap, HashSet};
use protocol::messages::supervisor_setup::Storage;
use protocol::window::{Requests, Sent};
use replica::{
    CHUNK_BYTES, Effect, Extent, Lock, NodeId, Refusal, Replica, Request, Seq, Space, SpoolId,
    Update, Version, Write,
};
use sys::thread::lock;

use super::chunks::Chunks;
use super::fifos::Fifos;
use super::kernel::Kernel;
use super::mappings::Mappings;
use super::shared_memory::{Layers, Pass};
use super::spool::{Disk, Spool, is_full};
use super::stale::Stale;
use super::watchers::Watchers;
use crate::outbox::Outbox;
use crate::wire::{ToHome, Welcome};
use crate::{clock, threads};

/// Most entries of the log in memory. Beyond them changes wait until half are at home.
const UNSENT_ENTRIES_MAX: usize = 200_000;
/// Bytes that are written between two looks at the free room.
const LOOK_EVERY_BYTES: u64 = 8 << 20;
/// How long home's figures for a file system are shown before it is asked again.
const SPACE_LASTS: Duration = Duration::from_secs(1);

/// Repeats a call when home has answered, or fails it with an errno.
pub(super) type Parked = Box<dyn FnOnce(&Arc<Files>, Result<(), i32>) + Send>;

/// Chunks that are not here, by their versions and indices.
type Missing = Vec<(Version, u64)>;

pub(super) struct Files {
    pub(super) state: Mutex<State>,
    /// Wakes the thread that sends the log.
    pub(super) upload_due: Condvar,
    acknowledged: Condvar,
    pub(super) home: Arc<Outbox<ToHome>>,
    pub(super) chunks: Chunks,
    pub(super) kernel: Kernel,
    pub(super) mappings: Mappings,
    pub(super) stale: Stale,
    pub(super) watchers: Watchers,
    pub(super) fifos: OnceLock<Fifos>,
    /// `None`: `/dev/shm` is a directory as any other, or is the container's own.
    pub(super) shared_memory: Mutex<Option<Layers>>,
    waits: Mutex<Waits>,
    pub(super) disk: Disk,
    written_bytes: AtomicU64,
    /// Held while room is made on the disk, and shared by each write.
    room: RwLock<()>,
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
}

/// The time during which any call has waited for home's files.
#[derive(Default)]
struct Waits {
    calls: usize,
    since: Option<Instant>,
    total: Duration,
    count: u64,
}

impl Files {
    pub(super) fn new(
        welcome: &Welcome,
        storage: &Storage,
        home: &Arc<Outbox<ToHome>>,
    ) -> anyhow::Result<Files> {
        let chunks = Chunks::new(storage, welcome.identity);
        let state = State {
            replica: Replica::new(welcome.root.clone(), welcome.device),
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
        };
        Ok(Files {
            state: Mutex::new(state),
            upload_due: Condvar::new(),
            acknowledged: Condvar::new(),
            home: Arc::clone(home),
            chunks,
            kernel: Kernel::default(),
            mappings: Mappings::default(),
            stale: Stale::default(),
            watchers: Watchers::default(),
            fifos: OnceLock::new(),
            shared_memory: Mutex::default(),
            waits: Mutex::default(),
            disk: Disk::open(storage.directory.as_deref())?,
            written_bytes: 0.into(),
            room: RwLock::default(),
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

    /// Makes a `call` of the replica, as often as it needs home, and gives the result or an errno to `done`.
    pub(super) fn serve<T>(
        self: &Arc<Self>,
        mut call: impl FnMut(&mut Replica) -> Result<T, Refusal> + Send + 'static,
        done: impl FnOnce(Result<T, i32>) + Send + 'static,
    ) {
        let answered = self.with(|state| match self.call_in(state, &mut call) {
            Ok(value) => Some((done, Ok(value))),
            Err(Refusal::Errno(errno)) => Some((done, Err(errno))),
            Err(Refusal::Denied(_)) => Some((done, Err(libc::EACCES))),
            Err(_) if state.is_lost => Some((done, Err(libc::EIO))),
            Err(Refusal::Miss(request)) => {
                self.ask(state, request).push(self.park_call(call, done));
                None
            }
            Err(Refusal::Await(seq)) => {
                self.want(state, seq);
                state.syncs.push((seq, self.park_call(call, done)));
                None
            }
        });
        if let Some((done, result)) = answered {
            done(result);
        }
    }

    fn park_call<T>(
        &self,
        call: impl FnMut(&mut Replica) -> Result<T, Refusal> + Send + 'static,
        done: impl FnOnce(Result<T, i32>) + Send + 'static,
    ) -> Parked {
        self.park(move |files, answer| match answer {
            Ok(()) => files.serve(call, done),
            Err(errno) => done(Err(errno)),
        })
    }

    /// Gives the size of a file's mount to `done`.
    pub(super) fn measure(
        self: &Arc<Self>,
        id: NodeId,
        done: impl FnOnce(Result<Space, i32>) + Send + 'static,
    ) {
        let state = lock(&self.state);
        let measured = state
            .replica
            .attr(id)
            .ok()
            .and_then(|attr| state.measured.get(&attr.mount));
        let is_named = state.replica.attr(id).is_ok_and(|attr| attr.nlink > 0);
        let mut is_due = is_named && measured.is_none_or(|at| at.elapsed() > SPACE_LASTS);
        drop(state);
        let space = move |replica: &mut Replica| match std::mem::take(&mut is_due) {
            true => Err(Refusal::Miss(Request::Volume(id))),
            false => replica.examine(id).and_then(|_| replica.space(id)),
        };
        self.serve(space, done);
    }

    /// Sends a request unless it is under way. Returns the calls that wait for it.
    pub(super) fn ask<'a>(&self, state: &'a mut State, request: Request) -> &'a mut Vec<Parked> {
        state.parked.entry(request).or_insert_with_key(|request| {
            self.home.send(&ToHome::Request(request.clone()));
            Vec::new()
        })
    }

    /// Counts the time until `again` is called as a wait for home.
    pub(super) fn park(
        &self,
        again: impl FnOnce(&Arc<Files>, Result<(), i32>) + Send + 'static,
    ) -> Parked {
        let mut waits = lock(&self.waits);
        (waits.calls, waits.count) = (waits.calls + 1, waits.count + 1);
        waits.since.get_or_insert_with(Instant::now);
        Box::new(move |files, answer| {
            let mut waits = lock(&files.waits);
            waits.calls -= 1;
            if waits.calls == 0
                && let Some(since) = waits.since.take()
            {
                waits.total += since.elapsed();
            }
            drop(waits);
            again(files, answer);
        })
    }

    /// Returns the time for which calls have waited for home, and their number.
    pub(super) fn waits(&self) -> (Duration, u64) {
        let waits = lock(&self.waits);
        (
            waits.total + waits.since.map_or(Duration::ZERO, |since| since.elapsed()),
            waits.count,
        )
    }

    /// Ends the requests that are `answered`.
    pub(super) fn resume(
        self: &Arc<Self>,
        answered: impl Fn(&Request) -> bool,
        answer: Result<(), i32>,
    ) {
        let calls = Vec::from_iter(
            lock(&self.state)
                .parked
                .extract_if(|request, _| answered(request)),
        );
        calls
            .into_iter()
            .flat_map(|(_, calls)| calls)
            .for_each(|call| call(self, answer));
    }

    pub(super) fn update(self: &Arc<Self>, update: Update) {
        let answer = match update {
            Update::Entries {
                dir,
                is_complete: true,
                ..
            } => Some((dir, Ok(()))),
            Update::Unlisted(dir, errno) => Some((dir, Err(errno))),
            _ => None,
        };
        self.with(|state| {
            let is_diverted = matches!(update, Update::Diverted(_));
            if let Update::Volume(mount, _) = update {
                state.measured.insert(mount, Instant::now());
            }
            state.replica.update(update);
            if is_diverted {
                // Home lets nothing pass until it has the file again.
                self.want(state, state.replica.last_refresh());
            }
        });
        if let Some((dir, answer)) = answer {
            let is_answered =
                |request: &Request| answer.is_err() || !matches!(request, Request::Volume(_));
            self.resume(
                |request| request.dir() == dir && is_answered(request),
                answer,
            );
        }
    }

    /// Has the log sent up to entry `seq` without delay.
    fn want(&self, state: &mut State, seq: Seq) -> Seq {
        if seq > state.wanted {
            state.wanted = seq;
            self.upload_due.notify_one();
        }
        seq
    }

    /// Returns the entry that home has to apply before it may learn of the present state, and has that sent.
    pub(super) fn barrier(&self) -> Seq {
        self.reconcile_shared_memory(Pass::Cheap);
        self.mappings.write_back();
        self.with(|state| {
            let seq = state.replica.barrier();
            self.want(state, seq)
        })
    }

    /// Returns the entry that home has to apply before anybody may hear from a job.
    pub(super) fn promised(&self) -> Seq {
        lock(&self.state).replica.promised()
    }

    /// Lets the job's changes of `/dev/shm` enter the log, and tells home of those that cannot.
    pub(super) fn reconcile_shared_memory(&self, pass: Pass) {
        if let Some(layers) = &mut *lock(&self.shared_memory) {
            layers.reconcile(pass);
            if pass == Pass::Contents && !layers.problems.is_empty() {
                self.home.send(&ToHome::Problems(
                    std::mem::take(&mut layers.problems).into_iter().collect(),
                ));
            }
        }
    }

    /// Has home lower a lock, behind all changes that have been made.
    pub(super) fn unlock(&self, id: NodeId, lock: Lock) {
        self.with(|state| {
            state
                .replica
                .unlock(id, lock)
                .map(|seq| self.want(state, seq))
        });
    }

    /// Calls `done` when home has a file on its disk, or at once if its file system has none, or that is promised.
    pub(super) fn sync(self: &Arc<Self>, id: NodeId, done: Parked) {
        let done: Parked = Box::new(move |files, answer| {
            let has_failed = lock(&files.state).replica.has_failed(id);
            done(files, if has_failed { Err(libc::EIO) } else { answer })
        });
        let now = self.with(|state| {
            if state.is_lost {
                return Some((done, Err(libc::EIO)));
            } else if state
                .replica
                .volume(id)
                .is_ok_and(|volume| volume.is_in_memory)
                || state.replica.promise_sync(id)
            {
                return Some((done, Ok(())));
            }
            match state.replica.sync(id) {
                Ok(seq) if seq > state.acknowledged => {
                    self.want(state, seq);
                    state.syncs.push((seq, self.park(done)));
                    None
                }
                _ => Some((done, Ok(()))),
            }
        });
        now.into_iter()
            .for_each(|(done, answer)| done(self, answer));
    }

    /// Home has applied the next batch, and with it the log up to `seq`.
    pub(super) fn acknowledge(self: &Arc<Self>, seq: Seq) {
        let mut state = lock(&self.state);
        state.acknowledged = seq.clamp(state.acknowledged, state.replica.sent());
        if let Some(sent) = state.batches.pop_front() {
            state.window.end(sent, clock::elapsed());
        }
        let done = Vec::from_iter(state.syncs.extract_if(.., |(wanted, _)| *wanted <= seq));
        drop(state);
        self.acknowledged.notify_all();
        self.upload_due.notify_one();
        done.into_iter().for_each(|(_, call)| call(self, Ok(())));
    }

    /// Waits until home has applied the log up to the entry that `entry` returns.
    pub(super) fn await_home(&self, entry: impl FnOnce(&mut Replica) -> Seq) {
        let seq = self.with(|state| {
            let seq = entry(&mut state.replica);
            self.want(state, seq)
        });
        drop(threads::wait(&self.acknowledged, &self.state, |state| {
            state.acknowledged >= seq || state.is_lost
        }));
    }

    /// Waits until home has applied entry `seq`, or is lost. After the time `limit` it returns whether home has been heard instead.
    pub(super) fn await_progress(&self, seq: Seq, limit: Duration) -> Option<bool> {
        let is_over = |state: &State| state.acknowledged >= seq || state.is_lost;
        let before = lock(&self.state).heard;
        let state = threads::wait_within(&self.acknowledged, &self.state, limit, is_over);
        (!is_over(&state)).then_some(state.heard > before)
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

    /// Fails all calls that need home, also later ones.
    pub(super) fn lose_home(self: &Arc<Self>) {
        let syncs = self.with(|state| {
            state.is_lost = true;
            std::mem::take(&mut state.syncs)
        });
        self.acknowledged.notify_all();
        syncs
            .into_iter()
            .for_each(|(_, call)| call(self, Err(libc::EIO)));
        self.resume(|_| true, Err(libc::EIO));
        self.chunks
            .lose_home()
            .into_iter()
            .for_each(|call| call(self, Err(libc::EIO)));
    }

    /// Slows the job down before its changes fill the memory or the disk. Call it before a change that writes so many `bytes`.
    pub(super) fn make_room(&self, bytes: u64) {
        if lock(&self.state).replica.unsent_entries() > UNSENT_ENTRIES_MAX {
            self.await_home(|replica| replica.head().midpoint(replica.sent()));
        }
        let before = self.written_bytes.fetch_add(bytes, Relaxed);
        if before % LOOK_EVERY_BYTES + bytes >= LOOK_EVERY_BYTES && self.disk.is_short() {
            drop(self.free_disk());
        }
    }

    /// Waits until home has all changes, and frees their spools. Other writes wait until the result is dropped.
    fn free_disk(&self) -> impl Sized {
        let alone = self.room.write();
        self.await_home(Replica::settle_spools);
        self.retire_spools(false);
        alone
    }

    /// Makes a write that has asked home by entry `seq`.
    pub(super) fn write_after(
        &self,
        mut seq: Seq,
        id: NodeId,
        write: Write,
        data: &[u8],
    ) -> Result<(), Refusal> {
        loop {
            self.await_home(|_| seq);
            match self.write(id, write, data) {
                Err(Refusal::Await(next)) if !lock(&self.state).is_lost => seq = next,
                written => return written,
            }
        }
    }

    /// Makes a `write` of these `data`.
    pub(super) fn write(&self, id: NodeId, write: Write, data: &[u8]) -> Result<(), Refusal> {
        self.make_room(data.len() as u64);
        let room = self.room.read();
        let written = self.write_to_spool(id, write, data);
        drop(room);
        let written = match written? {
            // Any writer can fill the disk between two looks, and no look shows a quota.
            Err(error) if is_full(&error) => {
                let _alone = self.free_disk();
                self.write_to_spool(id, write, data)?
            }
            written => written,
        };
        written.map_err(|error| Refusal::Errno(error.raw_os_error().unwrap_or(libc::EIO)))
    }

    /// The inner error is this host's.
    fn write_to_spool(
        &self,
        id: NodeId,
        write: Write,
        data: &[u8],
    ) -> Result<std::io::Result<()>, Refusal> {
        let (spool, start) = self.with(|state| {
            let (spool, start) = self.call_in(state, |replica| {
                replica.begin_write(id, write, clock::now())
            })?;
            let spool = state
                .spools
                .entry(spool)
                .or_insert_with(|| self.disk.new_spool());
            Ok((Arc::clone(spool), start))
        })?;
        let written = spool.write(data, start);
        let end = start + if written.is_ok() { write.bytes } else { 0 };
        self.with(|state| {
            state
                .replica
                .end_write(id, start..end, write.offset.is_none(), clock::now())
        })?;
        Ok(written)
    }

    /// Returns the bytes of a file as far as it has this `range`, or the chunks that are missing for that.
    pub(super) fn read(
        &self,
        id: NodeId,
        range: Range<u64>,
    ) -> Result<Result<Vec<u8>, Missing>, i32> {
        let state = lock(&self.state);
        // The cache may have it from a job that was not confined.
        if state.replica.attr(id).is_ok_and(|attr| attr.denied.reading) {
            return Err(libc::EACCES);
        }
        let extents = state.replica.read(id, range).or(Err(libc::ESTALE))?;
        let spool = extents.iter().find_map(|extent| {
            if let Extent::Spool(spool, _) = extent {
                state.spools.get(spool).cloned()
            } else {
                None
            }
        });
        drop(state);
        let (mut data, mut missing) = (Vec::new(), Vec::new());
        for extent in extents {
            let (Extent::Home(_, range) | Extent::Spool(_, range) | Extent::Hole(range)) = &extent;
            let start = data.len();
            data.resize(start + (range.end - range.start) as usize, 0);
            match &extent {
                Extent::Hole(_) => {}
                Extent::Spool(..) => spool
                    .as_ref()
                    .and_then(|spool| spool.read(&mut data[start..], range.start).ok())
                    .ok_or(libc::EIO)?,
                Extent::Home(version, _) => missing.extend(
                    self.chunks
                        .read(version, range.start, &mut data[start..])
                        .into_iter()
                        .map(|index| (*version, index)),
                ),
            }
        }
        Ok(if missing.is_empty() {
            Ok(data)
        } else {
            Err(missing)
        })
    }

    /// Frees the spools of all files that home has. `keeps_content`: those that may go into the cache do, for the
    /// next container.
    pub(super) fn retire_spools(&self, keeps_content: bool) {
        let clean = lock(&self.state).replica.clean_spools();
        for (id, version) in clean {
            let chunks = |version: Version| {
                (0..version.size.div_ceil(CHUNK_BYTES)).map(move |index| (version, index))
            };
            for (version, index) in version
                .filter(|_| keeps_content)
                .into_iter()
                .flat_map(chunks)
            {
                let range = index * CHUNK_BYTES..(index + 1) * CHUNK_BYTES;
                let is_written = lock(&self.state)
                    .replica
                    .read(id, range.clone())
                    .is_ok_and(|parts| parts.iter().any(|part| matches!(part, Extent::Spool(..))));
                if is_written && let Ok(Ok(data)) = self.read(id, range) {
                    self.chunks.store(&version, index, &data);
                }
            }
            self.with(|state| state.replica.evict(id));
        }
    }
}
