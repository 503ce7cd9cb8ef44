//! Where guests have paged objects mapped. The runtime sees every call that changes such a mapping, and lists
//! them again before the thread continues.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};

use image::capture::maps;
use image::schema::PAGE_BYTES;
use nix::sys::epoll::{EpollEvent, EpollFlags};
use paging::coherence::{ALL_PAGES, common};
use protocol::messages::coherence::{Access, FromHost, Pages, Spot};
use rangemap::RangeSet;
use sys::thread::lock;
use sys::userfault::Userfault;

use super::Coherence;
use crate::host_tid::HostTid;

/// A mapping of a paged object.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Area {
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// What is mapped at `start`.
    pub(crate) spot: Spot,
}

impl Area {
    /// Returns what is mapped at `address`, if that lies within.
    pub(crate) fn at(&self, address: u64) -> Option<Spot> {
        let offset = || self.spot.offset + (address - self.start);
        (self.start..self.end).contains(&address).then(|| Spot {
            offset: offset(),
            ..self.spot
        })
    }
}

/// The address space of a guest that has had a paged object mapped.
pub(super) struct Space {
    pub(super) faults: Userfault,
    areas: Vec<Area>,
}

impl Space {
    pub(super) fn find(&self, address: u64) -> Option<Spot> {
        self.areas.iter().find_map(|area| area.at(address))
    }

    /// Wakes the threads that wait for the page at `address`.
    pub(super) fn wake(&self, address: u64) {
        // Fails if the guest has ended.
        let _ = self
            .faults
            .wake(address / PAGE_BYTES * PAGE_BYTES, PAGE_BYTES);
    }

    /// Protects pages of an object against writes wherever they are mapped, or ends that.
    pub(super) fn protect(&self, object: u64, pages: &Pages, is_protected: bool) {
        for area in self.areas.iter().filter(|area| area.spot.object == object) {
            let first = area.spot.offset / PAGE_BYTES;
            let mapped = common(
                pages,
                &(first..first + (area.end - area.start) / PAGE_BYTES),
            );
            let address = |page| area.start + (page - first) * PAGE_BYTES;
            let protect = |page, count| {
                self.faults
                    .protect(address(page), count * PAGE_BYTES, is_protected)
            };
            let is_split = |error: io::Error| error.raw_os_error() != Some(libc::ESRCH);
            if mapped.is_empty()
                || !protect(mapped.start, mapped.end - mapped.start).is_err_and(is_split)
            {
                continue;
            }
            // mprotect(2) has split the mapping, or a part is being unmapped.
            for page in mapped.filter(|page| protect(*page, 1).is_err()) {
                self.wake(address(page));
            }
        }
    }
}

/// The memory of a guest that runs apart: its filter shows the runtime all calls that concern paged objects.
pub(crate) struct Apart {
    pub(crate) coherence: Arc<Coherence>,
    /// Number of its [`Space`].
    pub(super) id: u64,
    changes: Change,
    /// Addresses of mappings that may never be made writable. The kernel here would allow it.
    pub(crate) read_only: Mutex<RangeSet<u64>>,
}

/// A thread changes mappings as long as it keeps this.
#[derive(Debug, Clone, Default)]
pub(crate) struct Change(Arc<()>);

impl Drop for Apart {
    fn drop(&mut self) {
        let mut state = lock(&self.coherence.state);
        state.spaces.remove(&self.id);
        if self.coherence.has_snapshots && state.spaces.is_empty() {
            // No snapshot would bring them home.
            state.give_written();
        }
    }
}

impl Apart {
    pub(crate) fn new(coherence: &Arc<Coherence>) -> Apart {
        let mut state = lock(&coherence.state);
        state.last_id += 1;
        Apart {
            coherence: Arc::clone(coherence),
            id: state.last_id,
            changes: Change::default(),
            read_only: Mutex::default(),
        }
    }

    /// A thread is about to change mappings of paged objects.
    pub(crate) fn begin_change(&self) -> Change {
        self.changes.clone()
    }

