//! `TMPDIR` for a program that was started with a cleaned environment. It would turn to `/tmp`, where the job cannot write.

use std::ffi::OsStr;
use std::io;

use sys::ptrace;

use crate::caller::Caller;

const NAME: &[u8] = b"TMPDIR=";

/// Adds the variable to the environment of process `pid`, which is stopped at the end of its execve, unless it is there.
///
/// # Errors
/// The process was killed.
pub fn supply(pid: i32, directory: &OsStr) -> io::Result<()> {
    let environment = std::fs::read(format!("/proc/{pid}/environ"))?;
    let mut registers = ptrace::registers(pid)?;
    let is_32_bit = registers.cs != 0x33;
    if is_32_bit
        || environment
            .split(|byte| *byte == 0)
            .any(|entry| entry.starts_with(NAME))
    {
        return Ok(());
    }
    // The stack begins with argc, argv, a null, envp, a null, and the auxiliary vector. All of that moves down, to make room
    // for one more pointer and, behind it all, its string.
    let process = Caller {
        tid: pid,
        args: [0; 6],
    };
    let argc = process
        .bytes(registers.rsp, 8)?
        .first_chunk()
        .copied()
        .map_or(0, u64::from_ne_bytes);
    let envp_at = (argc as usize + 2) * 8;
    let variables = environment.iter().filter(|byte| **byte == 0).count();
    let auxv_bytes = std::fs::read(format!("/proc/{pid}/auxv"))?.len();
    let old = process.bytes(registers.rsp, envp_at + (variables + 1) * 8 + auxv_bytes)?;
    let entry = [NAME, directory.as_encoded_bytes(), b"\0"].concat();
    registers.rsp -= (8 + entry.len()).next_multiple_of(16) as u64;
    let pointer = (registers.rsp + old.len() as u64 + 8).to_ne_bytes();
    ptrace::poke(
        pid,
        registers.rsp,
        &[&old[..envp_at], &pointer, &old[envp_at..], &entry].concat(),
    )?;
    ptrace::set_registers(pid, &registers)
}
