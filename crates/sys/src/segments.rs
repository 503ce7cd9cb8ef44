//! System V shared memory: `shmat(2)`, `shmctl(2)`.
#![allow(
    unsafe_code,
    reason = "raw shmget, shmat, shmdt and shmctl system calls"
)]

use std::io;

use crate::{PAGE_BYTES, futex, vm};

/// A segment that this program has attached, until it is dropped.
pub struct Attached {
    id: i32,
    at: u64,
    bytes: u64,
}

impl Attached {
    /// Attaches segment `id`. The errors are those of shmat(2).
    pub fn new(id: i32, is_read_only: bool) -> io::Result<Attached> {
        let bytes = describe(id)?.bytes;
        let flags = if is_read_only { libc::SHM_RDONLY } else { 0 };
        // SAFETY: the kernel chooses the place, so the mapping aliases nothing. No reference to it is
        // ever made.
        let at = unsafe { libc::syscall(libc::SYS_shmat, id, 0, flags) };
        let at = crate::check(at)? as u64;
        Ok(Attached { id, at, bytes })
    }

    /// Identifier.
    pub fn id(&self) -> i32 {
        self.id
    }

    /// Address of its first byte.
    pub fn address(&self) -> u64 {
        self.at
    }

    /// Length in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns how many times the segment is attached, here included.
    pub fn count(&self) -> io::Result<u64> {
        Ok(describe(self.id)?.count)
    }

    /// Whether anybody else may have had the segment attached since the last call.
    ///
    /// # Errors
    /// Those of shmat(2) and shmctl(2).
    pub fn has_company(&self) -> io::Result<bool> {
        let found = describe(self.id)?;
        if found.count == 1 && found.last == own_pid() {
            return Ok(false);
        }
        // The kernel remembers who was the last to attach or detach it: that is us again.
        drop(Attached::new(self.id, true)?);
        Ok(true)
    }

    /// Reads from `offset` on. Returns how many bytes there were, 0 at the end.
    pub fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize> {
        let bytes = self.bytes.saturating_sub(offset).min(into.len() as u64) as usize;
        match bytes {
            0 => Ok(0),
            _ => vm::read(own_pid(), self.at + offset, &mut into[..bytes]),
        }
    }

    /// Writes all of `from`, which must lie within the segment.
    pub fn write_all_at(&self, from: &[u8], offset: u64) -> io::Result<()> {
        if offset.saturating_add(from.len() as u64) > self.bytes {
            return Err(io::Error::from_raw_os_error(libc::EFAULT));
        }
        let mut done = 0;
        while done < from.len() {
            done += vm::write(own_pid(), self.at + offset + done as u64, &from[done..])?;
        }
        Ok(())
    }

    /// Returns where the next page begins that may have been written, from the page at `offset` on.
    pub fn next_written(&self, offset: u64) -> Option<u64> {
        let mut is_there = [0u8; 4096];
        let mut offset = offset / PAGE_BYTES * PAGE_BYTES;
        // mincore(2) does not report swapped pages.
        let is_swapped = is_any_swapped();
        while offset < self.bytes {
            let pages = (self.bytes - offset).div_ceil(PAGE_BYTES).min(4096);
            let (at, bytes) = (self.at + offset, pages * PAGE_BYTES);
            // SAFETY: the buffer has a byte for each of these pages, which are mapped.
            let ret = unsafe { libc::syscall(libc::SYS_mincore, at, bytes, is_there.as_mut_ptr()) };
            if ret != 0 || is_swapped {
                return Some(offset);
            }
            let mut found = is_there[..pages as usize].iter();
            if let Some(index) = found.position(|page| page & 1 != 0) {
                return Some(offset + index as u64 * PAGE_BYTES);
            }
            offset += bytes;
        }
        None
    }

    /// Wakes all sleepers on words that are not zero: see [`futex::wake_in_file`].
    pub fn wake_sleepers(&self) -> io::Result<()> {
        let mut content = vec![0; self.bytes as usize];
        let read = self.read_at(&mut content, 0)?;
        futex::wake_words(self.at, &content[..read]);
        Ok(())
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        // SAFETY: the mapping made in `new`; nobody has a reference to it.
        unsafe { libc::syscall(libc::SYS_shmdt, self.at) };
    }
}

/// Creates a segment with these permissions. Returns its identifier.
///
/// # Errors
/// Those of shmget(2). `EEXIST`: another has the key.
pub fn create(key: i32, bytes: u64, mode: u32) -> io::Result<i32> {
    let flags = libc::IPC_CREAT | libc::IPC_EXCL | (mode & 0o777) as i32;
    // SAFETY: no pointer is passed.
    let id = unsafe { libc::syscall(libc::SYS_shmget, key, bytes, flags) };
    crate::check(id).map(|id| id as i32)
}

