//! Home's side: which host holds which delegation, and what a change recalls.

mod prefetch;

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::HashMap;

use crate::attrs::Attrs;
use crate::listing::Listing;
use crate::messages::{Content, Delegation, DelegationId, Inode, Kind, Need, Update, Want};
use crate::path::{self, Component, Unresolved};

/// Largest listing that is delegated for a guest that opens its directory, and that comes with a failed lookup.
const LISTING_MAX: usize = 512 << 10;
const SMALL_LISTING_MAX: usize = 32 << 10;

/// Number of a host within its job.
pub type HostId = u64;

/// Home's file system. Whatever it returns is watched first, so [`changes`](Self::changes) reports every later change
/// that is made at home.
pub trait FileSystem {
    /// Examines a canonical path whose directory is watched, as delegation `id`. The result has no attributes, listing
    /// or digest. `None`: it cannot be delegated, or it `is_guess` and has changed lately.
    fn examine(
        &mut self,
        id: DelegationId,
        path: &[u8],
        need: Need,
        is_guess: bool,
    ) -> Option<Delegation>;
    /// Returns the attributes, unless they keep changing.
    fn attrs(&mut self, id: DelegationId) -> Option<Attrs>;
    /// Whether a directory has not changed lately, so that its entries are worth a delegation.
    fn is_settled(&self, id: DelegationId) -> bool;
    /// Returns the entries of a directory, unless they exceed `bytes_max`.
    fn list(&mut self, id: DelegationId, bytes_max: usize) -> Option<Listing>;
    /// Identifies the content of a regular file.
    fn content(&mut self, id: DelegationId) -> Content;
    /// Ends the watch.
    fn unwatch(&mut self, id: DelegationId);
    /// Closes the file, which no host uses any more.
    fn close(&mut self, id: DelegationId);
    /// The part of its watches and open files that is in use, from 0 to 1.
    fn load(&self) -> f64;
    /// Returns the changes since the last call.
    fn changes(&mut self) -> Vec<Change>;
}

/// A change of something that is watched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// An entry of this directory was made or removed.
    Entry(DelegationId, Vec<u8>),
    /// Only time stamps or flags have changed.
    Attrs(DelegationId),
    /// Anything about it may have changed, or is about to.
    Inode(DelegationId),
    /// Anything at all.
    All,
}

/// A host that holds a delegation.
struct Holder {
    host: HostId,
    /// It has the present state of the delegation.
    is_current: bool,
    /// Offset of the content that it was last [offered](Server::offer_content).
    offered: Option<u64>,
}

struct Granted {
    delegation: Delegation,
    holders: Vec<Holder>,
    /// For a directory: names that are delegated as absent.
    absent: Vec<Vec<u8>>,
    /// For a directory: the limit that its listing has exceeded.
    too_large: usize,
    /// It is a regular file that has to be examined anew to be opened.
    is_attrs_only: bool,
}

impl Granted {
    fn holder(&mut self, host: HostId) -> Option<&mut Holder> {
        self.holders.iter_mut().find(|holder| holder.host == host)
    }

    fn hosts(&self) -> Vec<HostId> {
        self.holders.iter().map(|holder| holder.host).collect()
    }
}

/// Updates that a host has not been sent.
#[derive(Debug, Default)]
pub struct Batch {
    /// In order.
    pub updates: Vec<Update>,
    /// Whether they take something away: then no later reply or signal may overtake them.
    pub has_recalls: bool,
}

/// The delegations of one job.
pub struct Server<F> {
    /// The file system.
    pub files: F,
    granted: HashMap<DelegationId, Granted>,
    by_path: BTreeMap<Vec<u8>, DelegationId>,
    /// Recalled files that stay open until these hosts have forgotten them.
    recalled: HashMap<DelegationId, Vec<HostId>>,
    batches: HashMap<HostId, Batch>,
    last_id: DelegationId,
    prefetcher: prefetch::Prefetcher,
}

impl Delegation {
    pub(crate) fn component(&self) -> Component {
        match self
            .inode
            .as_ref()
            .map(|inode| (&inode.kind, inode.is_executable))
        {
            None => Component::Absent,
            Some((Kind::Directory(_), is_searchable)) => Component::Directory { is_searchable },
            Some((Kind::File { .. } | Kind::Pipe, _)) => Component::File,
            Some((Kind::Symlink(target), _)) => Component::Symlink(target.clone()),
        }
    }
}

