//! Write credit for pipes that only one guest can write, and the writes that the home proxy makes under it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, fcntl};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use vfs::messages::{OpenFile, Opened, Writers};

use crate::job::Job;
use crate::process::deputy::Deputy;

/// Most credit for writes in the log, and the size up to which a full pipe grows. The kernel sets root no limit.
pub(super) const PIPE_BYTES_MAX: i32 = 1 << 20;
/// Time that a reader needs to wake up and empty a pipe.
const READER_PAUSE: Duration = Duration::from_millis(1);
/// Time between two attempts to write to a full pipe.
const RETRY_MILLISECONDS: u8 = 100;

/// Adds credit to `file`, which `deputy` has open as `fd` and we have as `theirs`.
pub(super) fn grant(
    job: &Job,
    deputy: &Deputy,
    (fd, theirs): (i32, &File),
    file: OpenFile,
    writers: Writers,
) -> Option<OpenFile> {
    reopen(theirs).ok()?;
    (writers == Writers::OnlyThis || job.delegations.inherited.is_private(deputy.pid, fd))
        .then_some(())?;
    let room = room_after_reader(theirs).ok().filter(|room| *room > 0)?;
    // Unlike a duplicate, this keeps no pipe open.
    let broken = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).ok()?;
    broken
        .add(theirs, EpollEvent::new(EpollFlags::EPOLLERR, 0))
        .ok()?;
    let host = &deputy.host;
    let id = job.delegations.grant(host, |server| {
        server.grant_open(host.number, |files, id| files.examine_pipe(id, broken.0))
    })?;
    Some(OpenFile {
        inode: Some(id),
        credit: room.min(PIPE_BYTES_MAX as usize) as u64,
        kind: Opened::Pipe,
        ..file
    })
}

/// Returns the room of a pipe. The log has just filled it, so its reader gets a moment: little credit would cost another round trip.
fn room_after_reader(pipe: &File) -> io::Result<usize> {
    let (room, size) = (
        sys::room::in_free_pages(pipe)?,
        fcntl(pipe, FcntlArg::F_GETPIPE_SZ)?,
    );
    if 4 * room >= 3 * size as usize {
        return Ok(room);
    }
    std::thread::sleep(READER_PAUSE);
    sys::room::in_free_pages(pipe)
}

/// Whether `file` is the end of a pipe without a name by which that is written.
pub(super) fn is_pipe(file: &File) -> bool {
    let link = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()));
    let flags = fcntl(file, FcntlArg::F_GETFL);
    link.is_ok_and(|link| link.to_string_lossy().starts_with("pipe:"))
        && flags.is_ok_and(|flags| flags & libc::O_ACCMODE == libc::O_WRONLY)
}

/// Opens a pipe anew, for writes that do not block.
fn reopen(pipe: &File) -> io::Result<File> {
    if !is_pipe(pipe) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let mut options = File::options();
    options.write(true).custom_flags(libc::O_NONBLOCK);
    options.open(format!("/proc/self/fd/{}", pipe.as_raw_fd()))
}

/// Makes a write from a host's log. Without a reader the data are lost, as they are natively when it ends before it has read them.
pub(super) fn write(theirs: &File, mut data: &[u8]) -> io::Result<()> {
    /// Longest wait for room that others have taken.
    const ROOM_TIMEOUT: Duration = Duration::from_secs(15);
    let since = Instant::now();
    let written = reopen(theirs).and_then(|mut pipe| {
        while !data.is_empty() {
            match pipe.write(data) {
                Ok(bytes) => data = &data[bytes..],
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) if since.elapsed() > ROOM_TIMEOUT => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                Err(_) => make_room(&pipe),
            }
        }
        Ok(())
    });
    written.or_else(|error| match error.raw_os_error() {
        Some(libc::EPIPE | libc::ENXIO) => Ok(()),
        _ => Err(error),
    })
}

/// Somebody has opened the pipe by `/proc` and has filled it. It grows if it may, because its reader may be waiting for the log.
fn make_room(pipe: &File) {
    let size = fcntl(pipe, FcntlArg::F_GETPIPE_SZ).ok();
    let grown = size
        .filter(|size| *size < PIPE_BYTES_MAX)
        .and_then(|size| fcntl(pipe, FcntlArg::F_SETPIPE_SZ(2 * size)).ok());
    if grown.is_none() {
        let mut ready = [PollFd::new(pipe.as_fd(), PollFlags::POLLOUT)];
        // The next write tells.
        let _ = poll(&mut ready, RETRY_MILLISECONDS);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::fd::OwnedFd;

    use super::*;

    #[test]
    fn a_write_neither_waits_for_a_full_pipe_nor_fails_without_a_reader() -> io::Result<()> {
        let (mut reader, writer) = io::pipe()?;
        let writer = File::from(OwnedFd::from(writer));
        let (mut stranger, mut filled) = (reopen(&writer)?, 0);
        while let Ok(bytes) = stranger.write(&[0; 4096]) {
            filled += bytes;
        }
        write(&writer, b"last")?;
        let mut all = vec![0; filled + 4];
        reader.read_exact(&mut all)?;
        assert!(all.ends_with(b"\0last"));
        (0..8).for_each(|_| make_room(&writer));
        assert_eq!(fcntl(&writer, FcntlArg::F_GETPIPE_SZ)?, PIPE_BYTES_MAX);
        drop(reader);
        write(&writer, b"lost")
    }
}
