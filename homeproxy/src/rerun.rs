//! A program whose host is lost starts again at home, if it has had no effect since its execve that home cannot undo.
//!
//! Until then home keeps its image, and a [`Journal`] of what there is to undo. [`effects`] says what a call adds to that.
//! All else *exposes* the program: it ends with its host.

mod effects;
mod outputs;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use sys::limits::{self, Limit, Resource};
use sys::thread::lock;
use sys::window::Call;
use syscalls::wire::WireCall;
use vfs::messages::DeputyCall;

use crate::deputy::{Captured, DeputyThread};
use crate::hosts::Host;
use crate::job::Job;
use effects::Effect;
use outputs::{Before, Output};

/// Most descriptors and files in a journal.
const ENTRIES_MAX: usize = 256;
/// Longest wait for a call of a deputy whose host is lost.
const CALL_WITHIN: Duration = Duration::from_secs(2);

/// Whether one program can start again.
#[derive(Default)]
pub(crate) struct Rerun(Mutex<State>);

#[derive(Default)]
pub(crate) enum State {
    Possible(Journal),
    #[default]
    Exposed,
    /// Nothing that its host has sent may be applied any more.
    Undone,
}

/// The beginning of a program, and what it has changed since.
pub(crate) struct Journal {
    start: Arc<Captured>,
    /// Numbers that it has opened. None was inherited: closing such a one exposes it.
    descriptors: BTreeSet<i32>,
    outputs: Vec<Output>,
    /// Limits as they were before it set them.
    limits: BTreeMap<Resource, Limit>,
    /// Signals whose action it has set.
    actions: BTreeSet<i32>,
}

impl Journal {
    fn note_action(&mut self, signal: i32) {
        self.actions
            .extend((1..=64).contains(&signal).then_some(signal));
    }
}

/// What home has found before it executes a call.
pub(crate) struct Pending(Effect, Option<Before>);

impl Rerun {
    /// For a program that begins as `start`.
    pub(crate) fn from(start: &Arc<Captured>) -> Rerun {
        Rerun(Mutex::new(State::Possible(Journal {
            start: Arc::clone(start),
            descriptors: BTreeSet::new(),
            outputs: Vec::new(),
            limits: BTreeMap::new(),
            actions: BTreeSet::new(),
        })))
    }

    /// Records what `note` says, which returns whether that can be undone. Returns `None` if it is too late for any
    /// effect. No undo begins while the result lives.
    fn admit(&self, note: impl FnOnce(&mut Journal) -> bool) -> Option<MutexGuard<'_, State>> {
        let mut state = lock(&self.0);
        match &mut *state {
            State::Undone => return None,
            State::Exposed => {}
            State::Possible(journal) => {
                if !note(journal)
                    || journal.descriptors.len().max(journal.outputs.len()) > ENTRIES_MAX
                {
                    *state = State::Exposed;
                }
            }
        }
        Some(state)
    }

    /// Admits an effect that cannot be undone. Returns `false` if it is too late.
    pub(crate) fn expose(&self) -> bool {
        self.admit(|_| false).is_some()
    }

    /// Admits a logged write to `fd`.
    pub(crate) fn admit_write(&self, fd: i32) -> Option<MutexGuard<'_, State>> {
        self.admit(|journal| journal.descriptors.contains(&fd))
    }

    /// Admits a call that the host has answered.
    pub(crate) fn admit_deferred(&self, call: &DeputyCall) -> Option<MutexGuard<'_, State>> {
        self.admit(|journal| {
            let (used, made) = match *call {
                DeputyCall::Open { fd, .. } => (None, Some(fd)),
                DeputyCall::Dup { from, fd, .. } => (Some(from), Some(fd)),
                DeputyCall::Close(fd)
                | DeputyCall::Seek { fd, .. }
                | DeputyCall::SetCloexec { fd, .. } => (Some(fd), None),
                DeputyCall::Ignore { signal, .. } => {
                    journal.note_action(signal);
                    (None, None)
                }
                DeputyCall::Write { .. } => return false,
            };
            journal.descriptors.extend(made);
            used.is_none_or(|fd| journal.descriptors.contains(&fd))
        })
    }

    /// Admits a call of process `pid`, whose slot the caller holds until [`after`](Self::after).
    ///
    /// # Errors
    /// It is too late.
    pub(crate) fn before(&self, pid: i32, call: &WireCall<'_>) -> Result<Option<Pending>, ()> {
        let mut pending = None;
        let note = |journal: &mut Journal| {
            let (effect, mut before) = (effects::of(call.nr, &call.args), None);
            let is_harmless = match effect {
                Effect::None | Effect::OpensInput => true,
                Effect::Uses(fd) | Effect::Duplicates(fd) => journal.descriptors.contains(&fd),
                Effect::OpensOutput { path } => {
                    before = call.path(path).and_then(|path| Before::at(pid, path));
                    before.is_some()
                }
                Effect::SetsLimit(resource) => limits::get(pid, resource)
                    .map(|limit| journal.limits.entry(resource).or_insert(limit))
                    .is_ok(),
                Effect::SetsAction(signal) => {
                    journal.note_action(signal);
                    true
                }
                Effect::Other => false,
            };
            pending = is_harmless.then_some(Pending(effect, before));
            is_harmless
        };
        self.admit(note).map(drop).ok_or(())?;
        Ok(pending)
    }

    /// Records the `result` of that call.
    pub(crate) fn after(&self, pid: i32, Pending(effect, before): Pending, result: i64) {
        let Ok(fd @ 0..) = i32::try_from(result) else {
            return;
        };
        self.admit(|journal| {
            let is_harmless = match effect {
                Effect::OpensInput => outputs::is_repeatable(pid, fd),
                Effect::OpensOutput { .. } => before
                    .and_then(|before| Output::behind(pid, fd, before))
                    .map(|output| journal.outputs.push(output))
                    .is_some(),
                Effect::Duplicates(_) => true,
                _ => return true,
            };
            journal.descriptors.insert(fd);
            is_harmless
        });
    }

    /// Whether the program is as it began, and waits to be restored.
    pub(crate) fn is_undone(&self) -> bool {
        matches!(*lock(&self.0), State::Undone)
    }
}

