//! Who else uses a shared file: processes that open it, wait for our lease on it, or get a
//! descriptor of it. If they may write it through a mapping, all guests that have it mapped migrate
//! home.

use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use image::schema::{READ_ONLY, segment_of};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, WatchDescriptor};
use protocol::messages::shared_objects::FromHome;
use reasons::Reason;
use sys::lease;
use sys::thread::{RankedGuard, SMALL_STACK_BYTES, lock};

use super::SharedFiles;
use super::object::{Object, Reach, Seen, State};
use crate::hosts::host::Host;
use crate::inbox::Order;

/// Times at which processes are checked after a file was opened: the kernel reports that before the
/// descriptor exists.
pub(crate) const CHECKS: [Duration; 2] = [Duration::from_millis(1), Duration::from_millis(20)];

/// A call of a guest that may open a file.
pub(crate) struct Opening<'a>(&'a AtomicU32);

impl Drop for Opening<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Reports who opens a file, as long as it is kept.
pub(crate) struct Watch {
    inotify: Arc<Inotify>,
    pub(crate) number: WatchDescriptor,
}

pub(super) fn unwatchable(error: impl std::fmt::Display) -> Reason {
    Reason::Unshareable(format!("it cannot be watched: {error}"))
}

impl Watch {
    /// Has `inotify` report who opens the file behind `link`.
    pub(crate) fn new(inotify: Arc<Inotify>, link: &str) -> Result<Watch, Reason> {
        let number = inotify.add_watch(link, AddWatchFlags::IN_OPEN);
        let number = number.map_err(unwatchable)?;
        Ok(Watch { inotify, number })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // EINVAL: the file is gone.
        let _ = self.inotify.rm_watch(self.number);
    }
}

impl SharedFiles {
    /// Reports from now on who opens the file behind `link`.
    pub(crate) fn watch(self: &Arc<Self>, link: &str) -> Result<Watch, Reason> {
        let mut openers = lock(&self.openers);
        let inotify = match &*openers {
            Some(inotify) => Arc::clone(inotify),
            None => {
                let made = Arc::new(Inotify::init(InitFlags::IN_CLOEXEC).map_err(unwatchable)?);
                let (own, read) = (Arc::clone(self), Arc::clone(&made));
                sys::thread::spawn("openers", SMALL_STACK_BYTES, move || {
                    own.heed_openers(&read)
                })
                .map_err(unwatchable)?;
                Arc::clone(openers.insert(made))
            }
        };
        Watch::new(inotify, link)
    }

    /// Whether no process leaves home, or waits there.
    pub(super) fn is_settled(&self) -> bool {
        Arc::strong_count(&self.settling) == 1
    }

