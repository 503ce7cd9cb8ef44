//! Pages of a snapshot, by address, in a file without a name: home's memory may be why their process has left.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use image::schema::PageRun;

/// The file is sparse, and has a place of this size for each part of the address space that has pages.
const CHUNK_BYTES: u64 = 1 << 20;

pub(super) struct PageStore {
    file: File,
    /// Offsets in the file, by address / [`CHUNK_BYTES`].
    chunks: HashMap<u64, u64>,
    /// Offsets that no chunk has any more.
    free: Vec<u64>,
}

/// Directory of the files. `/tmp` is often memory.
pub(super) fn directory() -> PathBuf {
    let chosen = std::env::var_os("TMPDIR").filter(|path| !path.is_empty());
    let on_disk = Some(PathBuf::from("/var/tmp")).filter(|path| path.is_dir());
    chosen
        .map(PathBuf::from)
        .or(on_disk)
        .unwrap_or_else(|| "/tmp".into())
}

/// Splits the `bytes` from `address` on at the borders of chunks: the chunk, the offset in it, and the part of the bytes.
fn pieces(address: u64, bytes: usize) -> impl Iterator<Item = (u64, u64, Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let at = address + done as u64;
        let part = done..bytes.min(done + (CHUNK_BYTES - at % CHUNK_BYTES) as usize);
        done = part.end;
        (!part.is_empty()).then_some((at / CHUNK_BYTES, at % CHUNK_BYTES, part))
    })
}

impl PageStore {
    pub(super) fn new() -> io::Result<PageStore> {
        Ok(PageStore {
            file: tempfile::tempfile_in(directory())?,
            chunks: HashMap::new(),
            free: Vec::new(),
        })
    }

    /// Makes the room of all other chunks than those of `runs` free for the next writes.
    pub(super) fn retain(&mut self, runs: &[PageRun]) {
        let chunks = |run: &PageRun| run.start / CHUNK_BYTES..run.end().div_ceil(CHUNK_BYTES);
        let used: HashSet<u64> = runs.iter().flat_map(chunks).collect();
        let unused = self.chunks.extract_if(|chunk, _| !used.contains(chunk));
        self.free.extend(unused.map(|(_, offset)| offset));
    }

    pub(super) fn write(&mut self, address: u64, bytes: &[u8]) -> io::Result<()> {
        protocol::fault_injection::point("store")?;
        for (chunk, offset, part) in pieces(address, bytes.len()) {
            let end = self.chunks.len() as u64 * CHUNK_BYTES;
            let place = self.chunks.entry(chunk);
            let place = *place.or_insert_with(|| self.free.pop().unwrap_or(end));
            self.file.write_all_at(&bytes[part], place + offset)?;
        }
        Ok(())
    }

    /// Reads what was written at `address`.
    pub(super) fn read(&self, address: u64, into: &mut [u8]) -> io::Result<()> {
        for (chunk, offset, part) in pieces(address, into.len()) {
            let place = self.chunks.get(&chunk).ok_or(io::ErrorKind::NotFound)?;
            self.file.read_exact_at(&mut into[part], place + offset)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_found_by_address_and_their_room_is_used_again() {
        let (mut store, high) = (PageStore::new().unwrap(), (1 << 46) - 4096);
        let across: Vec<u8> = (0..8192).map(|n| (n % 251) as u8).collect();
        store.write(high, &across).unwrap();
        store.write(0x1_0000, &[7; 4096]).unwrap();
        store.retain(&[PageRun::between(high, high + 8192)]);
        assert!(store.read(0x1_0000, &mut [0]).is_err());
        store.write(0x500_0000, &[8; 4096]).unwrap();
        store.write(0x600_0000, &[9; 4096]).unwrap();
        assert_eq!(store.file.metadata().unwrap().len(), 3 * CHUNK_BYTES + 4096);
        let mut read = vec![0; 8192];
        store.read(high, &mut read).unwrap();
        assert_eq!(read, across);
        store.read(0x500_0000, &mut read[..1]).unwrap();
        assert_eq!(read[0], 8);
    }
}
