//! What home keeps so that a guest can continue after the loss of its host: `docs/design/recovery.md`.
//!
//! A process is *covered* while home has a [`Snapshot`] of it and a [`Journal`] of all that it has done since. Each call is
//! admitted first, and [`effects`] says what it adds to the journal. One that cannot be undone needs a snapshot that shows
//! its thread about to make it, and leaves a receipt. Otherwise the process is *exposed*: it ends with its host. What it
//! writes is [held](held_output) until the next one.
//!
//! Without `--survive` the only snapshot is the image of a program's execve, from which it [starts again](reruns).

mod covered;
mod effects;
mod evacuation;
mod first_run;
mod held_output;
mod host_loss;
mod journal;
pub(crate) mod last_writes;
mod observed;
mod output_writer;
mod outputs;
mod pace;
mod page_store;
mod printed;
mod receipts;
mod recover;
mod reruns;
mod services;
pub(crate) mod snapshot;
mod stages;
pub(crate) mod stake;
mod subject;
mod take_snapshots;

use std::collections::HashMap;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use image::schema::PendingSignal;
use sys::maps::MappedInode;
use sys::process::threads;
use sys::thread::lock;
use syscalls::wire::WireCall;
use vfs::messages::DeputyCall;
use vfs::observations::Observation;

use crate::process::captured::Captured;
use crate::recovery::subject::{FindFile, Subject};
pub(crate) use evacuation::Evacuations;
pub(crate) use host_loss::Losses;
use journal::{Journal, Undoable};
use observed::{Inputs, Observed};
use output_writer::{OutputWriter, Piece};
use pace::Pace;
use receipts::Expected;
use snapshot::{Snapshot, Stored};
pub(crate) use take_snapshots::{Snapshots, keep_snapshot};

/// Most snapshots for one call. One may find the thread in a signal handler; but if the host changes the call, none ever shows it.
const SNAPSHOTS_PER_CALL: usize = 5;
/// Reason of an exposure.
const OUTPUT_RELEASED: &str = "its output could not wait for a snapshot";
/// Longest time that the tracer waits for the last output of a process. Mostly that is written at once.
const LAST_OUTPUT_WAIT: Duration = Duration::from_millis(20);

/// The recovery of one program on one host.
#[derive(Default)]
pub(crate) struct Recovery {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Also kept while the process is exposed, as the base of the next one.
    snapshot: Option<Snapshot>,
    /// `None`: the process is exposed.
    journal: Option<Journal>,
    /// What has exposed it.
    why: String,
    /// Its host is lost: nothing more is admitted.
    is_frozen: bool,
    /// Its body has ended, and its deputy is about to.
    has_ended: bool,
    /// For each thread whose call waits for a snapshot: the numbers of those that did not show the call.
    missed: HashMap<i32, Vec<u64>>,
    /// For each thread whose call waits for held output: the number of the snapshot at that time.
    flushing: HashMap<i32, u64>,
    /// `None`: no output was ever held.
    writer: Option<Arc<OutputWriter>>,
    /// A write from the log is under way.
    is_writing: bool,
    postponed: Postponed,
    /// Threads that have last been told to end.
    ending: Vec<i32>,
    pace: Pace,
}

/// What the body has given up and the snapshot still needs.
#[derive(Default)]
pub(crate) struct Postponed {
    pub(crate) threads: Vec<i32>,
    /// When the first of those threads ended.
    since: Option<Instant>,
    pub(crate) files: Vec<MappedInode>,
}

/// A forwarded call.
pub(crate) struct Request<'a> {
    pub(crate) tid: i32,
    pub(crate) call: &'a WireCall<'a>,
    /// The call as it has arrived.
    pub(crate) wire: &'a [u8],
    /// Whether it may wait for a snapshot.
    pub(crate) may_wait: bool,
    /// Whether it may return before its data are written.
    pub(crate) may_hold: bool,
}

/// Whether a call may be executed.
pub(crate) enum Admission {
    /// Yes. Its result must be [recorded](Recovery::record) before its mailbox is released.
    Now(Option<Pending>),
    AfterSnapshot,
    /// When this has written the earlier output.
    AfterOutput(Arc<OutputWriter>),
    /// No: its data are held, and this is its result.
    Held(i64),
    /// Its host is lost.
    Never,
}

