//! Waiting on a word of shared memory: `futex(2)`, not process-private.
#![allow(unsafe_code, reason = "raw futex system calls")]

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

/// Sleeps until woken, as long as `word` holds `expected` when the kernel looks.
///
/// Returns on any wake-up, value change, signal or after `timeout`; the caller
/// checks its condition again.
pub fn wait(word: &AtomicU32, expected: u32, timeout: Option<Duration>) {
    let limit = timeout.map(|t| libc::timespec {
        tv_sec: t.as_secs() as i64,
        tv_nsec: i64::from(t.subsec_nanos()),
    });
    let limit_ptr = limit.as_ref().map_or(std::ptr::null(), std::ptr::from_ref);
    // SAFETY: `word` outlives the call; the timeout is null or a live timespec.
    unsafe {
        libc::syscall(
            libc::SYS_futex,
            word.as_ptr(),
            libc::FUTEX_WAIT,
            expected,
            limit_ptr,
        )
    };
}

/// Wakes at most `count` sleepers on `word`. Returns how many were woken.
pub fn wake(word: &AtomicU32, count: i32) -> io::Result<i64> {
    // SAFETY: FUTEX_WAKE only uses the address of `word` as a key.
    crate::check(unsafe { libc::syscall(libc::SYS_futex, word.as_ptr(), libc::FUTEX_WAKE, count) })
}

/// Wakes all sleepers on words of `file` that are not zero, for who has changed the file by other
/// means than a mapping. They check their words again.
pub fn wake_in_file(file: &File) -> io::Result<()> {
    let mut content = vec![0; file.metadata()?.len() as usize];
    file.read_exact_at(&mut content, 0)?;
    wake_in_part(file, 0, &content)
}

/// As [`wake_in_file`], for the part of `file` that has `content` and begins at `offset`, a multiple of the
/// page size.
pub fn wake_in_part(file: &File, offset: u64, content: &[u8]) -> io::Result<()> {
    if content.is_empty() {
        return Ok(());
    }
    let mapping = memmap2::MmapOptions::new()
        .offset(offset)
        .len(content.len())
        .map_raw_read_only(file)?;
    wake_words(mapping.as_ptr() as u64, content);
    Ok(())
}

/// Wakes all sleepers on the words at address `at` that are not zero in `content`.
pub fn wake_words(at: u64, content: &[u8]) {
    for (index, word) in content.chunks_exact(4).enumerate() {
        if word != [0; 4] {
            let at = at + index as u64 * 4;
            // SAFETY: FUTEX_WAKE uses the address only as a key; the kernel checks it.
            unsafe { libc::syscall(libc::SYS_futex, at, libc::FUTEX_WAKE, i32::MAX) };
        }
    }
}
