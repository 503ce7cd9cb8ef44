//! Memory that guests here share and whose contents belong to home: files that they have mapped
//! shared while those can be written, and System V segments.
//!
//! All guests here map one local copy, so locks and atomic operations in it work as natively. What
//! they write is sent home before the next call of any guest is, and what was written at home
//! arrives before the result that could tell of it (`protocol::messages::shared_objects`).
//! [`writers`] finds what they have written.

mod writers;

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Instant, UNIX_EPOCH};

use image::capture::maps;
use image::process_state::mapped_files::{FileIdentity, LocalFiles};
use image::process_state::shared_memory;
use image::schema::{READ_ONLY, segment_of};
use paging::comparison_budget::Budget;
use paging::shared_objects::{Contents, ObjectCopy};
use protocol::messages::control::ToHome;
use protocol::messages::shared_objects::{Changes, FromHome, FromHost, is_watchable};
use sys::thread::{Ranked, lock};
use sys::userfault::{WriteWatch, watches_writes};

use crate::home::Home;
use crate::host_tid::HostTid;
use crate::lock_order::OBJECTS;
use writers::Writers;

/// All objects of this host.
pub(crate) struct SharedObjects {
    /// Whether there has been any: spares other jobs all of this.
    is_used: AtomicBool,
    /// Whether there is any now.
    has_any: AtomicBool,
    /// Whether a guest is to get a watch of its writes.
    is_watch_wanted: AtomicBool,
    /// Returns the pids of all guests.
    bodies: Box<dyn Fn() -> HashSet<HostTid> + Send + Sync>,
    state: Ranked<State>,
    /// Number of messages of home that have been processed.
    heard: Mutex<u64>,
    heard_more: Condvar,
}

struct State {
    objects: BTreeMap<u64, Object>,
    writers: Writers,
    budget: Budget,
    /// Number of messages that were sent home.
    told: u64,
    /// Changes that home may not have received when it sent its last message.
    recent: VecDeque<Recent>,
    /// Threads (id at home) that are about to map an object, or arrive with it.
    mapping: BTreeSet<(i32, u64)>,
    /// One of those has done so since the last comparison.
    has_new_mapping: bool,
    /// A guest duplicates mappings by mremap(2), whose end the runtime does not see.
    has_duplicates: bool,
}

struct Object {
    copy: ObjectCopy,
    /// Inode of the copy.
    inode: u64,
    /// Whether the time of its file matters. Then each write goes home before the next call, whoever can open the file.
    is_timed: bool,
    /// A guest has stored into it since the last comparison.
    is_touched: bool,
    /// Nobody at home can reach it: it is compared when a process leaves.
    is_private: bool,
    /// Nobody at home ever will, unless a guest goes there.
    is_lost: bool,
    /// Home was told that no guest has it mapped.
    is_unused: bool,
    /// How many times home has let a guest map it.
    shares: u64,
}

impl Object {
    /// Notes whether a guest has stored into a timed object. The first store into a page gives the copy a time, unless the guest
    /// has read that page before without a [watch](writers).
    fn note_stores(&mut self) {
        let file = self.copy.file().filter(|_| self.is_timed);
        if file.is_some_and(|file| file.metadata().is_ok_and(|meta| meta.mtime() != 0)) {
            self.is_touched = true;
            self.forget_time();
        }
    }

    fn forget_time(&self) {
        if let Some(file) = self.copy.file().filter(|_| self.is_timed) {
            // After an error the file at home gets a time too often.
            let _ = file.set_modified(UNIX_EPOCH);
        }
    }
}

/// A piece of an object that was sent home.
struct Recent {
    /// Number of the message.
    told: u64,
    object: u64,
    start: u64,
    end: u64,
}

/// Returns what a mapping shows of a shared file at home, whose content has no digest.
pub(crate) fn shared_identity(path: String, device: (u32, u32), inode: u64) -> FileIdentity {
    FileIdentity {
        digest: [0; 32],
        bytes: 0,
        path,
        device,
        inode,
    }
}

impl SharedObjects {
    /// Creates an empty list for the guests whose pids `bodies` returns.
    pub(crate) fn new(
        bodies: impl Fn() -> HashSet<HostTid> + Send + Sync + 'static,
    ) -> SharedObjects {
        let state = State {
            objects: BTreeMap::new(),
            writers: Writers::default(),
            budget: Budget::new(Instant::now()),
            told: 0,
            recent: VecDeque::new(),
            mapping: BTreeSet::new(),
            has_new_mapping: false,
            has_duplicates: false,
        };
        SharedObjects {
            is_used: false.into(),
            has_any: false.into(),
            is_watch_wanted: false.into(),
            bodies: Box::new(bodies),
            state: Ranked::new(&OBJECTS, state),
            heard: Mutex::default(),
            heard_more: Condvar::new(),
        }
    }

