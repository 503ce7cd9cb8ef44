//! Anonymous files: `memfd_create(2)`.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::sync::LazyLock;

use nix::sys::memfd::{MFdFlags, memfd_create};

/// A new empty anonymous file, close-on-exec. It can be mapped, also to be executed, but is no program.
pub fn create(name: &CStr) -> io::Result<File> {
    create_with(name, flags())
}

/// Flags of memfd_create(2) for such a file, on this kernel: `vm.memfd_noexec` may refuse a file that
/// does not say that it is no program. Kernels before 6.3 do not know how to say it.
pub fn flags() -> u32 {
    static FLAGS: LazyLock<u32> = LazyLock::new(|| {
        let flags = libc::MFD_CLOEXEC | libc::MFD_NOEXEC_SEAL;
        match create_with(c"", flags) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => libc::MFD_CLOEXEC,
            _ => flags,
        }
    });
    *FLAGS
}

fn create_with(name: &CStr, flags: u32) -> io::Result<File> {
    Ok(memfd_create(name, MFdFlags::from_bits_retain(flags))?.into())
}
