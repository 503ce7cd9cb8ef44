//! Listings: those that a replica asks for, and those that it is likely to ask for next.

use std::collections::VecDeque;
use std::mem::MaybeUninit;
use std::path::{Component, Path};

use confine::hints::Denial;
use predictor::SUBDIRECTORIES_MAX;
use replica::{Kind, Name, NodeId, Place, Request, Update};
use rustix::fs::RawDir;
use rustix::io::{Errno, Result};

use super::Mirror;
use super::mounts::Mount;

/// Entries that home examines in about the time of a round trip over Wi-Fi. A lookup gets the whole listing if that is no longer than
/// so many for each request that its directory has had.
const ENTRIES_PER_MISS: usize = 2048;
/// Directories above a miss whose trees are prefetched, and most such walks that wait.
const LEVELS: usize = 4;
const WALKS_MAX: usize = 16;
/// A directory is a collection of unrelated things if its path has at most so many components, as `/usr/lib` has.
const SHALLOW_COMPONENTS: usize = 3;
/// Most bytes of one update, roughly, and what an entry counts as apart from its texts.
const UPDATE_BYTES: usize = 256 << 10;
const ENTRY_BYTES: usize = 128;
/// Most symbolic links in one path, as in Linux.
const LINKS_MAX: u32 = 40;

/// A breadth-first walk that lists directories until its budget of entries is used up.
struct Walk {
    top: NodeId,
    /// Whether it goes below the subdirectories of its top.
    is_deep: bool,
    queue: VecDeque<NodeId>,
    budget: usize,
}

/// The walks that are under way, the most promising last.
#[derive(Default)]
pub(super) struct Prefetch(Vec<Walk>);

impl Mirror {
    /// Answers a request, and plans what to send after the answer.
    pub(crate) fn answer(&mut self, request: &Request) {
        let dir = request.dir();
        let answered = match request {
            Request::Lookup(place) => self.answer_lookup(place).map(|()| self.plan_prefetch(dir)),
            Request::List(_) => self.answer_list(dir).map(|()| self.plan_prefetch(dir)),
            Request::Check(_) => Err(Errno::INVAL),
            Request::Volume(_) => self.touch(dir).and_then(|()| self.describe_mount(dir)),
        };
        self.updates.extend(
            answered
                .err()
                .map(|errno| Update::Unlisted(dir, errno.raw_os_error())),
        );
        self.announce_mounts();
    }

    fn answer_list(&mut self, dir: NodeId) -> Result<()> {
        if self.denied(dir).reading {
            self.note_denial(Denial::Read(self.path(dir)));
            return Err(Errno::ACCESS);
        }
        self.list(dir, usize::MAX).map(drop)
    }

    fn answer_lookup(&mut self, place: &Place) -> Result<()> {
        let listing = self.listing_mut(place.dir)?;
        listing.misses = listing.misses.saturating_add(1);
        let (is_complete, entries_max) = (
            listing.is_complete,
            ENTRIES_PER_MISS * (1 + listing.misses as usize),
        );
        // The listing has crossed the request, has come before the replica knew its directory, or proves nothing.
        if is_complete {
            let is_listed = self.entry(place).flatten().is_some();
            self.announce(place)?;
            if !is_listed && self.entry(place).flatten().is_some() {
                let names = self.read_names(place.dir, usize::MAX)?.unwrap_or_default();
                self.updates
                    .extend((!names.contains(&place.name)).then(|| Update::Hidden(place.clone())));
            }
            return Ok(());
        }
        match self.list(place.dir, entries_max) {
            Ok(Some(_)) => Ok(()),
            Ok(None) | Err(Errno::ACCESS) => {
                self.watch(place.dir).and_then(|()| self.announce(place))
            }
            Err(errno) => Err(errno),
        }
    }

    /// Returns the names of a directory, unless it has more than `entries_max`.
    pub(super) fn read_names(
        &mut self,
        dir: NodeId,
        entries_max: usize,
    ) -> Result<Option<Vec<Name>>> {
        let fd = self.open_listing(dir)?;
        let mut room = vec![MaybeUninit::uninit(); 32 << 10];
        let (mut entries, mut names) = (RawDir::new(fd, &mut room), Vec::new());
        while let Some(entry) = entries.next() {
            names.extend(Name::new(entry?.file_name().to_bytes()));
            if names.len() > entries_max {
                return Ok(None);
            }
        }
        Ok(Some(names))
    }

