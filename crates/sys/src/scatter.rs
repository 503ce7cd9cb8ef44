//! Writes many small pieces into a file with few calls, and leaves the bytes between them alone.
#![allow(unsafe_code, reason = "the kernel copies into a mapping")]

use std::fs::File;
use std::io;
use std::ops::Range;

use memmap2::MmapOptions;

/// Writes the `parts` of `data`, whose first byte belongs at offset `at` of `file`. The file does not grow.
///
/// # Errors
/// The file cannot be mapped for writing, has been cut, or its disk is full. Some parts may have been written.
///
/// # Panics
/// A part is not within `data`.
pub fn write(file: &File, at: u64, data: &[u8], parts: &[Range<usize>]) -> io::Result<()> {
    let mapping = MmapOptions::new()
        .offset(at)
        .len(data.len())
        .map_raw(file)?;
    let (mut joined, mut places) = (Vec::new(), Vec::new());
    for parts in parts.chunks(libc::UIO_MAXIOV as usize) {
        joined.clear();
        places.clear();
        for part in parts {
            joined.extend_from_slice(&data[part.clone()]);
            places.push(libc::iovec {
                iov_base: mapping.as_mut_ptr().wrapping_add(part.start).cast(),
                iov_len: part.len(),
            });
        }
        let (pid, from) = (
            std::process::id() as i32,
            libc::iovec {
                iov_base: joined.as_mut_ptr().cast(),
                iov_len: joined.len(),
            },
        );
        // The kernel returns an error where our own copy would get SIGBUS.
        // SAFETY: each place is within the mapping, which is as long as `data` and to which no reference exists.
        let copied =
            unsafe { libc::process_vm_readv(pid, places.as_ptr(), places.len() as _, &from, 1, 0) };
        if crate::check(copied as i64)? as usize != joined.len() {
            return Err(io::ErrorKind::WriteZero.into());
        }
    }
    Ok(())
}

/// Gives `file` the time of a store through a mapping, and changes no byte.
///
/// # Errors
/// The file cannot be mapped for writing, or is empty.
pub fn touch(file: &File) -> io::Result<()> {
    let mapping = MmapOptions::new().len(1).map_raw(file)?;
    mapping.advise(memmap2::Advice::PopulateWrite)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn only_the_parts_are_written_and_a_cut_file_is_an_error() -> io::Result<()> {
        let (file, mut content) = (crate::memfd::create(c"test")?, [b'.'; 6005]);
        file.write_all_at(&content, 0)?;
        let parts: Vec<_> = (0..6000).step_by(3).map(|at| at..at + 2).collect();
        write(&file, 5, &[b'x'; 6000], &parts)?;
        file.read_exact_at(&mut content, 0)?;
        assert!(content == format!(".....{}", "xx.".repeat(2000)).as_bytes());
        file.set_len(10)?;
        assert!(write(&file, 5, &[b'x'; 6000], &parts).is_err());
        Ok(())
    }
}
