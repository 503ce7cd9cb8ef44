//! Peak memory of a process.

use sys::proc_text::size_field;

/// Returns the peak of process `pid` in bytes; `None`: the process has ended, or has no memory any
/// more.
pub fn of(pid: i32) -> Option<u64> {
    let status = sys::proc_text::read(format!("/proc/{pid}/status")).ok()?;
    size_field(&status, "VmHWM:")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peak_memory_is_read() {
        let status = "Name:\ta\nVmHWM:\t    1000 kB\nVmRSS:\t  10 kB\n";
        assert_eq!(size_field(status, "VmHWM:"), Some(1_024_000));
        for odd in [
            "",
            "VmHWM:",
            "VmHWM:\tmuch kB",
            "VmHWM:\t18446744073709551615 kB",
        ] {
            assert_eq!(size_field(odd, "VmHWM:"), None, "{odd}");
        }
        assert!(of(std::process::id() as i32).is_some_and(|bytes| bytes > 100_000));
    }
}
