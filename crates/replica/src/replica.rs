//! The tree of files that a host knows, and the queries that it answers.

mod absence;
mod attempts;
mod attributes;
mod checks;
mod inode_numbers;
mod lock_names;
mod locks;
mod losses;
mod names;
mod opens;
mod pid_files;
mod room;
mod scratch;
mod sending;
mod spools;
mod unmade;
mod updates;
mod writes;

use std::ops::Range;

use foldhash::{HashMap, HashSet};

use crate::attr::{Attr, Kind, Ownership, Time, Version};
use crate::content::{Extent, SpoolId};
use crate::directory::Directory;
use crate::log::{Entry, Log};
use crate::messages::{Author, Change, Found, Request, Seen, Seq};
use crate::name::{Name, NodeId, Place};
use crate::node::Node;
pub use absence::Handover;
pub use attributes::SetAttr;
pub use names::NewMode;
pub use unmade::Unmade;
pub use writes::Write;

/// Most directories above a file. It only ends a cycle, which a hostile home could send.
const DEPTH_MAX: usize = 4096;

/// Why a call has no answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// It fails.
    Errno(i32),
    /// It has changed nothing, and is to be repeated when home has answered this request.
    Miss(Request),
    /// It has asked home, and is to be repeated when home has applied this entry of the log.
    Await(Seq),
    /// It fails, because `--confine` does not let the job change this file.
    Denied(NodeId),
}

type Answer<T> = Result<T, Refusal>;

fn check(is_allowed: bool, errno: i32) -> Answer<()> {
    is_allowed.then_some(()).ok_or(Refusal::Errno(errno))
}

/// What the replica's caller has to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Invalidate the kernel's cache of a name.
    StaleName(Place),
    /// Invalidate its cache of a file's attributes.
    StaleAttr(NodeId),
    /// Invalidate the attributes, and the pages or the listing.
    StaleContent(NodeId),
    /// Delete a spool file.
    Unspool(SpoolId),
}

/// A file as the job sees it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields of stat(2)")]
pub struct Stat {
    pub node: NodeId,
    /// Unique in its file system. Its lower half is home's, which git records.
    pub ino: u64,
    pub kind: Kind,
    pub mode: u16,
    pub has_own_user: bool,
    pub has_own_group: bool,
    pub nlink: u32,
    pub size: u64,
    pub blocks: u64,
    pub atime: Time,
    pub mtime: Time,
    pub ctime: Time,
    pub born: Option<Time>,
    /// Whether it is the root of a mount whose server home has not asked yet, or the top of an unchecked tree.
    pub is_provisional: bool,
}

/// Home's files as far as jobs have needed them, with the jobs' changes.
#[derive(Debug)]
pub struct Replica {
    nodes: HashMap<NodeId, Node>,
    volumes: HashMap<u64, room::Ledger>,
    /// Home's devices, whose indices tell equal [inode numbers](inode_numbers) apart.
    devices: Vec<u64>,
    log: Log,
    attempts: attempts::Attempts,
    opens: opens::Opens,
    checks: checks::Checks,
    /// The last entry that changes each name, until home has applied it.
    pending_names: HashMap<Place, Seq>,
    /// Files whose times are held back, because they are open for writing.
    unfinished: HashSet<NodeId>,
    /// Home's attributes of the files that jobs have changed.
    settled: HashMap<NodeId, Attr>,
    /// Files without a name that the kernel or the log still refers to.
    orphans: HashSet<NodeId>,
    /// Files of which home could not make a change, and their changes that have been sent. Nothing of them is dropped.
    failed: HashSet<NodeId>,
    failed_changes: Vec<Change>,
    /// Those of the files that the next withdrawal leaves out.
    retained: HashSet<NodeId>,
    /// The job whose call is being made.
    author: Option<Author>,
    /// The directories of the present jobs that home has been asked for first.
    asked_directories: u32,
    /// The last entry that asks for an update again.
    refresh: Seq,
    /// The last entry that frees a name that is a lock, or is promised.
    urgent: Seq,
    /// The last entry that an fsync has not waited for.
    promised: Seq,
    /// The directories that home has changed while the present jobs have run, and when it has last.
    changed_at_home: HashMap<NodeId, Time>,
    /// The log's head when the first of the present jobs started, and when they were told of their end.
    jobs_began: Seq,
    hung_up: Option<Seq>,
    is_alone: bool,
    newly_used: Vec<NodeId>,
    effects: Vec<Effect>,
    next_node: u64,
    next_spool: u64,
}

