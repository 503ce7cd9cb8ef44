//! Scheduling priority of threads: setpriority(2).
#![allow(unsafe_code, reason = "raw system calls")]

use std::io;

/// Gives the calling thread, and what it starts from now on, this nice value (0 to 19; the higher the less it gets of
/// a core that others want, too) if it is lower.
///
/// # Errors
/// `EINVAL`, `EACCES`: not by the kernel's rules.
pub fn lower(nice: u8) -> io::Result<()> {
    // SAFETY: no pointers are passed; 0 means the calling thread.
    let own = unsafe { libc::syscall(libc::SYS_getpriority, libc::PRIO_PROCESS, 0) };
    // The system call returns 20 minus the value.
    let own = 20 - crate::check(own)?;
    if own >= i64::from(nice) {
        return Ok(());
    }
    set(0, nice.into())
}

/// Gives thread `tid` this nice value, -20 to 19; others are cut to that.
///
/// # Errors
/// `ESRCH`: it has ended. `EACCES`, `EPERM`: only root may make it lower, or change another user's.
pub fn set(tid: i32, nice: i32) -> io::Result<()> {
    // SAFETY: no pointers are passed.
    let set = unsafe { libc::setpriority(libc::PRIO_PROCESS, tid.cast_unsigned(), nice) };
    crate::check(set).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proc_text::stat::{self, Field};

    #[test]
    fn a_thread_is_lowered_and_never_raised() {
        let nice = || stat::field::<u8>(nix::unistd::gettid().as_raw(), Field::Nice).unwrap();
        std::thread::spawn(move || {
            lower(7).unwrap();
            assert_eq!(nice(), 7);
            lower(3).unwrap();
            assert_eq!(nice(), 7);
            set(nix::unistd::gettid().as_raw(), 9).unwrap();
            assert_eq!(nice(), 9);
        })
        .join()
        .unwrap();
    }
}