    fn is_changing(&self) -> bool {
        Arc::strong_count(&self.changes.0) > 1
    }

    /// Returns the mappings of paged objects that have some of the `bytes` from `address` on. `outer` is a thread
    /// of the guest.
    pub(crate) fn areas(&self, outer: HostTid, address: u64, bytes: u64) -> Vec<Area> {
        let is_within =
            |area: &&Area| area.start < address.saturating_add(bytes) && address < area.end;
        let within = |areas: &[Area]| areas.iter().filter(is_within).copied().collect();
        if self.is_changing() {
            // An error means that the thread has ended.
            return within(&self.list(outer).unwrap_or_default());
        }
        let state = lock(&self.coherence.state);
        state
            .spaces
            .get(&self.id)
            .map_or_else(Vec::new, |space| within(&space.areas))
    }

    /// Returns what is mapped at `address`, if that is a paged object.
    pub(crate) fn find(&self, outer: HostTid, address: u64) -> Option<Spot> {
        self.areas(outer, address, 1).first()?.at(address)
    }

    /// Asks the kernel for the mappings of paged objects.
    pub(crate) fn list(&self, outer: HostTid) -> io::Result<Vec<Area>> {
        let shared = maps::shared_areas(outer.raw(), outer.open("maps")?.as_fd())?;
        let state = lock(&self.coherence.state);
        let numbers: HashMap<u64, u64> = state
            .objects
            .iter()
            .map(|(number, object)| (object.inode, *number))
            .collect();
        let paged = shared.into_iter().filter_map(|area| {
            let spot = Spot {
                object: *numbers.get(&area.inode)?,
                offset: area.offset,
            };
            Some(Area {
                start: area.start,
                end: area.end,
                spot,
            })
        });
        Ok(paged.collect())
    }

    /// Whether the guest's faults are heard.
    pub(crate) fn is_watched(&self) -> bool {
        lock(&self.coherence.state).spaces.contains_key(&self.id)
    }

    /// Hears the guest's faults by its own userfaultfd from now on.
    pub(crate) fn watch(&self, faults: Userfault) -> io::Result<()> {
        let mut state = lock(&self.coherence.state);
        self.coherence
            .events
            .add(&faults, EpollEvent::new(EpollFlags::EPOLLIN, self.id))?;
        state.spaces.insert(
            self.id,
            Space {
                faults,
                areas: Vec::new(),
            },
        );
        Ok(())
    }

    /// Guest `pid` has these mappings after a `change`. It has not touched the new ones yet.
    pub(crate) fn settle(&self, pid: i32, areas: Vec<Area>, change: Change) -> io::Result<()> {
        let state = &mut *lock(&self.coherence.state);
        drop(change);
        let mapped: RangeSet<u64> = areas.iter().map(|area| area.start..area.end).collect();
        let read_only = &mut *lock(&self.read_only);
        *read_only = read_only.intersection(&mapped).collect();
        let objects: BTreeSet<u64> = areas.iter().map(|area| area.spot.object).collect();
        if let Some(space) = state.spaces.get_mut(&self.id) {
            for area in &areas {
                match space
                    .faults
                    .register_shared(area.start, area.end - area.start)
                {
                    // Another thread is unmapping it, and will settle the rest.
                    Err(_) if self.is_changing() => {}
                    registered => registered?,
                }
            }
            space.areas = areas;
            for (number, object) in state
                .objects
                .iter()
                .filter(|(number, _)| objects.contains(number))
            {
                object
                    .held
                    .runs(&ALL_PAGES, Access::Read)
                    .for_each(|run| space.protect(*number, &run, true));
            }
        }
        // Home may have let another thread map an object that is not in this list.
        if !self.is_changing() {
            state.lane.send(
                &FromHost::Maps {
                    pid,
                    objects: objects.into_iter().collect(),
                },
                &[],
            );
        }
        Ok(())
    }
}
