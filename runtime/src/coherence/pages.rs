//! Pages of paged objects arrive for guests that wait, and leave when home wants them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::time::{Duration, Instant};

use image::process_state::shared_memory;
use image::schema::PAGE_BYTES;
use nix::fcntl::{FallocateFlags, fallocate};
use paging::coherence::holdings::Holdings;
use protocol::messages::coherence::{Access, Description, FromHost, Pages, RUN_PAGES_MAX};
use rangemap::RangeSet;

use super::State;

/// Least time that a page stays after its arrival, so that the guest gets to use it.
const STAY_MIN: Duration = Duration::from_micros(50);

/// A paged object on this host.
pub(super) struct Object {
    pub(super) file: Arc<File>,
    pub(super) inode: u64,
    /// Length in pages.
    pub(super) pages: u64,
    pub(super) is_named: bool,
    pub(super) is_closed: bool,
    pub(super) held: Holdings,
    /// First pages of the runs that home was asked for, and when.
    wanted: BTreeMap<u64, Instant>,
    faults: Vec<Fault>,
    /// Pages that have just arrived, and until when they stay.
    pub(super) fresh: BTreeMap<u64, Instant>,
    /// Pages that were written when they were here last. A lock is read and then written: it comes for both.
    written: RangeSet<u64>,
}

/// A thread of a guest that waits for a page.
#[derive(Debug, Clone, Copy)]
pub(super) struct Fault {
    pub(super) space: u64,
    pub(super) address: u64,
    pub(super) access: Access,
}

/// Pages that home wants back.
pub(super) struct Revoked {
    pub(super) object: u64,
    pub(super) pages: Pages,
    pub(super) keeps: bool,
}

impl Object {
    pub(super) fn new() -> io::Result<Object> {
        let file = shared_memory::create()?;
        Ok(Object {
            inode: file.metadata()?.ino(),
            file: Arc::new(file),
            pages: 0,
            is_named: false,
            is_closed: false,
            held: Holdings::default(),
            wanted: BTreeMap::new(),
            faults: Vec::new(),
            fresh: BTreeMap::new(),
            written: RangeSet::new(),
        })
    }

    /// Applies home's description. Behind the end of the file guests get SIGBUS, as natively.
    pub(super) fn describe(&mut self, description: &Description) -> io::Result<()> {
        (self.is_named, self.is_closed) = (description.is_named, description.is_closed);
        self.pages = description.bytes.div_ceil(PAGE_BYTES);
        self.file.set_len(self.pages.saturating_mul(PAGE_BYTES))
    }

    /// Turns pages into holes, which unmaps them from all guests.
    fn punch(&self, pages: &Pages) -> io::Result<()> {
        let mode = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        Ok(fallocate(
            &*self.file,
            mode,
            (pages.start * PAGE_BYTES) as i64,
            bytes_of(pages) as i64,
        )?)
    }
}

fn bytes_of(pages: &Pages) -> usize {
    (pages.end.saturating_sub(pages.start) * PAGE_BYTES) as usize
}

impl State {
    /// Lets a thread continue if its page is here, and asks for the page otherwise.
    pub(super) fn serve(&mut self, fault: Fault) {
        let Some(space) = self.spaces.get(&fault.space) else {
            return;
        };
        let found = space
            .find(fault.address)
            .and_then(|spot| Some((spot, self.objects.get_mut(&spot.object)?)));
        let Some((spot, object)) =
            found.filter(|(spot, object)| spot.offset / PAGE_BYTES < object.pages)
        else {
            // The mapping or the file has become shorter: the thread finds that out by itself.
            return space.wake(fault.address);
        };
        let page = spot.offset / PAGE_BYTES;
        if object.held.access(page) < Some(fault.access) {
            object.faults.push(fault);
            let was_written = object.written.contains(&page);
            object.written.remove(page..page + 1);
            return self.want(
                spot.object,
                page,
                if was_written {
                    Access::Write
                } else {
                    fault.access
                },
            );
        }
        if fault.access == Access::Read {
            return space.wake(fault.address);
        }
        object.written.insert(page..page + 1);
        if let Some(run) = object
            .held
            .runs(&(page..page + RUN_PAGES_MAX), Access::Write)
            .next()
        {
            space.protect(spot.object, &run, false);
        }
    }

    /// Asks home for a page, and for as many behind it as this host has right before it.
    pub(super) fn want(&mut self, number: u64, page: u64, access: Access) {
        let Some(object) = self.objects.get_mut(&number) else {
            return;
        };
        if object.wanted.contains_key(&page) {
            return;
        }
        object.wanted.insert(page, Instant::now());
        let before = object
            .held
            .runs(&(page.saturating_sub(RUN_PAGES_MAX)..page), access)
            .last();
        let count = before
            .filter(|run| run.end == page)
            .map_or(1, |run| page - run.start);
        let pages = page..(page + count).min(object.pages);
        self.lane.send(
            &FromHost::Want {
                object: number,
                pages,
                access,
            },
            &[],
        );
    }