/// What the result of an admitted call is going to mean.
pub(crate) enum Pending {
    Undoable(Undoable),
    /// The snapshot shows the call.
    Expected(Box<Expected>),
    /// It writes to this standard stream.
    Prints(i32),
    Exposes,
}

impl State {
    /// Records that `data` have appeared on descriptor `fd` of process `pid`, if that is a standard stream.
    fn note_printed(&mut self, pid: i32, fd: i32, data: &[u8]) {
        let why = "it has printed over 1 MiB, or after it has written a file";
        self.note(why, |journal| fd > 2 || journal.note_printed(pid, fd, data));
    }

    /// Prepares for a write or a new file.
    fn precede_effect(&mut self) {
        let why = "it has written after it has seen what a second run might not";
        self.note(why, Journal::precede_effect);
    }

    fn observed(&mut self) -> Option<&mut Observed> {
        self.journal.as_mut()?.observed.as_mut()
    }

    fn prints_to(&self, fd: i32) -> bool {
        self.journal
            .as_ref()
            .is_some_and(|journal| journal.prints_to(fd))
    }

    fn expose(&mut self, why: impl Display) {
        if let Some(journal) = self.journal.take() {
            self.why = why.to_string();
            tracing::debug!("a process is exposed: {why}");
            let pieces = journal.held.into_pieces();
            if !pieces.is_empty() {
                self.writer.get_or_insert_default().release(pieces);
            }
        }
        self.snapshot
            .take_if(|snapshot| snapshot.stored().is_none());
    }

    /// Has `note` extend the journal. It returns whether that could be undone.
    fn note(&mut self, why: impl Display, note: impl FnOnce(&mut Journal) -> bool) {
        if self
            .journal
            .as_mut()
            .is_some_and(|journal| !note(journal) || journal.is_full())
        {
            self.expose(why);
        }
    }

    /// The snapshot that covers the process, unless that is the image of its execve.
    fn covering(&self) -> Option<&Stored> {
        self.journal.as_ref().and(self.snapshot.as_ref()?.stored())
    }

    fn holds_output(&self) -> bool {
        self.journal.as_ref().is_some_and(|of| !of.held.is_empty())
    }

    /// The writer, while it has output to write.
    fn busy_writer(&self) -> Option<Arc<OutputWriter>> {
        let writer = self.writer.as_ref();
        writer.filter(|of| !of.wait(Duration::ZERO)).cloned()
    }

    /// Returns what a call has to wait for that must not overtake the output before it, or the end of a thread.
    fn order_behind_output(&mut self, pid: i32, request: &Request<'_>) -> Option<Admission> {
        let number = self.snapshot.as_ref().map_or(0, Snapshot::number);
        // What is held after that snapshot is from other threads, which could keep this one waiting for ever.
        let is_flushed = self
            .flushing
            .remove(&request.tid)
            .is_some_and(|then| then != number);
        let is_needed = |journal: &Journal| journal.held.is_needed_by(pid, request.call);
        let needs_output = self.journal.as_ref().is_some_and(is_needed);
        let sees_ended =
            !self.postponed.threads.is_empty() && effects::may_list_threads(request.call);
        if !is_flushed && (needs_output || sees_ended) {
            let may_wait = request.may_wait && receipts::can_have_one(request.call);
            if may_wait && self.pace.allows(Instant::now()) {
                self.flushing.insert(request.tid, number);
                return Some(Admission::AfterSnapshot);
            }
            if needs_output {
                self.expose(OUTPUT_RELEASED);
            }
        }
        self.busy_writer().map(Admission::AfterOutput)
    }

    /// Whether an effect may wait for the next snapshot. Through shared memory others could overtake it.
    fn may_hold(&self, deputy: Subject<'_>) -> bool {
        let is_alone = |of: &Snapshot| of.image().group.is_empty() && of.image().shared.is_empty();
        !deputy.shares_descriptors
            && self.snapshot.as_ref().is_some_and(is_alone)
            && self.pace.allows(Instant::now())
    }

