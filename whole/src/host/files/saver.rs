//! Saves the changes that home lacks on the [shelf](Shelf). A failure to save drops nothing: the saver tries again.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Once};
use std::time::{Duration, Instant};

use foldhash::HashMap;
use replica::salvage::Salvage;
use replica::{NodeId, Seq, SpoolId, Unmade};
use sys::thread::{Ranked, lock};

use super::Files;
use super::spool::{Spool, is_full};
use crate::host::lock_order;
use crate::shared::job::{Spec, Work};
use crate::shared::saved::{self, Draft, Piece, Purpose, Saved, Shelf};
use crate::shared::untold::NAMED_MAX;
use crate::shared::wire::ToHome;

/// An idle container saves its changes when home has confirmed none for so long: the host may go down before home is
/// back.
const SAVED_AFTER: Duration = Duration::from_secs(5);
/// How often a container that has ended tries to save its changes again, and for how long.
const RETRY_EVERY: Duration = Duration::from_secs(2);
pub(in crate::host) const RETRY_FOR: Duration = Duration::from_hours(24);
/// Most commands that saved changes name, and the characters of each.
const COMMANDS_MAX: usize = 3;
const COMMAND_CHARACTERS_MAX: usize = 100;

pub(crate) struct Saver {
    files: Arc<Files>,
    pub(crate) shelf: Shelf,
    /// Those of the latest jobs that have run together.
    commands: Mutex<Vec<String>>,
    /// Saved changes that a fetch could not make completely. They go when what is missing has been saved again.
    superseded: Mutex<Vec<Saved>>,
    /// Changes that the replica has given up, and that are not saved yet.
    unsaved: Mutex<Vec<Snapshot>>,
    /// What has been saved in case home does not come back. It is locked while any changes are saved.
    provisional: Ranked<Option<Saved>>,
    /// Whether the container has ended, and has tried to save all that home lacks.
    rest: Once,
    /// Whether all that home may lack is the work of fetches. That is not saved: their own saved changes stay until
    /// home has it, and a fetch can be repeated.
    only_fetches: AtomicBool,
}

/// A salvage on its way to the shelf.
struct Snapshot {
    salvage: Salvage,
    commands: Vec<String>,
    spools: HashMap<SpoolId, Arc<Spool>>,
    superseded: Vec<Saved>,
    /// Whether the replica needs the spools no more.
    owns_spools: bool,
    /// A draft that has the only copy of the pieces before this offset.
    begun: Option<(Draft, u64)>,
}

impl Snapshot {
    /// Fills a draft, which has the pieces before offset `moved` already. If the disk is full, it `may_move` further
    /// pieces out of their spools. So saving needs no room for a second copy.
    fn fill(&self, draft: &File, moved: &mut u64, may_move: bool) -> io::Result<()> {
        let spool = |piece: &Piece| self.spools.get(&piece.spool).ok_or(io::ErrorKind::NotFound);
        let mut buffer = Vec::new();
        loop {
            let mut copied = Vec::new();
            let copy = |piece: Piece| {
                if piece.at >= *moved {
                    sys::buffer::resize(&mut buffer, piece.bytes);
                    match *moved {
                        0 => spool(&piece)?.read(&mut buffer, piece.offset)?,
                        _ => spool(&piece)?.read_rest(&mut buffer, piece.offset)?,
                    }
                    draft.write_all_at(&buffer, piece.at)?;
                    copied.push(piece);
                }
                Ok(())
            };
            match saved::write(
                |bytes, at| draft.write_all_at(bytes, at),
                &self.salvage,
                &self.commands,
                copy,
            ) {
                Err(error) if is_full(&error) && may_move && !copied.is_empty() => {}
                written => return written,
            }
            for piece in copied {
                spool(&piece)?.release(piece.offset, piece.bytes);
                *moved = piece.at + piece.bytes as u64;
            }
        }
    }
}

impl Saver {
    pub(crate) fn new(files: &Arc<Files>, shelf: Shelf) -> Saver {
        Saver {
            files: Arc::clone(files),
            shelf,
            commands: Mutex::default(),
            superseded: Mutex::default(),
            unsaved: Mutex::default(),
            provisional: Ranked::new(&lock_order::SAVING, None),
            rest: Once::new(),
            only_fetches: true.into(),
        }
    }

