//! What a process has done since its snapshot, and how each of it is undone or given to it again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::sync::Arc;

use image::restore::at_home::Returning;
use image::restore::descriptors::Former;
use image::schema::{PendingSignal, SignalAction};
use image::{Image, ImageError};
use sys::limits::{self, Limit, Resource};
use sys::pidfd;
use sys::proc_text::fdinfo::FdInfo;
use syscalls::wire::WireCall;
use vfs::messages::DeputyCall;
use zerocopy::FromBytes;

use super::effects::Effect;
use super::held_output::{self, HeldOutput};
use super::observed::Observed;
use super::output_writer::Piece;
use super::outputs::{self, Before, Outputs};
use super::printed::Printed;
pub(crate) use super::receipts::Patches;
use super::receipts::Receipt;
use super::subject::Subject;
use super::{Admission, Pending};
use crate::file_facts::watchers;

/// Most descriptors, files or signals in a journal.
const ENTRIES_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct Journal {
    /// Numbers of the descriptors that it has opened, whether or not they are still open.
    opened: BTreeSet<i32>,
    /// Descriptors of the snapshot that have been moved, changed or closed, in that order. Each has its former offset, unless
    /// it is only closed: then others may move it.
    touched: Vec<(Former, Option<u64>)>,
    pub(super) outputs: Outputs,
    pub(super) held: HeldOutput,
    /// What it has written to standard output and error; `None`: such a write is held, or is an effect.
    pub(super) printed: Option<Printed>,
    /// What it has seen; `None`: it continues from a snapshot, and does not start again.
    pub(super) observed: Option<Observed>,
    /// It has mapped a shared file.
    shares_memory: bool,
    /// Whether it watches files, and would hear that one is taken back. `None`: not checked since the last receipt.
    is_watcher: Option<bool>,
    /// Limits as they were before it set them.
    limits: BTreeMap<Resource, Limit>,
    signals: Vec<PendingSignal>,
    /// By thread.
    receipts: HashMap<i32, Receipt>,
    /// Number of changes to files and descriptors.
    changes: u64,
    /// Threads whose call of the snapshot has returned without an effect, with `changes` at that time.
    attempts: HashMap<i32, u64>,
}

/// What home has found before it executes a call that can be undone.
pub(crate) struct Undoable(Effect, Option<Before>);

/// Whether a call may make or close descriptors.
fn changes_descriptors(call: &WireCall<'_>) -> bool {
    syscalls::row(call.nr).is_none_or(|row| row.effect_of(&call.args).changes_descriptors())
}

fn flags_of(deputy: Subject<'_>, fd: i32) -> Option<i32> {
    FdInfo::of(deputy.pid, fd).ok()?.flags()
}

/// Whether the process may hold a record lock. A close of any descriptor of that file releases it, fcntl(2).
fn has_locks(deputy: Subject<'_>) -> bool {
    FdInfo::all(deputy.pid).map_or(true, |mut all| all.any(|info| info.has_lock()))
}

impl Journal {
    /// For a program that starts again if its host is lost.
    pub(super) fn for_rerun() -> Journal {
        Journal {
            printed: Some(Printed::default()),
            observed: Some(Observed::default()),
            ..Journal::default()
        }
    }

    /// Whether a write to `fd` is one that a second run would skip.
    pub(super) fn prints_to(&self, fd: i32) -> bool {
        self.printed.is_some() && (1..=2).contains(&fd) && !self.has_touched(fd)
    }

    /// Whether others can notice a call that has this `effect`, and that need not expose the process.
    pub(super) fn is_noticeable(&self, deputy: Subject<'_>, effect: Effect) -> bool {
        match effect {
            _ if self.observed.is_none() => false,
            Effect::Writes(fd) => !(self.owns(fd) && outputs::is_anonymous(deputy.pid, fd)),
            other => matches!(other, Effect::OpensOutput { .. }),
        }
    }

    /// Prepares for a write or a new file, which others can notice. Returns whether a second run could be checked against this one.
    pub(super) fn precede_effect(&mut self) -> bool {
        self.observed.as_mut().is_none_or(Observed::precede_effect)
    }

    fn has_touched(&self, fd: i32) -> bool {
        self.owns(fd) || self.touched.iter().any(|(of, _)| of.fd == fd)
    }