    /// Whether there has been any object.
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    /// Returns the copy of an object, to be mapped as its number in an image says.
    pub(crate) fn file(&self, number: u64) -> Option<Arc<File>> {
        let state = lock(&self.state);
        let file = state.objects.get(&(number & !READ_ONLY))?.copy.file()?;
        match number & READ_ONLY {
            0 => Some(Arc::clone(file)),
            _ => shared_memory::read_only(file).ok(),
        }
    }

    /// Whether there is a copy of System V segment `id`.
    pub(crate) fn has_segment(&self, id: i32) -> bool {
        let state = lock(&self.state);
        let mut numbers = state.objects.keys().copied();
        numbers.any(|number| segment_of(number) == Some(id))
    }

    /// Returns the object of which the copy has this inode.
    pub(crate) fn number_of(&self, inode: u64) -> Option<u64> {
        let state = lock(&self.state);
        let mut objects = state.objects.iter();
        let (number, _) = objects.find(|(_, object)| object.inode == inode)?;
        Some(*number)
    }

    /// Sends home what guests have written since the last call. Returns the number of the last
    /// message about objects: home must have received it before it executes a call that follows.
    pub(crate) fn tell_changes(&self, home: &Home) -> u64 {
        match self.is_used() {
            true => self.tell(&mut lock(&self.state), home, |object| !object.is_private),
            false => 0,
        }
    }

    /// As [`tell_changes`](Self::tell_changes), for all objects: a process that may have them
    /// mapped is about to leave.
    pub(crate) fn tell_all(&self, home: &Home) -> u64 {
        match self.is_used() {
            true => self.tell(&mut lock(&self.state), home, |_| true),
            false => 0,
        }
    }

    /// Sends home what was written in the objects that are meant.
    fn tell(&self, state: &mut State, home: &Home, is_meant: impl Fn(&Object) -> bool) -> u64 {
        let are_mapping = std::mem::take(&mut state.has_new_mapping)
            || state.has_duplicates
            || !state.mapping.is_empty();
        let (writers, objects) = (&mut state.writers, &mut state.objects);
        let is_watch_wanted = writers.find(&self.bodies, are_mapping, objects, &is_meant);
        self.is_watch_wanted
            .store(is_watch_wanted, Ordering::SeqCst);
        state.tell_changes(home, is_meant)
    }

    /// Whether guest `outer` is to get a watch of its writes.
    pub(crate) fn wants_watch(&self, outer: HostTid) -> bool {
        self.is_watch_wanted.load(Ordering::SeqCst) && lock(&self.state).writers.wants_watch(outer)
    }

    /// Whether the time of the file of this object matters, and this node can see every store into it.
    pub(crate) fn is_timed(&self, number: u64) -> bool {
        let state = lock(&self.state);
        state.objects.get(&number).is_some_and(|of| of.is_timed) && watches_writes()
    }

    /// Watches the mappings of guest `outer`, which is stopped. `make` makes its watch if it has none; `None`: the kernel has refused it.
    pub(crate) fn watch(&self, outer: HostTid, make: impl FnOnce() -> Option<WriteWatch>) {
        // Without the lock: the guest's worker takes part.
        let lacks_watch = lock(&self.state).writers.lacks_watch(outer);
        let made = lacks_watch.then(make);
        let State {
            writers, objects, ..
        } = &mut *lock(&self.state);
        writers.watch(outer, made, objects);
    }

    /// Ends the watch of guest `outer`, which is about to leave or has ended: what it has written since
    /// the last call is not known any more.
    pub(crate) fn end_watch(&self, outer: HostTid) {
        if self.is_used() {
            let state = &mut *lock(&self.state);
            state.writers.forget(outer);
            let objects = state.objects.values_mut();
            objects.for_each(|object| object.copy.suspect_all());
        }
    }

    /// Home has executed a call that came after this message.
    pub(crate) fn confirm_changes(&self, told: u64) {
        if told == 0 {
            return;
        }
        let recent = &mut lock(&self.state).recent;
        while recent.pop_front_if(|first| first.told <= told).is_some() {}
    }

