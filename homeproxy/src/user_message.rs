//! Messages of Homenode to the user of a process.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;

use image::process_state::fatal_signals;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use sys::thread::SMALL_STACK_BYTES;
use sys::{pidfd, ptrace};

/// Writes `text` to the standard error of process `pid`. Returns `false` if the process has none,
/// or is about to end: then the text is in the log.
pub(crate) fn write(pid: i32, text: &str) -> bool {
    let written = standard_error(pid).and_then(|stderr| write_soon(stderr, text));
    if written.is_err() {
        tracing::error!("{text}");
    }
    written.is_ok()
}

/// Kills process `pid`, and writes the reason `text`. Nothing is said of a process that was killed already: that explains any failure.
pub(crate) fn kill_because(pid: i32, text: &str) {
    if !fatal_signals::is_dying(pid) {
        write(pid, text);
    }
    ptrace::kill_if_alive(pid);
}

/// Leaves the write to another thread if `stderr` has no room. The tracer must not wait for its reader, whom it may have stopped.
fn write_soon(stderr: File, text: &str) -> io::Result<()> {
    let mut writable = [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)];
    if poll(&mut writable, PollTimeout::ZERO) != Ok(0) {
        return write_to(&stderr, text);
    }
    let text = text.to_owned();
    let write = move || {
        if write_to(&stderr, &text).is_err() {
            tracing::error!("{text}");
        }
    };
    sys::thread::spawn("message", SMALL_STACK_BYTES, write).map(drop)
}

/// Writes `text` as [`write`] does.
pub(crate) fn write_to(mut stderr: &File, text: &str) -> io::Result<()> {
    stderr.write_all(format!("mosexec: {text}\n").as_bytes())
}

/// Duplicates the standard error of process `pid`.
pub(crate) fn standard_error(pid: i32) -> io::Result<File> {
    let process = pidfd::open(pid)?;
    pidfd::getfd(process.as_fd(), 2).map(File::from)
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::fd::OwnedFd;

    use nix::fcntl::{FcntlArg, fcntl};

    use super::*;

    #[test]
    fn a_message_into_a_full_pipe_holds_nobody_up() -> io::Result<()> {
        let (mut reader, mut writer) = io::pipe()?;
        let capacity = fcntl(&writer, FcntlArg::F_GETPIPE_SZ)? as usize;
        writer.write_all(&vec![0; capacity])?;
        write_soon(OwnedFd::from(writer).into(), "late")?;
        let mut all = Vec::new();
        reader.read_to_end(&mut all)?;
        assert_eq!(&all[capacity..], b"mosexec: late\n");
        Ok(())
    }
}
