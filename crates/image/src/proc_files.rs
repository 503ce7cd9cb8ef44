//! Files of `/proc/PID`, proc(5).

/// The bytes of `/proc/PID/name`.
pub(crate) fn proc_file(pid: i32, name: &str) -> std::io::Result<Vec<u8>> {
    sys::proc_text::bytes(format!("/proc/{pid}/{name}"))
}

/// The text of that file; what is not UTF-8 becomes U+FFFD.
pub(crate) fn proc_string(pid: i32, name: &str) -> std::io::Result<String> {
    sys::proc_text::read(format!("/proc/{pid}/{name}"))
}

/// Returns the names and values that the kernel has told the program of process `pid`, getauxval(3).
///
/// # Errors
/// The process is gone, or hides them.
pub fn auxiliary_vector(pid: i32) -> std::io::Result<Vec<[u64; 2]>> {
    let bytes = proc_file(pid, "auxv")?;
    let pairs = bytes.as_chunks::<16>().0.iter();
    Ok(pairs.map(|pair| zerocopy::transmute!(*pair)).collect())
}

/// Returns the value with this name in that vector.
pub(crate) fn auxiliary_value(pid: i32, name: u64) -> Option<u64> {
    let mut pairs = auxiliary_vector(pid).ok()?.into_iter();
    pairs.find(|pair| pair[0] == name).map(|[_, value]| value)
}