    /// Sends all entries of a directory and returns their number, unless it has more than `entries_max`.
    pub(super) fn list(&mut self, dir: NodeId, entries_max: usize) -> Result<Option<usize>> {
        // Before the names are read: otherwise a change in between would be missed.
        self.watch(dir)?;
        let Some(mut names) = self.read_names(dir, entries_max)? else {
            return Ok(None);
        };
        let listing = self.listing(dir)?;
        if !listing.entries.is_empty() {
            let present = foldhash::HashSet::from_iter(names.iter().cloned());
            let gone = listing
                .entries
                .iter()
                .filter(|(name, id)| id.is_some() && !present.contains(*name));
            names.extend(gone.map(|(name, _)| name.clone()));
        }
        let (count, mut entries, mut bytes) = (names.len(), Vec::new(), 0);
        for name in names {
            let place = Place { dir, name };
            let found = match self.examine(&place) {
                Ok(found) => found,
                // Without the right to search the directory no entry can be examined.
                Err(Errno::ACCESS)
                    if entries.is_empty()
                        && rustix::fs::statat(
                            self.open_directory(dir)?,
                            c".",
                            rustix::fs::AtFlags::empty(),
                        )
                        .is_err() =>
                {
                    return Err(Errno::ACCESS);
                }
                // Such as another user's FUSE mount, or a link that has just been removed.
                Err(_) => self.take_in(&place, None).and(None),
            };
            let texts = |found: &replica::Found| {
                found.attr.target.len()
                    + found
                        .attr
                        .xattrs
                        .iter()
                        .map(|(name, value)| name.len() + value.len())
                        .sum::<usize>()
            };
            bytes += ENTRY_BYTES + place.name.as_bytes().len() + found.as_ref().map_or(0, texts);
            entries.push((place.name, found));
            if bytes >= UPDATE_BYTES {
                self.tell(dir, std::mem::take(&mut entries), false);
                bytes = 0;
            }
        }
        let listing = self.listing_mut(dir)?;
        listing.is_complete = true;
        listing.entries.retain(|_, id| id.is_some());
        self.tell(dir, entries, true);
        Ok(Some(count))
    }

    /// Sends the listings along an absolute path, and of the directory that it leads to. Returns the file that it leads to.
    pub(crate) fn list_along(&mut self, path: &Path) -> Option<NodeId> {
        self.list_along_while(path, |_| true)
    }

    /// The same for a path that a job may not need. That is not worth the wait for a file server.
    pub(crate) fn list_along_locally(&mut self, path: &Path) {
        self.list_along_while(path, |mount| mount.is_local);
    }

    fn list_along_while(&mut self, path: &Path, may_enter: fn(&Mount) -> bool) -> Option<NodeId> {
        let (mut at, mut links) = (NodeId::ROOT, 0);
        let mut rest = Vec::from_iter(
            path.components()
                .rev()
                .map(|part| part.as_os_str().to_owned()),
        );
        loop {
            self.mount_of(at).ok().filter(|mount| may_enter(mount))?;
            if self
                .listing(at)
                .is_ok_and(|listing| !listing.is_complete && !listing.is_large)
            {
                // The replica asks for what is missing, and learns the error then.
                let is_large = self.list(at, 2 * ENTRIES_PER_MISS) == Ok(None);
                self.listing_mut(at).ok()?.is_large = is_large;
            }
            let Some(part) = rest.pop() else {
                return Some(at);
            };
            at = match Path::new(&part).components().next()? {
                Component::CurDir => at,
                Component::ParentDir => self.place(at).map_or(NodeId::ROOT, |place| place.dir),
                Component::RootDir | Component::Prefix(_) => NodeId::ROOT,
                Component::Normal(name) => {
                    let place = Some(Place {
                        dir: at,
                        name: Name::new(name.as_encoded_bytes())?,
                    })
                    .filter(|place| !self.is_of_container(place))?;
                    let id = self.entry(&place).or_else(|| self.observe(&place).ok())??;
                    if self.known(id).ok()?.identity.kind != Kind::Symlink {
                        id
                    } else {
                        let target = std::fs::read_link(self.path(id))
                            .ok()
                            .filter(|_| links < LINKS_MAX)?;
                        rest.extend(
                            target
                                .components()
                                .rev()
                                .map(|part| part.as_os_str().to_owned()),
                        );
                        links += 1;
                        at
                    }
                }
            };
        }
    }