    /// Handles a message of `home`, in the order in which they were sent. `files` learns which
    /// files there the objects are.
    pub(crate) fn hear(&self, number: u64, news: FromHome, files: &LocalFiles, home: &Home) {
        self.is_used.store(true, Ordering::SeqCst);
        let mut state = lock(&self.state);
        let is_asked = news == FromHome::Public;
        if let Err(error) = state.hear(number, news, files) {
            tracing::warn!("shared memory {number:x}: {error}");
        }
        self.has_any
            .store(!state.objects.is_empty(), Ordering::SeqCst);
        if is_asked {
            self.tell(&mut state, home, |object| !object.is_private);
            state.send(home, number, FromHost::Current);
        }
        drop(state);
        *lock(&self.heard) += 1;
        self.heard_more.notify_all();
    }

    /// Waits until so many messages of home have been processed.
    pub(crate) fn await_changes(&self, count: u64) {
        let behind = |heard: &mut u64| *heard < count;
        let waited = self.heard_more.wait_while(lock(&self.heard), behind);
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }

    /// A guest is about to duplicate a mapping.
    pub(crate) fn expect_duplicates(&self) {
        lock(&self.state).has_duplicates = true;
    }

    /// Thread `tid` (at home) has mapped what it was about to map, or never will.
    pub(crate) fn end_mapping(&self, tid: i32) {
        if self.is_used() {
            let state = &mut *lock(&self.state);
            let done = state.mapping.extract_if(.., |(of, _)| *of == tid);
            for (_, number) in done {
                state.has_new_mapping = true;
                // It may have written there and unmapped it already.
                if let Some(object) = state.objects.get_mut(&number) {
                    object.copy.suspect_all();
                }
            }
        }
    }

    /// Tells home which objects none of the processes `bodies` (pids on this node) has mapped, so
    /// that it can close their files. Returns whether there are any.
    pub(crate) fn tell_unused(&self, home: &Home, bodies: impl Iterator<Item = HostTid>) -> bool {
        let unused = match self.is_used() {
            true => self.unused(bodies),
            false => Vec::new(),
        };
        if unused.is_empty() {
            return false;
        }
        let mut state = lock(&self.state);
        let is_meant = |object: &Object| object.is_unused && !object.is_lost;
        self.tell(&mut state, home, is_meant);
        for (number, heard) in unused {
            state.send(home, number, FromHost::Unused { heard });
        }
        protocol::fault_injection::crash_point("unused");
        true
    }

    /// Finds the objects that none of these processes has mapped, nor is about to, and marks them.
    /// Returns their numbers, with how many messages of home had been processed.
    fn unused(&self, bodies: impl Iterator<Item = HostTid>) -> Vec<(u64, u64)> {
        // Check who is about to map an object before the mappings: they show whoever has done so
        // meanwhile.
        let idle = lock(&self.state).idle();
        if idle.is_empty() {
            return Vec::new();
        }
        let lines = bodies.flat_map(|outer| maps::read(outer.raw()).unwrap_or_default());
        let mapped: BTreeSet<u64> = lines
            .filter(|line| line.shared)
            .map(|line| line.inode)
            .collect();
        let heard = *lock(&self.heard);
        let mut state = lock(&self.state);
        let unused = idle.into_iter().filter(|(number, shares)| {
            let object = state.objects.get_mut(number);
            object.is_some_and(|object| {
                let is_unused = object.shares == *shares && !mapped.contains(&object.inode);
                object.is_unused |= is_unused;
                is_unused
            })
        });
        unused.map(|(number, _)| (number, heard)).collect()
    }
}

impl State {
    /// Returns the objects that no thread is about to map, with how many times they were shared.
    fn idle(&self) -> Vec<(u64, u64)> {
        let is_awaited = |number: &u64| self.mapping.iter().any(|(_, of)| of == number);
        let objects = self.objects.iter();
        objects
            .filter(|(number, object)| !object.is_unused && !is_awaited(number))
            .map(|(number, object)| (*number, object.shares))
            .collect()
    }

    fn send(&mut self, home: &Home, object: u64, news: FromHost) {
        self.told += 1;
        home.tell(&ToHome::Object { object, news });
    }