    /// Waits until that is so. No object is added as long as the result lives.
    pub(crate) fn await_settled(&self) -> RankedGuard<'_, ()> {
        loop {
            let adding = lock(&self.adding);
            if self.is_settled() {
                return adding;
            }
            drop(adding);
            std::thread::sleep(CHECKS[0]);
        }
    }

    fn heed_openers(&self, inotify: &Inotify) {
        while let Ok(events) = inotify.read_events() {
            let is_opened = |object: &Seen| events.iter().any(|e| Some(e.wd) == object.watch);
            self.check_company(|object, after| {
                let is_guests = after == CHECKS[0] && object.is_admitted;
                !is_guests && is_opened(object)
            });
        }
    }

    /// Checks, each time after a while, whether processes at home may write the files that
    /// `is_meant`.
    fn check_company(&self, is_meant: impl Fn(&Seen, Duration) -> bool) {
        let since = Instant::now();
        for after in CHECKS {
            std::thread::sleep(after.saturating_sub(since.elapsed()));
            let _adding = self.await_settled();
            let mapped = lock(&self.state).mapped();
            for (number, object) in mapped.iter().filter(|(_, object)| is_meant(object, after)) {
                let is_guest = |pid| self.is_guest(object.host.as_ref(), pid);
                if let Some(pid) = object.identity.writer(is_guest) {
                    let path = &object.path;
                    self.recall_for_other_user(*number, &Reason::OpenAtHome(pid, path.clone()));
                }
            }
        }
    }

    /// Changes the object behind descriptor `fd` of process `pid`, a guest, if it is one that is not
    /// compared at times. Returns its number.
    pub(crate) fn held_at_times(
        &self,
        pid: i32,
        fd: i32,
        change: impl FnOnce(&mut Object),
    ) -> Option<u64> {
        let is_any = |state: &State| state.objects.values().any(|o| o.is_held_at_times);
        if !is_any(&lock(&self.state)) {
            return None;
        }
        let meta = std::fs::metadata(format!("/proc/{pid}/fd/{fd}")).ok()?;
        let mut state = lock(&self.state);
        let (number, _) = state.find(&meta)?;
        let object = state.objects.get_mut(&number)?;
        object.is_held_at_times.then(|| {
            change(object);
            number
        })
    }

    /// Process `pid`, a guest, is about to send descriptors, maybe to a process at home.
    pub(crate) fn begin_passing_on(&self, pid: i32) {
        let mapped = lock(&self.state).mapped();
        let mut passed = Vec::new();
        for (number, _) in mapped.iter().filter(|(_, o)| o.identity.is_written_by(pid)) {
            if let Some(object) = lock(&self.state).objects.get_mut(number) {
                object.is_passed_on = true;
            }
            passed.push(*number);
        }
        self.bring_up_to_date(passed);
    }

    /// Process `pid`, a guest, has sent descriptors.
    pub(crate) fn end_passing_on(&self, pid: i32) {
        let mapped = lock(&self.state).mapped();
        for (number, object) in mapped {
            if object.identity.is_written_by(pid) {
                self.recall_for_other_user(number, &Reason::PassedOn(pid, object.path));
            }
        }
    }

    /// Waits until those of the files `numbers` that are not compared are as their host has them.
    pub(crate) fn bring_up_to_date(&self, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            let mut state = lock(&self.state);
            let object = state.objects.get_mut(&number);
            let held = object.filter(|object| object.reach == Reach::Held);
            let asked = held.and_then(|object| {
                object.reach = Reach::Asked;
                object.host().cloned()
            });
            drop(state);
            if let Some(host) = asked {
                self.ask_for_changes(number, &host);
            }
            let is_behind = |state: &mut State| {
                let object = state.objects.get(&number);
                let is_there = |object: &Object| object.host().is_some_and(|host| !host.is_lost());
                object.is_some_and(|object| object.reach == Reach::Asked && is_there(object))
            };
            while is_behind(&mut lock(&self.state)) {
                self.wait_while(lock(&self.state), is_behind);
            }
        }
    }

    /// Process `pid` cannot migrate home: who waits to open a file that it has mapped may do so.
    pub(crate) fn give_up(&self, pid: i32) {
        if !self.is_used() {
            return;
        }
        let state = lock(&self.state);
        let objects = state.objects.iter();
        let awaited = objects.filter(|(_, o)| o.reach == Reach::Awaited && o.by.contains(&pid));
        let awaited: Vec<_> = awaited
            .filter_map(|(n, o)| Some((*n, o.host().cloned()?)))
            .collect();
        drop(state);
        for (number, host) in awaited {
            self.ask_for_changes(number, &host);
        }
    }

    /// Asks a host for what was written in an object, and for being told from now on. Then the lease
    /// on the file ends.
    fn ask_for_changes(&self, number: u64, host: &Host) {
        let _turn = lock(&self.telling);
        host.tell_of_object(number, FromHome::Public);
    }

    /// A process waits to open the file behind our descriptor `fd` (`None`: the kernel did not say
    /// which).
    pub(crate) fn broken(&self, fd: Option<RawFd>) {
        if !self.is_used() {
            return;
        }
        let mut awaited = Vec::new();
        for (number, object) in &mut lock(&self.state).objects {
            let Some(file) = object.copy.file() else {
                continue;
            };
            let is_meant = fd.is_none_or(|fd| file.as_raw_fd() == fd);
            if object.reach != Reach::Leased || !is_meant || lease::is_wholly_held(file.as_fd()) {
                continue;
            }
            if object.by.is_empty() {
                object.open_up();
                continue;
            }
            object.reach = Reach::Awaited;
            awaited.push((*number, object.host().cloned(), object.origin.path.clone()));
        }
        for (number, host, path) in awaited {
            if self.opening.load(Ordering::SeqCst) == 0 {
                self.recall_for_other_user(number, &Reason::OpenedAtHome(path.clone()));
                continue;
            }
            if let Some(object) = lock(&self.state).objects.get_mut(&number) {
                object.admitted = Some(Instant::now());
                if host.is_none() {
                    // Written pages of a file with a name come home before each call in any case.
                    object.open_up();
                    self.released.notify_all();
                }
            }
            if let Some(host) = host {
                self.ask_for_changes(number, &host);
            }
        }
    }

    /// Waits until no process waits to open a file, and whether one did.
    pub(crate) fn await_openers(&self) -> bool {
        self.broken(None);
        let is_awaited = |state: &mut State| {
            let mut objects = state.objects.values();
            objects.any(|object| object.reach == Reach::Awaited)
        };
        let mut state = lock(&self.state);
        if !is_awaited(&mut state) {
            return false;
        }
        self.wait_while(state, is_awaited);
        true
    }

    /// Marks, as long as the result lives, that a guest may open or truncate a file by its name.
    pub(crate) fn opens(&self) -> Opening<'_> {
        self.opening.fetch_add(1, Ordering::SeqCst);
        Opening(&self.opening)
    }

    /// Process `pid` runs at home from now on, where it may map files that it has open: their other
    /// users follow it.
    pub(crate) fn runs_at_home(&self, pid: i32) {
        if !self.is_used() {
            return;
        }
        let mapped = lock(&self.state).mapped();
        for (number, object) in mapped {
            // No descriptor stands for a segment.
            if segment_of(number).is_none() && object.identity.is_written_by(pid) {
                self.recall_for_other_user(number, &Reason::OpenAtHome(pid, object.path.clone()));
            }
        }
    }

    /// Returns those objects of a process that has come home which other guests may have mapped since it was
    /// captured. `numbers` are those of its image.
    pub(crate) fn joined(&self, numbers: &[u64]) -> Vec<u64> {
        let state = lock(&self.state);
        let is_joined =
            |o: &Object| o.host().is_some() && o.reach != Reach::Gone && !o.by.is_empty();
        let numbers = numbers.iter().map(|number| number & !READ_ONLY);
        numbers
            .filter(|number| state.objects.get(number).is_some_and(is_joined))
            .collect()
    }

    /// Recalls the guests of an object in which a process at home may go to sleep before they are there.
    pub(crate) fn recall_for_other_user(&self, number: u64, why: &Reason) {
        if let Some(object) = lock(&self.state).objects.get_mut(&number) {
            object.has_company = true;
        }
        self.recall(number, why);
    }

    /// Recalls the guests that have an object mapped.
    pub(crate) fn recall(&self, number: u64, why: &Reason) {
        let mut state = lock(&self.state);
        let object = state.objects.get_mut(&number);
        let by = object.map(|object| {
            if let Some(paged) = object.paged() {
                paged.close(why);
            }
            object.by.clone()
        });
        drop(state);
        for pid in by.into_iter().flatten() {
            let why = why.clone();
            self.inbox.order(Order::FileChanges { pid, why });
        }
    }
}
