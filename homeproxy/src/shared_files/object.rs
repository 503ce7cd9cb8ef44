//! A shared file or segment with the copy of it on one host, and the list of all.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Instant;

use image::schema::{FIRST_AT_HOME, segment_number, segment_of};
use nix::sys::inotify::WatchDescriptor;
use paging::comparison_budget::Budget;
use paging::shared_objects::{Contents, ObjectCopy};
use protocol::messages::shared_objects::{BLOCK_BYTES, Changes, FromHome};
use reasons::Reason;
use sys::lease;

use super::other_users::{CHECKS, Watch};
use super::paged::Paged;
use super::rollback::Rollback;
use super::{BYTES_MAX, Wanted};
use crate::file_facts::writers::Identity;
use crate::hosts::host::Host;

/// Facts about a file or a segment that do not change while it is shared.
pub(crate) struct Origin {
    pub(crate) identity: Identity,
    /// Device and inode of a file.
    pub(crate) inode: Option<(u64, u64)>,
    /// Path that maps shows.
    pub(crate) path: String,
    pub(crate) watch: Option<Watch>,
    /// The thread that is notified of broken leases.
    pub(crate) watcher: Option<i32>,
}

/// A file or a System V segment, and the copy of it on one host.
pub(crate) struct Object {
    /// May be written only if a guest may do that.
    pub(crate) copy: ObjectCopy,
    pub(crate) is_written: bool,
    pub(crate) origin: Origin,
    pub(crate) location: Location,
    /// Processes that may have it mapped.
    pub(crate) by: BTreeSet<i32>,
    pub(crate) rollback: Rollback,
    /// Number of the last message by which a guest was allowed to map it.
    pub(crate) shared_at: u64,
    /// How many messages its host had received when it last found it unmapped.
    pub(crate) unused_at: Option<u64>,
    pub(crate) reach: Reach,
    /// A descriptor was closed or a name removed since the last check who can reach it.
    pub(crate) is_to_settle: bool,
    /// When a guest was last let open a leased file.
    pub(crate) admitted: Option<Instant>,
    /// Whether it is, or has been, [`Reach::Held`].
    pub(crate) is_held_at_times: bool,
    /// It was never compared: its host has nothing of it yet.
    pub(crate) is_new: bool,
    /// Calls of guests under way that read or write it by a descriptor.
    pub(crate) users: u32,
    /// A descriptor of it may have been sent to another process.
    pub(crate) is_passed_on: bool,
    /// A process at home may write the file: when the guests are there, its sleepers are woken.
    pub(crate) has_company: bool,
    /// The user has been told that the file cannot be written.
    pub(crate) is_reported: bool,
}

/// Where guests have the contents of an object.
pub(crate) enum Location {
    /// This host has a copy of all of it.
    Host(Arc<Host>),
    /// Any host may have pages of it.
    Pages(Paged),
}

/// Processes that can reach a file at home.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Processes that have it open, or open it.
    Open,
    /// Nobody: who opens it breaks our lease.
    Leased,
    /// A process waits for the end of our lease.
    Awaited,
    /// Guests on the same host, by descriptors: it has no name, and is too large to be compared at
    /// each call.
    Held,
    /// As `Held`, and its host is about to send what was written.
    Asked,
    /// Nobody: it has no name, either.
    Gone,
}

impl Reach {
    /// Whether a process can use the file without opening it by its name.
    fn has_descriptors(self) -> bool {
        matches!(self, Reach::Open | Reach::Held | Reach::Asked)
    }
}

pub(crate) struct State {
    pub(crate) objects: BTreeMap<u64, Object>,
    /// Number of the last object, from [`FIRST_AT_HOME`] on.
    pub(crate) last: u64,
    /// Objects that their host may discard.
    pub(crate) unused: Vec<(Arc<Host>, u64)>,
    budget: Budget,
}

/// Number of an object whose users have to come home, and the reason.
type Costly = (u64, Reason);

impl Default for State {
    fn default() -> State {
        State {
            objects: BTreeMap::new(),
            last: 0,
            unused: Vec::new(),
            budget: Budget::new(Instant::now()),
        }
    }
}

/// Facts about an object that are needed without the lock.
pub(crate) struct Seen {
    pub(crate) identity: Identity,
    pub(crate) path: String,
    /// `None`: it is paged.
    pub(crate) host: Option<Arc<Host>>,
    pub(crate) watch: Option<WatchDescriptor>,
    /// A guest has opened it a moment ago. Mostly it closes it at once, and home has the lease again.
    pub(crate) is_admitted: bool,
}

