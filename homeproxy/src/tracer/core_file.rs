//! Whether the kernel writes a core file for a process that a signal ends, core(5).

use sys::limits;

/// Smallest limit with which it does.
const BYTES_MIN: u64 = 4096;
/// With this limit the kernel runs no program for it.
const NO_PROGRAM: u64 = 1;

/// Returns whether process `pid` would leave a core file.
pub(super) fn is_left_by(pid: i32) -> bool {
    let pattern = std::fs::read("/proc/sys/kernel/core_pattern").unwrap_or_default();
    // EPERM, ESRCH: it is about to end.
    let limit = limits::get(pid, limits::RLIMIT_CORE).map_or(0, |limit| limit.soft);
    is_written(&pattern, limit)
}

fn is_written(pattern: &[u8], limit: u64) -> bool {
    match pattern.first() {
        // A program or a socket gets it, whatever the limit.
        Some(b'|' | b'@') => limit != NO_PROGRAM,
        _ => limit >= BYTES_MIN,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_of_zero_forbids_files_but_not_programs() {
        assert!(is_written(b"core\n", limits::UNLIMITED));
        assert!(!is_written(b"core\n", 0));
        assert!(is_written(b"|/usr/share/apport/apport %p\n", 0));
        assert!(!is_written(b"|/usr/share/apport/apport %p\n", NO_PROGRAM));
    }
}
