//! What a journal needs from outside.

use std::fs::File;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use image::process_state::mapped_files::FileIdentity;

use crate::delegations::write_errors::WriteErrors;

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
