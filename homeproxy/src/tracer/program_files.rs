//! The executable of a new program is read by another thread, for its imports and its digest, while its process stays stopped.

use std::fs::File;
use std::sync::Arc;

use image::capture::maps;
use image::process_state::mapped_files::{self, Digests, Pinned};

use super::{Result, Tracer};
use crate::errand::Errand;

/// The rest of an execve. Its digests are known as long as it keeps its last argument.
type Rest = Box<dyn FnOnce(&mut Tracer, Vec<Pinned>) -> Result<()>>;

/// A program whose files are being read.
pub(super) struct Reading {
    errand: Errand<Vec<Pinned>>,
    rest: Rest,
}

/// Hashes the files that process `pid` has mapped. One that cannot be read keeps it at home later.
fn pin_all(pid: i32, digests: &Arc<Digests>) -> Vec<Pinned> {
    let mut lines = maps::read(pid).unwrap_or_default();
    lines.retain(|line| line.inode != 0);
    lines.dedup_by_key(|line| line.mapped());
    let pin = |line: &maps::Line| digests.pin(&mapped_files::open(&line.name).ok()?).ok();
    lines.iter().filter_map(pin).collect()
}

impl Tracer {
    /// Whether the program of process `pid` can be captured without reading its executable.
    pub(super) fn has_digest(&self, pid: i32) -> bool {
        File::open(format!("/proc/{pid}/exe")).map_or(true, |file| self.job.digests.has(&file))
    }

    /// Has the imports of the program of process `pid` read, and its files hashed if it `leaves` home. Then runs the `rest`.
    pub(super) fn after_reading(
        &mut self,
        pid: i32,
        leaves: bool,
        rest: impl FnOnce(&mut Tracer, Vec<Pinned>) -> Result<()> + 'static,
    ) -> Result<()> {
        let job = Arc::clone(&self.job);
        let read = move || {
            recorder::event!("read the program of {pid}");
            job.debuggers.imports(pid);
            match leaves {
                true => pin_all(pid, &job.digests),
                false => Vec::new(),
            }
        };
        // Without a thread the rest reads them itself.
        let Ok(errand) = Errand::start(&self.job.inbox, read) else {
            return rest(self, Vec::new());
        };
        let rest = Box::new(rest);
        self.readings.insert(pid, Reading { errand, rest });
        Ok(())
    }

    /// Continues one program whose files have been read. Returns whether there was one.
    pub(super) fn finish_reading(&mut self) -> bool {
        let take = |(pid, reading): (&i32, &Reading)| Some((*pid, reading.errand.take()?));
        let Some((pid, pinned)) = self.readings.iter().find_map(take) else {
            return false;
        };
        if let Some(Reading { rest, .. }) = self.readings.remove(&pid) {
            self.attempt(pid, "start its program", |tracer| rest(tracer, pinned));
        }
        true
    }
}
