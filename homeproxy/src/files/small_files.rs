//! Small files that a guest opens to read: their content is sent with the answer to the open
//! (`protocol::messages::small_files`).
//!
//! The deputy itself reads them, in the same batch: so it has stopped for every signal that came
//! before the content. It reads only what is in memory (RWF_NOWAIT), which no device and no file of
//! `/proc` accepts.

use image::deputy::GEOMETRY;
use protocol::messages::small_files::{CONTENT_BYTES_MAX, Inside, Look};
use sys::window::{Call, Slot};

use crate::files::file_systems::FILE_SYSTEMS;
use crate::procfs;

/// Offsets in a slot's data for the results of the deputy: vector, `struct stat`, content.
const VECTOR_AT: usize = GEOMETRY.data_bytes - 512 - CONTENT_BYTES_MAX;
const STAT_AT: usize = VECTOR_AT + 16;
const CONTENT_AT: usize = STAT_AT + 144;
/// In `struct stat`: mode and size, stat(2) on x86-64.
const MODE_AT: usize = STAT_AT + 24;
const SIZE_AT: usize = STAT_AT + 48;
const NO_OFFSET_HIGH: u64 = 0;

/// Returns the calls that must follow one that opens a file, and [`procfs::probe`], in their batch;
/// `base` is the address of the slot's data in the deputy.
pub(crate) fn probes(slot: &mut Slot, base: u64, look: Look) -> [Call; 2] {
    let bytes = if look == Look::Content {
        CONTENT_BYTES_MAX
    } else {
        0
    };
    let vector = [base + CONTENT_AT as u64, bytes as u64].map(u64::to_le_bytes);
    slot.data()[VECTOR_AT..STAT_AT].copy_from_slice(vector.as_flattened());
    let stat = Call::new(libc::SYS_fstat, &[0, base + STAT_AT as u64]);
    let at = base + VECTOR_AT as u64;
    let no_wait = libc::RWF_NOWAIT as u64;
    let read = [0, at, 1, 0, NO_OFFSET_HIGH, no_wait];
    let read = Call::new(libc::SYS_preadv2, &read);
    [stat.on_first(), read.on_first()]
}

/// Returns what the [`probes`] have found; the first of them stood at `position` of the batch. The
/// call before them has opened a file.
pub(crate) fn found(slot: &mut Slot, position: usize) -> Inside<'_> {
    let (has_stat, read) = (slot.result(position) == 0, slot.result(position + 1));
    let system = procfs::file_system(slot);
    let data = slot.data();
    let word = |at: usize| {
        data[at..]
            .first_chunk()
            .map_or(0, |b| u64::from_le_bytes(*b))
    };
    let is_regular = word(MODE_AT) as u32 & libc::S_IFMT == libc::S_IFREG;
    let is_known = system.is_some_and(|system| FILE_SYSTEMS.contains(&system));
    if !has_stat || !is_regular || !is_known {
        return Inside::Unknown;
    }
    match usize::try_from(read) {
        // If the buffer is full the file may be longer.
        Ok(bytes) if bytes < CONTENT_BYTES_MAX && bytes as u64 == word(SIZE_AT) => {
            Inside::Whole(&data[CONTENT_AT..CONTENT_AT + bytes])
        }
        _ => Inside::Plain,
    }
}
