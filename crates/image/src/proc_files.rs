//! Files of `/proc/PID`, proc(5).

/// The bytes of `/proc/PID/name`.
pub(crate) fn proc_file(pid: i32, name: &str) -> std::io::Result<Vec<u8>> {
    sys::proc_text::bytes(format!("/proc/{pid}/{name}"))
}

/// Returns what the kernel has told the program of process `pid` under this name, getauxval(3).
pub(crate) fn auxiliary_value(pid: i32, name: u64) -> Option<u64> {
    let vector = proc_file(pid, "auxv").ok()?;
    let mut pairs = vector.chunks_exact(16);
    let pair = pairs.find(|pair| pair[..8] == name.to_ne_bytes())?;
    Some(u64::from_ne_bytes(*pair.last_chunk()?))
}

/// Returns the entry point of the program of process `pid`, if a dynamic loader runs before it.
pub fn entry_point(pid: i32) -> Option<u64> {
    const AT_BASE: u64 = 7;
    const AT_ENTRY: u64 = 9;
    auxiliary_value(pid, AT_BASE).filter(|base| *base != 0)?;
    auxiliary_value(pid, AT_ENTRY)
}