    /// Returns the number of files that jobs have used.
    pub(crate) fn used_files(&self) -> usize {
        self.audits.all.len()
    }

    /// Returns the paths of the directories that jobs have used.
    pub(crate) fn used_directories(&self) -> Vec<std::path::PathBuf> {
        let is_listed = |id: &&NodeId| self.listing(**id).is_ok_and(|listing| listing.is_complete);
        let mut paths = Vec::from_iter(
            self.audits
                .all
                .iter()
                .filter(is_listed)
                .map(|id| self.path(*id)),
        );
        paths.sort();
        paths
    }

    /// A job that has waited for a file or a directory mostly needs the trees around it next, the nearest first. Of a collection it
    /// needs few trees, but often the top of many.
    pub(crate) fn plan_prefetch(&mut self, id: NodeId) {
        let above =
            std::iter::successors(Some(id), |id| self.place(*id).ok().map(|place| place.dir));
        let mut walks = Vec::new();
        for dir in above.filter(|id| self.listing(*id).is_ok()).take(LEVELS) {
            let is_shallow = self.path(dir).components().count() <= SHALLOW_COMPONENTS;
            let is_collection = is_shallow
                || self.subdirectories(dir, SUBDIRECTORIES_MAX + 1).len() > SUBDIRECTORIES_MAX;
            let budget = if is_shallow {
                ENTRIES_PER_MISS / 4
            } else {
                ENTRIES_PER_MISS
            };
            if !is_shallow || dir == id {
                walks.push(Walk {
                    top: dir,
                    queue: [dir].into(),
                    budget,
                    is_deep: !is_collection,
                });
            }
            if is_collection {
                break;
            }
        }
        self.prefetch
            .0
            .retain(|old| walks.iter().all(|new| new.top != old.top));
        self.prefetch
            .0
            .drain(..self.prefetch.0.len().saturating_sub(WALKS_MAX));
        self.prefetch.0.extend(walks.into_iter().rev());
    }

    /// Sends one more listing that has not been asked for. Returns `false` if none is planned.
    pub(crate) fn prefetch(&mut self) -> bool {
        let Some(mut walk) = self.prefetch.0.pop() else {
            return false;
        };
        while walk.budget > 0
            && self.watches.has_room()
            && let Some(dir) = walk.queue.pop_front()
        {
            let is_new = self.listing(dir).is_ok_and(|listing| !listing.is_complete);
            if is_new {
                let listed = self.list(dir, walk.budget).ok().flatten();
                // Opening and watching a directory costs as much as some entries.
                walk.budget = walk.budget.saturating_sub(listed.unwrap_or(0) + 8);
            }
            if walk.is_deep || dir == walk.top {
                let below = self.subdirectories(dir, walk.budget.max(SUBDIRECTORIES_MAX + 1));
                walk.budget = walk.budget.saturating_sub(1);
                walk.queue.extend(
                    Some(below)
                        .filter(|below| dir == walk.top || below.len() <= SUBDIRECTORIES_MAX)
                        .into_iter()
                        .flatten(),
                );
            }
            if is_new {
                self.prefetch.0.push(walk);
                break;
            }
        }
        true
    }

    /// Returns at most `count` subdirectories on the same mount: another mount may be slow, or begin when it is
    /// entered. Private ones are left out until a job has entered them.
    fn subdirectories(&self, dir: NodeId, count: usize) -> Vec<NodeId> {
        let (Ok(known), Ok(listing)) = (self.known(dir), self.listing(dir)) else {
            return Vec::new();
        };
        let is_wanted = |id: &NodeId| {
            self.known(*id).is_ok_and(|child| {
                child.identity.mount == known.identity.mount
                    && (child.mode == known.mode || !self.is_private(*id) || self.is_private(dir))
            })
        };
        let all = listing.directories.iter().map(|(id, _)| *id);
        all.filter(is_wanted).take(count).collect()
    }
}