/// Takes the programs of a lost host back to their beginning, where that is possible.
pub(crate) fn undo_all(job: &Job, host: &Arc<Host>) {
    for leader in job.deputies.leaders_at(host) {
        if undo(job, host, &leader).is_none() {
            tracing::debug!("process {} cannot start again", leader.tid);
        }
    }
}

fn undo(job: &Job, host: &Arc<Host>, leader: &DeputyThread) -> Option<()> {
    let (deputy, pid) = (&leader.deputy, leader.tid);
    let is_possible = matches!(*lock(&deputy.rerun.0), State::Possible(_));
    (is_possible && !leader.is_stopped.load(SeqCst) && !host.has_buffered_for(pid)).then_some(())?;
    // Nobody would wait for the child of a process that ends with the host.
    let status = sys::proc_text::read(format!("/proc/{pid}/status")).ok()?;
    let parent = image::capture::status_field(&status, "PPid:")?
        .parse()
        .ok()?;
    job.deputies
        .deputy_at(host, parent)
        .is_none()
        .then_some(())?;
    // A call that waits for long has exposed the program, but for the open of a FIFO.
    let since = Instant::now();
    let mut slot = loop {
        match leader.slot.try_lock() {
            Some(slot) => break slot,
            None if since.elapsed() < CALL_WITHIN => std::thread::sleep(Duration::from_millis(1)),
            None => return None,
        }
    };
    let mut state = lock(&deputy.rerun.0);
    let State::Possible(journal) = std::mem::take(&mut *state) else {
        return None;
    };
    (!job.deputies.is_gone(leader) && deputy.signals.load(SeqCst) == 0).then_some(())?;
    *state = State::Undone;
    drop(state);
    for fd in journal.descriptors {
        slot.wait(Some(CALL_WITHIN)).then_some(())?;
        slot.post(&[Call::new(libc::SYS_close, &[fd as u64])]);
    }
    for signal in journal.actions {
        slot.wait(Some(CALL_WITHIN)).then_some(())?;
        let first = journal
            .start
            .image
            .actions
            .iter()
            .find(|of| of.signal == signal);
        let action = first
            .map_or([0; 4], |first| first.action)
            .map(u64::to_ne_bytes);
        slot.data()[..size_of_val(&action)].copy_from_slice(action.as_flattened());
        let at = leader.place.address + slot.data_offset();
        slot.post(&[Call::new(
            libc::SYS_rt_sigaction,
            &[signal as u64, at, 0, 8],
        )]);
    }
    slot.wait(Some(CALL_WITHIN)).then_some(())?;
    for (resource, limit) in journal.limits {
        limits::set(pid, resource, limit).ok()?;
    }
    journal.outputs.iter().rev().try_for_each(Output::undo)?;
    *lock(&deputy.image) = Some(journal.start);
    deputy.has_begun.store(false, SeqCst);
    Some(())
}
