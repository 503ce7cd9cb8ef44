//! Changes that did not reach home, as the host keeps them until `mosexec --whole --fetch`: a file for each [`Salvage`].
//!
//! The file begins with one of the [`MAGICS`]. Each [`Item`] follows its length, and precedes the bytes that the job
//! has written.

mod replay;
mod shelf;
mod summary;

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use replica::SpoolId;
use replica::salvage::{Departure, Origin, Outcome, Salvage};
use serde::{Deserialize, Serialize};

use crate::shared::encoding;
pub(crate) use replay::{Replayed, leftovers::tidy_up, replay};
pub(crate) use shelf::{Draft, Purpose, Saved, Shelf};
pub use summary::Summary;
pub(crate) use summary::summarise;

/// The versions of the format, the present one first. Version 1 has no [`Item::Commands`].
pub(crate) const MAGICS: [&[u8]; 2] = [
    b"homenode unsent changes 2\n",
    b"homenode unsent changes 1\n",
];
const ITEM_BYTES_MAX: u32 = 32 << 20;
const PIECE_BYTES: u64 = 1 << 20;

#[derive(Serialize, Deserialize)]
enum Item {
    Departure(Departure),
    Outcome(Outcome),
    End,
    /// Those of the jobs that have made the changes.
    Commands(Vec<String>),
}

/// So many `bytes` at an `offset` of a spool, which belong `at` an offset of the file.
pub(crate) struct Piece {
    pub(crate) spool: SpoolId,
    pub(crate) offset: u64,
    pub(crate) bytes: usize,
    pub(crate) at: u64,
}

/// A file that has been read, but for the job's bytes.
#[derive(Default)]
pub(crate) struct Contents {
    commands: Vec<String>,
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

/// Writes the `salvage` of these `commands` but for the job's bytes: `copy` writes each piece of those.
/// `write_at` writes all others, at their offsets.
pub(crate) fn write(
    write_at: impl Fn(&[u8], u64) -> io::Result<()>,
    salvage: &Salvage,
    commands: &[String],
    mut copy: impl FnMut(Piece) -> io::Result<()>,
) -> io::Result<()> {
    let put = |at: &mut u64, item: Item| {
        let mut bytes = vec![0; 4];
        encoding::encode(&item, &mut bytes);
        let length = bytes.len() as u32 - 4;
        bytes[..4].copy_from_slice(&length.to_le_bytes());
        write_at(&bytes, *at).map(|()| *at += bytes.len() as u64)
    };
    write_at(MAGICS[0], 0)?;
    let mut at = MAGICS[0].len() as u64;
    put(&mut at, Item::Commands(commands.to_vec()))?;
    for departure in &salvage.departures {
        put(&mut at, Item::Departure(departure.clone()))?;
    }
    for (outcome, spool) in &salvage.outcomes {
        put(&mut at, Item::Outcome(outcome.clone()))?;
        for (offset, bytes) in written_pieces(outcome) {
            copy(Piece {
                spool: spool.ok_or(ErrorKind::NotFound)?,
                offset,
                bytes,
                at,
            })?;
            at += bytes as u64;
        }
    }
    put(&mut at, Item::End)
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
    if !MAGICS.contains(&&take(&mut at, MAGICS[0].len())?[..]) {
        return Err(damaged());
    }
    loop {
        let length = take(&mut at, 4)?.try_into().map(u32::from_le_bytes).ok();
        let length = length.filter(|length| *length <= ITEM_BYTES_MAX);
        let item = take(&mut at, length.ok_or_else(damaged)? as usize)?;
        match encoding::decode(&mut &item[..]).or(Err(damaged()))? {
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
            Item::Commands(commands) => contents.commands = commands,
            Item::End => return Ok(contents),
        }
    }
}

#[cfg(test)]
mod tests;
