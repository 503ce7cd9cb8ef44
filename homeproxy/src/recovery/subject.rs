//! The recovery as a part of a deputy, and what its journal needs from outside.

use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

use image::process_state::mapped_files::FileIdentity;

use super::Recovery;
use crate::process::deputy::Deputy;
use crate::process::parts::{AtHome, Fate, Part};
use crate::process::write_errors::WriteErrors;

/// The deputy whose calls are journaled.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub(crate) pid: i32,
    pub(crate) pidfd: BorrowedFd<'a>,
    /// Whether another process has the same fd table.
    pub(crate) shares_descriptors: bool,
    pub(crate) write_errors: &'a Arc<WriteErrors>,
}

/// Finds a file that a snapshot has mapped.
pub(crate) type FindFile<'a> = &'a dyn Fn(&FileIdentity) -> Option<Arc<File>>;

/// A snapshot shows one program on one host. Held output is written before a handover.
impl Part for Recovery {
    const FORK: Fate<Self> = Fate::Reset;
    const EXECVE: Fate<Self> = Fate::Reset;
    const MOVE: Fate<Self> = Fate::Reset;
    const HOME: AtHome<Self> = AtHome::Dropped;

    fn close(&self) {
        self.end();
        // Its journal has files open.
        drop(self.take());
    }
}

impl Deputy {
    /// What it continues from if its host is lost.
    pub(crate) fn recovery(&self) -> &Recovery {
        self.parts.get()
    }

    /// What its recovery has to know of it.
    pub(crate) fn subject(&self) -> Subject<'_> {
        Subject {
            pid: self.pid,
            pidfd: self.pidfd.as_fd(),
            shares_descriptors: self.shares_descriptors,
            write_errors: &self.write_errors,
        }
    }
}