    /// Records the command of a job that starts. `is_lone`: no other job runs.
    pub(crate) fn note_job(&self, spec: &Spec, is_lone: bool) {
        let is_settled = self.files.with(|state| {
            !state.is_busy
                && state.acknowledged >= state.replica.head()
                && !state.replica.has_failures()
        });
        let only_fetches = spec.work.is_about_saved() && (is_settled || self.only_fetches());
        self.only_fetches.store(only_fetches, SeqCst);
        lock(&self.commands).retain(|_| !is_lone);
        let words = Vec::from_iter(spec.command.iter().map(|word| word.to_string_lossy()));
        let command = words
            .join(" ")
            .chars()
            .take(COMMAND_CHARACTERS_MAX)
            .collect();
        self.add_commands(matches!(spec.work, Work::Command | Work::Detach).then_some(command));
    }

    pub(crate) fn only_fetches(&self) -> bool {
        self.only_fetches.load(SeqCst)
    }

    /// Whether the shelf has all changes that the replica has given up.
    pub(crate) fn has_saved_all(&self) -> bool {
        let _turn = lock(&self.provisional);
        lock(&self.unsaved).is_empty()
    }

    /// Records the commands whose `saved` changes a job fetches.
    pub(crate) fn note_fetch(&self, saved: &Saved) {
        self.add_commands(saved::summarise(saved).commands);
    }

    fn add_commands(&self, more: impl IntoIterator<Item = String>) {
        let mut commands = lock(&self.commands);
        for command in more {
            if !commands.contains(&command) && commands.len() < COMMANDS_MAX {
                commands.push(command);
            }
        }
    }

    /// Takes back the `saved` changes that a job was given. They are removed if it `is_done` with them, and home has
    /// made what it has done.
    pub(crate) fn retire(&self, mut saved: Vec<Saved>, is_done: bool) {
        let (is_lost, has_failures) = self.files.with(|state| {
            (
                state.is_lost || state.replica.is_alone(),
                state.replica.has_failures(),
            )
        });
        // An `--attach` would not find what this container saves again.
        saved.retain(|saved| is_done && !is_lost && !(has_failures && saved.is_awaited));
        match has_failures {
            true => lock(&self.superseded).extend(saved),
            false => saved.into_iter().for_each(Saved::remove),
        }
        self.tell(None);
    }

    fn snapshot(&self, unmade: Unmade, incomplete: &[NodeId]) -> Snapshot {
        let commands = lock(&self.commands).clone();
        let mut state = lock(&self.files.state);
        let salvage = match unmade != Unmade::Failed && self.only_fetches() {
            true => Salvage::default(),
            false => state.replica.salvage(unmade, incomplete),
        };
        let spools = state.spools_of(&salvage);
        Snapshot {
            salvage,
            commands,
            spools,
            superseded: Vec::new(),
            owns_spools: false,
            begun: None,
        }
    }

    /// Returns a snapshot of changes that the replica gives up.
    fn take(&self, unmade: Unmade) -> Snapshot {
        let superseded = std::mem::take(&mut *lock(&self.superseded));
        Snapshot {
            superseded,
            owns_spools: true,
            ..self.snapshot(unmade, &[])
        }
    }

    /// Puts a snapshot into the first directory of the shelf that takes it.
    fn write(&self, snapshot: &mut Snapshot, purpose: Purpose) -> io::Result<Saved> {
        let begun = snapshot.begun.take().map(Ok);
        let fresh = self
            .shelf
            .drafts()
            .map(|draft| draft.map(|draft| (draft, 0)));
        let mut failure = io::Error::other("it has no directory for them");
        for draft in begun.into_iter().chain(fresh) {
            let filled = draft.and_then(|(draft, mut moved)| {
                let may_move = snapshot.owns_spools && self.files.disk.holds(draft.file());
                match snapshot
                    .fill(draft.file(), &mut moved, may_move)
                    .and_then(|()| draft.file().sync_all())
                {
                    Ok(()) => self.shelf.add(draft, purpose),
                    Err(error) => {
                        snapshot.begun = (moved > 0).then_some((draft, moved));
                        Err(error)
                    }
                }
            });
            match filled {
                Err(error) if snapshot.begun.is_none() => failure = error,
                filled => return filled,
            }
        }
        Err(failure)
    }