    /// Records such a write. Returns `false` if it may announce a file, which its reader would miss after an undo.
    pub(super) fn note_printed(&mut self, pid: i32, fd: i32, data: &[u8]) -> bool {
        // A compiler warns while its output is open.
        let unfinished = Vec::from_iter(self.opened.iter().copied().filter(|_| fd == 2));
        self.outputs.are_open_as(pid, &unfinished)
            && self.printed.as_mut().is_some_and(|all| all.add(fd, data))
    }

    pub(super) fn is_full(&self) -> bool {
        let lengths = [
            self.opened.len(),
            self.touched.len(),
            self.outputs.len(),
            self.signals.len(),
            self.attempts.len(),
        ];
        lengths.into_iter().any(|length| length > ENTRIES_MAX)
    }

    /// Prepares for a forwarded call. `None`: it could not be undone.
    pub(super) fn begin(
        &mut self,
        deputy: Subject<'_>,
        effect: Effect,
        call: &WireCall<'_>,
    ) -> Option<Undoable> {
        let mut before = None;
        let effect = match effect {
            Effect::Writes(fd) if self.owns(fd) && outputs::is_anonymous(deputy.pid, fd) => {
                Effect::Uses(fd)
            }
            other => other,
        };
        let is_undoable = match effect {
            Effect::None | Effect::OpensInput | Effect::Makes | Effect::MakesPipe => true,
            Effect::Uses(fd) | Effect::Duplicates(fd) => self.owns(fd),
            // Programs clear the flag of their standard streams.
            Effect::SetsCloexec(fd, is_set) => {
                self.owns(fd)
                    || flags_of(deputy, fd)
                        .is_some_and(|flags| (flags & libc::O_CLOEXEC != 0) == is_set)
            }
            Effect::Writes(fd) => self.owns(fd) && self.outputs.is_untouched(deputy.pid, fd),
            // Others may act on a new file, and only a program that starts again is compared with its first run.
            Effect::OpensOutput { .. } if self.observed.is_none() => false,
            Effect::OpensOutput { path } => {
                let is_watcher = *self
                    .is_watcher
                    .get_or_insert_with(|| watchers::is_watcher(deputy.pid));
                before = call
                    .path(path)
                    .filter(|_| !is_watcher)
                    .and_then(|path| Before::at(deputy.pid, path));
                before.is_some()
            }
            Effect::SetsLimit(resource) => limits::get(deputy.pid, resource)
                .map(|limit| self.limits.entry(resource).or_insert(limit))
                .is_ok(),
            Effect::Other => false,
        };
        is_undoable.then_some(Undoable(effect, before))
    }

    /// Whether `fd` is a file that it has opened since the snapshot.
    pub(super) fn owns(&self, fd: i32) -> bool {
        self.opened.contains(&fd)
    }

    /// Records the `result` of that call. Returns whether it can still be undone.
    pub(super) fn end(
        &mut self,
        deputy: Subject<'_>,
        undoable: Undoable,
        (result, response): (i64, impl FnOnce() -> Option<Vec<u8>>),
    ) -> bool {
        let (Undoable(effect, before), pid) = (undoable, deputy.pid);
        self.changes += 1;
        let (is_undoable, made) = match (effect, i32::try_from(result)) {
            (Effect::Writes(fd), _) => return self.end_write(deputy, fd),
            // Raising a hard limit needs a privilege.
            (Effect::SetsLimit(resource), _) => {
                let both = limits::get(pid, resource)
                    .ok()
                    .zip(self.limits.get(&resource));
                return both.is_some_and(|(now, former)| now.hard >= former.hard);
            }
            (Effect::OpensInput, Ok(fd @ 0..)) => (outputs::is_repeatable(pid, fd), fd),
            (Effect::OpensOutput { .. }, Ok(fd @ 0..)) => (
                before.is_some_and(|before| self.outputs.add(pid, fd, before)),
                fd,
            ),
            (Effect::Duplicates(_) | Effect::Makes, Ok(fd @ 0..)) => (true, fd),
            (Effect::MakesPipe, Ok(0)) => {
                let ends =
                    response().and_then(|data| Some(<[i32; 2]>::read_from_suffix(&data).ok()?.1));
                self.opened.extend(ends.into_iter().flatten());
                return ends.is_some();
            }
            _ => return true,
        };
        self.opened.insert(made);
        is_undoable
    }