impl Replica {
    /// Makes a replica of nothing but home's `root`.
    pub fn new(root: Found) -> Replica {
        let mut replica = Replica {
            nodes: HashMap::default(),
            volumes: HashMap::default(),
            devices: vec![root.attr.device],
            log: Log::default(),
            attempts: attempts::Attempts::default(),
            opens: opens::Opens::default(),
            checks: checks::Checks::default(),
            pending_names: HashMap::default(),
            unfinished: HashSet::default(),
            settled: HashMap::default(),
            orphans: HashSet::default(),
            failed: HashSet::default(),
            failed_changes: Vec::new(),
            retained: HashSet::default(),
            author: None,
            asked_directories: 0,
            refresh: 0,
            urgent: 0,
            promised: 0,
            changed_at_home: HashMap::default(),
            jobs_began: 0,
            hung_up: None,
            is_alone: false,
            newly_used: Vec::new(),
            effects: Vec::new(),
            next_node: NodeId::FIRST_OF_HOST.0,
            next_spool: 0,
        };
        let mut node = Node::new(root.attr, root.epoch);
        (node.names, node.lookups) = (1, 1);
        replica.nodes.insert(NodeId::ROOT, node);
        replica.note_mount(NodeId::ROOT);
        replica
    }

    fn note_device(&mut self, device: u64) {
        if !self.devices.contains(&device) {
            self.devices.push(device);
        }
    }

    fn node(&self, id: NodeId) -> Answer<&Node> {
        self.nodes.get(&id).ok_or(Refusal::Errno(libc::ESTALE))
    }

    fn node_mut(&mut self, id: NodeId) -> Answer<&mut Node> {
        self.nodes.get_mut(&id).ok_or(Refusal::Errno(libc::ESTALE))
    }

    fn directory(&self, id: NodeId) -> Answer<&Directory> {
        let directory = self.node(id)?.directory.as_deref();
        directory.ok_or(Refusal::Errno(libc::ENOTDIR))
    }

    fn seen(&self, node: NodeId) -> Answer<Seen> {
        let epoch = self.node(node)?.epoch;
        Ok(Seen { node, epoch })
    }

    /// Returns the attributes of a file, with home's owner and mode.
    pub fn attr(&self, id: NodeId) -> Answer<&Attr> {
        Ok(&self.node(id)?.attr)
    }

    /// Returns the attributes that the job sees.
    pub fn stat(&self, id: NodeId) -> Answer<Stat> {
        let node = self.node(id)?;
        let attr = &node.attr;
        let (has_own_user, has_own_group) = match attr.ownership {
            Ownership::Own | Ownership::Lent { .. } => (true, true),
            Ownership::Foreign { is_in_group, .. } => (false, is_in_group),
        };
        Ok(Stat {
            node: id,
            ino: self.inode_number(id, node),
            kind: attr.kind,
            mode: attr.shown_mode(),
            has_own_user,
            has_own_group,
            nlink: attr.nlink,
            size: self
                .pid_file(id)
                .map_or(attr.size, |file| file.bytes.len() as u64),
            blocks: attr.blocks,
            atime: attr.atime,
            mtime: attr.mtime,
            ctime: attr.ctime,
            born: attr.born,
            is_provisional: self.is_provisional(id) || self.is_unchecked(id),
        })
    }

    fn is_provisional(&self, id: NodeId) -> bool {
        self.volume(id).is_ok_and(|volume| volume.space.is_none())
    }

    /// As [`stat`](Self::stat), for a job that touches the file. The root of a mount is known only then.
    pub fn examine(&self, id: NodeId) -> Answer<Stat> {
        match self.volume(id)?.space {
            Some(_) if self.is_unchecked(id) => Err(Refusal::Miss(Request::Check(id))),
            Some(_) => self.stat(id),
            None => Err(Refusal::Miss(Request::Volume(id))),
        }
    }

    /// Returns the file with this name, if there is one.
    pub fn find(&self, dir: NodeId, name: &[u8]) -> Answer<Option<NodeId>> {
        let limit = self
            .volume(dir)?
            .space
            .map_or(0, |space| space.name_bytes_max as usize);
        match self.directory(dir)?.get(name) {
            Some(None) if limit > 0 && name.len() > limit => {
                Err(Refusal::Errno(libc::ENAMETOOLONG))
            }
            Some(known) => Ok(known),
            None => {
                let name = Name::new(name).ok_or(Refusal::Errno(libc::ENAMETOOLONG))?;
                Err(Refusal::Miss(Request::Lookup(Place { dir, name })))
            }
        }
    }

    /// As [`find`](Self::find), for the kernel, which refers to the file until it [forgets](Self::forget) it.
    pub fn lookup(&mut self, dir: NodeId, name: &[u8]) -> Answer<Option<Stat>> {
        self.find(dir, name)?.map(|id| self.refer(id)).transpose()
    }