    fn admit_effect(
        &mut self,
        deputy: Subject<'_>,
        request: &Request<'_>,
        files: FindFile<'_>,
    ) -> Admission {
        let (tid, call) = (request.tid, request.call);
        let is_next = |journal: &Journal| journal.allows_receipt(tid, call);
        let shown = self
            .covering()
            .filter(|_| self.journal.as_ref().is_some_and(is_next));
        let expected = shown.and_then(|stored| Expected::of(stored, request, files));
        if expected.is_none()
            && request.may_hold
            && self.may_hold(deputy)
            && let Some(held) = self
                .journal
                .as_mut()
                .and_then(|journal| journal.hold(deputy, tid, call))
        {
            self.missed.remove(&tid);
            return held;
        }
        if expected.is_none()
            && request.may_wait
            && receipts::can_have_one(call)
            && self.pace.allows(Instant::now())
        {
            let number = self.snapshot.as_ref().map_or(0, Snapshot::number);
            let missed = self.missed.entry(tid).or_default();
            if !missed.contains(&number) {
                missed.push(number);
            }
            if missed.len() <= SNAPSHOTS_PER_CALL {
                return Admission::AfterSnapshot;
            }
        }
        if expected.is_none() && self.holds_output() {
            self.expose(OUTPUT_RELEASED);
            if let Some(writer) = self.busy_writer() {
                return Admission::AfterOutput(writer);
            }
        }
        self.missed.remove(&tid);
        let pending = expected.map(|expected| Pending::Expected(Box::new(expected)));
        let pending = pending.unwrap_or(Pending::Exposes);
        Admission::Now(self.journal.is_some().then_some(pending))
    }
}

impl Recovery {
    /// Covers a program that begins as `start`. `gets_snapshots`: that is not the last one.
    fn begin(&self, start: &Arc<Captured>, gets_snapshots: bool) {
        self.cover(Snapshot::Execve(Arc::clone(start)));
        if !gets_snapshots {
            lock(&self.state).journal = Some(Journal::for_rerun());
        }
    }

