//! The ledger: a page that one guest shares with the runtime. In it the runtime lets the guest open a cached file or
//! make small writes by itself, and the guest's [stub](crate::lookup_stub) notes what it has done.
//!
//! Each of the two has one word of state. The stub completes a call by one compare-and-exchange of it. So the runtime
//! can take its offer back at any time, from any thread, without stopping the guest: a call is either noted whole, or is
//! made as a system call. The guest can write anything here, so all that is read is checked.
#![allow(unsafe_code, reason = "memory shared with another process")]

use std::fs::File;
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use memmap2::MmapRaw;

/// Length of a ledger.
pub const BYTES: usize = 4096;
/// Most bytes of writes that it takes.
pub const ROOM_BYTES: usize = BYTES - DATA * 8;

// Indices of its words.
/// 0: no offer. [`MAY_OPEN`]. Otherwise the open file's entry in the upper half, and its position in the lower.
pub(crate) const FILE: usize = 0;
pub(crate) const FILE_FD: usize = 1;
pub(crate) const FILE_FLAGS: usize = 2;
/// The offered room in the upper half, and the written bytes in the lower.
pub(crate) const WRITES: usize = 3;
pub(crate) const WRITES_FD: usize = 4;
pub(crate) const WRITES_CALL: usize = 5;
pub(crate) const DATA: usize = 6;

pub(crate) const MAY_OPEN: u64 = 1;

/// The runtime's mapping of a ledger.
pub struct Ledger(MmapRaw);

/// A file that the guest has opened by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenFile {
    /// Offset of its entry in the table.
    pub entry: u32,
    /// How far it has been read.
    pub position: u32,
    /// Flags of open(2).
    pub flags: i32,
}

impl Ledger {
    /// Makes a ledger of an empty anonymous file, of which the guest must get no descriptor.
    ///
    /// # Errors
    /// There is no memory.
    pub fn new(file: &File) -> io::Result<Ledger> {
        file.set_len(BYTES as u64)?;
        MmapRaw::map_raw(file).map(Ledger)
    }

    fn words(&self) -> &[AtomicU64] {
        // SAFETY: the mapping is an aligned page that lives as long as `self`, and all our accesses are atomic.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr().cast(), BYTES / 8) }
    }

    /// Lets the guest, which is in a call, open files as descriptor `fd`, one at a time.
    pub fn offer_descriptor(&self, fd: i32) {
        self.words()[FILE_FD].store(fd as u64, Relaxed);
        self.words()[FILE].store(MAY_OPEN, SeqCst);
    }

    /// Takes that offer back. Returns the file that is open.
    pub fn take_file(&self) -> Option<OpenFile> {
        let state = self.words()[FILE].swap(0, SeqCst);
        let flags = self.words()[FILE_FLAGS].load(Relaxed) as i32;
        (state >> 32 != 0).then_some(OpenFile {
            entry: (state >> 32) as u32,
            position: state as u32,
            flags,
        })
    }

    /// Lets the guest, which is in a call, write up to `bytes` to descriptor `fd`, by calls with number `nr`.
    pub fn offer_room(&self, nr: u32, fd: i32, bytes: usize) {
        self.words()[WRITES_CALL].store(nr.into(), Relaxed);
        self.words()[WRITES_FD].store(fd as u64, Relaxed);
        self.words()[WRITES].store((bytes.min(ROOM_BYTES) as u64) << 32, SeqCst);
    }

    /// Takes that offer back. Returns what was written: at most [`ROOM_BYTES`].
    pub fn take_written(&self) -> Vec<u8> {
        let bytes = self.words()[WRITES].swap(0, SeqCst) as u32;
        let data = self.words()[DATA..]
            .iter()
            .flat_map(|word| word.load(Relaxed).to_ne_bytes());
        data.take(bytes as usize).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn nonsense_of_a_guest_is_bounded_and_taken_once() -> io::Result<()> {
        let file = crate::memfd::create(c"test")?;
        let ledger = Ledger::new(&file)?;
        ledger.offer_descriptor(3);
        assert_eq!(ledger.take_file(), None);
        file.write_all_at(&[255; BYTES], 0)?;
        assert_eq!(ledger.take_written(), [255; ROOM_BYTES]);
        assert!(ledger.take_file().is_some());
        assert_eq!(
            (ledger.take_file(), ledger.take_written()),
            (None, Vec::new())
        );
        Ok(())
    }
}