    /// Adds a reference of the kernel to a file.
    pub fn refer(&mut self, id: NodeId) -> Answer<Stat> {
        let node = self.node_mut(id)?;
        node.lookups += 1;
        if !std::mem::replace(&mut node.is_used, true) && id < NodeId::FIRST_OF_HOST {
            self.newly_used.push(id);
        }
        self.note_shown(id);
        self.stat(id)
    }

    /// Returns so many of the kernel's references.
    pub fn forget(&mut self, id: NodeId, count: u64) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.lookups = node.lookups.saturating_sub(count);
            self.collect(id);
        }
    }

    /// Returns the entries of a directory behind `position`, each with its own position, which is above 0.
    pub fn list(
        &self,
        dir: NodeId,
        position: u64,
    ) -> Answer<impl Iterator<Item = (u64, &Name, NodeId)>> {
        let directory = self.directory(dir)?;
        match directory.is_complete() {
            true => Ok(directory.after(position)),
            false => Err(Refusal::Miss(Request::List(dir))),
        }
    }

    /// Returns the name that a file has got last.
    pub fn place(&self, id: NodeId) -> Option<&Place> {
        self.nodes.get(&id)?.place.as_ref()
    }

    /// Returns that place, and those of the directories above it.
    pub fn places_upwards(&self, id: NodeId) -> impl Iterator<Item = &Place> {
        std::iter::successors(self.place(id), |place| self.place(place.dir)).take(DEPTH_MAX)
    }

    /// Returns where the bytes of a file are, as far as it has this `range`.
    pub fn read(&self, id: NodeId, range: Range<u64>) -> Answer<Vec<Extent>> {
        let node = self.node(id)?;
        let range = range.start..range.end.min(node.attr.size);
        Ok(match &node.edits {
            _ if range.is_empty() => Vec::new(),
            Some(edits) => edits.content.extents(range),
            None => vec![Extent::Home(node.attr.version(), range)],
        })
    }

    /// Returns the version under which content that home sends now is to be cached.
    pub fn base(&self, id: NodeId) -> Option<Version> {
        let node = self
            .nodes
            .get(&id)
            .filter(|node| node.attr.kind == Kind::File)?;
        match &node.edits {
            Some(edits) => edits.content.base(),
            None => Some(node.attr.version()),
        }
    }

    /// Whether a part of a file is in a spool file.
    pub fn has_spool(&self, id: NodeId) -> bool {
        self.nodes
            .get(&id)
            .and_then(|node| node.edits.as_ref())
            .is_some_and(|edits| edits.content.spool.is_some())
    }

    /// Returns the number of known files.
    pub fn files(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the files of home that jobs have begun to use since the last call. Home validates them before each job.
    pub fn take_used(&mut self) -> Vec<NodeId> {
        std::mem::take(&mut self.newly_used)
    }

    /// Returns what the caller has to do since the last call.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Gives a name to a file, or to none.
    fn set_entry(&mut self, place: &Place, id: Option<NodeId>) {
        let Some(directory) = self
            .nodes
            .get_mut(&place.dir)
            .and_then(|dir| dir.directory.as_mut())
        else {
            return;
        };
        let former = directory.get(place.name.as_bytes()).flatten();
        directory.set(&place.name, id);
        if let Some((id, node)) = id.and_then(|id| Some((id, self.nodes.get_mut(&id)?))) {
            node.names += 1;
            let former = node.place.replace(place.clone());
            if node.directory.is_some() && former.is_some_and(|former| former != *place) {
                self.note_moved(id);
            }
        }
        if let Some((id, node)) = former.and_then(|id| Some((id, self.nodes.get_mut(&id)?))) {
            node.names -= 1;
            if node.names == 0 {
                self.orphans.insert(id);
            }
        }
    }

    /// Drops a file that has no links, unless the kernel or the log refers to it.
    fn collect(&mut self, id: NodeId) {
        let Some(node) = self
            .nodes
            .get(&id)
            .filter(|node| node.names == 0 && node.attr.nlink == 0)
        else {
            self.orphans.remove(&id);
            return;
        };
        // Failed changes need the names of their directories.
        let is_needed =
            self.failed.contains(&id) || node.directory.is_some() && !self.failed.is_empty();
        if node.lookups > 0 || node.is_pending(self.log.applied) || is_needed {
            self.orphans.insert(id);
            return;
        }
        self.orphans.remove(&id);
        self.forget_shown(id);
        self.unfinished.remove(&id);
        self.settled.remove(&id);
        self.changed_at_home.remove(&id);
        if let Some(edits) = self.nodes.remove(&id).and_then(|node| node.edits) {
            self.effects
                .extend(edits.content.spool.map(Effect::Unspool));
            if edits.is_kept {
                self.log.push(Entry::Change(Change::Release(id)));
            }
        }
    }
}
