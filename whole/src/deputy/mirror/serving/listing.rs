//! Listings: those that a replica asks for, and those that it is likely to ask for next.

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::path::{Component, Path, PathBuf};

use confine::hints::Denial;
use predictor::SUBDIRECTORIES_MAX;
use replica::{Kind, Name, NodeId, Place, Request, Update};
use rustix::io::{Errno, Result};

use super::scans::{list, read_names};
use crate::deputy::mirror::Mirror;
use crate::deputy::mirror::record::mounts::Mount;
use crate::deputy::mirror::turns::Turns;

/// Entries that home examines in about the time of a round trip over Wi-Fi. A lookup gets the whole listing if that is no longer than
/// so many for each request that its directory has had.
const ENTRIES_PER_MISS: usize = 2048;
/// Directories above a miss whose trees are prefetched, and most such walks that wait.
const LEVELS: usize = 4;
const WALKS_MAX: usize = 16;
/// A directory is a collection of unrelated things if its path has at most so many components, as `/usr/lib` has.
const SHALLOW_COMPONENTS: usize = 3;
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
pub(crate) struct Prefetch(Vec<Walk>);

/// Answers a request, and plans what to send after the answer.
pub(crate) fn answer(mirror: &mut impl Turns, request: &Request) {
    let dir = request.dir();
    let answered = match request {
        Request::Lookup(place) => answer_lookup(mirror, place),
        Request::List(_) => mirror
            .turn(|mirror| mirror.check_listable(dir))
            .and_then(|()| list(mirror, dir, usize::MAX).map(drop)),
        Request::Check(_) => Err(Errno::INVAL),
        Request::Volume(_) => {
            mirror.turn(|mirror| mirror.touch(dir).and_then(|()| mirror.describe_mount(dir)))
        }
    };
    mirror.turn(|mirror| {
        match answered {
            Ok(()) if matches!(request, Request::Volume(_)) => {}
            Ok(()) => mirror.plan_prefetch(dir),
            Err(errno) => mirror
                .updates
                .push(Update::Unlisted(dir, errno.raw_os_error())),
        }
        mirror.announce_mounts();
    });
}

fn answer_lookup(mirror: &mut impl Turns, place: &Place) -> Result<()> {
    let Some(entries_max) = mirror.turn(|mirror| mirror.take_miss(place))? else {
        return Ok(());
    };
    match list(mirror, place.dir, entries_max) {
        Ok(Some(_)) => Ok(()),
        Ok(None) | Err(Errno::ACCESS) => mirror.turn(|mirror| {
            mirror
                .watch(place.dir)
                .and_then(|()| mirror.announce(place))
        }),
        Err(errno) => Err(errno),
    }
}

/// Sends the listings along an absolute path, and of the directory that it leads to. Returns the file that it leads to.
pub(crate) fn list_along(mirror: &mut impl Turns, path: &Path) -> Option<NodeId> {
    list_along_while(mirror, path, |_| true)
}

fn parts_backwards(path: &Path) -> impl Iterator<Item = OsString> {
    path.components()
        .rev()
        .map(|part| part.as_os_str().to_owned())
}

fn list_along_while(
    mirror: &mut impl Turns,
    path: &Path,
    may_enter: fn(&Mount) -> bool,
) -> Option<NodeId> {
    let (mut at, mut links, mut rest) = (NodeId::ROOT, 0, Vec::from_iter(parts_backwards(path)));
    loop {
        let is_wanted = mirror.turn(|mirror| {
            mirror.mount_of(at).ok().filter(|mount| may_enter(mount))?;
            Some(
                mirror
                    .listing(at)
                    .is_ok_and(|listing| !listing.is_complete && !listing.is_large),
            )
        })?;
        // After an error the replica asks for what is missing, and learns the error then.
        if is_wanted && list(mirror, at, 2 * ENTRIES_PER_MISS) == Ok(None) {
            mirror
                .turn(|mirror| {
                    mirror
                        .listing_mut(at)
                        .map(|listing| listing.is_large = true)
                })
                .ok()?;
        }
        let Some(part) = rest.pop() else {
            return Some(at);
        };
        match mirror.turn(|mirror| mirror.step(at, &part))? {
            Step::To(id) => at = id,
            Step::Link(link) => {
                let target = std::fs::read_link(link)
                    .ok()
                    .filter(|_| links < LINKS_MAX)?;
                rest.extend(parts_backwards(&target));
                links += 1;
            }
        }
    }
}

/// Sends one more listing that has not been asked for. Returns `false` if none is planned.
pub(crate) fn prefetch(mirror: &mut impl Turns) -> bool {
    let Some(mut walk) = mirror.turn(|mirror| mirror.prefetch.0.pop()) else {
        return false;
    };
    if let Some(dir) = mirror.turn(|mirror| mirror.walk_to_unlisted(&mut walk)) {
        let listed = list(mirror, dir, walk.budget).ok().flatten();
        // Opening and watching a directory costs as much as some entries.
        walk.budget = walk.budget.saturating_sub(listed.unwrap_or(0) + 8);
        mirror.turn(|mirror| {
            mirror.walk_below(&mut walk, dir);
            mirror.prefetch.0.push(walk);
        });
    }
    true
}

/// Where a component of a path leads.
enum Step {
    To(NodeId),
    /// To the symbolic link with this path.
    Link(PathBuf),
}

