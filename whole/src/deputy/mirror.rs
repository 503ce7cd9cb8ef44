//! Home's record of the files that a replica knows. It answers the replica's requests, applies its log, and finds home's own changes.
//!
//! Every path is made of checked names and opened without following links, so a replica reaches only what it has been shown.

pub(crate) mod applying;
mod record;
pub(crate) mod serving;
mod tracking;
pub(crate) mod turns;

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;

use confine::grants::Index;
use confine::hints::Denials;
use foldhash::{HashMap, HashSet};
use node::privacy::Privacy;
use replica::{Found, Kind, Name, NodeId, Place, Rules, Update};
use rustix::fs::{Mode, OFlags};
use rustix::io::{Errno, Result};

use crate::shared::dirty_list::DirtyList;
use crate::shared::view::OWN_DIRECTORIES;
pub(crate) use applying::failures::Authors;
use applying::{conflicts, failures, log, unfinished};
use record::status::{Identity, Rights, Stamp, Status};
use record::{mounts, ssh};
pub(crate) use serving::reads::Fetched;
use serving::{content, listing, locks};
use tracking::{audits, events, versions, watch};

/// Most directories above a file.
const DEPTH_MAX: usize = 4096;
/// Most directories that stay open between two calls of [`Mirror::finish`].
const OPEN_MAX: usize = 128;
/// Most records of missing names, and of failed changes.
const MISSING_MAX: usize = 500_000;
const FAILURES_MAX: usize = 500_000;

/// A file that the replica knows.
struct Known {
    identity: Identity,
    stamp: Stamp,
    mode: u16,
    /// Whether the user may write it.
    is_writable: bool,
    /// See [`replica::Attr::token`].
    token: u64,
    watch: Option<node::watches::Watch>,
    epoch: u32,
    /// The epoch of home's last change of the content. A job that has seen only an earlier one is in conflict with it.
    written: u32,
    /// Counts the writes of jobs.
    writes: u32,
    /// The latest last.
    names: Vec<Place>,
    /// The last name that it has lost.
    former: Option<Place>,
    listing: Option<Box<Listing>>,
}

