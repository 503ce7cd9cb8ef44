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
/// 0: no offer. Otherwise from the top: the descriptor, the open file's entry, whether it has O_CLOEXEC and
/// O_NONBLOCK, and its position; or the descriptor and [`MAY_OPEN`]. This is all its state, so any thread may use it.
pub(crate) const FILE: usize = 0;
/// The offered room in the upper half, and the written bytes in the lower.
pub(crate) const WRITES: usize = 1;
pub(crate) const WRITES_FD: usize = 2;
pub(crate) const DATA: usize = 3;

// Parts of the word of the file. The entry begins with the upper half.
pub(crate) const FD_SHIFT: u32 = 57;
pub(crate) const ENTRY_MASK: u32 = (1 << (FD_SHIFT - 32)) - 1;
pub(crate) const CLOEXEC_BIT: u32 = 31;
pub(crate) const NONBLOCK_BIT: u32 = 30;
pub(crate) const POSITION_MASK: u32 = (1 << NONBLOCK_BIT) - 1;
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

    /// Lets the guest open files as descriptor `fd`, one at a time. No effect from 128 on.
    pub fn offer_descriptor(&self, fd: i32) {
        if let Some(offer) = (fd as u64).checked_mul(1 << FD_SHIFT) {
            self.words()[FILE].store(offer | MAY_OPEN, SeqCst);
        }
    }

    /// Takes that offer back. Returns the file that is open.
    pub fn take_file(&self) -> Option<OpenFile> {
        let state = self.words()[FILE].swap(0, SeqCst);
        let entry = (state >> 32) as u32 & ENTRY_MASK;
        let flag = |bit: u32, flag| if state >> bit & 1 == 1 { flag } else { 0 };
        (entry != 0).then_some(OpenFile {
            entry,
            position: state as u32 & POSITION_MASK,
            flags: flag(CLOEXEC_BIT, libc::O_CLOEXEC) | flag(NONBLOCK_BIT, libc::O_NONBLOCK),
        })
    }

    /// Lets the guest, which is in a call, write up to `bytes` to descriptor `fd`.
    pub fn offer_room(&self, fd: i32, bytes: usize) {
        self.words()[WRITES_FD].store(fd as u64, Relaxed);
        self.words()[WRITES].store((bytes.min(ROOM_BYTES) as u64) << 32, SeqCst);
    }

    /// Leaves no room for further writes. Those that were made stay.
    pub fn close_room(&self) {
        let close = |state: u64| Some(state << 32 | u64::from(state as u32));
        // `close` never refuses.
        let _ = self.words()[WRITES].fetch_update(SeqCst, SeqCst, close);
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
