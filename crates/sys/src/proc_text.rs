//! Files of `/proc`: their text, and its fields.

pub mod mountinfo;
pub mod stat;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// More than most of these files have. Their size is not known before they are read, and each read
/// makes the kernel write the text anew.
const USUAL_BYTES: usize = 8 * 1024;

/// The bytes of a file of `/proc`.
///
/// # Errors
/// If it cannot be read.
pub fn bytes(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = Vec::with_capacity(USUAL_BYTES);
    // `read_to_end` of the file itself would ask for its size first, which is 0.
    file.take(u64::MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The text of a file of `/proc`. Names of programs and files that occur in it may be any bytes:
/// what is not UTF-8 becomes U+FFFD.
///
/// # Errors
/// If it cannot be read.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(match String::from_utf8(bytes(path)?) {
        Ok(text) => text,
        Err(error) => String::from_utf8_lossy(error.as_bytes()).into_owned(),
    })
}

/// Returns the text of `/proc/TID/status`, which is empty if there is no such thread.
pub fn status(tid: i32) -> String {
    read(format!("/proc/{tid}/status")).unwrap_or_default()
}

/// Returns the value of the line that begins with `name`, in a file such as `status` or `fdinfo`.
pub fn status_field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .map(str::trim)
}

/// As [`status_field`], for a set of signals or capabilities.
pub fn set_field(status: &str, name: &str) -> Option<u64> {
    u64::from_str_radix(status_field(status, name)?, 16).ok()
}
