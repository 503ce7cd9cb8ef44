//! Small files that a guest opens to read: their content is sent with the answer to the open, and again with later
//! answers if the host asks for it (`protocol::messages::small_files`).
//!
//! The deputy itself reads them, in the same batch: so it has stopped for every signal that came
//! before the content. It reads only what is in memory (RWF_NOWAIT), which no device and no file of
//! `/proc` accepts.

use image::deputy::GEOMETRY;
use protocol::messages::small_files::{CONTENT_BYTES_MAX, Look, Plain, STATUS_BYTES};
use sys::window::{Call, Slot};

use crate::files::file_systems::FILE_SYSTEMS;
use crate::forwarding::prefetch::Batch;
use crate::procfs;

/// Offsets in a slot's data for the results of the deputy: vector, `struct stat`, content.
const VECTOR_AT: usize = GEOMETRY.data_bytes - 512 - CONTENT_BYTES_MAX;
const STAT_AT: usize = VECTOR_AT + 16;
const CONTENT_AT: usize = STAT_AT + STATUS_BYTES;
/// Offset of the mode in `struct stat`, stat(2) on x86-64.
const MODE_AT: usize = 24;
const NO_OFFSET_HIGH: u64 = 0;
/// Positions in the batch: behind the call itself and [`procfs::probe`].
const READ: usize = 2;
const STAT: usize = 3;
const SEEK: usize = 4;

/// Adds the calls that examine a file to a `batch` that has a call, and [`procfs::probe`] if that opens one. `base` is the
/// address of the slot's data in the deputy. Returns whether `look` asks for them and fits the call.
pub(crate) fn probe(batch: &mut Batch, slot: &mut Slot, base: u64, look: Look) -> bool {
    let fd = batch[0].args[0];
    let bytes = match (look, batch.len()) {
        (Look::Kind, READ) => 0,
        (Look::Content, READ) => CONTENT_BYTES_MAX,
        (Look::Again, 1) => {
            batch.push(procfs::probe_of(fd, base));
            CONTENT_BYTES_MAX
        }
        _ => return false,
    };
    let vector = [base + CONTENT_AT as u64, bytes as u64].map(u64::to_le_bytes);
    slot.data()[VECTOR_AT..STAT_AT].copy_from_slice(vector.as_flattened());
    let (at, no_wait) = (base + VECTOR_AT as u64, libc::RWF_NOWAIT as u64);
    // The status after the read, which may change the time of access.
    let probes = [
        Call::new(libc::SYS_preadv2, &[fd, at, 1, 0, NO_OFFSET_HIGH, no_wait]),
        Call::new(libc::SYS_fstat, &[fd, base + STAT_AT as u64]),
    ];
    if look == Look::Again {
        batch.extend(probes);
        batch.push(Call::new(libc::SYS_lseek, &[fd, 0, libc::SEEK_CUR as u64]));
    } else {
        batch.extend(probes.map(Call::on_first));
    }
    true
}

/// Returns what [`probe`] has found behind a call that has succeeded; `None`: the file is not plain.
pub(crate) fn found(slot: &mut Slot, look: Look) -> Option<Plain<'_>> {
    let position = match look {
        Look::Again => slot.result(SEEK).try_into().ok()?,
        _ => 0,
    };
    let (read, has_status) = (slot.result(READ), slot.result(STAT) == 0);
    let is_known = FILE_SYSTEMS.contains(&procfs::file_system(slot)?);
    let (status, content) = slot.data()[STAT_AT..].split_first_chunk()?;
    let mode = u32::from_le_bytes(*status[MODE_AT..].first_chunk()?);
    let mut plain = Plain {
        status,
        position,
        content: None,
    };
    // If the buffer is full the file may be longer.
    plain.content = usize::try_from(read)
        .ok()
        .filter(|bytes| *bytes < CONTENT_BYTES_MAX && *bytes as u64 == plain.bytes())
        .map(|bytes| &content[..bytes]);
    (has_status && is_known && mode & libc::S_IFMT == libc::S_IFREG).then_some(plain)
}