impl Mirror {
    fn check_listable(&mut self, dir: NodeId) -> Result<()> {
        if self.denied(dir).reading {
            self.note_denial(Denial::Read(self.path(dir)));
            return Err(Errno::ACCESS);
        }
        Ok(())
    }

    /// Counts a lookup. Returns how many entries of its directory are worth sending. `None`: it has been answered.
    fn take_miss(&mut self, place: &Place) -> Result<Option<usize>> {
        let listing = self.listing_mut(place.dir)?;
        listing.misses = listing.misses.saturating_add(1);
        if !listing.is_complete {
            return Ok(Some(ENTRIES_PER_MISS * (1 + listing.misses as usize)));
        }
        // The listing has crossed the request, has come before the replica knew its directory, or proves nothing.
        let is_listed = self.entry(place).flatten().is_some();
        self.announce(place)?;
        if !is_listed && self.entry(place).flatten().is_some() {
            let names = read_names(self.open_listing(place.dir)?, usize::MAX)?.unwrap_or_default();
            self.updates
                .extend((!names.contains(&place.name)).then(|| Update::Hidden(place.clone())));
        }
        Ok(None)
    }

    /// As [`list_along`], within one turn.
    pub(crate) fn list_along(&mut self, path: &Path) -> Option<NodeId> {
        list_along(self, path)
    }

    /// The same for a path that a job may not need. That is not worth the wait for a file server.
    pub(crate) fn list_along_locally(&mut self, path: &Path) {
        list_along_while(self, path, |mount| mount.is_local);
    }

    fn step(&mut self, at: NodeId, part: &OsStr) -> Option<Step> {
        let id = match Path::new(part).components().next()? {
            Component::CurDir => at,
            Component::ParentDir => self.place(at).map_or(NodeId::ROOT, |place| place.dir),
            Component::RootDir | Component::Prefix(_) => NodeId::ROOT,
            Component::Normal(name) => {
                let name = Name::new(name.as_encoded_bytes())?;
                let place =
                    Some(Place { dir: at, name }).filter(|place| !self.is_of_container(place))?;
                self.entry(&place).or_else(|| self.observe(&place).ok())??
            }
        };
        Some(match self.known(id).ok()?.identity.kind {
            Kind::Symlink => Step::Link(self.path(id)),
            _ => Step::To(id),
        })
    }

    /// Returns the number of files that jobs have used.
    pub(crate) fn used_files(&self) -> usize {
        self.audits.all.len()
    }

    /// Returns the paths of the directories that jobs have used.
    pub(crate) fn used_directories(&self) -> Vec<PathBuf> {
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
    /// needs few trees, but often the top of many. Beside its project lie other projects.
    pub(crate) fn plan_prefetch(&mut self, id: NodeId) {
        let above =
            std::iter::successors(Some(id), |id| self.place(*id).ok().map(|place| place.dir));
        let mut walks = Vec::new();
        for dir in above.filter(|id| self.listing(*id).is_ok()).take(LEVELS) {
            let path = self.path(dir);
            let is_shallow = path.components().count() <= SHALLOW_COMPONENTS;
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
            if is_collection || self.privacy.is_project(&path) {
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

    /// Returns the next directory of a walk that the replica lacks.
    fn walk_to_unlisted(&self, walk: &mut Walk) -> Option<NodeId> {
        while walk.budget > 0 && self.watches.has_room() {
            let dir = walk.queue.pop_front()?;
            if self.listing(dir).is_ok_and(|listing| !listing.is_complete) {
                return Some(dir);
            }
            self.walk_below(walk, dir);
        }
        None
    }

    fn walk_below(&self, walk: &mut Walk, dir: NodeId) {
        if walk.is_deep || dir == walk.top {
            let below = self.subdirectories(dir, walk.budget.max(SUBDIRECTORIES_MAX + 1));
            walk.budget = walk.budget.saturating_sub(1);
            if dir == walk.top || below.len() <= SUBDIRECTORIES_MAX {
                walk.queue.extend(below);
            }
        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::dirty_list::DirtyList;

    /// Returns which of three trees home lists after a miss at `missed`, for a job that works in `own`.
    fn listed_after(missed: &str) -> [bool; 3] {
        let home = tempfile::tempdir().unwrap();
        let all = home.path().canonicalize().unwrap().join("user/projects");
        let trees = ["own/tests", "other/src", "other/tests"].map(|tree| all.join(tree));
        (trees.iter().chain([&all.join("own/src")]))
            .for_each(|it| std::fs::create_dir_all(it).unwrap());
        let (mut mirror, _) =
            Mirror::new("/".as_ref(), "host", DirtyList::new().unwrap(), None).unwrap();
        mirror.add_project(&all.join("own"), 0o022);
        let missed = mirror.list_along(&all.join(missed)).unwrap();
        mirror.plan_prefetch(missed);
        while prefetch(&mut mirror) {}
        trees.map(|tree| {
            let id =
                (tree.iter()).try_fold(NodeId::ROOT, |at, part| match mirror.step(at, part)? {
                    Step::To(id) => Some(id),
                    Step::Link(_) => None,
                });
            mirror.listing(id.unwrap()).unwrap().is_complete
        })
    }

    #[test]
    fn other_projects_are_listed_only_after_a_miss_outside_the_own() {
        assert_eq!(listed_after("own/src"), [true, false, false]);
        assert_eq!(listed_after("other/src")[1..], [true, true]);
    }
}
