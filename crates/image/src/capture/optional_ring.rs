//! The io_uring that libuv opens for each event loop, as in Node 22 and later. It would keep its process at home. libuv does without
//! if io_uring_setup(2) fails, as it does on many systems, so that one call is made to fail. Every other caller gets its ring.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use memchr::memmem;
use sys::vm;
use zerocopy::IntoBytes;

use super::maps::{self, Line};

/// The result of that call.
pub const REFUSED: i64 = -(libc::ENOSYS as i64);

/// A text in each file that has libuv's code for the ring.
const SIGNATURE: &[u8] = b"UV_USE_IO_URING";
/// Most bytes of that file that are searched, and at once.
const SEARCHED_BYTES_MAX: u64 = 512 << 20;
const PIECE_BYTES: usize = 256 << 10;

/// Flags of io_uring_setup(2).
const SQPOLL: u32 = 1 << 1;
const NO_SQARRAY: u32 = 1 << 16;
/// Entries, flags and idle time of libuv's rings: for changes of its epoll set, and, by default before 1.49, for files.
const RINGS: [[u32; 3]; 2] = [[256, 0, 0], [64, SQPOLL, 10]];

/// Whether thread `tid` of this node, which is in io_uring_setup(2) with these `args`, asks for such a ring. `stack` gives its stack pointer,
/// and `mappings` the text of its maps, in which all parts of a file have the same inode.
pub fn is_asked_for(
    tid: i32,
    args: &[u64; 6],
    stack: impl FnOnce() -> Option<u64>,
    mappings: impl FnOnce() -> Option<Vec<u8>>,
) -> bool {
    let is_called_by_libuv = || {
        // libuv calls syscall(2), which leaves its return address on top of the stack.
        let mut caller = 0_u64;
        vm::read_exact(tid, stack()?, caller.as_mut_bytes()).ok()?;
        let text = mappings()?;
        let mut lines = Vec::from_iter(
            String::from_utf8_lossy(&text)
                .lines()
                .filter_map(maps::parse_line),
        );
        let is_calling = |line: &&Line| (line.start..line.end).contains(&caller) && line.inode != 0;
        let file = lines.iter().find(is_calling)?.mapped();
        lines.retain(|line| line.mapped() == file && line.prot & libc::PROT_WRITE == 0);
        lines.sort_by_key(|line| line.prot);
        Some(has_signature(tid, &lines))
    };
    has_libuvs_arguments(tid, args) && is_called_by_libuv() == Some(true)
}

fn has_libuvs_arguments(tid: i32, args: &[u64; 6]) -> bool {
    // The beginning of `struct io_uring_params`.
    let mut wanted = [0_u32; 5];
    let is_read = vm::read_exact(tid, args[1], wanted.as_mut_bytes()).is_ok();
    let [.., flags, _, idle] = wanted;
    is_read && RINGS.contains(&[args[0] as u32, flags & !NO_SQARRAY, idle])
}

/// Searches the mappings of one file.
fn has_signature(tid: i32, lines: &[Line]) -> bool {
    /// Its offset in the last file that had it. Node has 100 MB, and several loops in each process.
    static LAST: AtomicU64 = AtomicU64::new(0);
    let search = |line: &Line, from: u64, bytes: usize| {
        let at = line.start.checked_add(from.checked_sub(line.offset)?)?;
        let mut piece = vec![0; bytes.min(line.end.checked_sub(at)? as usize)];
        let read = vm::read(tid, at, &mut piece).ok()?;
        memmem::find(&piece[..read], SIGNATURE).map(|place| from + place as u64)
    };
    let as_last = |line| search(line, LAST.load(Relaxed), SIGNATURE.len());
    let anywhere = |line: &Line| {
        let end = SEARCHED_BYTES_MAX.min(line.offset.saturating_add(line.end - line.start));
        let mut pieces = (line.offset..end).step_by(PIECE_BYTES - SIGNATURE.len());
        pieces.find_map(|from| search(line, from, PIECE_BYTES))
    };
    let found = (lines.iter().find_map(as_last)).or_else(|| lines.iter().find_map(anywhere));
    found
        .inspect(|offset| LAST.store(*offset, Relaxed))
        .is_some()
}
