//! Whether a file may be mapped to be executed, mmap(2).

use std::io;
use std::os::fd::BorrowedFd;

/// Maps the first page of `file`, readable and executable, and unmaps it again: only mmap reveals a
/// file system that is mounted `noexec`, or of a kind from which nothing is executed.
///
/// # Errors
/// Those of mmap: EPERM, or ENODEV of a file that is never mapped.
pub fn try_map(file: BorrowedFd<'_>) -> io::Result<()> {
    crate::probe_page::with(libc::PROT_READ | libc::PROT_EXEC, Some(file), drop)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn programs_and_what_is_none() {
        let program = File::open("/proc/self/exe").unwrap();
        try_map(program.as_fd()).unwrap();
        let directory = File::open("/").unwrap();
        let error = try_map(directory.as_fd()).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ENODEV));
        let never = File::open("/proc/self/status").unwrap();
        let error = try_map(never.as_fd()).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EPERM));
    }
}
