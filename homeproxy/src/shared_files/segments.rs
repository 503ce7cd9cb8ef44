//! System V segments that guests have attached. Their contents are shared as those of a file, but
//! nobody reports who else attaches one: that is checked at short intervals.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use image::capture::maps;
use image::schema::segment_of;
use paging::shared_objects::Contents;
use reasons::Reason;
use sys::segments::Attached;
use sys::thread::{SMALL_STACK_BYTES, lock};

use super::object::Origin;
use super::{Mapper, SharedFiles, unshareable};
use crate::file_facts::writers::Identity;

/// Interval between two checks who has a segment attached.
const INTERVAL: Duration = Duration::from_millis(10);

/// Attaches segment `id` for a guest.
pub(crate) fn attach(id: i32, is_written: bool) -> Result<Contents, Reason> {
    let attached = Attached::new(id, !is_written);
    let attached =
        attached.map_err(|error| Reason::Unshareable(format!("it cannot be attached: {error}")))?;
    Ok(Contents::Segment(Arc::new(attached)))
}

impl SharedFiles {
    /// Prepares a segment that is not shared yet.
    pub(crate) fn segment_object(
        self: &Arc<Self>,
        id: i32,
        is_written: bool,
        by: &Mapper<'_>,
        along: &[i32],
    ) -> Result<(Contents, Origin), Reason> {
        let ipc = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/ipc")).ok();
        if ipc("self") != ipc(&by.pid.to_string()) {
            return unshareable("it belongs to another IPC namespace");
        }
        let contents = attach(id, is_written)?;
        let Contents::Segment(segment) = &contents else {
            return unshareable("it is no segment");
        };
        self.check_room(segment.bytes(), by)?;
        let lines = maps::read(std::process::id() as i32).map_err(Reason::failed)?;
        let own = lines.iter().find(|line| line.start == segment.address());
        let own = own.ok_or_else(|| Reason::failed("it is not in our list of mappings"))?;
        let identity = Identity::in_memory(own.mapped(), false);
        let is_guest =
            |pid| pid == by.pid || along.contains(&pid) || self.is_guest(by.only_host(), pid);
        if segment.count().is_ok_and(|count| count > 1)
            && let Some(other) = identity.writer(is_guest)
        {
            return unshareable(format!("process {other} has it attached, too"));
        }
        self.watch_segments()?;
        let origin = Origin {
            identity,
            inode: None,
            path: own.name.clone(),
            watch: None,
            watcher: None,
        };
        Ok((contents, origin))
    }

    /// Has a thread check who attaches segments, as long as there are any.
    fn watch_segments(self: &Arc<Self>) -> Result<(), Reason> {
        if self.are_segments_watched.swap(true, Ordering::SeqCst) {
            return Ok(());
        }
        let own = Arc::clone(self);
        let spawned = sys::thread::spawn("attachers", SMALL_STACK_BYTES, move || {
            let mut harmless = BTreeMap::new();
            loop {
                std::thread::sleep(INTERVAL);
                if !own.check_attachers(&mut harmless) {
                    return;
                }
            }
        });
        spawned.map(drop).map_err(|error| {
            self.are_segments_watched.store(false, Ordering::SeqCst);
            Reason::Unshareable(format!("nobody can watch who else attaches it: {error}"))
        })
    }

    /// Recalls the guests of segments that a process at home has attached. `harmless` has how many
    /// times each was attached when nobody was found. Returns whether there is any segment.
    fn check_attachers(&self, harmless: &mut BTreeMap<u64, u64>) -> bool {
        let _adding = self.await_settled();
        let state = lock(&self.state);
        let segments = state.objects.iter().filter_map(|(number, object)| {
            let Contents::Segment(segment) = object.copy.contents() else {
                return None;
            };
            // The segment itself is not kept: that would count as an attachment.
            let found = (segment.count(), object.origin.identity, object.by.clone());
            (!object.by.is_empty()).then_some((*number, found))
        });
        let segments: Vec<_> = segments.collect();
        if segments.is_empty() {
            let is_any = state.objects.keys().any(|of| segment_of(*of).is_some());
            // Whoever adds the next one waits for our lock, and starts another thread.
            self.are_segments_watched.store(is_any, Ordering::SeqCst);
            return is_any;
        }
        drop(state);
        for (number, (count, identity, by)) in segments {
            let count = count.unwrap_or(1);
            if count <= 1 || harmless.get(&number) == Some(&count) {
                continue;
            }
            match identity.writer(|pid| by.contains(&pid)) {
                Some(pid) => {
                    let why = Reason::AttachedAtHome(pid);
                    self.recall_for_other_user(number, &why);
                }
                None => drop(harmless.insert(number, count)),
            }
        }
        true
    }
}