/// Takes the attributes and the listing from a directory whose entries have changed.
fn drop_entries(directory: &mut Inode) {
    (directory.attrs, directory.kind) = (None, Kind::Directory(None));
}

impl<F: FileSystem> Server<F> {
    /// A server that has granted nothing.
    pub fn new(files: F) -> Server<F> {
        Server {
            files,
            granted: HashMap::default(),
            by_path: BTreeMap::new(),
            recalled: HashMap::default(),
            batches: HashMap::default(),
            last_id: 0,
            prefetcher: prefetch::Prefetcher::default(),
        }
    }

    /// Grants `host` what resolves an absolute path. Returns the file that the path leads to.
    pub fn grant(&mut self, host: HostId, text: &[u8], need: Need) -> Option<DelegationId> {
        let id = self.grant_way(host, text, need)?;
        self.complete(id, need);
        self.send(host, id);
        Some(id)
    }

    /// The same for a path that no guest of `host` has asked for. Returns the file if its content may be prefetched. Of
    /// a private file the host gets only the attributes. Of another it gets the digest, to find its copy in the cache.
    fn grant_ahead(&mut self, host: HostId, want: &Want) -> Option<DelegationId> {
        let id = self.grant_way(host, &want.path, want.need)?;
        let need = match self.inode(id)?.is_private {
            true => Need::Attrs,
            false => want.need,
        };
        self.complete(id, need);
        self.send(host, id);
        (self.inode(id)?.is_prefetched && need == Need::Open).then_some(id)
    }

    /// Grants the components of a path, but does not [complete](Self::complete) the last one, which is returned.
    fn grant_way(&mut self, host: HostId, text: &[u8], need: Need) -> Option<DelegationId> {
        // A host that holds a directory holds those above it, too.
        let is_held = |directory: &[u8]| {
            self.by_path.get(directory).is_some_and(|id| {
                self.is_held_by(host, *id) && self.inode(*id).is_some_and(Inode::is_directory)
            })
        };
        let (start, rest) = path::split(text)
            .filter(|(directory, _)| is_held(directory))
            .unwrap_or((b"", text));
        let mut last = Vec::new();
        let resolved = path::resolve(start, rest, true, |at| {
            at.clone_into(&mut last);
            let id = self.find(at, need, false)?;
            let component = self.granted.get(&id)?.delegation.component();
            if matches!(component, Component::Symlink(_)) {
                self.complete(id, Need::Attrs);
            }
            self.send(host, id);
            Some(component)
        });
        match resolved {
            Ok(at) => return self.by_path.get(&at).copied(),
            // Its neighbours are probably looked for, too.
            Err(Unresolved::Errno(libc::ENOENT)) => {
                let directory = *self.by_path.get(path::split(&last)?.0)?;
                self.list(directory, SMALL_LISTING_MAX);
                self.send(host, directory);
            }
            Err(_) => {}
        }
        None
    }

    /// Grants `host` a delegation for one open file, which `examine` makes as [`FileSystem::examine`] does.
    pub fn grant_open(
        &mut self,
        host: HostId,
        examine: impl FnOnce(&mut F, DelegationId) -> Option<Inode>,
    ) -> Option<DelegationId> {
        self.last_id += 1;
        let id = self.last_id;
        let inode = Some(examine(&mut self.files, id)?);
        let delegation = Delegation {
            id,
            path: None,
            inode,
            is_recent: false,
        };
        self.insert(Need::Open, delegation);
        self.send(host, id);
        Some(id)
    }

    /// Returns the delegation of a canonical path, which is examined if it has none.
    fn find(&mut self, at: &[u8], need: Need, is_guess: bool) -> Option<DelegationId> {
        match self.by_path.get(at) {
            Some(&id) if need == Need::Open && self.granted.get(&id)?.is_attrs_only => {
                self.recall(id)
            }
            Some(&id) => return Some(id),
            None => {}
        }
        self.last_id += 1;
        let delegation = self.files.examine(self.last_id, at, need, is_guess)?;
        if let (None, Some((directory, name))) = (&delegation.inode, path::split(at))
            && let Some(id) = self.by_path.get(directory)
            && let Some(parent) = self.granted.get_mut(id)
        {
            parent.absent.push(name.to_vec());
        }
        self.by_path.insert(at.to_vec(), self.last_id);
        self.insert(need, delegation);
        Some(self.last_id)
    }