    /// Prepares for a write from the log. Returns whether it can be undone: a second run is compared only in what it prints, and in
    /// the files that it opens itself.
    pub(super) fn begin_write(&mut self, deputy: Subject<'_>, fd: i32) -> bool {
        self.changes += 1;
        self.owns(fd) && self.outputs.is_untouched(deputy.pid, fd)
    }

    /// Whether a file may get write credit. The offset of one with held prints is not known yet.
    pub(super) fn can_hold_writes(&self) -> bool {
        !self.shares_memory && !self.held.has_printed_to_file()
    }

    /// Holds a write from the log, `at` an offset. `None`: it has to be made.
    pub(super) fn hold_write(
        &mut self,
        deputy: Subject<'_>,
        fd: i32,
        (at, data): (Option<u64>, &[u8]),
    ) -> Option<()> {
        if self.observed.is_some() || self.shares_memory || self.owns(fd) {
            return None;
        }
        self.changes += 1;
        let file = Arc::clone(&self.touch(deputy, fd)?.file);
        self.held
            .hold_logged(Piece::deferred(deputy, file, Some(at?), data.to_vec()))
    }

    pub(super) fn end_write(&mut self, deputy: Subject<'_>, fd: i32) -> bool {
        self.outputs.note_length(deputy.pid, fd)
    }

    /// Records a call that the host has answered. Returns whether it can be undone.
    pub(super) fn defer(&mut self, deputy: Subject<'_>, call: &DeputyCall) -> bool {
        self.changes += 1;
        let (used, made) = match *call {
            DeputyCall::Open { fd, .. } => (None, Some(fd)),
            DeputyCall::Dup { from, .. } if !self.owns(from) => return false,
            DeputyCall::Dup { fd, .. } => (None, Some(fd)),
            DeputyCall::Close(fd)
            | DeputyCall::Seek { fd, .. }
            | DeputyCall::SetCloexec { fd, .. } => (Some(fd), None),
            DeputyCall::Replace { .. } => return false,
        };
        self.opened.extend(made);
        let Some(fd) = used.filter(|fd| !self.owns(*fd)) else {
            return true;
        };
        let is_closed = matches!(call, DeputyCall::Close(_));
        let former = self.touch(deputy, fd);
        former.map(|former| former.is_closed |= is_closed).is_some()
    }

    /// As [`save`](Self::save). `None`: it is no plain file.
    fn touch(&mut self, deputy: Subject<'_>, fd: i32) -> Option<&mut Former> {
        let is_known = self.touched.iter().any(|(former, _)| former.fd == fd);
        (is_known || outputs::is_repeatable(deputy.pid, fd)).then_some(())?;
        let (former, offset) = self.save(deputy, fd)?;
        if offset.is_none() {
            *offset = Some((&*former.file).stream_position().ok()?);
        }
        Some(former)
    }

    /// Saves descriptor `fd` of the snapshot before its first change. `None`: it has a lock, which our copy would keep.
    fn save(&mut self, deputy: Subject<'_>, fd: i32) -> Option<&mut (Former, Option<u64>)> {
        let known = self.touched.iter().position(|(former, _)| former.fd == fd);
        if known.is_none() {
            let info = FdInfo::of(deputy.pid, fd).ok()?;
            let flags = info.flags().filter(|_| !info.has_lock())?;
            let former = Former {
                fd,
                file: Arc::new(File::from(pidfd::getfd(deputy.pidfd, fd).ok()?)),
                is_cloexec: flags & libc::O_CLOEXEC != 0,
                is_closed: false,
            };
            self.touched.push((former, None));
        }
        let index = known.unwrap_or(self.touched.len() - 1);
        self.touched.get_mut(index)
    }

    /// Holds a write of thread `tid` to standard output or error, or the effect of a close. `None`: it cannot be held.
    pub(super) fn hold(
        &mut self,
        deputy: Subject<'_>,
        tid: i32,
        call: &WireCall<'_>,
    ) -> Option<Admission> {
        (!self.shares_memory).then_some(())?;
        let admission = if i64::from(call.nr) == libc::SYS_close {
            let fd = call.args[0] as i32;
            self.hold_close(deputy, fd)?;
            Admission::Now(Some(Pending::Undoable(Undoable(Effect::Uses(fd), None))))
        } else {
            let fd = held_output::printed_to(call).filter(|fd| !self.has_touched(*fd))?;
            Admission::Held(self.held.hold(deputy, fd, call)?)
        };
        // No later call of this thread is the one of the snapshot, even if it has the same bytes.
        self.attempts.insert(tid, u64::MAX);
        Some(admission)
    }

