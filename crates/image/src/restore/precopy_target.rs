//! Bodies that wait for their images, while pages arrive for them: [`crate::precopy`].

use reasons::Reason;
use sys::window::Mailbox;

use crate::ImageError;
use crate::inject::batches::Maker;
use crate::precopy::Areas;
use crate::restore::init::{Init, PLACES, end_all, start_stub, window_at};

/// A body whose image has not arrived, with memory for the pages that arrive before.
pub struct Prepared {
    /// Pid on this node; any process with the same rights may write the body's memory.
    pub pid: i32,
    place: u64,
    pub(crate) mailbox: Mailbox,
    pub(crate) areas: Areas,
}

/// Makes a body for process `pid`, with memory in `areas`, which are
/// [sound](crate::precopy::are_sound). The pid is taken in the guests' namespace until the body is
/// rebuilt or discarded.
///
/// # Errors
/// The failed step; the unfinished body is dead and reaped.
pub fn prepare(init: &mut Init, pid: i32, areas: Areas) -> Result<Prepared, ImageError> {
    let place = place_beside(&areas, pid)?;
    let no_mailbox = || ImageError::Refused("too many pre-copies are in progress".into());
    // Two mailboxes must stay free: for a body without pre-copy, and for its threads.
    let spare = [init.window.take_mailbox(), init.window.take_mailbox()];
    let mailbox = init.window.take_mailbox().ok_or_else(no_mailbox)?;
    drop(spare);
    let here = init.fork_with_pid(pid)?;
    Prepared::of(here, place, mailbox, areas, |leader, areas| {
        leader.unmap_all_but(&[window_at(place)]);
        leader.map_areas(areas);
    })
}

impl Maker<'_> {
    /// Adds calls that map memory for pages which arrive before their image.
    pub(crate) fn map_areas(&mut self, areas: &Areas) {
        let flags = libc::MAP_PRIVATE
            | libc::MAP_ANONYMOUS
            | libc::MAP_FIXED_NOREPLACE
            | libc::MAP_NORESERVE;
        let prot = (libc::PROT_READ | libc::PROT_WRITE) as u64;
        for (start, end) in areas {
            let args = [*start, end - start, prot, flags as u64, u64::MAX, 0];
            self.add(libc::SYS_mmap, &args, "map memory");
        }
    }
}

impl Prepared {
    /// Starts the stub in the newborn process `pid`, and makes the `calls` that leave it only its window and `areas`.
    ///
    /// # Errors
    /// The failed step; the process is dead and reaped.
    pub(crate) fn of(
        pid: i32,
        place: u64,
        mut mailbox: Mailbox,
        areas: Areas,
        calls: impl FnOnce(&mut Maker<'_>, &Areas),
    ) -> Result<Prepared, ImageError> {
        let made = start_stub(pid, place, &mailbox).and_then(|()| {
            let mut leader = Maker::new(pid, place, &mut mailbox);
            calls(&mut leader, &areas);
            leader.run()
        });
        made.inspect_err(|_| end_all(&[(pid, 0)]))?;
        Ok(Prepared {
            pid,
            place,
            mailbox,
            areas,
        })
    }

    /// Returns the place of the body's window, if it does not overlap these ranges.
    ///
    /// # Errors
    /// [`ImageError::Stays`]: it does.
    pub(crate) fn check_place(&self, ranges: &[(u64, u64)], pid: i32) -> Result<u64, ImageError> {
        match is_beside(self.place, ranges) {
            true => Ok(self.place),
            false => Err(ImageError::Stays {
                pid,
                reason: Reason::OverlapsWindow,
            }),
        }
    }

    /// Ends the body and waits for its end.
    pub fn discard(self) {
        end_all(&[(self.pid, 0)]);
    }
}

/// Finds a place for the window in a process with these ranges of memory.
pub(crate) fn place_beside(ranges: &[(u64, u64)], pid: i32) -> Result<u64, ImageError> {
    let mut places = PLACES.into_iter();
    let place = places.find(|place| is_beside(*place, ranges));
    place.ok_or(ImageError::Stays {
        pid,
        reason: Reason::NoRoomForWindow,
    })
}

fn is_beside(place: u64, ranges: &[(u64, u64)]) -> bool {
    let (first, last) = window_at(place);
    ranges
        .iter()
        .all(|(start, end)| *end <= first || *start >= last)
}
