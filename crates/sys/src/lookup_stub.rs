//! Machine code by which a guest answers its own calls, from a table of paths and its [`ledger`]. It is in
//! `lookup_stub.s`, and is never executed in this process.
//!
//! It is entered in place of a `syscall` instruction, with the number of the call in rax and the address of that
//! instruction in rcx. It continues behind the instruction with the result, or at it if it knows none. Like the
//! instruction it changes only rax, rcx and r11, and besides these the flags.
//!
//! It keeps registers below the red zone and never moves the stack pointer. So no signal handler may run within it: the
//! tracer first puts the thread before the instruction or behind it, as [`progress`] says.
#![allow(unsafe_code, reason = "machine code, read as bytes")]

use std::arch::global_asm;
use std::mem::offset_of;
use std::ops::Range;

use crate::ledger;

/// Where guests have the table, which begins with the code: below what the kernel hands out, within what sanitizers
/// leave to the program.
pub const TABLE: Range<u64> = 0x7e9d_3c01_0000..0x7e9d_3e01_0000;
const _: () = assert!(TABLE.end - TABLE.start <= ledger::ENTRY_MASK as u64 + 1);
/// Where they have their ledger.
pub const LEDGER: Range<u64> = TABLE.start - ledger::BYTES as u64..TABLE.start;
/// Offset of the buckets in the table, and their number. Each has the offset of an entry in four bytes, or 0.
pub const BUCKETS_AT: u64 = 4096;
/// See [`BUCKETS_AT`].
pub const BUCKETS: u32 = 1 << 15;
/// A result that the table does not have.
pub const UNKNOWN: u8 = 255;
/// Distance below the stack pointer of the result, and of the former rax, rcx, rdi, rsi, rdx and r8, in this order.
pub const SAVED_BELOW: u64 = 184;
/// The calls that the code knows.
pub const CALLS: [i64; 11] = [
    libc::SYS_stat,
    libc::SYS_lstat,
    libc::SYS_access,
    libc::SYS_readlink,
    libc::SYS_openat,
    libc::SYS_newfstatat,
    libc::SYS_fstat,
    libc::SYS_read,
    libc::SYS_pread64,
    libc::SYS_close,
    libc::SYS_write,
];
const FACTOR: u32 = 0x0100_0193;

/// The front of an entry. The path follows with its final zero, then the link's target, then the content.
#[repr(C)]
struct Head {
    results: [u8; 12],
    target_bytes: u32,
    stat: [[u64; 18]; 2],
    bucket: u32,
    /// Offset of the content in the entry.
    content: u32,
    content_bytes: u64,
}

/// Returns the entry of `path`.
///
/// Each of the `results` is 0, an errno or [`UNKNOWN`]: eight of access(2), by mode, then those of stat(2), lstat(2),
/// readlink(2) and open(2). `stat` has the data of stat and of lstat, and `content` the first bytes of the file.
pub fn entry(
    path: &[u8],
    results: [u8; 12],
    stat: [[u64; 18]; 2],
    target: &[u8],
    content: &[u8],
) -> Vec<u8> {
    let head = Head {
        results,
        target_bytes: target.len() as u32,
        stat,
        bucket: bucket(path),
        content: (size_of::<Head>() + path.len() + 1 + target.len()) as u32,
        content_bytes: content.len() as u64,
    };
    // SAFETY: the fields are integers, and their lengths add up to this one, so there is no padding.
    let head: [u8; 12 + 4 + 288 + 4 + 4 + 8] = unsafe { std::mem::transmute(head) };
    [&head[..], path, &[0], target, content].concat()
}

/// Distance of a word of the ledger below the code.
const fn below(word: usize) -> usize {
    ledger::BYTES - word * 8
}

global_asm!(
    include_str!("lookup_stub.s"),
    no_follow = const libc::AT_SYMLINK_NOFOLLOW,
    empty_path = const libc::AT_EMPTY_PATH,
    not_reading = const !(libc::O_CLOEXEC | libc::O_NOCTTY | libc::O_NONBLOCK),
    factor = const FACTOR,
    shift = const 32 - BUCKETS.ilog2(),
    buckets = const BUCKETS_AT,
    unknown = const UNKNOWN,
    target_bytes = const offset_of!(Head, target_bytes),
    stat = const offset_of!(Head, stat),
    bucket = const offset_of!(Head, bucket),
    content = const offset_of!(Head, content),
    content_bytes = const offset_of!(Head, content_bytes),
    path = const size_of::<Head>(),
    may_open = const ledger::MAY_OPEN,
    file = const below(ledger::FILE),
    fd_shift = const ledger::FD_SHIFT,
    entry_mask = const ledger::ENTRY_MASK,
    position_mask = const ledger::POSITION_MASK,
    cloexec = const libc::O_CLOEXEC,
    cloexec_shift = const ledger::CLOEXEC_BIT - libc::O_CLOEXEC.ilog2(),
    nonblock = const libc::O_NONBLOCK,
    nonblock_shift = const ledger::NONBLOCK_BIT - libc::O_NONBLOCK.ilog2(),
    writes = const below(ledger::WRITES),
    writes_fd = const below(ledger::WRITES_FD),
    data = const below(ledger::DATA),
);

unsafe extern "C" {
    static homenode_lookup: u8;
    static homenode_lookup_saved: u8;
    static homenode_lookup_decided: u8;
    static homenode_lookup_end: u8;
}

/// The code, for the beginning of the table.
pub fn code() -> &'static [u8] {
    let (start, end) = (&raw const homenode_lookup, &raw const homenode_lookup_end);
    // SAFETY: both symbols are in one read-only section, in this order.
    unsafe { std::slice::from_raw_parts(start, end.addr() - start.addr()) }
}

/// How far a thread has got in the code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// Its registers are unchanged.
    Entered,
    /// They are saved, and the call has had no effect.
    Saved,
    /// The call is complete, and its result is saved, too.
    Answered,
}

/// Returns the progress of a thread with these registers; `None`: it is not in the code.
pub fn progress(rip: u64, flags: u64) -> Option<Progress> {
    const ZERO_FLAG: u64 = 1 << 6;
    let address = |label: *const u8| TABLE.start + (label.addr() - code().as_ptr().addr()) as u64;
    let decided = address(&raw const homenode_lookup_decided);
    (TABLE.start..address(&raw const homenode_lookup_end))
        .contains(&rip)
        .then_some(())?;
    Some(if rip < address(&raw const homenode_lookup_saved) {
        Progress::Entered
    } else if rip < decided || rip == decided && flags & ZERO_FLAG == 0 {
        Progress::Saved
    } else {
        Progress::Answered
    })
}

/// Returns the number of the bucket in which the code looks for `path`.
pub fn bucket(path: &[u8]) -> u32 {
    let mix = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(FACTOR);
    path.iter().chain(&[0]).fold(0, mix) >> (32 - BUCKETS.ilog2())
}
