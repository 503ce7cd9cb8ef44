//! Memory of another process: `process_vm_readv(2)`, `process_vm_writev(2)`, `/proc/PID/mem`.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

use nix::sys::uio::{RemoteIoVec, process_vm_readv, process_vm_writev};
use nix::unistd::Pid;

/// Reads up to `into.len()` bytes at `at` in the address space of `pid`.
///
/// Returns how many bytes could be read: fewer than asked where the range
/// runs into an unmapped or unreadable page. `EFAULT` if the first byte cannot
/// be read, `ESRCH` if the process is gone.
pub fn read(pid: i32, at: u64, into: &mut [u8]) -> io::Result<usize> {
    let (base, len) = (at as usize, into.len());
    let (local, remote) = (&mut [IoSliceMut::new(into)], &[RemoteIoVec { base, len }]);
    Ok(process_vm_readv(Pid::from_raw(pid), local, remote)?)
}

/// As [`read`], but fewer bytes than asked are `EFAULT`, too.
pub fn read_exact(pid: i32, at: u64, into: &mut [u8]) -> io::Result<()> {
    match read(pid, at, into)? == into.len() {
        true => Ok(()),
        false => Err(io::Error::from_raw_os_error(libc::EFAULT)),
    }
}

/// Writes up to `from.len()` bytes at `at` in the address space of `pid`.
///
/// Honours the pages' protection. Returns how many bytes were written.
pub fn write(pid: i32, at: u64, from: &[u8]) -> io::Result<usize> {
    let (base, len) = (at as usize, from.len());
    let (local, remote) = (&[IoSlice::new(from)], &[RemoteIoVec { base, len }]);
    Ok(process_vm_writev(Pid::from_raw(pid), local, remote)?)
}

/// Whether `/proc/PID/mem` shows memory that its process may not read: not with the boot option
/// `proc_mem.force_override` of Linux 6.12, unless that is `always`. A page of our own tells, since
/// `ptrace` among its values lets only the tracing thread see the memory of others.
pub fn shows_protected() -> bool {
    static SHOWS: OnceLock<bool> = OnceLock::new();
    *SHOWS.get_or_init(|| {
        let read = |at| File::open("/proc/self/mem")?.read_exact_at(&mut [0], at as u64);
        crate::probe_page::with(libc::PROT_NONE, None, read).map_or(true, |read| read.is_ok())
    })
}