    /// Puts pages in place that home has granted.
    pub(super) fn take(
        &mut self,
        number: u64,
        pages: &Pages,
        access: Access,
        data: &[u8],
    ) -> io::Result<()> {
        let Some(object) = self.objects.get_mut(&number) else {
            return Ok(());
        };
        let since = object.wanted.remove(&pages.start);
        let is_run = pages.end.wrapping_sub(pages.start) <= RUN_PAGES_MAX;
        let Some(since) = since.filter(|_| is_run && [0, bytes_of(pages)].contains(&data.len()))
        else {
            return Err(io::Error::other(
                "home has sent pages that were not requested",
            ));
        };
        if access == Access::Read {
            // Before the pages exist: any guest may map them from then on.
            self.spaces
                .values()
                .for_each(|space| space.protect(number, pages, true));
        }
        if object.held.access(pages.start).is_none() || !data.is_empty() {
            let (at, bytes) = (
                pages.start * PAGE_BYTES,
                bytes_of(&(pages.start..pages.end.min(object.pages))),
            );
            match data.get(..bytes) {
                Some(data) => object.file.write_all_at(data, at)?,
                None => object.file.write_all_at(&vec![0; bytes], at)?,
            }
        }
        object.held.set(pages, Some(access));
        let now = Instant::now();
        self.trip = self.trip.min(now - since);
        // One instruction may need two pages, which two hosts would swap for ever if all stays were equal.
        let trips = 1
            << (now - since)
                .subsec_nanos()
                .trailing_zeros()
                .saturating_sub(2)
                .min(3);
        object.fresh.retain(|_, until| *until > now);
        object
            .fresh
            .insert(pages.start, now + self.trip.max(STAY_MIN) * trips);
        for fault in std::mem::take(&mut object.faults) {
            self.serve(fault);
        }
        Ok(())
    }

    /// Gives back the revoked pages that have stayed long enough. Returns the time until the next ones have.
    pub(super) fn give_revoked(&mut self) -> Option<Duration> {
        let (now, mut waits) = (Instant::now(), Vec::new());
        for revoked in std::mem::take(&mut self.revoked) {
            let fresh = self
                .objects
                .get(&revoked.object)
                .into_iter()
                .flat_map(|object| &object.fresh);
            let until = fresh
                .filter(|(page, _)| revoked.pages.contains(page))
                .map(|(_, until)| *until)
                .max();
            match until.filter(|until| *until > now) {
                Some(until) => {
                    waits.push(until - now);
                    self.revoked.push(revoked);
                }
                None => self.give(revoked.object, &revoked.pages, revoked.keeps),
            }
        }
        waits.into_iter().min()
    }

    /// Gives back the pages `within` that this host has. `keeps`: it continues to read them.
    pub(super) fn give(&mut self, number: u64, within: &Pages, keeps: bool) {
        if let Err(error) = self.try_give(number, within, keeps) {
            super::service::fail(&error);
        }
    }

    /// Gives back all pages that may have been written.
    pub(super) fn give_written(&mut self) {
        for number in Vec::from_iter(self.objects.keys().copied()) {
            self.give(number, &paging::coherence::ALL_PAGES, true);
        }
    }

    fn try_give(&mut self, number: u64, within: &Pages, keeps: bool) -> io::Result<()> {
        let Some(object) = self.objects.get_mut(&number) else {
            return Ok(());
        };
        loop {
            let written = object.held.runs(within, Access::Write).next();
            let read = object
                .held
                .runs(within, Access::Read)
                .next()
                .filter(|_| !keeps);
            let (pages, data) = match (written, read) {
                (Some(run), _) => {
                    let pages = run.start..run.end.min(run.start + RUN_PAGES_MAX);
                    self.spaces
                        .values()
                        .for_each(|space| space.protect(number, &pages, true));
                    let mut data = vec![0; bytes_of(&pages)];
                    let present = bytes_of(&(pages.start..pages.end.min(object.pages)));
                    object
                        .file
                        .read_exact_at(&mut data[..present], pages.start * PAGE_BYTES)?;
                    self.given += u64::from(object.is_named);
                    (pages, data)
                }
                (None, Some(run)) => (run, Vec::new()),
                (None, None) => return Ok(()),
            };
            if !keeps {
                object.punch(&pages)?;
            }
            object.held.set(&pages, keeps.then_some(Access::Read));
            self.lane.send(
                &FromHost::Give {
                    object: number,
                    pages,
                    keeps,
                },
                &data,
            );
        }
    }
}
