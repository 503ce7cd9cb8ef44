//! Reads that wait for a low-water mark: `SO_RCVLOWAT` of socket(7), `VMIN` of termios(3). An interruption returns
//! the bytes that have come so far. The read then continues, and asks for just the bytes that the mark lacks.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use nix::sys::termios::{LocalFlags, SpecialCharacterIndices, tcgetattr};
use syscalls::interruption::{Interruption, Partial};

use crate::interrupted_calls::iovec::{Read, Vectors};
use crate::interrupted_calls::socket_timeout::{Socket, descriptor_of};
use crate::interrupted_calls::{Shortened, memory_of, scratch_below};

/// `/dev/ptmx`, whose attributes are those of the other end.
const MASTER: u64 = libc::makedev(5, 2);

/// Returns the bytes that a call asks for, if it is a read that a low-water mark applies to.
pub fn asked(nr: u32, args: &[u64; 6], read: Read) -> Option<u64> {
    const OTHERWISE: i32 = libc::MSG_WAITALL
        | libc::MSG_PEEK
        | libc::MSG_DONTWAIT
        | libc::MSG_OOB
        | libc::MSG_ERRQUEUE;
    let is_plain = |flags: u64| flags as i32 & OTHERWISE == 0;
    // Descriptors that come with the rest would have no place.
    let vectors = || Vectors::of(nr, args, read).filter(|vectors| !vectors.has_control());
    match i64::from(nr) {
        libc::SYS_read => Some(args[2]),
        libc::SYS_recvfrom if is_plain(args[3]) => Some(args[2]),
        libc::SYS_readv | libc::SYS_preadv2 => Some(vectors()?.bytes()),
        libc::SYS_recvmsg if is_plain(args[2]) => Some(vectors()?.bytes()),
        _ => None,
    }
}

/// Returns the mark of the descriptor that thread `tid` of this node reads. `None`: it has none, or has a timeout too,
/// after which a read is short natively.
pub(crate) fn mark(tid: i32, nr: u32, args: &[u64; 6]) -> Option<u64> {
    asked(nr, args, &memory_of(tid))?;
    let fd = args[0] as i32;
    let file = fs::metadata(format!("/proc/{tid}/fd/{fd}")).ok()?;
    if file.file_type().is_socket() {
        let socket = Socket::of(tid, nr, args).filter(|socket| socket.limit().is_none())?;
        let source = socket.source().ok()?;
        let mark = sys::socket::low_water_mark(&socket).ok()?;
        return (source.is_stream && !source.has_failed).then_some(mark);
    }
    if !file.file_type().is_char_device() || file.rdev() == MASTER {
        return None;
    }
    let terminal = tcgetattr(descriptor_of(tid, fd)?).ok()?;
    let value = |index: SpecialCharacterIndices| terminal.control_chars[index as usize];
    let is_raw = !terminal.local_flags.contains(LocalFlags::ICANON);
    (is_raw && value(SpecialCharacterIndices::VTIME) == 0)
        .then(|| value(SpecialCharacterIndices::VMIN).into())
}

/// Whether a call of thread `tid` of this node has returned fewer bytes than it waits for.
pub fn was_cut(tid: i32, nr: u32, args: &[u64; 6], result: i64) -> bool {
    let is_below = |bytes: Option<u64>| bytes.is_some_and(|bytes| (result as u64) < bytes);
    result > 0 && is_below(asked(nr, args, &memory_of(tid))) && is_below(mark(tid, nr, args))
}

/// Returns the call that reads from `done` up to `mark`, for a thread whose stack pointer is `stack`.
pub fn rest(
    nr: u32,
    args: &[u64; 6],
    (done, mark): (u64, u64),
    stack: u64,
    read: Read,
) -> Option<Shortened> {
    let left = asked(nr, args, read)?.min(mark).checked_sub(done)?;
    let mut rest = Shortened::with(*args);
    rest.done = done;
    if let Partial::Vectors | Partial::DeviceVectors = Interruption::of(nr).partial? {
        let mut vectors = Vectors::of(nr, args, read)?;
        vectors.keep(done, left);
        rest.memory = Some(vectors.give(&mut rest.args, scratch_below(stack)?)?);
    } else {
        (rest.args[1], rest.args[2]) = (args[1].wrapping_add(done), left);
    }
    (left > 0).then_some(rest)
}