impl State {
    pub(crate) fn find(&self, meta: &Metadata) -> Option<(u64, &Object)> {
        let inode = (meta.dev(), meta.ino());
        let mut objects = self.objects.iter();
        let (number, object) = objects.find(|(_, object)| object.origin.inode == Some(inode))?;
        Some((*number, object))
    }

    /// Returns the number of the object that is `wanted`, if it is shared.
    pub(crate) fn number_of(&self, wanted: Wanted<'_>) -> Option<u64> {
        match wanted {
            Wanted::File(file) => self.find(&file.metadata().ok()?).map(|(number, _)| number),
            Wanted::Segment(id) => {
                let mut numbers = self.objects.keys().copied();
                numbers.find(|number| segment_of(*number) == Some(id))
            }
        }
    }

    /// Adds an object, which `make` makes of its number. `kind` is part of the number, which is returned.
    pub(crate) fn add(
        &mut self,
        wanted: Wanted<'_>,
        kind: u64,
        make: impl FnOnce(u64) -> Object,
    ) -> u64 {
        let number = kind
            | match wanted {
                Wanted::File(_) => FIRST_AT_HOME + self.last,
                Wanted::Segment(id) => segment_number(id, self.last),
            };
        self.last += 1;
        let object = make(number);
        tracing::debug!("{} is shared: {number:x}", object.origin.path);
        self.objects.insert(number, object);
        number
    }

    /// Closes the file of an object, of which its host is told with the next changes.
    pub(crate) fn remove(&mut self, number: u64) {
        if let Some(mut object) = self.objects.remove(&number) {
            tracing::debug!("{} is not shared any more: {number:x}", object.origin.path);
            object.open_up();
            let host = object.host().filter(|host| !host.is_lost());
            self.unused
                .extend(host.map(|host| (Arc::clone(host), number)));
        }
    }

    /// Returns the objects that guests may have mapped and others can reach.
    pub(crate) fn mapped(&self) -> Vec<(u64, Seen)> {
        let is_reached = |o: &Object| o.reach.has_descriptors() && !o.by.is_empty();
        let mapped = self.objects.iter().filter(|(_, object)| is_reached(object));
        let seen = |(number, object): (&u64, &Object)| {
            let seen = Seen {
                identity: object.origin.identity,
                path: object.origin.path.clone(),
                host: object.host().cloned(),
                watch: object.origin.watch.as_ref().map(|watch| watch.number),
                is_admitted: object.admitted.is_some_and(|at| at.elapsed() < CHECKS[1]),
            };
            (*number, seen)
        };
        mapped.map(seen).collect()
    }

    /// Length of all objects of which hosts have copies, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        let copied = self
            .objects
            .values()
            .filter(|object| object.host().is_some());
        copied.map(Object::bytes).sum()
    }

    /// Returns what `host` has to know, and the objects whose users have to come home.
    pub(crate) fn news(&mut self, host: &Arc<Host>) -> (Vec<(u64, FromHome)>, Vec<Costly>) {
        let unused = self.unused.extract_if(.., |(of, _)| Arc::ptr_eq(of, host));
        let mut news: Vec<_> = unused
            .map(|(_, number)| (number, FromHome::Discard))
            .collect();
        let mut grown = Vec::new();
        // Bytes that were compared, and the object with most of them.
        let (mut compared, mut largest) = (0, None);
        let heard = host.objects.heard.count();
        // A host ignores what it is told of an object before that is shared with it.
        let is_meant = |o: &Object| o.shared_at > 0 && o.reach == Reach::Open && o.is_at(host);
        let objects = self
            .objects
            .iter_mut()
            .filter(|(_, object)| is_meant(object));
        for (number, object) in objects {
            // Check before the comparison: what was written until then has to be sent.
            if object.users == 0 && std::mem::take(&mut object.is_to_settle) {
                object.settle();
            }
            let former_bytes = object.copy.bytes();
            let is_new = std::mem::take(&mut object.is_new);
            if !(object.may_be_written_here() || is_new) {
                continue;
            }
            let mut changes = object.copy.changes().unwrap_or_else(|error| {
                tracing::warn!("read {}: {error}", object.origin.path);
                Vec::new()
            });
            let bytes = object.copy.bytes();
            if bytes > former_bytes {
                grown.push((*number, Reason::SharedFileGrown));
            }
            let bytes_compared = object.copy.take_compared();
            compared += bytes_compared;
            largest = largest.max(Some((bytes_compared, *number)));
            if changes.is_empty() && bytes != former_bytes {
                changes.push(Changes::default());
            }
            news.extend(changes.into_iter().map(|changes| {
                let written = FromHome::Written {
                    bytes,
                    heard,
                    changes,
                };
                (*number, written)
            }));
            if object.reach != Reach::Open {
                let is_lost = object.reach == Reach::Gone;
                news.push((*number, FromHome::Private { is_lost }));
            }
        }
        if !grown.is_empty() && self.bytes() <= BYTES_MAX {
            grown.clear();
        }
        if !self.budget.spend(compared, Instant::now())
            && let Some((_, number)) = largest
        {
            grown.push((number, Reason::SharingTooSlow));
        }
        (news, grown)
    }
}