    fn insert(&mut self, need: Need, delegation: Delegation) {
        let is_closed = |inode: &Inode| !inode.is_open && matches!(inode.kind, Kind::File { .. });
        let is_attrs_only = need == Need::Attrs && delegation.inode.as_ref().is_some_and(is_closed);
        let id = delegation.id;
        let granted = Granted {
            delegation,
            holders: Vec::new(),
            absent: Vec::new(),
            too_large: 0,
            is_attrs_only,
        };
        self.granted.insert(id, granted);
    }

    /// Returns a delegated file.
    pub fn inode(&self, id: DelegationId) -> Option<&Inode> {
        self.granted.get(&id)?.delegation.inode.as_ref()
    }

    /// Adds a right, which holders get when they next ask.
    fn upgrade(&mut self, id: DelegationId, change: impl FnOnce(&mut Inode)) {
        if let Some(granted) = self.granted.get_mut(&id)
            && let Some(inode) = &mut granted.delegation.inode
        {
            change(inode);
            granted
                .holders
                .iter_mut()
                .for_each(|holder| holder.is_current = false);
        }
    }

    fn list(&mut self, id: DelegationId, bytes_max: usize) {
        let is_unlisted = self
            .inode(id)
            .is_some_and(|inode| inode.kind == Kind::Directory(None));
        let granted = self.granted.get_mut(&id);
        if let Some(granted) =
            granted.filter(|granted| is_unlisted && granted.too_large < bytes_max)
            && self.files.is_settled(id)
        {
            match self.files.list(id, bytes_max) {
                Some(listing) => self.upgrade(id, |inode| {
                    inode.kind = Kind::Directory(Some(Arc::new(listing)))
                }),
                None if bytes_max < LISTING_MAX => granted.too_large = bytes_max,
                None => {}
            }
        }
    }

    /// Adds the rights that `need` takes. Attributes come last: reading changes the time of access.
    fn complete(&mut self, id: DelegationId, need: Need) {
        match self.inode(id).map(|inode| &inode.kind) {
            _ if need != Need::Open => {}
            Some(&Kind::File {
                size,
                content: Content::Unexamined,
            }) => {
                let content = self.files.content(id);
                self.upgrade(id, |inode| inode.kind = Kind::File { size, content });
            }
            _ => self.list(id, LISTING_MAX),
        }
        if self.inode(id).is_some_and(|inode| inode.attrs.is_none())
            && let attrs @ Some(_) = self.files.attrs(id)
        {
            self.upgrade(id, |inode| inode.attrs = attrs);
        }
    }

    /// Sends a delegation to `host`, unless that has its present state. Returns whether it was sent.
    fn send(&mut self, host: HostId, id: DelegationId) -> bool {
        let Some(granted) = self.granted.get_mut(&id) else {
            return false;
        };
        let is_due = match granted.holder(host) {
            Some(holder) => !std::mem::replace(&mut holder.is_current, true),
            None => {
                granted.holders.push(Holder {
                    host,
                    is_current: true,
                    offered: None,
                });
                true
            }
        };
        if is_due {
            let update = Update::Grant(Box::new(granted.delegation.clone()));
            self.push(host, update);
        }
        is_due
    }

    /// Sends content that `host` has not asked for, unless it was last offered the same. A host that has evicted it asks.
    pub fn offer_content(&mut self, host: HostId, id: DelegationId, offset: u64, data: Vec<u8>) {
        let holder = self.granted.get_mut(&id).and_then(|it| it.holder(host));
        if holder.is_some_and(|holder| holder.offered.replace(offset) != Some(offset)) {
            self.push(host, Update::Data { id, offset, data });
        }
    }

    /// Adds an update to the next batch of `host`.
    pub fn push(&mut self, host: HostId, update: Update) {
        let batch = self.batches.entry(host).or_default();
        batch.has_recalls |= matches!(update, Update::Recall(_) | Update::RevokeCredit);
        batch.updates.push(update);
    }

    /// Whether `host` holds a delegation that has not been recalled.
    pub fn is_held_by(&self, host: HostId, id: DelegationId) -> bool {
        self.granted
            .get(&id)
            .is_some_and(|granted| granted.holders.iter().any(|holder| holder.host == host))
    }

    /// Whether `host` may still name a delegation.
    pub fn is_known_to(&self, host: HostId, id: DelegationId) -> bool {
        let hosts = self.recalled.get(&id);
        self.is_held_by(host, id) || hosts.is_some_and(|hosts| hosts.contains(&host))
    }

