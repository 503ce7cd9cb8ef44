//! move_pages(2): home checks the nodes and the permission. The reported status is as if the pages
//! had been moved, and all others were on one node of home.

use std::fs::File;
use std::os::fd::AsFd;
use std::sync::Arc;

use image::capture::maps;
use sys::PAGE_BYTES;
use sys::page_map::{self, PRESENT, ZERO};
use syscalls::memory::GuestMemory;
use zerocopy::IntoBytes;

use super::memory_policy::node_of_home;
use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;
use crate::guest_memory::page_stage::Stage;
use crate::host_tid::HostTid;

pub(super) fn move_pages(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let [pid, count, pages_at, nodes_at, status_at, _] = *args;
    let verdict = worker.forward(thread, row, args);
    let Verdict::Answer(0..) = verdict else {
        return verdict;
    };
    let target = match pid as i32 {
        0 => Some(Arc::clone(thread)),
        pid => worker.supervisor.threads.at_home(pid),
    };
    let Some(target) = target.filter(|_| count != 0 && status_at != 0) else {
        return verdict;
    };
    let memory = thread.memory();
    // The call has transferred as much already.
    let mut pages = vec![0u64; count as usize];
    let mut nodes = vec![0i32; count as usize];
    let is_read = memory.read(pages_at, pages.as_mut_bytes()).is_ok()
        && (nodes_at == 0 || memory.read(nodes_at, nodes.as_mut_bytes()).is_ok());
    if !is_read {
        return verdict;
    }
    if nodes_at == 0 {
        let Some(node) = node_of_home(worker, thread) else {
            return Verdict::Gone;
        };
        nodes.fill(node);
    }
    // A page that is still in transit would count as absent.
    target.process.memory.pages().wait_for(Stage::Alone);
    let Ok(seen) = Pages::of(target.outer) else {
        return verdict;
    };
    let status = |(page, node)| match seen.errno(page) {
        0 => node,
        errno => -errno,
    };
    let status = Vec::from_iter(pages.into_iter().zip(nodes).map(status));
    match memory.write(status_at, status.as_bytes()) {
        Ok(()) => verdict,
        Err(_) => Verdict::error(libc::EFAULT),
    }
}

/// Mappings and page map of a body.
struct Pages {
    lines: Vec<maps::Line>,
    map: File,
}

impl Pages {
    fn of(outer: HostTid) -> std::io::Result<Pages> {
        Ok(Pages {
            lines: maps::read(outer.raw())?,
            map: outer.open("pagemap")?,
        })
    }

    /// Errno that the kernel reports for a page that is on no node; 0: the page is on one.
    fn errno(&self, at: u64) -> i32 {
        let start = at - at % PAGE_BYTES;
        let next = self.lines.partition_point(|line| line.end <= start);
        if self.lines.get(next).is_none_or(|line| start < line.start) {
            return libc::EFAULT;
        }
        let mut kinds = 0;
        let mut note = |region: page_map::Region| kinds |= region.kinds;
        let asked = PRESENT | ZERO;
        let end = start + PAGE_BYTES;
        match page_map::scan(self.map.as_fd(), start, end, asked, &mut note) {
            Ok(()) if kinds & ZERO != 0 => libc::EFAULT,
            Ok(()) if kinds & PRESENT == 0 => libc::ENOENT,
            // Also 0 where the kernel cannot tell.
            _ => 0,
        }
    }
}