/// What the replica knows of a directory.
#[derive(Default)]
struct Listing {
    /// `None`: the name does not exist. Only an incomplete listing has such entries.
    entries: HashMap<Name, Option<NodeId>>,
    /// Those of the entries that are directories.
    directories: BTreeSet<(NodeId, Name)>,
    is_complete: bool,
    /// Whether it has been found too long to be sent unasked.
    is_large: bool,
    /// Whether the user may rename the files of others in it, or it holds ssh's configuration: see [`replica::Ownership::Lent`].
    lends: Lends,
    /// Requests for it.
    misses: u32,
    /// See [`Mirror::outdate_scans`].
    revision: u32,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Lends {
    #[default]
    Nothing,
    Files,
    Everything,
}

/// The record for one replica.
pub(crate) struct Mirror {
    root: Arc<OwnedFd>,
    /// The host's name, for the names of conflicting files.
    host: String,
    rights: Rights,
    /// What a confined job may use, and what it has been denied.
    grants: Option<Index>,
    denials: Denials,
    privacy: Privacy,
    nodes: HashMap<NodeId, Known>,
    by_identity: HashMap<Identity, NodeId>,
    next_node: u64,
    mounts: mounts::Mounts,
    /// The directory `/dev`, of which the replica gets only `shm`.
    devices: Option<NodeId>,
    doubts: HashMap<NodeId, versions::Doubt>,
    /// Files that have lost their last name since [`finish`](Self::finish).
    orphans: HashSet<NodeId>,
    open_directories: HashMap<NodeId, Arc<OwnedFd>>,
    watches: watch::Watches,
    audits: audits::Audits,
    prefetch: listing::Prefetch,
    readers: content::Readers,
    applying: log::Applying,
    unfinished: unfinished::Unfinished,
    conflicts: conflicts::Conflicts,
    failures: failures::Failures,
    /// Names that have been recorded as missing.
    missing: usize,
    locks: locks::Locks,
    findings: events::Findings,
    /// The files of ssh's configuration, by their device and inode numbers.
    of_ssh: HashSet<(u64, u64)>,
    is_durable: bool,
    updates: Vec<Update>,
}

impl Mirror {
    /// Begins a record of the files below `root`. Returns it with that directory.
    pub(crate) fn new(
        root: &std::path::Path,
        host: &str,
        dirty_list: DirtyList,
        grants: Option<Index>,
    ) -> Result<(Mirror, Found)> {
        let mut mounts = mounts::Mounts::new(root);
        let root = rustix::fs::open(
            root,
            OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        let status = mounts.status_of(&root)?;
        let mut mirror = Mirror {
            root: Arc::new(root),
            host: host.to_owned(),
            rights: Rights::of_process(grants.is_some()),
            grants,
            denials: Denials::default(),
            privacy: Privacy::of_user(),
            nodes: HashMap::default(),
            by_identity: HashMap::default(),
            next_node: NodeId::ROOT.0,
            mounts,
            devices: None,
            doubts: HashMap::default(),
            orphans: HashSet::default(),
            open_directories: HashMap::default(),
            watches: watch::Watches::new(),
            audits: audits::Audits::default(),
            prefetch: listing::Prefetch::default(),
            readers: content::Readers::default(),
            applying: log::Applying::default(),
            unfinished: unfinished::Unfinished::new(dirty_list),
            conflicts: conflicts::Conflicts::default(),
            failures: failures::Failures::default(),
            missing: 0,
            locks: locks::Locks::default(),
            findings: events::Findings::default(),
            of_ssh: ssh::included(ssh::DIRECTORY.as_ref()),
            is_durable: false,
            updates: Vec::new(),
        };
        mirror.conflicts.forget_authors();
        let id = mirror.add(None, &status);
        let found = mirror.describe(id, &status)?;
        Ok((mirror, found))
    }

    /// Ends a round of calls: closes the directories, and returns the updates for the replica.
    pub(crate) fn finish(&mut self) -> Vec<Update> {
        let updates = self.take_updates();
        self.close_directories();
        updates
    }

    /// An open directory keeps its mount busy, and hides that it has been renamed.
    pub(crate) fn close_directories(&mut self) {
        self.open_directories.clear();
    }

    /// Returns the updates for the replica.
    pub(crate) fn take_updates(&mut self) -> Vec<Update> {
        let events = self.narrate();
        let mut gone = Vec::new();
        let mut orphans = Vec::from_iter(self.orphans.drain());
        while let Some(id) = orphans.pop() {
            let Some(known) = self
                .nodes
                .get_mut(&id)
                .filter(|known| known.names.is_empty())
            else {
                continue;
            };
            if self.by_identity.get(&known.identity) == Some(&id) {
                self.by_identity.remove(&known.identity);
            }
            let names = known
                .listing
                .iter()
                .flat_map(|listing| listing.entries.keys().cloned());
            for name in Vec::from_iter(names) {
                self.set_entry(&Place { dir: id, name }, None);
            }
            self.unwatch(id);
            orphans.extend(self.orphans.drain());
            gone.push(id);
        }
        self.updates
            .extend(gone.chunks(4096).map(|ids| Update::Gone(ids.to_vec())));
        self.updates.extend(events);
        std::mem::take(&mut self.updates)
    }

    /// Says what the replica has made the record grow beyond its limits by. All else in it stands for a file on the disk.
    pub(crate) fn excess(&mut self) -> Option<String> {
        if self.missing > MISSING_MAX {
            // Listings may have been completed since.
            let listings = self.nodes.values().filter_map(|it| it.listing.as_deref());
            let entries = listings.flat_map(|listing| listing.entries.values());
            self.missing = entries.filter(|id| id.is_none()).count();
            if self.missing > MISSING_MAX / 2 {
                return Some(format!(
                    "it has looked for {} missing names in directories that cannot be listed",
                    self.missing
                ));
            }
        }
        let failures = self.conflicts.len() + self.failures.len();
        (failures > FAILURES_MAX).then(|| format!("home could not make {failures} of its changes"))
    }

    /// Returns the path that a file has, or has had last.
    pub(crate) fn path(&self, id: NodeId) -> PathBuf {
        let place_of = |id: NodeId| {
            self.nodes
                .get(&id)
                .and_then(|known| known.names.last().or(known.former.as_ref()))
        };
        let places = std::iter::successors(place_of(id), |place| place_of(place.dir));
        let names = Vec::from_iter(places.take(DEPTH_MAX).map(|place| place.name.as_os_str()));
        PathBuf::from("/").join(PathBuf::from_iter(names.into_iter().rev()))
    }

    /// Returns the size that a file had when home last looked.
    pub(crate) fn size(&self, id: NodeId) -> u64 {
        self.nodes.get(&id).map_or(0, |known| known.stamp.size)
    }

    fn path_at(&self, place: &Place) -> PathBuf {
        self.path(place.dir).join(place.name.as_os_str())
    }

    fn known(&self, id: NodeId) -> Result<&Known> {
        self.nodes.get(&id).ok_or(Errno::STALE)
    }

    fn known_mut(&mut self, id: NodeId) -> Result<&mut Known> {
        self.nodes.get_mut(&id).ok_or(Errno::STALE)
    }

    fn listing(&self, dir: NodeId) -> Result<&Listing> {
        self.known(dir)?.listing.as_deref().ok_or(Errno::NOTDIR)
    }

    fn listing_mut(&mut self, dir: NodeId) -> Result<&mut Listing> {
        self.known_mut(dir)?
            .listing
            .as_deref_mut()
            .ok_or(Errno::NOTDIR)
    }

    fn place(&self, id: NodeId) -> Result<Place> {
        self.known(id)?.names.last().cloned().ok_or(Errno::STALE)
    }

    /// Returns what the replica has been told of a name. `None`: nothing.
    fn entry(&self, place: &Place) -> Option<Option<NodeId>> {
        let listing = self.listing(place.dir).ok()?;
        listing
            .entries
            .get(&place.name)
            .copied()
            .or(listing.is_complete.then_some(None))
    }

    fn set_entry(&mut self, place: &Place, id: Option<NodeId>) {
        let directory = id.filter(|id| self.listing(*id).is_ok());
        let Ok(listing) = self.listing_mut(place.dir) else {
            return;
        };
        let former = match id.is_none() && listing.is_complete {
            true => listing.entries.remove(&place.name),
            false => listing.entries.insert(place.name.clone(), id),
        };
        if let Some(former) = former.flatten() {
            listing.directories.remove(&(former, place.name.clone()));
        }
        listing
            .directories
            .extend(directory.map(|id| (id, place.name.clone())));
        self.missing += usize::from(id.is_none() && !listing.is_complete && former != Some(None));
        if let Some((former, known)) = former
            .flatten()
            .and_then(|id| Some((id, self.nodes.get_mut(&id)?)))
        {
            known.names.retain(|name| name != place);
            if known.names.is_empty() && Some(former) != id {
                known.former = Some(place.clone());
                self.orphans.insert(former);
            }
        }
        if let Some((id, known)) = id.and_then(|id| Some((id, self.nodes.get_mut(&id)?))) {
            if known
                .names
                .last()
                .or(known.former.as_ref())
                .is_some_and(|last| last != place)
            {
                self.audits.note_named(id, known.listing.is_some());
            }
            known.names.reserve_exact(1);
            known.names.push(place.clone());
        }
        if place.dir == NodeId::ROOT && place.name.as_bytes() == b"dev" {
            self.devices = id;
        }
    }

    /// Records a file under the `id` that the replica has given it, or under a new one.
    fn add(&mut self, id: Option<NodeId>, status: &Status) -> NodeId {
        let (_, ino) = status.identity.inode();
        self.updates.extend(id.map(|id| Update::Created(id, ino)));
        let id = id.unwrap_or_else(|| {
            self.next_node += 1;
            NodeId(self.next_node - 1)
        });
        let known = Known {
            identity: status.identity,
            stamp: status.stamp,
            mode: status.mode,
            is_writable: true,
            token: 0,
            watch: None,
            epoch: 0,
            written: 0,
            writes: 0,
            names: Vec::new(),
            former: None,
            listing: (status.identity.kind == Kind::Directory).then(Box::default),
        };
        self.nodes.insert(id, known);
        // A change of a file in an overlay's lower layer parts that name from the others. So each name gets an id.
        if !(status.has_aliases() && self.is_on_overlay(id)) {
            self.by_identity.insert(status.identity, id);
        }
        if status.has_aliases() {
            self.audits.add(id);
        }
        id
    }

    fn is_on_overlay(&self, id: NodeId) -> bool {
        self.mount_of(id)
            .is_ok_and(|mount| mount.volume.rules == Rules::Overlay)
    }

    /// Records that another inode has taken the place of a file's.
    fn reidentify(&mut self, id: NodeId, identity: Identity) -> Result<()> {
        let former = std::mem::replace(&mut self.known_mut(id)?.identity, identity);
        if self.by_identity.get(&former) == Some(&id) {
            self.by_identity.remove(&former);
        }
        self.by_identity.insert(identity, id);
        self.updates.push(Update::Created(id, identity.inode().1));
        Ok(())
    }

    /// Whether a name is of the container's own `/proc`, `/sys` or `/dev`.
    fn is_of_container(&self, place: &Place) -> bool {
        match place.name.as_bytes() {
            name if place.dir == NodeId::ROOT => {
                OWN_DIRECTORIES.iter().any(|own| own.as_bytes() == name)
            }
            _ => self.devices == Some(place.dir) && self.shared_memory_at(place).is_none(),
        }
    }

    /// Drops the record of a file that has no name.
    fn release(&mut self, id: NodeId) {
        if id != NodeId::ROOT && self.known(id).is_ok_and(|known| known.names.is_empty()) {
            self.unwatch(id);
            let identity = self.nodes.remove(&id).map(|known| known.identity);
            if let Some(identity) =
                identity.filter(|identity| self.by_identity.get(identity) == Some(&id))
            {
                self.by_identity.remove(&identity);
            }
            self.watches.forget(id);
            self.audits.forget(id);
            self.doubts.remove(&id);
            self.readers.close(id);
            self.finish_file(id);
        }
    }
}
