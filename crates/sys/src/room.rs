//! How much a pipe or a terminal takes without making its writer wait.
//!
//! Sockets are left out. After shutdown(2) a write fails although the reader still gets all that was written before,
//! so a write that has succeeded too early would be missed. A write also consumes the socket's pending error.
#![allow(unsafe_code, reason = "an ioctl that writes one integer")]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::FileTypeExt;

use nix::fcntl::{FcntlArg, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::termios::{LocalFlags, tcgetattr};

/// A terminal does not tell its room. One that is ready takes this much, unless it is stopped just then.
const TERMINAL_BYTES: usize = 2048;

/// Returns how many bytes can surely be written now. It is 0 for other kinds of files, for those that keep the
/// borders between writes, for those that do not block, and for terminals that stop writers in the background.
///
/// # Errors
/// The file cannot be examined.
pub fn of(file: &File) -> io::Result<usize> {
    let mut ready = [PollFd::new(file.as_fd(), PollFlags::POLLOUT)];
    poll(&mut ready, PollTimeout::ZERO)?;
    let is_plain = fcntl(file, FcntlArg::F_GETFL)? & (libc::O_NONBLOCK | libc::O_DIRECT) == 0;
    if !is_plain || ready[0].revents() != Some(PollFlags::POLLOUT) {
        return Ok(0);
    }
    let kind = file.metadata()?.file_type();
    Ok(if kind.is_fifo() {
        in_pipe(file)?
    } else if tcgetattr(file).is_ok_and(|modes| !modes.local_flags.contains(LocalFlags::TOSTOP)) {
        TERMINAL_BYTES
    } else {
        0
    })
}

/// Returns how many more bytes a pipe surely takes, in writes of any size and beside other writers.
fn in_pipe(file: &File) -> io::Result<usize> {
    Ok((fcntl(file, FcntlArg::F_GETPIPE_SZ)? as usize / 4).saturating_sub(unread(file)?))
}

/// Returns the bytes of those pages of a pipe that are surely free.
///
/// # Errors
/// It is no pipe.
pub fn in_free_pages(file: &File) -> io::Result<usize> {
    const PAGE: usize = crate::PAGE_BYTES as usize;
    let used = match unread(file)? {
        0 => 0,
        // The reader is in the first page. Any two that follow hold more than one could, or their writes would have been merged.
        bytes => 2 + 2 * (bytes / (PAGE + 1)),
    };
    Ok((fcntl(file, FcntlArg::F_GETPIPE_SZ)? as usize).saturating_sub(used * PAGE))
}

/// Returns how many bytes are in a pipe.
///
/// # Errors
/// The file does not tell.
pub fn unread(file: impl AsFd) -> io::Result<usize> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the request writes one integer, and `bytes` is a live local.
    crate::check(unsafe { libc::ioctl(file.as_fd().as_raw_fd(), libc::FIONREAD, &mut bytes) })?;
    Ok(bytes as usize)
}

/// Returns the width of a terminal, if it has one.
pub fn columns(terminal: &impl AsRawFd) -> Option<usize> {
    let mut size = libc::winsize {
        ws_row: 0,
        ws_col: 0,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    // SAFETY: `size` is a live local of the type that TIOCGWINSZ(2const) writes.
    unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCGWINSZ, &raw mut size) };
    (size.ws_col > 0).then_some(size.ws_col.into())
}
