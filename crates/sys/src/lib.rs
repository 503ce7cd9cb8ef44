//! The kernel interface of Homenode: the only crate with unsafe code.
//!
//! Each module wraps one kernel facility behind a safe function or type and
//! opts out of the workspace's `unsafe_code` lint for itself. Errors are
//! `std::io::Error` with the kernel's errno; callers add what was tried, on
//! which pid, and what to do.

pub mod atomic_words;
pub mod buffer;
pub mod confinement;
pub mod cpuid;
pub mod errno;
pub mod events;
pub mod exec;
pub mod executable;
pub mod fdpass;
pub mod features;
pub mod file_systems;
pub mod file_view;
pub mod files;
pub mod futex;
pub mod guard_pages;
pub mod huge_pages;
pub mod inherited;
pub mod invocation;
pub mod lease;
pub mod limits;
pub mod maps;
pub mod memfd;
pub mod mounts;
pub mod orphan;
pub mod page_map;
pub mod patience;
pub mod pidfd;
pub mod priority;
pub mod privileges;
mod probe_page;
pub mod proc_text;
pub mod process;
pub mod processor;
pub mod ptrace;
pub mod ready;
pub mod refused_instruction;
pub mod room;
pub mod scatter;
pub mod seccomp;
pub mod segments;
pub mod signal_driven;
pub mod signal_sets;
pub mod socket;
pub mod stub;
pub mod tcp;
pub mod terminal;
pub mod thread;
pub mod tun;
pub mod userfault;
pub mod vm;
pub mod window;

#[cfg(not(all(
    target_os = "linux",
    target_arch = "x86_64",
    target_pointer_width = "64"
)))]
compile_error!("Homenode runs on x86-64 Linux only");

/// Page size of x86-64.
pub const PAGE_BYTES: u64 = 4096;

/// Turns a raw `-1`-on-error result into `io::Result`.
fn check(ret: impl Into<i64>) -> std::io::Result<i64> {
    match ret.into() {
        -1 => Err(std::io::Error::last_os_error()),
        ret => Ok(ret),
    }
}

/// Writes a line to standard error. Unlike `eprintln!` it does not panic if nobody reads that.
#[macro_export]
macro_rules! say {
    ($($format:tt)*) => {{
        let line = format!($($format)*) + "\n";
        let _ = std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes());
    }};
}
