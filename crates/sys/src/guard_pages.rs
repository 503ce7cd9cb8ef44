//! Guard pages: pages within a mapping to which any access is fatal, `MADV_GUARD_INSTALL` of
//! madvise(2), since Linux 6.13.
#![allow(unsafe_code, reason = "an advice that nix lacks")]

use std::sync::OnceLock;

use crate::probe_page;

/// `MADV_GUARD_INSTALL`.
pub const INSTALL: i32 = 102;
/// `MADV_GUARD_REMOVE`.
pub const REMOVE: i32 = 103;

/// Whether this kernel has guard pages.
pub fn are_supported() -> bool {
    static SUPPORTED: OnceLock<bool> = OnceLock::new();
    *SUPPORTED.get_or_init(|| {
        // SAFETY: a mapping of its own, which nothing refers to.
        let install = |at| unsafe { libc::madvise(at, probe_page::BYTES, INSTALL) };
        probe_page::with(libc::PROT_READ, None, install).is_ok_and(|ret| ret == 0)
    })
}
