//! Processes that exchange data without home, through memory.
//!
//! Such a process can tell of a write between any two instructions, so its writes to pipes and terminals are not deferred.

use std::os::fd::AsFd;

use image::capture::maps;
use vfs::Client;

use super::remote_call::Worker;
use crate::guest::Thread;
use crate::supervisor::Supervisor;

impl Supervisor {
    /// Whether the process of `thread` shares memory with another one.
    pub(crate) fn shares_memory(&self, thread: &Thread) -> bool {
        thread.process.memory_shared.sharing.get(|| {
            thread
                .outer
                .open("maps")
                .and_then(|file| maps::shared_areas(thread.outer.raw(), file.as_fd()))
                .map_or(true, |areas| {
                    areas.iter().any(|area| !self.files.is_copy(area.inode))
                })
        })
    }
}

impl Worker {
    /// Prepares for `thread` to read or write the memory of `other`, as process_vm_readv(2) does.
    pub(crate) fn share_memory(&self, thread: &Thread, other: &Thread) {
        if other.process.pid == thread.process.pid {
            return;
        }
        let delegations = &self.supervisor.delegations;
        for process in [&thread.process, &other.process] {
            process.memory_shared.share();
            if process.apart().is_some() {
                // It can tell another host of writes that are still in the log.
                delegations.with(Client::turn_off);
            }
        }
        self.end_transient(thread);
        if self.supervisor.stream(other).is_some() {
            self.supervisor.catch_up_all();
            delegations.with(|client| client.end_transient(other.process.table));
        }
    }
}