/// Gives a segment with the permissions `mode` to another user and group.
///
/// # Errors
/// Those of shmctl(2).
pub fn set_owner(id: i32, (uid, gid): (u32, u32), mode: u32) -> io::Result<()> {
    // SAFETY: all bits zero are a valid value.
    let mut state: libc::shmid_ds = unsafe { std::mem::zeroed() };
    (state.shm_perm.uid, state.shm_perm.gid) = (uid, gid);
    state.shm_perm.mode = (mode & 0o777) as _;
    // SAFETY: a live structure of the kind that the kernel reads.
    let result = unsafe { libc::syscall(libc::SYS_shmctl, id, libc::IPC_SET, &raw const state) };
    crate::check(result).map(drop)
}

/// Has a segment destroyed as soon as nobody has it attached.
///
/// # Errors
/// Those of shmctl(2).
pub fn remove(id: i32) -> io::Result<()> {
    // SAFETY: the command takes no pointer.
    crate::check(unsafe { libc::syscall(libc::SYS_shmctl, id, libc::IPC_RMID, 0) }).map(drop)
}

/// Whether shmget(2) finds segment `id` by a key; also if that is not known. A removed one has none.
pub fn has_key(id: i32) -> bool {
    describe(id).map_or(true, |found| found.key != libc::IPC_PRIVATE)
}

/// Whether any segment has pages in swap space; also if that is not known.
fn is_any_swapped() -> bool {
    /// `struct shm_info`: the fourth word is the number of pages in swap space.
    const SHM_INFO: i32 = 14;
    let mut info = [0u64; 6];
    // SAFETY: `info` is a live local of the length that the command fills.
    let ret = unsafe { libc::syscall(libc::SYS_shmctl, 0, SHM_INFO, info.as_mut_ptr()) };
    ret < 0 || info[3] != 0
}

fn own_pid() -> i32 {
    std::process::id() as i32
}

/// Parts of `struct shmid_ds`.
struct Description {
    key: i32,
    bytes: u64,
    count: u64,
    /// Process that was the last to attach or detach it.
    last: i32,
}

fn describe(id: i32) -> io::Result<Description> {
    // shmctl(2): the length is the seventh word, the last process the second half of the
    // eleventh, the number of attachments the twelfth.
    let mut found = [0u64; 14];
    // SAFETY: `found` is a live local of the length that the command fills.
    let ret = unsafe { libc::syscall(libc::SYS_shmctl, id, libc::IPC_STAT, found.as_mut_ptr()) };
    crate::check(ret)?;
    Ok(Description {
        key: found[0] as i32,
        bytes: found[6],
        count: found[11],
        last: (found[10] >> 32) as i32,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_read_and_written_within_its_length() {
        let id = create(libc::IPC_PRIVATE, 5000, 0o600).unwrap();
        let both = Attached::new(id, false).unwrap();
        let reader = Attached::new(id, true).unwrap();
        remove(id).unwrap();
        assert_eq!((both.bytes(), both.count().unwrap()), (5000, 2));
        assert_eq!(both.next_written(0), None);
        both.write_all_at(b"end", 4997).unwrap();
        assert_eq!(reader.next_written(100), Some(4096));
        assert!(both.write_all_at(b"end", 4998).is_err());
        assert!(reader.write_all_at(b"x", 0).is_err());
        let mut room = [0; 10];
        assert_eq!(reader.read_at(&mut room, 4995).unwrap(), 5);
        assert_eq!(&room[..5], b"\0\0end");
        assert_eq!(reader.read_at(&mut room, 6000).unwrap(), 0);
        assert!(reader.has_company().unwrap());
        drop(both);
        assert_eq!(reader.count().unwrap(), 1);
        assert!(!reader.has_company().unwrap());
        // Another process attaches it for a moment.
        let script = "import ctypes, sys; libc = ctypes.CDLL(None)\n\
                      libc.shmat.restype = ctypes.c_void_p\n\
                      sys.exit(libc.shmdt(ctypes.c_void_p(libc.shmat(int(sys.argv[1]), None, 0))))";
        let mut other = std::process::Command::new("python3");
        let ended = other.args(["-c", script, &id.to_string()]).status();
        assert!(ended.unwrap().success());
        assert!(reader.has_company().unwrap());
        assert!(!reader.has_company().unwrap());
        drop(reader);
        assert!(Attached::new(id, false).is_err());
    }
}
