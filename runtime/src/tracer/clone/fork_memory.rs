//! Forks that this node's kernel refuses because of the size of the process's memory, although home's
//! may allow them.

use image::capture::maps;
use nix::sys::sysinfo::sysinfo;
use sys::PAGE_BYTES;

use crate::host_tid::HostTid;

/// Whether the kernel here refuses a copy of the memory of process `outer`: one area that the
/// process may write is larger than all memory and swap space of this node,
/// `/proc/sys/vm/overcommit_memory` in proc_sys_vm(5).
pub(crate) fn is_refused(outer: HostTid) -> bool {
    let Ok(node) = sysinfo() else {
        return false;
    };
    let most = node.ram_total() + node.swap_total();
    let pages = sys::proc_text::pages(outer.raw()).map(|pages| pages.size);
    if pages.unwrap_or(0).saturating_mul(PAGE_BYTES) <= most {
        return false;
    }
    let mode = std::fs::read("/proc/sys/vm/overcommit_memory").unwrap_or_default();
    // Unreadable: the process is ending.
    let areas = maps::read_with_flags(outer.raw()).unwrap_or_default();
    let is_copied = |area: &maps::Line| area.has(b"ac") && !area.has(b"dc");
    mode.starts_with(b"0")
        && areas
            .iter()
            .any(|area| is_copied(area) && area.end - area.start > most)
}