    /// Whether files are still open that have been recalled.
    pub fn awaits_hosts(&self) -> bool {
        !self.recalled.is_empty()
    }

    /// Recalls what has changed, and returns the batches of all hosts that have updates. A batch has the recalls for
    /// every change that its grants could show.
    pub fn take_batches(&mut self) -> Vec<(HostId, Batch)> {
        for change in self.files.changes() {
            match change {
                Change::Entry(directory, name) => self.entry_changed(directory, &name),
                Change::Attrs(id) if self.inode(id).is_some_and(|inode| inode.attrs.is_some()) => {
                    let attrs = self.files.attrs(id);
                    self.replace(id, |inode| inode.attrs = attrs);
                }
                Change::Attrs(_) => {}
                Change::Inode(id) => self.recall(id),
                Change::All => self.recall_all(),
            }
        }
        self.batches.drain().collect()
    }

    fn entry_changed(&mut self, directory: DelegationId, name: &[u8]) {
        let Some(granted) = self.granted.get_mut(&directory) else {
            return;
        };
        // The file system may ignore case.
        let is_alike = |other: &mut Vec<u8>| {
            other.eq_ignore_ascii_case(name) || !other.is_ascii() || !name.is_ascii()
        };
        let mut names = Vec::from_iter(granted.absent.extract_if(.., is_alike));
        names.push(name.to_vec());
        let path = granted.delegation.path.clone().unwrap_or_default();
        let has_state =
            |inode: &Inode| inode.attrs.is_some() || inode.kind != Kind::Directory(None);
        if granted.delegation.inode.as_ref().is_some_and(has_state) {
            self.replace(directory, drop_entries);
        }
        for name in names {
            if let Some(&id) = self.by_path.get(&path::join(&path, &name)) {
                self.recall(id);
            }
        }
    }

    /// Changes a delegation in a way that all holders have to know of.
    fn replace(&mut self, id: DelegationId, change: impl FnOnce(&mut Inode)) {
        self.upgrade(id, change);
        let hosts = self.granted.get(&id).map(Granted::hosts);
        for host in hosts.unwrap_or_default() {
            self.send(host, id);
            self.batches.entry(host).or_default().has_recalls = true;
        }
    }

    /// Recalls a delegation, and all below it.
    pub fn recall(&mut self, id: DelegationId) {
        let mut all = vec![id];
        if let Some(granted) = self.granted.get(&id)
            && let Some(path) = &granted.delegation.path
        {
            let [first, end] = [b"/", b"0"].map(|next| [path.as_slice(), next].concat());
            all.extend(self.by_path.range(first..end).map(|(_, id)| *id));
        }
        all.into_iter().for_each(|id| self.recall_one(id));
    }

    /// Recalls all delegations.
    pub fn recall_all(&mut self) {
        Vec::from_iter(self.granted.keys().copied())
            .into_iter()
            .for_each(|id| self.recall_one(id));
    }

    fn recall_one(&mut self, id: DelegationId) {
        let Some(granted) = self.granted.remove(&id) else {
            return;
        };
        let (hosts, delegation) = (granted.hosts(), granted.delegation);
        self.files.unwatch(id);
        if let Some(path) = &delegation.path {
            self.by_path.remove(path);
        }
        hosts
            .iter()
            .for_each(|host| self.push(*host, Update::Recall(id)));
        let is_open =
            delegation.path.is_none() || delegation.inode.is_some_and(|inode| inode.is_open);
        match is_open && !hosts.is_empty() {
            true => drop(self.recalled.insert(id, hosts)),
            false => self.files.close(id),
        }
    }

    /// Records that `host` does not use a delegation any more.
    pub fn forget(&mut self, host: HostId, id: DelegationId) {
        if let Some(granted) = self.granted.get_mut(&id) {
            granted.holders.retain(|holder| holder.host != host);
            if granted.delegation.path.is_none() && granted.holders.is_empty() {
                self.recall_one(id);
            }
        } else if let Some(hosts) = self.recalled.get_mut(&id) {
            hosts.retain(|holder| *holder != host);
            if hosts.is_empty() {
                self.recalled.remove(&id);
                self.files.close(id);
            }
        }
    }

    /// Takes all delegations from a host that is lost.
    pub fn lose(&mut self, host: HostId) {
        let all = Vec::from_iter(self.granted.keys().chain(self.recalled.keys()).copied());
        all.into_iter().for_each(|id| self.forget(host, id));
        self.batches.remove(&host);
    }
}