    /// Returns the state, unless it is too late for any effect.
    fn unfrozen(&self) -> Option<MutexGuard<'_, State>> {
        Some(lock(&self.state)).filter(|state| !state.is_frozen)
    }

    /// Admits an effect that cannot be undone. Returns `false` if it is too late.
    pub(crate) fn expose(&self, why: &str) -> bool {
        self.unfrozen().map(|mut state| state.expose(why)).is_some()
    }

    /// Admits a mapping of a shared file, through which other processes could overtake held output.
    pub(crate) fn share_memory(&self) {
        let Some(mut state) = self.unfrozen() else {
            return;
        };
        state.note(OUTPUT_RELEASED, Journal::forbid_holding);
        let writer = state.busy_writer();
        drop(state);
        // The file may be one that it has written.
        writer.inspect(|writer| _ = writer.wait(Duration::MAX));
    }

    /// Whether writes from the log would be held now.
    pub(crate) fn can_hold_writes(&self, deputy: Subject<'_>) -> bool {
        let state = lock(&self.state);
        state.busy_writer().is_none()
            && state
                .journal
                .as_ref()
                .is_none_or(|journal| state.may_hold(deputy) && journal.can_hold_writes())
    }

    /// Writes the held output of a process that has been killed. Waits at most `timeout` for that: others may have
    /// filled its pipe.
    fn finish_output(&self, timeout: Duration) {
        self.end().map(|writer| writer.wait(timeout));
    }

    /// Exposes a process that has ended: what it has written must stay. Returns the writer if some of that has yet to be written.
    fn end(&self) -> Option<Arc<OutputWriter>> {
        self.expose("it has ended");
        let mut state = lock(&self.state);
        state.has_ended = true;
        let writer = state.writer.clone();
        drop(state);
        writer.filter(|writer| !writer.wait(LAST_OUTPUT_WAIT))
    }

    fn has_ended(&self) -> bool {
        lock(&self.state).has_ended
    }

    /// Whether it holds output that the next snapshot releases.
    fn holds_output(&self) -> bool {
        lock(&self.state).holds_output()
    }

    /// Whether home is still making writes that the process has been told are done.
    pub(crate) fn is_writing(&self) -> bool {
        let state = lock(&self.state);
        state.is_writing || state.busy_writer().is_some()
    }

    /// Admits a call of `deputy`, whose mailbox the caller holds.
    pub(crate) fn admit(
        &self,
        deputy: Subject<'_>,
        request: &Request<'_>,
        files: FindFile<'_>,
    ) -> Admission {
        let Some(mut state) = self.unfrozen() else {
            return Admission::Never;
        };
        if let Some(later) = state.order_behind_output(deputy.pid, request) {
            return later;
        }
        if state.journal.is_none() && !request.may_wait {
            return Admission::Now(None);
        }
        let effect = effects::of(request.call);
        if effect == effects::Effect::None {
            return Admission::Now(None);
        }
        let journal = state.journal.as_ref();
        if journal.is_some_and(|journal| journal.is_noticeable(deputy, effect)) {
            state.precede_effect();
        }
        if let Some(fd) = held_output::printed_to(request.call).filter(|fd| state.prints_to(*fd)) {
            return Admission::Now(Some(Pending::Prints(fd)));
        }
        let journal = state.journal.as_mut();
        match journal.and_then(|journal| journal.begin(deputy, effect, request.call)) {
            Some(undoable) => Admission::Now(Some(Pending::Undoable(undoable))),
            None => state.admit_effect(deputy, request, files),
        }
    }

    /// Records the `result` of an admitted call. `response` collects what the call has written; `None`: it was cut short.
    pub(crate) fn record(
        &self,
        deputy: Subject<'_>,
        (request, pending): (&Request<'_>, Pending),
        (result, response): (i64, impl FnOnce() -> Option<Vec<u8>>),
        files: FindFile<'_>,
    ) {
        let (mut state, tid) = (lock(&self.state), request.tid);
        let name = syscalls::row(request.call.nr).map_or("a system call", |row| row.name);
        let why = format_args!("it called {name}");
        match pending {
            Pending::Undoable(undoable) => {
                state.note(why, |journal| {
                    journal.end(deputy, undoable, (result, response))
                });
            }
            _ if effects::had_none(request.call.nr, result) => {
                state.note(why, |journal| journal.note_attempt(tid));
            }
            Pending::Expected(expected) => {
                let receipt = state
                    .covering()
                    .and_then(|stored| expected.receipt(stored, result, &response()?, files));
                state.note(why, |journal| {
                    receipt.is_some_and(|receipt| journal.keep_receipt(tid, request.call, receipt))
                });
            }
            Pending::Prints(fd) => {
                let data = held_output::data_of(request.call);
                match data.as_ref().and_then(|data| data.get(..result as usize)) {
                    Some(data) => state.note_printed(deputy.pid, fd, data),
                    None => state.expose(why),
                }
            }
            Pending::Exposes => state.expose(why),
        }
    }

    /// Has `write` make a write from the log, unless that is held or too late.
    pub(crate) fn write(
        &self,
        deputy: Subject<'_>,
        fd: i32,
        (at, data): (Option<u64>, &[u8]),
        write: impl FnOnce(),
    ) {
        const WHY: &str = "it has made a write that can neither wait nor be taken back";
        if let Some(mut state) = self.unfrozen() {
            if state.may_hold(deputy)
                && state
                    .journal
                    .as_mut()
                    .and_then(|journal| journal.hold_write(deputy, fd, (at, data)))
                    .is_some()
            {
                return;
            }
            state.precede_effect();
            let prints = at.is_none() && state.prints_to(fd);
            match prints {
                true => state.note_printed(deputy.pid, fd, data),
                false => state.note(WHY, |journal| journal.begin_write(deputy, fd)),
            }
            if let Some(writer) = state.busy_writer()
                && let Ok(file) = sys::pidfd::getfd(deputy.pidfd, fd)
            {
                return writer.release(vec![Piece::deferred(
                    deputy,
                    Arc::new(file.into()),
                    at,
                    data.to_vec(),
                )]);
            }
            // The tracer must not wait for a slow disk.
            state.is_writing = true;
            drop(state);
            write();
            let mut state = lock(&self.state);
            state.is_writing = false;
            state.note(WHY, |journal| prints || journal.end_write(deputy, fd));
        }
    }

    /// Has `queue` pass on a call that the host has answered, unless it is too late.
    pub(crate) fn defer<T>(
        &self,
        deputy: Subject<'_>,
        call: DeputyCall,
        queue: impl FnOnce(DeputyCall) -> T,
    ) -> Option<T> {
        let mut state = self.unfrozen()?;
        let why = "its host has answered a call that cannot be undone";
        state.note(why, |journal| journal.defer(deputy, &call));
        Some(queue(call))
    }

    /// Records what the host has answered to lookups. `None`: that is not known.
    pub(crate) fn note_reported(&self, all: Option<Vec<Arc<Observation>>>) {
        if let Some(observed) = lock(&self.state).observed() {
            observed.add_reported(all);
        }
    }

    /// Records what a forwarded call with this `result` has shown to process `pid`.
    pub(crate) fn note_seen(&self, pid: i32, call: &WireCall<'_>, result: i64) {
        if lock(&self.state).observed().is_none() {
            return;
        }
        let is_inherited = |fd| {
            let journal = &lock(&self.state).journal;
            fd >= 0 && journal.as_ref().is_some_and(|journal| !journal.owns(fd))
        };
        // Without the lock: the tracer must not wait for a file server.
        if let Some(seen) = observed::of_call(pid, call, result, is_inherited)
            && let Some(observed) = lock(&self.state).observed()
        {
            observed.add(seen);
        }
    }

    /// Returns what the effects of a program rest on, and the paths of its outputs. `None`: it does not start again, or has had no effect.
    fn first_run(&self) -> Option<(Inputs, Vec<PathBuf>)> {
        let state = lock(&self.state);
        let journal = state.journal.as_ref()?;
        let outputs = journal.outputs.paths();
        if outputs.is_empty() && journal.printed.as_ref()?.is_empty() {
            return None;
        }
        Some((journal.observed.as_ref()?.inputs(), outputs))
    }

    /// Keeps a signal that goes to the host, to deliver it again.
    pub(crate) fn keep_signal(&self, signal: PendingSignal) {
        let mut state = lock(&self.state);
        let snapshot = state.snapshot.as_ref();
        let is_expected = snapshot.is_some_and(|snapshot| snapshot.outlives(signal.number()));
        state.note("it has received a signal", |journal| {
            is_expected && journal.keep_signal(signal)
        });
    }

    /// Returns whether the deputy's thread `tid`, whose body has ended, has to stay until the next snapshot.
    fn postpones_exit(&self, tid: i32) -> bool {
        let mut state = lock(&self.state);
        let is_needed = state
            .covering()
            .is_some_and(|stored| stored.thread(tid).is_some());
        if is_needed && !state.postponed.threads.contains(&tid) {
            if state.postponed.threads.is_empty() {
                state.postponed.since = Some(Instant::now());
            }
            state.postponed.threads.push(tid);
        }
        is_needed
    }

    /// Returns whether home has to hold a file that the body has unmapped until the next snapshot.
    pub(crate) fn postpones_unmap(&self, file: MappedInode) -> bool {
        let mut state = lock(&self.state);
        let is_needed = state.covering().is_some_and(|stored| stored.maps(file));
        if is_needed && !state.postponed.files.contains(&file) {
            state.postponed.files.push(file);
        }
        is_needed
    }

    /// Takes what no snapshot needs any more.
    fn take_unneeded(&self) -> Postponed {
        let mut state = lock(&self.state);
        let mut all = std::mem::take(&mut state.postponed);
        if let Some(stored) = state.covering() {
            let threads = all
                .threads
                .extract_if(.., |tid| stored.thread(*tid).is_some());
            let files = all.files.extract_if(.., |file| stored.maps(*file));
            state.postponed = Postponed {
                threads: threads.collect(),
                since: all.since,
                files: files.collect(),
            };
        }
        if !all.threads.is_empty() {
            state.ending.clone_from(&all.threads);
        }
        all
    }

    /// Waits for the end of those threads, if `call` could see them.
    pub(crate) fn await_ending(&self, pid: i32, call: &WireCall<'_>) {
        let mut state = lock(&self.state);
        if state.ending.is_empty() || !effects::may_list_threads(call) {
            return;
        }
        let ending = std::mem::take(&mut state.ending);
        drop(state);
        // A leader that has ended stays listed, as natively.
        let is_listed = || {
            threads(pid)
                .iter()
                .any(|tid| *tid != pid && ending.contains(tid))
        };
        while is_listed() && !self.is_frozen() {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Takes the last snapshot, to update it. The process is exposed until it is [covered](Self::cover) again.
    fn take_base(&self) -> Option<Option<Stored>> {
        let mut state = self.unfrozen()?;
        state.expose("its snapshot is being written");
        Some(match state.snapshot.take() {
            Some(Snapshot::Stored(stored)) => Some(*stored),
            _ => None,
        })
    }

    /// Covers the process by a snapshot of its present state.
    fn cover(&self, snapshot: Snapshot) {
        let mut state = lock(&self.state);
        if let Some(stored) = snapshot.stored() {
            state.missed.retain(|tid, _| stored.thread(*tid).is_some());
            state
                .flushing
                .retain(|tid, _| stored.thread(*tid).is_some());
            // It has mapped them again.
            state.postponed.files.retain(|file| !stored.maps(*file));
        }
        (state.snapshot, state.journal) = (Some(snapshot), Some(Journal::default()));
    }

    /// Notes that no snapshot can be taken for now. Returns whether the reason is new.
    fn fail(&self, why: &str) -> bool {
        let mut state = lock(&self.state);
        if state.holds_output() && !state.is_frozen {
            state.expose(why);
        }
        let pace = &mut state.pace;
        let is_new = pace.failure() != Some(why);
        pace.fail(Instant::now(), why);
        self.changed.notify_all();
        is_new
    }

    /// Whether a snapshot has failed, and the next is not to be tried yet.
    fn is_failing(&self) -> bool {
        !lock(&self.state).pace.allows(Instant::now())
    }

    /// Returns what `read` finds in the snapshot, whether or not that covers the process.
    pub(crate) fn with_snapshot<T>(&self, read: impl FnOnce(&Snapshot) -> T) -> Option<T> {
        lock(&self.state).snapshot.as_ref().map(read)
    }

    fn with_pace<T>(&self, change: impl FnOnce(&mut Pace) -> T) -> T {
        change(&mut lock(&self.state).pace)
    }

    /// Returns for how many bytes at most a snapshot is due that no call waits for, if one is.
    fn due(&self, now: Instant) -> Option<u64> {
        let state = self.unfrozen().filter(|state| !state.has_ended)?;
        let held = state.journal.as_ref().and_then(|of| of.held.since());
        // Many processes end their threads just before their own end, which needs no snapshot.
        let ended = state
            .postponed
            .since
            .filter(|_| !state.postponed.threads.is_empty());
        let waiting = held.into_iter().chain(ended).min();
        state.pace.due(now, state.journal.is_none(), waiting)
    }

    /// Waits at most `timeout` until `is_over`, or until snapshots fail. Returns whether they may still succeed.
    pub(crate) fn wait(&self, timeout: Duration, is_over: impl Fn() -> bool) -> bool {
        let is_possible = |state: &State| !state.is_frozen && state.pace.allows(Instant::now());
        let waits = |state: &mut State| is_possible(state) && !is_over();
        let waited = self
            .changed
            .wait_timeout_while(lock(&self.state), timeout, waits);
        waited.is_ok_and(|(state, _)| is_possible(&state))
    }

    /// Has those who [`wait`](Self::wait) check again.
    fn wake(&self) {
        drop(lock(&self.state));
        self.changed.notify_all();
    }

    /// Returns why the process would end with its host, if it would.
    pub(crate) fn exposure(&self) -> Option<String> {
        let state = lock(&self.state);
        let why = match (state.pace.failure(), state.why.as_str()) {
            (Some(why), _) => why,
            (None, "") => "it has no snapshot yet",
            (None, why) => why,
        };
        state.journal.is_none().then(|| why.to_owned())
    }

    /// Admits nothing from now on. Calls that are under way are still recorded.
    fn freeze(&self) {
        lock(&self.state).is_frozen = true;
        self.changed.notify_all();
    }

    /// Whether the process could continue from its snapshot, or is about to.
    pub(crate) fn may_continue(&self) -> bool {
        let state = lock(&self.state);
        state.is_frozen || state.journal.is_some()
    }

    pub(crate) fn is_frozen(&self) -> bool {
        lock(&self.state).is_frozen
    }

    /// Takes all that covers the process, which has ended, left its host, or is being recovered.
    fn take(&self) -> Option<(Snapshot, Journal)> {
        let mut state = lock(&self.state);
        state.snapshot.take().zip(state.journal.take())
    }
}
