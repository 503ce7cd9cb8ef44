//! Which parts of shared objects guests have written: their page tables tell, so that only those parts
//! are compared.
//!
//! A guest that has a large object mapped gets a watch of its own, a [`WriteWatch`], when one of its calls
//! returns; for a timed object, when it has mapped that. What is not known counts as written: all of an object where a mapping is new, has changed or
//! is gone, is of a part only, or belongs to a guest without a watch.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use image::capture::maps;
use sys::maps::{SharedArea, is_unchanged};
use sys::page_map::{self, Region};
use sys::userfault::{WriteWatch, watches_writes};

use super::Object;
use crate::host_tid::HostTid;

/// Length up to which an object is compared whole: that takes no longer than to ask who has written it.
const WHOLE_BYTES_MAX: u64 = 64 << 10;

/// Most guests that are watched: each takes three descriptors. What the others write counts as unknown.
const WRITERS_MAX: usize = 512;

/// Guests that may have large objects mapped, by their pid on this node.
#[derive(Default)]
pub(super) struct Writers(BTreeMap<HostTid, Writer>);

/// One of them. Its files belong to its memory: they fail when it executes a program.
struct Writer {
    outer: HostTid,
    maps: File,
    page_map: File,
    watch: Watch,
    /// All its shared mappings when they were last listed; `None`: they never were.
    shared: Option<Vec<SharedArea>>,
    /// Where it had large objects mapped when it was last checked.
    mapped: Vec<SharedArea>,
}

enum Watch {
    /// It has had no need of one.
    None,
    /// It is to get one at the end of one of its calls.
    Wanted,
    Is(WriteWatch),
    /// The kernel has refused it.
    Refused,
}

/// Large and timed objects, by the inode of their copies.
type Large<'a> = BTreeMap<u64, &'a mut Object>;

impl Writers {
    /// Has every object that `is_meant` suspect what guests may have written since the last call.
    /// `bodies` returns the pids of all guests; `are_mapping`: they may have made new mappings of
    /// objects. Returns whether one of them lacks a watch.
    pub(super) fn find(
        &mut self,
        bodies: impl FnOnce() -> HashSet<HostTid>,
        are_mapping: bool,
        objects: &mut BTreeMap<u64, Object>,
        is_meant: impl Fn(&Object) -> bool,
    ) -> bool {
        let mut large = Large::new();
        let can_watch = watches_writes();
        for object in objects.values_mut() {
            match can_watch && (object.is_timed || object.copy.bytes() > WHOLE_BYTES_MAX) {
                true => drop(large.insert(object.inode, object)),
                false => object.copy.suspect_all(),
            }
        }
        if large.is_empty() {
            self.0.clear();
            return false;
        }
        for outer in bodies() {
            let found = match self.0.remove(&outer) {
                Some(known) => Ok(known),
                None => {
                    suspect_all(&mut large);
                    match self.0.len() < WRITERS_MAX {
                        true => Writer::open(outer),
                        false => continue,
                    }
                }
            };
            let checked = found.and_then(|mut writer| {
                writer.check(&mut large, are_mapping, &is_meant)?;
                Ok(writer)
            });
            match checked {
                Ok(writer) => drop(self.0.insert(outer, writer)),
                // It has ended, or is about to.
                Err(_) => suspect_all(&mut large),
            }
        }
        let mut writers = self.0.values();
        writers.any(|writer| matches!(writer.watch, Watch::Wanted))
    }

    /// Whether guest `outer` lacks a watch.
    pub(super) fn wants_watch(&self, outer: HostTid) -> bool {
        let writer = self.0.get(&outer);
        writer.is_some_and(|writer| matches!(writer.watch, Watch::Wanted))
    }

    /// Whether guest `outer` has no watch, and has not been refused one.
    pub(super) fn lacks_watch(&self, outer: HostTid) -> bool {
        let writer = self.0.get(&outer);
        writer.is_none_or(|writer| matches!(writer.watch, Watch::None | Watch::Wanted))
    }

