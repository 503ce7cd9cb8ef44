//! Reading a directory for a replica. The mirror is not locked while the disk works, so what a scan has found counts
//! only where the mirror can have learned nothing newer.

use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};

use replica::{Found, Name, NodeId, Place};
use rustix::fs::{AtFlags, RawDir};
use rustix::io::{Errno, Result};

use crate::deputy::mirror::Mirror;
use crate::deputy::mirror::record::status::{Details, Status};
use crate::deputy::mirror::turns::Turns;

/// Most bytes of one update, roughly, and what an entry counts as apart from its texts.
const UPDATE_BYTES: usize = 256 << 10;
const ENTRY_BYTES: usize = 128;

/// A scan that has begun.
struct Scan {
    dir: NodeId,
    fd: OwnedFd,
    revision: u32,
    is_local: bool,
    /// The flags for a stat of its entries. `None`: only its names are wanted.
    flags: Option<AtFlags>,
}

/// A name, and its file if the scan has examined that.
type Scanned = (Name, Option<(Status, Details)>);

/// Returns the names of an open directory, unless it has more than `entries_max`.
pub(crate) fn read_names(dir: impl AsFd, entries_max: usize) -> Result<Option<Vec<Name>>> {
    let mut room = vec![MaybeUninit::uninit(); 32 << 10];
    let (mut entries, mut names) = (RawDir::new(dir, &mut room), Vec::new());
    while let Some(entry) = entries.next() {
        names.extend(Name::new(entry?.file_name().to_bytes()));
        if names.len() > entries_max {
            return Ok(None);
        }
    }
    Ok(Some(names))
}

/// Sends all entries of a directory and returns their number, unless it has more than `entries_max`.
pub(crate) fn list(
    mirror: &mut impl Turns,
    dir: NodeId,
    entries_max: usize,
) -> Result<Option<usize>> {
    let scan = mirror.turn(|mirror| mirror.begin_scan(dir))?;
    let Some(entries) = scan.read(entries_max)? else {
        return Ok(None);
    };
    mirror.turn(|mirror| {
        if mirror.listing(dir)?.revision == scan.revision {
            return mirror.end_scan(&scan, entries).map(Some);
        }
        mirror.close_directories();
        list(mirror, dir, entries_max)
    })
}

impl Scan {
    /// Waits for the disk.
    fn read(&self, entries_max: usize) -> Result<Option<Vec<Scanned>>> {
        let mount = Status::of(&self.fd)?.identity.mount;
        let examine = |name: &Name| {
            let status = Status::at(self.fd.as_fd(), name, self.flags?).ok()?;
            // Another mount may have a silent server. A job may write the file by another name meanwhile.
            (status.identity.mount == mount && !status.has_aliases()).then_some(())?;
            let details = Details::read(&self.fd, name.as_os_str(), &status, self.is_local);
            Some((status, details.ok()?))
        };
        let scanned = |name| {
            let file = examine(&name);
            (name, file)
        };
        let names = read_names(&self.fd, entries_max)?;
        Ok(names.map(|names| names.into_iter().map(scanned).collect()))
    }
}

fn bytes_of(name: &Name, found: Option<&Found>) -> usize {
    let texts = |found: &Found| {
        let xattrs = found.attr.xattrs.iter();
        found.attr.target.len()
            + xattrs
                .map(|(name, value)| name.len() + value.len())
                .sum::<usize>()
    };
    ENTRY_BYTES + name.as_bytes().len() + found.map_or(0, texts)
}

impl Mirror {
    /// Has the scans of a directory that are under way repeated. Call it when home's changes there count as told: those
    /// of names that the replica lacks are not.
    pub(crate) fn outdate_scans(&mut self, dir: NodeId) {
        if let Ok(listing) = self.listing_mut(dir) {
            listing.revision = listing.revision.wrapping_add(1);
        }
    }

    fn begin_scan(&mut self, dir: NodeId) -> Result<Scan> {
        // Before the names are read: otherwise a change in between would be missed.
        self.watch(dir)?;
        let is_local = self.mount_of(dir)?.is_local;
        let flags = match is_local {
            true => AtFlags::STATX_DONT_SYNC,
            false => AtFlags::empty(),
        };
        let (fd, listing) = (self.open_listing(dir)?, self.listing(dir)?);
        Ok(Scan {
            dir,
            fd,
            revision: listing.revision,
            is_local,
            flags: (!listing.is_complete && self.devices != Some(dir)).then_some(flags),
        })
    }

