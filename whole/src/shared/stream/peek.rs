//! Reading a pipe or a regular file without taking the bytes from other readers.

use std::fs::File;
use std::io::{Read, Seek};
use std::os::unix::fs::FileExt;

use nix::fcntl::{SpliceFFlags, splice, tee};

/// Most bytes of one peek.
pub(super) const BYTES_MAX: usize = sys::PAGE_BYTES as usize;

/// Returns the next bytes. `None`: there are none, or the file is of another kind.
pub(super) fn peek(mut file: &File) -> Option<Vec<u8>> {
    let mut bytes = vec![0; BYTES_MAX];
    let count = match file.metadata().ok()?.is_file() {
        true => file
            .stream_position()
            .and_then(|offset| file.read_at(&mut bytes, offset))
            .ok()?,
        false => {
            let (mut copy, writer) = std::io::pipe().ok()?;
            tee(file, writer, BYTES_MAX, SpliceFFlags::SPLICE_F_NONBLOCK).ok()?;
            copy.read(&mut bytes).ok()?
        }
    };
    bytes.truncate(count);
    (count > 0).then_some(bytes)
}

/// Takes so many `bytes`, unless another reader has done so.
pub(super) fn consume(mut file: &File, bytes: usize) {
    if bytes > 0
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
}

/// Whether the pipe of a `reader` has bytes or a writer.
pub(crate) fn has_writer(reader: &File) -> bool {
    let peeked = |(_copy, writer)| tee(reader, writer, 1, SpliceFFlags::SPLICE_F_NONBLOCK);
    !matches!(std::io::pipe().map(peeked), Ok(Ok(0)))
}