    /// Keeps the open file of `fd`, which the deputy is about to close: others notice nothing until the journal ends.
    fn hold_close(&mut self, deputy: Subject<'_>, fd: i32) -> Option<()> {
        (held_output::may_close(deputy.pid, fd) && !has_locks(deputy)).then_some(())?;
        let is_read = flags_of(deputy, fd)? & libc::O_ACCMODE == libc::O_RDONLY;
        self.save(deputy, fd)?.0.is_closed = true;
        if !is_read {
            self.held.begin();
        }
        Some(())
    }

    /// Holds no further output. Returns whether none is held.
    pub(super) fn forbid_holding(&mut self) -> bool {
        self.shares_memory = true;
        self.held.is_empty()
    }

    /// Always returns `true`, as the other entries do that can be undone.
    pub(super) fn keep_signal(&mut self, signal: PendingSignal) -> bool {
        self.signals.push(signal);
        true
    }

    /// Notes that a call of thread `tid` has had no effect. Always returns `true`.
    pub(super) fn note_attempt(&mut self, tid: i32) -> bool {
        self.attempts.entry(tid).or_insert(self.changes);
        true
    }

    /// Whether `call` may count as the first one of thread `tid` after the snapshot, whatever is undone.
    pub(super) fn allows_receipt(&self, tid: i32, call: &WireCall<'_>) -> bool {
        let is_named = |(former, _): &(Former, _)| former.fd == call.args[0] as i32;
        let has_other_descriptors =
            !self.opened.is_empty() || self.touched.iter().any(|(former, _)| former.is_closed);
        !(self.receipts.contains_key(&tid)
            || self
                .attempts
                .get(&tid)
                .is_some_and(|then| *then != self.changes)
            || self.touched.iter().any(is_named)
            || has_other_descriptors && changes_descriptors(call))
    }

    /// Returns `false` if another thread has done what forbids the receipt while `call` waited.
    pub(super) fn keep_receipt(&mut self, tid: i32, call: &WireCall<'_>, receipt: Receipt) -> bool {
        self.attempts.remove(&tid);
        self.held.forget_descriptors();
        self.is_watcher = None;
        self.allows_receipt(tid, call) && self.receipts.insert(tid, receipt).is_none()
    }

    /// Takes files and `deputy` back to the snapshot, and adds to its `image` what the process has been given since. Returns
    /// what is to be written into the restored memory.
    pub(crate) fn undo(
        self,
        image: &mut Image,
        deputy: &mut Returning<'_>,
    ) -> Result<Patches, ImageError> {
        let pid = image.pid;
        let step = |doing| ImageError::step(doing, pid);
        self.outputs.undo().map_err(step("take back its writes"))?;
        for (resource, limit) in self.limits {
            limits::set(pid, resource, limit).map_err(step("restore a limit"))?;
        }
        for (former, offset) in self.touched.iter().rev() {
            let moved = offset.map(|offset| (&*former.file).seek(SeekFrom::Start(offset)));
            moved.transpose().map_err(step("restore an offset"))?;
        }
        let touched = Vec::from_iter(self.touched.into_iter().map(|(former, _)| former));
        deputy.restore_descriptors(&Vec::from_iter(self.opened), &touched)?;
        // The deputy may ignore signals by now, and a restore sets only the actions that the image names.
        for signal in (1..=64).filter(|signal| ![libc::SIGKILL, libc::SIGSTOP].contains(signal)) {
            if image.actions.iter().all(|known| known.signal != signal) {
                let action = [0; 4];
                image.actions.push(SignalAction { signal, action });
            }
        }
        for mut signal in self.signals {
            if image.threads.iter().all(|thread| thread.tid != signal.tid) {
                signal.tid = 0;
            }
            image.pending.push(signal);
        }
        let mut receipts = self.receipts;
        let apply = |thread: &mut image::schema::Thread| {
            receipts
                .remove(&thread.tid)
                .map(|receipt| receipt.apply(thread))
        };
        Ok(image
            .threads
            .iter_mut()
            .filter_map(apply)
            .flatten()
            .collect())
    }
}
