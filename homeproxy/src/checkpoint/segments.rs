//! System V shared memory that the processes of a checkpoint have attached, sysvipc(7).

use std::fs::{self, File};
use std::io;
use std::sync::Arc;

use anyhow::{Context, ensure};
use image::checkpoint::file::Writer;
use image::checkpoint::schema::Segment;
use sys::segments::{self, Attached};

/// Bytes copied at once.
const PIECE_BYTES: usize = 1 << 20;
/// Bit of the mode: the segment is destroyed when the last process detaches it.
const SHM_DEST: u32 = 0o1000;

/// A line of `/proc/sysvipc/shm`.
struct Listed {
    key: i32,
    mode: u32,
    bytes: u64,
    attachments: u64,
    /// User and group.
    owner: (u32, u32),
}

fn listed(id: i32) -> Option<Listed> {
    let table = sys::proc_text::read("/proc/sysvipc/shm").ok()?;
    let parse = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
        [key, own, mode, bytes, _, _, attachments, uid, gid, ..] if own.parse() == Ok(id) => {
            Some(Listed {
                key: key.parse().ok()?,
                mode: u32::from_str_radix(mode, 8).ok()?,
                bytes: bytes.parse().ok()?,
                attachments: attachments.parse().ok()?,
                owner: (uid.parse().ok()?, gid.parse().ok()?),
            })
        }
        _ => None,
    };
    table.lines().find_map(parse)
}

/// Returns the user and the group of segment `id`.
pub(super) fn owner(id: i32) -> Option<(u32, u32)> {
    listed(id).map(|found| found.owner)
}

/// Calls `each` with the offset and the content of every piece of a segment that may have been written.
fn written(
    segment: &Attached,
    mut each: impl FnMut(u64, &mut [u8]) -> io::Result<()>,
) -> io::Result<()> {
    let (mut at, mut piece) = (0, vec![0; PIECE_BYTES]);
    while let Some(offset) = segment.next_written(at) {
        let bytes = segment.read_at(&mut piece, offset)?;
        each(offset, &mut piece[..bytes])?;
        at = offset + PIECE_BYTES as u64;
    }
    Ok(())
}

/// Describes segment `id`, and appends its content. One that home shares with guests is `held`: to attach it again would
/// bring them home.
pub(super) fn save(
    id: i32,
    held: Option<Arc<Attached>>,
    writer: &mut Writer<&File>,
) -> anyhow::Result<Segment> {
    let name = || format!("read System V segment {id}");
    let found = listed(id).with_context(name)?;
    let segment = held.map_or_else(|| Attached::new(id, true).map(Arc::new), Ok);
    let (segment, mut content) = (segment.with_context(name)?, Vec::new());
    written(&segment, |offset, piece| {
        content.push((offset, writer.append(piece)?));
        Ok(())
    })
    .with_context(name)?;
    Ok(Segment {
        id,
        key: (found.mode & SHM_DEST == 0).then_some(found.key),
        mode: found.mode & 0o777,
        bytes: found.bytes,
        content,
    })
}

/// Returns whether a segment of user `owner` has outlived its job.
///
/// # Errors
/// It has, and is in use.
pub(super) fn is_there(saved: &Segment, owner: u32) -> anyhow::Result<bool> {
    let is_same = |found: &Listed| {
        (Some(found.key), found.bytes, found.mode) == (saved.key, saved.bytes, saved.mode)
            && found.owner.0 == owner
    };
    let found = listed(saved.id).filter(is_same);
    ensure!(
        found.as_ref().is_none_or(|found| found.attachments == 0),
        "System V segment {} is in use: end the saved job first, if it still runs",
        saved.id
    );
    Ok(found.is_some())
}

/// Gives a segment its saved content, and makes it if it is gone; `checkpoint` is the content of that file. One that
/// was marked for removal gets a new id, and lasts as long as it is attached.
pub(super) fn put_back(
    saved: &Segment,
    owner: (u32, u32),
    checkpoint: &[u8],
) -> anyhow::Result<Attached> {
    let segment = match is_there(saved, owner.0)? {
        true => Attached::new(saved.id, false)?,
        false => make(saved, owner)?,
    };
    written(&segment, |offset, piece| {
        piece.fill(0);
        segment.write_all_at(piece, offset)
    })?;
    for (offset, data) in &saved.content {
        segment.write_all_at(data.of(checkpoint), *offset)?;
    }
    Ok(segment)
}

fn make(saved: &Segment, owner: (u32, u32)) -> anyhow::Result<Attached> {
    if saved.key.is_some() {
        fs::write("/proc/sys/kernel/shm_next_id", saved.id.to_string())
            .context("it is gone, and only root can make one with its id")?;
    }
    let key = saved.key.unwrap_or(libc::IPC_PRIVATE);
    let id = segments::create(key, saved.bytes, saved.mode)?;
    let segment =
        segments::set_owner(id, owner, saved.mode).and_then(|()| Attached::new(id, false));
    if saved.key.is_none() || id != saved.id || segment.is_err() {
        segments::remove(id)?;
    }
    ensure!(
        saved.key.is_none() || id == saved.id,
        "another segment has its id now: remove that (ipcrm -m)"
    );
    Ok(segment?)
}