    fn end_scan(&mut self, scan: &Scan, mut scanned: Vec<Scanned>) -> Result<usize> {
        let (dir, listing) = (scan.dir, self.listing(scan.dir)?);
        if !listing.entries.is_empty() {
            let present =
                foldhash::HashSet::from_iter(scanned.iter().map(|(name, _)| name.clone()));
            let others = listing
                .entries
                .iter()
                .filter(|(name, id)| id.is_some() && !present.contains(*name));
            scanned.extend(others.map(|(name, _)| (name.clone(), None)));
        }
        let (count, mut entries, mut bytes) = (scanned.len(), Vec::new(), 0);
        for (name, file) in scanned {
            let place = Place { dir, name };
            let found = match self.take_scanned(scan, &place, file) {
                Ok(found) => found,
                // Without the right to search the directory no entry can be examined.
                Err(Errno::ACCESS)
                    if entries.is_empty()
                        && rustix::fs::statat(&scan.fd, c".", AtFlags::empty()).is_err() =>
                {
                    return Err(Errno::ACCESS);
                }
                // Such as another user's FUSE mount, or a link that has just been removed.
                Err(_) => self.take_in(&place, None).and(None),
            };
            bytes += bytes_of(&place.name, found.as_ref());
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
        Ok(count)
    }

    /// Returns a name's file for a listing. A name or a file that the mirror knows is examined again: the log may have
    /// changed it since the scan.
    fn take_scanned(
        &mut self,
        scan: &Scan,
        place: &Place,
        file: Option<(Status, Details)>,
    ) -> Result<Option<Found>> {
        if let Some((status, details)) = file.filter(|_| self.entry(place).is_none())
            && let status = self.mounts.identify(status, scan.fd.as_fd())
            && !self.by_identity.contains_key(&status.identity)
        {
            let id = self.take_in(place, Some(&status));
            return id
                .map(|id| self.describe_with(id, &status, details))
                .transpose();
        }
        self.examine(place)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;
    use std::path::Path;

    use replica::{Change, Seen, Update};

    use super::*;
    use crate::deputy::mirror::applying::log::apply;
    use crate::deputy::mirror::turns::Interleaved;
    use crate::shared::dirty_list::DirtyList;

    fn place(name: &str) -> Place {
        let name = Name::new(name.as_bytes()).unwrap();
        Place {
            dir: NodeId::ROOT,
            name,
        }
    }

    /// Lists a directory with the files `known` and `other`, and `acts` when the scan has read it.
    fn assert_exact_around(act: impl Fn(&mut Mirror, &Path, Seen)) {
        let home = tempfile::tempdir().unwrap();
        ["known", "other"]
            .iter()
            .for_each(|name| fs::write(home.path().join(name), "old").unwrap());
        let (mut mirror, _) =
            Mirror::new(home.path(), "host", DirtyList::new().unwrap(), None).unwrap();
        let node = mirror.observe(&place("known")).unwrap().unwrap();
        let mut turns = 0;
        let between = |mirror: &mut Mirror| {
            turns += 1;
            if turns == 2 {
                act(mirror, home.path(), Seen { node, epoch: 0 });
                drop(mirror.finish());
            }
        };
        list(&mut Interleaved(&mut mirror, between), NodeId::ROOT, 9).unwrap();
        let updates = mirror.finish();
        let Some(Update::Entries { entries, .. }) = updates.iter().find(|update| {
            matches!(
                update,
                Update::Entries {
                    is_complete: true,
                    ..
                }
            )
        }) else {
            panic!("{updates:?}");
        };
        let told = entries.iter().filter_map(|(name, found)| {
            Some((name.as_os_str().to_owned(), found.as_ref()?.attr.size))
        });
        let present = fs::read_dir(home.path())
            .unwrap()
            .flatten()
            .map(|it| (it.file_name(), it.metadata().unwrap().len()));
        assert_eq!(BTreeMap::from_iter(told), BTreeMap::from_iter(present));
    }

    #[test]
    fn a_listing_has_the_changes_of_home_that_were_looked_for_during_its_scan() {
        let by_stat = |mirror: &mut Mirror| mirror.relist(vec![NodeId::ROOT]);
        for look in [Mirror::catch_up, by_stat] {
            assert_exact_around(|mirror, home, _| {
                fs::write(home.join("other"), "longer").unwrap();
                fs::write(home.join("new"), "").unwrap();
                look(mirror);
            });
        }
    }

    #[test]
    fn a_listing_has_what_the_log_has_done_during_its_scan() {
        let run = |mirror: &mut Mirror, changes| _ = apply(mirror, changes, 1, |_| Ok(()));
        assert_exact_around(|mirror, _, file| {
            run(mirror, vec![Change::Truncate { file, size: 9 }])
        });
        assert_exact_around(|mirror, _, file| {
            let place = place("known");
            run(
                mirror,
                vec![Change::Remove { place, file }, Change::Release(file.node)],
            );
        });
        assert_exact_around(|mirror, _, file| {
            let (from, to) = (place("known"), place("moved"));
            run(
                mirror,
                vec![Change::Rename {
                    from,
                    to,
                    node: file.node,
                    replaced: None,
                    is_exchange: false,
                    is_exclusive: false,
                }],
            );
        });
    }
}
