//! Changes that did not reach home, as the host keeps them until `mosexec --whole --fetch`: a file for each [`Salvage`].
//!
//! The file begins with [`MAGIC`]. Each [`Item`] follows its length, and precedes the bytes that the job has written.

mod replay;
mod shelf;

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::unix::fs::FileExt;

use replica::SpoolId;
use replica::salvage::{Departure, Origin, Outcome, Salvage};
use serde::{Deserialize, Serialize};

use crate::wire;
pub(crate) use replay::{Replayed, replay};
pub(crate) use shelf::{Saved, Shelf};

/// Has the version of the format.
pub(crate) const MAGIC: &[u8] = b"homenode unsent changes 1\n";
const ITEM_BYTES_MAX: u32 = 32 << 20;
const PIECE_BYTES: u64 = 1 << 20;

#[derive(Serialize, Deserialize)]
enum Item {
    Departure(Departure),
    Outcome(Outcome),
    End,
}

/// A file that has been read, but for the job's bytes.
#[derive(Default)]
pub(crate) struct Contents {
    departures: Vec<Departure>,
    /// Each with the offset of those bytes.
    outcomes: Vec<(Outcome, u64)>,
}

/// Returns the ranges that the job has written, in pieces that fit into memory.
fn written_pieces(outcome: &Outcome) -> impl Iterator<Item = (u64, usize)> {
    let written = outcome.parts.iter().filter(|(by, _)| *by == Origin::Job);
    written.flat_map(|(_, range)| {
        let starts = range.clone().step_by(PIECE_BYTES as usize);
        starts.map(|start| (start, PIECE_BYTES.min(range.end - start) as usize))
    })
}

/// Writes a `salvage` into `out`. `read` fills a buffer from a spool, at an offset.
pub(crate) fn write(
    out: impl Write,
    salvage: &Salvage,
    read: impl Fn(SpoolId, &mut [u8], u64) -> io::Result<()>,
) -> io::Result<()> {
    let (mut out, mut buffer) = (BufWriter::new(out), Vec::new());
    let put = |out: &mut BufWriter<_>, item: Item| {
        let mut bytes = Vec::new();
        wire::encode(&item, &mut bytes);
        out.write_all(&(bytes.len() as u32).to_le_bytes())?;
        out.write_all(&bytes)
    };
    out.write_all(MAGIC)?;
    for departure in &salvage.departures {
        put(&mut out, Item::Departure(departure.clone()))?;
    }
    for (outcome, spool) in &salvage.outcomes {
        put(&mut out, Item::Outcome(outcome.clone()))?;
        for (offset, bytes) in written_pieces(outcome) {
            buffer.resize(bytes, 0);
            read(spool.ok_or(ErrorKind::NotFound)?, &mut buffer, offset)?;
            out.write_all(&buffer)?;
        }
    }
    put(&mut out, Item::End)?;
    out.flush()
}

pub(crate) fn read(file: &File) -> io::Result<Contents> {
    let damaged = || io::Error::other("their file is damaged, or of a later release");
    let end = file.metadata()?.len();
    let take = |at: &mut u64, bytes: usize| {
        let mut taken = vec![0; bytes];
        file.read_exact_at(&mut taken, *at).or(Err(damaged()))?;
        *at += bytes as u64;
        io::Result::Ok(taken)
    };
    let (mut at, mut contents) = (0, Contents::default());
    if take(&mut at, MAGIC.len())? != MAGIC {
        return Err(damaged());
    }
    loop {
        let length = take(&mut at, 4)?.try_into().map(u32::from_le_bytes).ok();
        let length = length.filter(|length| *length <= ITEM_BYTES_MAX);
        let item = take(&mut at, length.ok_or_else(damaged)? as usize)?;
        match wire::decode(&mut &item[..]).or(Err(damaged()))? {
            Item::Departure(departure) => contents.departures.push(departure),
            Item::Outcome(outcome) => {
                let written = outcome.parts.iter().filter(|(by, _)| *by == Origin::Job);
                let behind = written
                    .map(|(_, range)| range.end.saturating_sub(range.start))
                    .fold(at, u64::saturating_add);
                if behind > end || outcome.paths.is_empty() {
                    return Err(damaged());
                }
                contents.outcomes.push((outcome, at));
                at = behind;
            }
            Item::End => return Ok(contents),
        }
    }
}

#[cfg(test)]
mod tests;