impl Object {
    /// Describes a file or a segment that guests are about to map.
    pub(crate) fn new(
        contents: Contents,
        is_written: bool,
        origin: Origin,
        location: Location,
    ) -> Object {
        Object {
            copy: ObjectCopy::new(contents),
            is_written,
            origin,
            location,
            by: BTreeSet::new(),
            rollback: Rollback::default(),
            shared_at: 0,
            unused_at: None,
            reach: Reach::Open,
            is_to_settle: false,
            is_held_at_times: false,
            is_new: true,
            users: 0,
            is_passed_on: false,
            admitted: None,
            has_company: false,
            is_reported: false,
        }
    }

    /// Notes that process `pid` may have it mapped.
    pub(crate) fn add_user(&mut self, pid: i32) {
        self.by.insert(pid);
        self.rollback.writers.insert(pid);
    }

    /// Whether its host has found it unmapped, and no guest has been allowed to map it since.
    pub(crate) fn is_unused(&self) -> bool {
        self.unused_at >= Some(self.shared_at)
    }

    /// The host that has a copy of it; `None`: it is paged.
    pub(crate) fn host(&self) -> Option<&Arc<Host>> {
        match &self.location {
            Location::Host(host) => Some(host),
            Location::Pages(_) => None,
        }
    }

    /// Whether `host` has a copy of it.
    pub(crate) fn is_at(&self, host: &Arc<Host>) -> bool {
        self.host().is_some_and(|own| Arc::ptr_eq(own, host))
    }

    /// Its state as a paged object, if it is one.
    pub(crate) fn paged(&mut self) -> Option<&mut Paged> {
        match &mut self.location {
            Location::Host(_) => None,
            Location::Pages(paged) => Some(paged),
        }
    }

    /// Length in bytes: a file may have grown since it was compared.
    pub(crate) fn bytes(&self) -> u64 {
        self.copy.contents().bytes().unwrap_or(0)
    }

    /// Whether anybody at home may have written it since it was last compared.
    fn may_be_written_here(&self) -> bool {
        match self.copy.contents() {
            Contents::File(_) => true,
            // An error means that it is not known.
            Contents::Segment(segment) => segment.has_company().unwrap_or(true),
        }
    }

    /// Checks who can reach the file, and takes a lease on it if no process has it open.
    pub(crate) fn settle(&mut self) {
        let Some(file) = self.copy.file() else { return };
        let Ok(meta) = file.metadata() else { return };
        let watcher = self.origin.watcher;
        let is_leased =
            watcher.is_some_and(|watcher| lease::take_whole(file.as_fd(), watcher).is_ok());
        self.reach = match (is_leased, meta.nlink()) {
            (true, 0) => {
                // No process can open the file any more.
                let _ = lease::give_back(file.as_fd());
                Reach::Gone
            }
            (true, _) => Reach::Leased,
            (false, 0)
                if meta.len() > BLOCK_BYTES as u64
                    && !self.is_passed_on
                    && !self.origin.identity.is_memfd()
                    && self.host().is_some() =>
            {
                self.is_held_at_times = true;
                Reach::Held
            }
            _ => Reach::Open,
        };
    }

    /// Whether it has a name, and guests may have written what is not at home yet.
    pub(crate) fn may_lack_writes(&self) -> bool {
        let meta = self.copy.file().and_then(|file| file.metadata().ok());
        self.is_written && !self.by.is_empty() && meta.is_some_and(|meta| meta.nlink() > 0)
    }

    /// Whether we have a lease on the file, of which another process may wait for the end.
    pub(crate) fn is_leased(&self) -> bool {
        matches!(self.reach, Reach::Leased | Reach::Awaited)
    }

    /// Gives the lease on the file back: also where a mapping at home keeps it open.
    pub(crate) fn open_up(&mut self) {
        if self.is_leased()
            && let Some(file) = self.copy.file()
            && let Err(error) = lease::give_back(file.as_fd())
        {
            tracing::debug!("give the lease on {} back: {error}", self.origin.path);
        }
        self.reach = Reach::Open;
    }
}