    /// Writes a snapshot for the next fetch, unless it is empty.
    fn write_changes(&self, snapshot: &mut Snapshot) -> io::Result<Option<Saved>> {
        (!snapshot.salvage.is_empty())
            .then(|| self.write(snapshot, Purpose::Changes))
            .transpose()
    }

    /// Takes over the failed changes, which the replica is about to give up.
    pub(crate) fn take_failed(&self) {
        let snapshot = self.take(Unmade::Failed);
        lock(&self.unsaved).push(snapshot);
    }

    /// Saves the changes that have been taken over, and tells home. Returns whether none is left.
    pub(crate) fn save(&self) -> bool {
        let _turn = lock(&self.provisional);
        let mut unsaved = std::mem::take(&mut *lock(&self.unsaved)).into_iter();
        while let Some(mut snapshot) = unsaved.next() {
            if let Err(error) = self.write_changes(&mut snapshot) {
                // They keep their order.
                lock(&self.unsaved).splice(..0, std::iter::once(snapshot).chain(unsaved));
                self.tell(Some(error.to_string()));
                return false;
            }
            snapshot.superseded.into_iter().for_each(Saved::remove);
            self.tell(None);
        }
        true
    }

    /// Tells home what is on the shelf, and the `failure` to add to that.
    pub(crate) fn tell(&self, failure: Option<String>) {
        let saved = self.shelf.take(Purpose::Changes);
        let summaries = saved.iter().take(NAMED_MAX).map(saved::summarise).collect();
        self.files.home.send(&ToHome::Saved { summaries, failure });
    }

    /// Saves what the running jobs have changed so far, with these `incomplete` files.
    pub(crate) fn save_so_far(&self, incomplete: &[NodeId]) {
        let _turn = lock(&self.provisional);
        // After a failure the container's end tries again.
        let _ = self.write_changes(&mut self.snapshot(Unmade::Interim, incomplete));
    }

    /// Saves all that home lacks at the container's end.
    pub(crate) fn save_rest(&self) {
        self.rest.call_once(|| {
            // Before the others are saved, so that one of them has a change that is withdrawn meanwhile.
            let mut rest = self.take(Unmade::Unconfirmed);
            rest.superseded.retain(|_| !self.only_fetches());
            rest.superseded.extend(lock(&self.provisional).take());
            let departures = std::mem::take(&mut rest.salvage.cleanup);
            if !departures.is_empty() {
                let salvage = Salvage {
                    departures: departures.clone(),
                    ..Salvage::default()
                };
                let mut cleanup = Snapshot {
                    salvage,
                    ..self.snapshot(Unmade::Failed, &[])
                };
                if self.write(&mut cleanup, Purpose::Cleanup).is_err() {
                    rest.salvage.departures.extend(departures);
                }
            }
            lock(&self.unsaved).push(rest);
            self.save();
        });
    }

    /// Waits until [`save_rest`](Self::save_rest) has returned.
    pub(crate) fn await_rest(&self) {
        self.rest.wait();
    }

    /// Returns when all is saved, or nobody has made room for too long.
    pub(crate) fn persevere(&self) {
        let since = Instant::now();
        while !self.save() && since.elapsed() < RETRY_FOR {
            std::thread::sleep(RETRY_EVERY);
        }
    }

    /// Returns when home has the changes of an idle container, which end with entry `after`, or is lost.
    pub(crate) fn secure(&self, after: Seq) {
        while let Some(has_progressed) = self.files.await_progress(after, SAVED_AFTER) {
            let mut provisional = lock(&self.provisional);
            if !has_progressed && provisional.is_none() && !self.rest.is_completed() {
                // After a failure the container's end tries again.
                *provisional = self
                    .write_changes(&mut self.snapshot(Unmade::Unconfirmed, &[]))
                    .ok()
                    .flatten();
                if provisional.is_none() {
                    return;
                }
            }
        }
        let mut provisional = lock(&self.provisional);
        if lock(&self.files.state).acknowledged >= after {
            provisional.take().into_iter().for_each(Saved::remove);
        }
    }
}
