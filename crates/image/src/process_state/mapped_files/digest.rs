//! BLAKE3 of a file. A program waits for that of each library, at home and on its host, so several cores share a long one.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::thread;

use blake3::Hasher;
use blake3::hazmat::{self, ChainingValue, HasherExt, Mode};

/// Fewest bytes that are worth another thread.
const SHARED_BYTES_MIN: u64 = 4 << 20;
/// Most threads for one file: more would only wait for the memory or the disk.
const THREADS_MAX: usize = 8;
/// Bytes of one read. They are on the heap: the stack of a lane's thread is small.
const BUFFER_BYTES: usize = 64 << 10;

/// Returns BLAKE3 of the first `bytes` of `file`. Its position does not move.
pub(super) fn of_content(file: &File, bytes: u64) -> io::Result<[u8; 32]> {
    let cores = || thread::available_parallelism().map_or(1, usize::from);
    let threads = match bytes < SHARED_BYTES_MIN {
        true => 1,
        false => cores().min(THREADS_MAX),
    };
    by_threads(file, bytes, threads)
}

fn by_threads(file: &File, bytes: u64, threads: usize) -> io::Result<[u8; 32]> {
    if threads == 1 {
        return Ok(read(file, 0..bytes)?.finalize().into());
    }
    // Each thread takes pieces of one length, a power of two: such pieces are subtrees of the hash.
    let piece_bytes = (bytes / (4 * threads as u64)).next_power_of_two();
    let pieces = bytes.div_ceil(piece_bytes) as usize;
    let hash = |numbers: Range<usize>| -> io::Result<Vec<ChainingValue>> {
        let starts = numbers.map(|number| number as u64 * piece_bytes);
        starts
            .map(|start| Ok(read(file, start..bytes.min(start + piece_bytes))?.finalize_non_root()))
            .collect()
    };
    let share = |index: usize| index * pieces / threads..(index + 1) * pieces / threads;
    let mut level = thread::scope(|scope| {
        let start = |index| thread::Builder::new().spawn_scoped(scope, move || hash(share(index)));
        let others: Vec<_> = (1..threads).map(|index| (index, start(index))).collect();
        let mut all = hash(share(0))?;
        for (index, other) in others {
            // The user may have no more threads.
            let done = other.ok().and_then(|other| other.join().ok());
            all.extend(done.unwrap_or_else(|| hash(share(index)))?);
        }
        io::Result::Ok(all)
    })?;
    while level.len() > 2 {
        let merge = |pair: &[ChainingValue]| match pair {
            [left, right] => hazmat::merge_subtrees_non_root(left, right, Mode::Hash),
            _ => pair[0],
        };
        level = level.chunks(2).map(merge).collect();
    }
    Ok(hazmat::merge_subtrees_root(&level[0], &level[1], Mode::Hash).into())
}

/// Returns a hasher that has taken these bytes of `file`.
fn read(file: &File, part: Range<u64>) -> io::Result<Hasher> {
    let (mut hasher, mut buffer) = (Hasher::new(), vec![0; BUFFER_BYTES]);
    hasher.set_input_offset(part.start);
    for at in part.clone().step_by(BUFFER_BYTES) {
        let buffer = &mut buffer[..(part.end - at).min(BUFFER_BYTES as u64) as usize];
        file.read_exact_at(buffer, at)?;
        hasher.update(buffer);
    }
    Ok(hasher)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checkpoints contain digests, and nodes have different numbers of cores.
    #[test]
    fn the_digest_is_the_same_with_any_number_of_threads() -> io::Result<()> {
        let content: Vec<u8> = (0..700_000u32).map(|at| (at ^ at >> 9) as u8).collect();
        let file = sys::memfd::create(c"test")?;
        file.write_all_at(&content, 0)?;
        for bytes in [65_536, 65_537, 131_071, 196_608, 524_289, 700_000] {
            let expected: [u8; 32] = blake3::hash(&content[..bytes]).into();
            for threads in 1..=THREADS_MAX {
                assert_eq!(by_threads(&file, bytes as u64, threads)?, expected);
            }
        }
        assert_eq!(of_content(&file, 0)?, *blake3::hash(b"").as_bytes());
        assert!(by_threads(&file, 700_001, 3).is_err());
        Ok(())
    }
}
