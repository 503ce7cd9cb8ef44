//! Peak memory of a process.

use sys::proc_text::status_field;

/// Returns the peak of process `pid` in bytes; `None`: the process has ended, or has no memory any
/// more.
pub fn of(pid: i32) -> Option<u64> {
    let status = sys::proc_text::read(format!("/proc/{pid}/status")).ok()?;
    in_status(&status, "VmHWM:")
}

/// Returns the bytes of the field `name` in the text of proc_pid_status(5).
pub(crate) fn in_status(status: &str, name: &str) -> Option<u64> {
    let text = status_field(status, name)?;
    let kibibytes: u64 = text.split_whitespace().next()?.parse().ok()?;
    kibibytes.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peak_memory_is_read() {
        let status = "Name:\ta\nVmHWM:\t    1000 kB\nVmRSS:\t  10 kB\n";
        assert_eq!(in_status(status, "VmHWM:"), Some(1_024_000));
        for odd in [
            "",
            "VmHWM:",
            "VmHWM:\tmuch kB",
            "VmHWM:\t18446744073709551615 kB",
        ] {
            assert_eq!(in_status(odd, "VmHWM:"), None, "{odd}");
        }
        assert!(of(std::process::id() as i32).is_some_and(|bytes| bytes > 100_000));
    }
}
