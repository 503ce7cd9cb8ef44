//! Shows home's kernel the peak of memory that a process has had on a host. Then all who ask learn it, also outside the job.
//!
//! A kernel counts a page as resident once for each mapping. So the deputy maps a small piece of memory many times, for a moment.

use sys::PAGE_BYTES;
use sys::proc_text::status;
use sys::window::{BATCH_CALLS_MAX, Call};

/// The highest peak that is shown. Its page tables take 128 MiB.
const SHOWN_BYTES_MAX: u64 = 64 << 30;
/// madvise(2), from Linux 5.14 on.
const POPULATE_READ: u64 = 22;

/// Raises the peak of deputy `pid` to `peak_bytes`. `make` has it make a batch of calls, and returns the last result if that is no
/// error. A failure leaves the peak lower.
pub fn raise(
    pid: i32,
    peak_bytes: u64,
    mut make: impl FnMut(&[Call]) -> Option<u64>,
) -> Option<()> {
    let status = status(pid);
    let bytes = |name| sys::proc_text::size_field(&status, name);
    let peak_bytes = peak_bytes.min(SHOWN_BYTES_MAX);
    let lacking = peak_bytes.checked_sub(bytes("VmRSS:")?)? / PAGE_BYTES;
    if lacking == 0 || peak_bytes <= bytes("VmHWM:")? {
        return None;
    }
    let reserve = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE) as u64;
    let all_bytes = lacking * PAGE_BYTES;
    let start = make(&[Call::new(
        libc::SYS_mmap,
        &[0, all_bytes, 0, reserve, u64::MAX, 0],
    )])?;
    // A new page costs about a quarter of a new mapping.
    let calls = calls(
        start,
        all_bytes,
        (2 * lacking.isqrt()).min(lacking) * PAGE_BYTES,
    );
    calls
        .chunks(BATCH_CALLS_MAX)
        .for_each(|batch| _ = make(batch));
    Some(())
}

/// Returns the calls that fill the reserved bytes at `start` with copies of one piece, and unmap them.
fn calls(start: u64, all_bytes: u64, piece_bytes: u64) -> Vec<Call> {
    let shared = (libc::MAP_SHARED | libc::MAP_ANONYMOUS | libc::MAP_FIXED) as u64;
    let fixed = (libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED) as u64;
    let writable = (libc::PROT_READ | libc::PROT_WRITE) as u64;
    let piece = Call::new(
        libc::SYS_mmap,
        &[start, piece_bytes, writable, shared, u64::MAX, 0],
    );
    let copies = (piece_bytes..all_bytes)
        .step_by(piece_bytes as usize)
        .map(|offset| {
            let bytes = piece_bytes.min(all_bytes - offset);
            Call::new(libc::SYS_mremap, &[start, 0, bytes, fixed, start + offset])
        });
    let last = [
        Call::new(libc::SYS_madvise, &[start, all_bytes, POPULATE_READ]),
        Call::new(libc::SYS_munmap, &[start, all_bytes]),
    ];
    [piece].into_iter().chain(copies).chain(last).collect()
}
