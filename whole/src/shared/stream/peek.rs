//! Reading a pipe or a regular file without taking the bytes from other readers.

use std::fs::{self, File};
use std::io::{Read, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use nix::fcntl::{FcntlArg, SpliceFFlags, fcntl, splice, tee};
use sys::proc_text::{self, fdinfo::FdInfo};

use crate::shared::by_proc;

/// Returns the next bytes, at most `bytes_max`. `None`: there are none, or the file is of another kind.
pub(super) fn peek(mut file: &File, bytes_max: usize) -> Option<Vec<u8>> {
    let mut bytes = vec![0; bytes_max];
    let count = match file.metadata().ok()?.is_file() {
        true => file
            .stream_position()
            .and_then(|offset| file.read_at(&mut bytes, offset))
            .ok()?,
        false => {
            let (mut copy, writer) = std::io::pipe().ok()?;
            enlarge(&writer, bytes_max);
            tee(file, writer, bytes_max, SpliceFFlags::SPLICE_F_NONBLOCK).ok()?;
            copy.read(&mut bytes).ok()?
        }
    };
    bytes.truncate(count);
    (count > 0).then_some(bytes)
}

/// Gives a `pipe` room for so many `bytes`. Beyond the user's limit it keeps its size, and peeks are shorter.
pub(super) fn enlarge(pipe: impl AsFd, bytes: usize) {
    let _ = fcntl(pipe, FcntlArg::F_SETPIPE_SZ(bytes as i32));
}

/// Whether a process other than mosexec and the deputy may read a `file`, too.
pub(super) fn is_shared(file: &File) -> bool {
    let name = fs::read_link(by_proc(file)).unwrap_or_default();
    let program = |process: &str| fs::read_link(format!("/proc/{process}/exe")).ok();
    let own = program("self");
    let is_other = |pid: &i32| program(&pid.to_string()).is_some_and(|it| Some(it) != own);
    let others = Vec::from_iter(proc_text::processes().filter(is_other));
    let reads = |pid, fd| {
        FdInfo::of(pid, fd).is_ok_and(|it| it.flags().is_some_and(|it| it & libc::O_WRONLY == 0))
    };
    let has_it =
        |&pid: &i32| proc_text::links(pid).any(|(fd, link)| link == name && reads(pid, fd));
    // Anybody can open a file by its name, and a confined deputy sees no other process.
    name.is_absolute() || others.is_empty() || others.iter().any(has_it)
}

/// Takes the bytes that a job has `read`. Returns `false` if they are gone: another reader has taken them.
pub(super) fn consume(mut file: &File, read: &[u8]) -> bool {
    let bytes = read.len();
    let is_there = peek(file, bytes).is_some_and(|next| next == read);
    if is_there
        && file.seek_relative(bytes as i64).is_err()
        && let Ok(sink) = File::options().write(true).open("/dev/null")
    {
        // EAGAIN: the pipe is empty.
        let _ = splice(
            file,
            None,
            sink,
            None,
            bytes,
            SpliceFFlags::SPLICE_F_NONBLOCK,
        );
    }
    is_there
}

/// Whether the pipe of a `reader` has bytes or a writer.
pub(crate) fn has_writer(reader: &File) -> bool {
    let peeked = |(_copy, writer)| tee(reader, writer, 1, SpliceFFlags::SPLICE_F_NONBLOCK);
    !matches!(std::io::pipe().map(peeked), Ok(Ok(0)))
}
