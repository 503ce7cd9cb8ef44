//! What mosexec was started with. A checkpoint leaves that out, and a restart takes it from the new mosexec.

use std::collections::HashSet;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use image::checkpoint::schema::{Checkpoint, DEVICES};
use nix::time::{ClockId, clock_gettime};
use node::api::job_setup::Setup;

use super::descriptors::{self, Found};
use super::home_state::Stat;
use super::{as_path, duplicate};

/// Descriptors, process group and session of mosexec.
pub(crate) struct Origin {
    /// With a duplicate of each device without state: programs open those themselves, too.
    descriptors: Vec<(Found, Option<OwnedFd>)>,
    pub(super) group: i32,
    pub(super) session: i32,
    /// Its children, such as the tee of `> >(tee log)`. They have never been part of the job.
    pub(super) children: Vec<i32>,
    /// When the job began, by the clock that gives files their times.
    pub(super) began: SystemTime,
    /// The temporary files that it has from the checkpoint that it was restarted from.
    pub(super) temporary: HashSet<PathBuf>,
}

impl Origin {
    /// Reads them from mosexec, which has not executed the command yet. Other regular files than the outputs
    /// are left out: they are opened again by name.
    pub(crate) fn of(setup: &Setup, restarted: Option<&Checkpoint>) -> Origin {
        let pid = setup.target;
        let numbers = descriptors::numbers(pid).unwrap_or_default();
        let found = numbers
            .into_iter()
            .filter_map(|number| Found::read(pid, number).ok());
        let counts = |found: &Found| match found.meta.is_file() {
            true => matches!(found.number, 1 | 2) && found.is_written(),
            false => !found.meta.is_dir() && !found.is_anonymous(),
        };
        let held = |found: Found| {
            let is_stateless = DEVICES.contains(&found.path.as_slice());
            let held = is_stateless.then(|| duplicate(pid, found.number).ok());
            (found, held.flatten())
        };
        let inherited = found.filter(|found| !found.closes_on_exec()).filter(counts);
        let stat = Stat::of(pid).unwrap_or_default();
        let now = clock_gettime(ClockId::CLOCK_REALTIME_COARSE).map(Duration::from);
        let temporary = restarted.iter().flat_map(|saved| &saved.temporary);
        Origin {
            began: UNIX_EPOCH + now.unwrap_or_default(),
            temporary: temporary
                .map(|entry| as_path(&entry.path).to_owned())
                .collect(),
            descriptors: inherited.map(held).collect(),
            children: sys::proc_text::children(pid).unwrap_or_default(),
            group: stat.group,
            session: stat.session,
        }
    }

    /// The number in mosexec of the open file behind a descriptor of the job.
    pub(super) fn number_of(&self, found: &Found) -> Option<i32> {
        const KIND: u32 = (libc::O_ACCMODE | libc::O_PATH) as u32;
        let is_same = |(own, held): &&(Found, Option<OwnedFd>)| {
            let is_that = |held: &OwnedFd| {
                let ours = (std::process::id().cast_signed(), held.as_raw_fd());
                let is_same = sys::process::have_same_open_file(ours, (found.pid, found.number));
                is_same.unwrap_or(own.number == found.number)
            };
            own.inode() == found.inode()
                && own.flags & KIND == found.flags & KIND
                && held.as_ref().is_none_or(is_that)
        };
        let numbers = self
            .descriptors
            .iter()
            .filter(is_same)
            .map(|(own, _)| own.number);
        // A terminal is all three streams. A shell's spare descriptor of it is most often output.
        numbers.min_by_key(|number| (*number != found.number, *number == 0, *number))
    }
}