    /// Gives guest `outer` the watch that was `made`, if any, and registers its mappings of timed objects with its watch. From then
    /// on a load leaves their pages protected, so that the first store faults.
    pub(super) fn watch(
        &mut self,
        outer: HostTid,
        made: Option<Option<WriteWatch>>,
        objects: &BTreeMap<u64, Object>,
    ) {
        let has_room = self.0.len() < WRITERS_MAX;
        let new = || has_room.then(|| Writer::open(outer).ok())?;
        let Some(mut writer) = self.0.remove(&outer).or_else(new) else {
            return;
        };
        if let Some(made) = made {
            writer.watch = made.map_or(Watch::Refused, Watch::Is);
        }
        if let Watch::Is(watch) = &writer.watch {
            let areas = maps::shared_areas(outer.raw(), writer.maps.as_fd()).unwrap_or_default();
            let is_timed = |inode| objects.values().any(|of| of.is_timed && of.inode == inode);
            for area in areas.iter().filter(|area| is_timed(area.inode)) {
                // EPERM: it can never be written.
                let _ = watch.register(area.start, area.end - area.start);
            }
        }
        self.0.insert(outer, writer);
    }

    /// Forgets guest `outer`, and ends its watch.
    pub(super) fn forget(&mut self, outer: HostTid) {
        self.0.remove(&outer);
    }
}

impl Writer {
    fn open(outer: HostTid) -> io::Result<Writer> {
        Ok(Writer {
            outer,
            maps: outer.open("maps")?,
            page_map: outer.open("pagemap")?,
            watch: Watch::None,
            shared: None,
            mapped: Vec::new(),
        })
    }

    /// Has objects suspect what this guest may have written.
    ///
    /// # Errors
    /// Its memory is gone.
    fn check(
        &mut self,
        large: &mut Large,
        is_mapping: bool,
        is_meant: impl Fn(&Object) -> bool,
    ) -> io::Result<()> {
        let maps = self.maps.as_fd();
        let still_hold =
            |all: &Vec<SharedArea>| !is_mapping && all.iter().all(|area| is_unchanged(maps, area));
        let known = self.shared.take().filter(still_hold);
        let mut mapped = known.map_or_else(|| maps::shared_areas(self.outer.raw(), maps), Ok)?;
        self.shared = Some(mapped.clone());
        mapped.retain(|area| large.contains_key(&area.inode));
        let former = std::mem::replace(&mut self.mapped, mapped);
        let gone = former.iter().filter(|area| !has(&self.mapped, area));
        let new = self.mapped.iter().filter(|area| !has(&former, area));
        for area in gone.chain(new) {
            if let Some(object) = large.get_mut(&area.inode) {
                object.copy.suspect_all();
            }
        }
        let mut is_watched = true;
        for area in &self.mapped {
            if let Some(object) = large.get_mut(&area.inode)
                && is_meant(object)
            {
                is_watched &= self.take_written(area, object)?;
            }
        }
        if let Watch::None = self.watch
            && !is_watched
        {
            self.watch = Watch::Wanted;
        }
        Ok(())
    }

    /// Has `object` suspect what was written through the mapping `area`. Returns whether it is watched.
    fn take_written(&self, area: &SharedArea, object: &mut Object) -> io::Result<bool> {
        let copy = &mut object.copy;
        if area.offset > 0 || area.end - area.start < copy.bytes() {
            // The program may have extended the mapping by mremap, written there, and cut it again.
            copy.suspect_all();
            return Ok(true);
        }
        let mut tell = |region: Region| {
            let at = |address: u64| area.offset + (address - area.start);
            copy.suspect(at(region.start)..at(region.end));
        };
        let (pages, start, end) = (self.page_map.as_fd(), area.start, area.end);
        match page_map::take_written(pages, start, end, &mut tell) {
            Ok(()) => return Ok(true),
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => return Err(error),
            Err(_) => {}
        }
        let Watch::Is(watch) = &self.watch else {
            copy.suspect_all();
            return Ok(false);
        };
        match watch.register(start, end - start) {
            // It can never be written.
            Err(error) if error.raw_os_error() == Some(libc::EPERM) => return Ok(true),
            // Begin to watch before the comparison.
            Ok(()) => drop(page_map::take_written(pages, start, end, &mut |_| {})),
            Err(error) => tracing::debug!("watch a mapping of process {}: {error}", self.outer),
        }
        copy.suspect_all();
        Ok(true)
    }
}

/// Whether `area` is among `areas`, which are in the order of their addresses.
fn has(areas: &[SharedArea], area: &SharedArea) -> bool {
    areas.binary_search(area).is_ok()
}

fn suspect_all(large: &mut Large) {
    let objects = large.values_mut();
    objects.for_each(|object| object.copy.suspect_all());
}