    fn tell_changes(&mut self, home: &Home, is_meant: impl Fn(&Object) -> bool) -> u64 {
        let (mut written, mut touched) = (Vec::new(), Vec::new());
        // Bytes that were compared, and the object with most of them.
        let (mut compared, mut largest) = (0, None);
        for (number, object) in &mut self.objects {
            if !is_meant(object) {
                continue;
            }
            object.note_stores();
            let is_touched = std::mem::take(&mut object.is_touched);
            match object.copy.suspected_changes() {
                Ok(changes) if changes.is_empty() => touched.extend(is_touched.then_some(*number)),
                Ok(changes) => written.extend(changes.into_iter().map(|c| (*number, c))),
                Err(error) => tracing::warn!("read shared memory {number:x}: {error}"),
            }
            let bytes = object.copy.take_compared();
            compared += bytes;
            largest = largest.max(Some((bytes, *number)));
        }
        for number in touched {
            self.send(home, number, FromHost::Touched);
        }
        for (number, changes) in written {
            let told = self.told + 1;
            self.recent
                .extend(changes.pieces().map(|(start, piece)| Recent {
                    told,
                    object: number,
                    start,
                    end: start + piece.len() as u64,
                }));
            self.send(home, number, FromHost::Written(changes));
        }
        if !self.budget.spend(compared, Instant::now())
            && let Some((_, number)) = largest
        {
            self.send(home, number, FromHost::Costly);
        }
        self.told
    }

    fn hear(&mut self, number: u64, news: FromHome, files: &LocalFiles) -> io::Result<()> {
        match news {
            FromHome::Share {
                tid,
                path,
                device,
                inode,
            } => {
                self.mapping.insert((tid, number));
                if let Some(known) = self.objects.get_mut(&number) {
                    known.copy.suspect_all();
                    (known.is_private, known.is_unused) = (false, false);
                    known.is_lost = false;
                    known.shares += 1;
                    return Ok(());
                }
                let file = shared_memory::create()?;
                let is_timed = segment_of(number).is_none() && is_watchable(&path);
                files.stands_for(&file, shared_identity(path, device, inode))?;
                let object = Object {
                    inode: file.metadata()?.ino(),
                    copy: ObjectCopy::new(Contents::File(Arc::new(file))),
                    is_timed,
                    is_touched: false,
                    is_private: false,
                    is_lost: false,
                    is_unused: false,
                    shares: 1,
                };
                object.forget_time();
                self.objects.insert(number, object);
            }
            FromHome::Written {
                bytes,
                heard,
                changes,
            } => self.take_over(number, bytes, heard, &changes)?,
            FromHome::Private { is_lost } => {
                if let Some(object) = self.objects.get_mut(&number) {
                    (object.is_private, object.is_lost) = (is_lost || !object.is_timed, is_lost);
                }
            }
            FromHome::Public => {
                if let Some(object) = self.objects.get_mut(&number) {
                    object.is_private = false;
                }
            }
            FromHome::Discard => {
                let object = self.objects.remove(&number);
                if let Some(file) = object.as_ref().and_then(|object| object.copy.file()) {
                    files.forget(file);
                }
            }
        }
        Ok(())
    }

    fn take_over(
        &mut self,
        number: u64,
        bytes: u64,
        heard: u64,
        changes: &Changes,
    ) -> io::Result<()> {
        let Some(object) = self.objects.get_mut(&number) else {
            return Ok(());
        };
        object.note_stores();
        object.copy.resize(bytes)?;
        // Home puts what it had not received then on top of this.
        let recent = self.recent.iter();
        let later: Vec<&Recent> = recent
            .filter(|recent| recent.object == number && recent.told > heard)
            .collect();
        let taken = object.copy.take_over(changes, |at| {
            later
                .iter()
                .any(|later| later.start <= at && at < later.end)
        });
        object.forget_time();
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share(objects: &SharedObjects, tid: i32) {
        let news = FromHome::Share {
            tid,
            path: "/file".to_owned(),
            device: (8, 1),
            inode: 5,
        };
        lock(&objects.state)
            .hear(7, news, &LocalFiles::default())
            .unwrap();
    }

    #[test]
    fn an_object_that_is_mapped_during_the_check_is_used() {
        let objects = SharedObjects::new(HashSet::new);
        objects.is_used.store(true, Ordering::SeqCst);
        share(&objects, 1);
        // Thread 1 maps it after its process was checked, and goes on.
        let late = std::iter::from_fn(|| {
            objects.end_mapping(1);
            None
        });
        assert_eq!(objects.unused(late), []);
        objects.end_mapping(1);
        // The same, and home lets it do so only then.
        let later = std::iter::from_fn(|| {
            share(&objects, 1);
            objects.end_mapping(1);
            None
        });
        assert_eq!(objects.unused(later), []);
        assert_eq!(objects.unused(std::iter::empty()), [(7, 0)]);
        assert_eq!(objects.unused(std::iter::empty()), [], "home knows");
    }
}
