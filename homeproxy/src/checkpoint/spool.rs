//! The pages of guests, which lanes write into the file of a checkpoint as they arrive.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, OnceLock};

use image::checkpoint::file::PREFIX_BYTES;
use image::checkpoint::schema::Extent;
use sys::thread::lock;

use crate::process::deputy::Deputy;
use crate::process::parts::{AtHome, Fate, Part};

/// The first part of the contents of a checkpoint.
pub(crate) struct Spool {
    pub(super) file: File,
    /// End of the extents that have been handed out. `None`: the spool is closed.
    end: Mutex<Option<u64>>,
}

/// The place in a spool for the pages of one image.
pub(crate) struct Intake {
    pub(super) spool: Arc<Spool>,
    extent: OnceLock<Extent>,
    failure: OnceLock<io::Error>,
}

/// The intake of a guest while it is recalled for a checkpoint.
#[derive(Default)]
struct Diversion(Mutex<Option<Arc<Intake>>>);

impl Part for Diversion {
    const FORK: Fate<Self> = Fate::Reset;
    const EXECVE: Fate<Self> = Fate::Reset;
    const MOVE: Fate<Self> = Fate::Reset;
    const HOME: AtHome<Self> = AtHome::Dropped;

    fn close(&self) {
        *lock(&self.0) = None;
    }
}

impl Deputy {
    /// Where the pages of its next image go instead of into memory, while it is recalled for a checkpoint.
    pub(crate) fn intake(&self) -> Option<Arc<Intake>> {
        lock(&self.parts.get::<Diversion>().0).clone()
    }

    /// Replaces that, and returns the former one.
    pub(super) fn replace_intake(&self, intake: Option<Arc<Intake>>) -> Option<Arc<Intake>> {
        std::mem::replace(&mut lock(&self.parts.get::<Diversion>().0), intake)
    }
}

impl Spool {
    pub(crate) fn new(file: File) -> Arc<Spool> {
        let end = Mutex::new(Some(PREFIX_BYTES as u64));
        Arc::new(Spool { file, end })
    }

    pub(crate) fn intake(self: &Arc<Spool>) -> Arc<Intake> {
        Arc::new(Intake {
            spool: Arc::clone(self),
            extent: OnceLock::new(),
            failure: OnceLock::new(),
        })
    }

    /// Discards all further pages: those of a guest that has been killed may still arrive. Returns the end of the
    /// others.
    pub(crate) fn close(&self) -> u64 {
        lock(&self.end).take().unwrap_or(PREFIX_BYTES as u64)
    }
}

impl Intake {
    /// Makes room for `bytes` of pages. Returns whether this is the first image that asks.
    pub(crate) fn reserve(&self, bytes: u64) -> bool {
        let mut end = lock(&self.spool.end);
        let offset = end.unwrap_or_default();
        let is_first = self.extent.set(Extent { offset, bytes }).is_ok();
        if is_first && let Some(end) = &mut *end {
            *end += bytes;
        }
        is_first
    }

    /// Writes a `part` of the pages, `at` bytes from their beginning. The caller keeps within the reserved room.
    pub(crate) fn write(&self, at: u64, part: &[u8]) {
        let end = lock(&self.spool.end);
        if let (Some(_), Some(extent), None) = (*end, self.extent.get(), self.failure.get())
            && let Err(error) = self.spool.file.write_all_at(part, extent.offset + at)
        {
            self.failure.get_or_init(|| error);
        }
    }

    /// Where the pages of an image that has arrived are in `spool`. `None`: they have gone elsewhere.
    pub(crate) fn stored_in(&self, spool: &Arc<Spool>) -> Option<Result<Extent, &io::Error>> {
        let extent = self
            .extent
            .get()
            .filter(|_| Arc::ptr_eq(&self.spool, spool));
        extent.map(|extent| self.failure.get().map_or(Ok(*extent), Err))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_arrive_side_by_side_until_the_spool_is_closed() {
        let spool = Spool::new(sys::memfd::create(c"spool").unwrap());
        let (one, two) = (spool.intake(), spool.intake());
        assert!(one.reserve(4) && two.reserve(2) && !one.reserve(4));
        one.write(0, b"ab");
        two.write(0, b"ef");
        one.write(2, b"cd");
        assert_eq!(spool.close(), PREFIX_BYTES as u64 + 6);
        two.write(0, b"xx");
        let mut content = [0; 6];
        let first = one.stored_in(&spool).unwrap().unwrap();
        (spool.file.read_exact_at(&mut content, first.offset)).unwrap();
        assert_eq!(&content, b"abcdef");
    }

    #[test]
    fn a_full_disk_is_reported() {
        let spool = Spool::new(File::options().write(true).open("/dev/full").unwrap());
        let intake = spool.intake();
        assert!(intake.reserve(1));
        intake.write(0, b"a");
        let error = intake.stored_in(&spool).unwrap().unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ENOSPC));
    }
}
