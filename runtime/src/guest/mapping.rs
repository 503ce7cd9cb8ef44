//! The files that one thread maps. A body has no descriptors of its own, so it gets one for each mmap(2).

mod unmapped;

use std::fs::File;
use std::sync::{Arc, Mutex, Weak};

use image::process_state::mapped_files::{FileIdentity, LocalFiles};
use sys::thread::lock;

use crate::host_tid::HostTid;
use unmapped::MappedData;

#[derive(Default)]
pub(crate) struct ThreadMapping(Mutex<State>);

#[derive(Default)]
struct State {
    installed: Option<Installed>,
    data: MappedData,
    is_read_only: bool,
    lent: Option<Arc<File>>,
}

/// The descriptor that a body has got for its last mapping. It is still there if the process has one thread.
pub(crate) struct Installed {
    pub(crate) fd: i32,
    pub(crate) file: Weak<File>,
}

impl ThreadMapping {
    pub(crate) fn note_installed(&self, fd: i32, file: &Arc<File>) {
        let file = Arc::downgrade(file);
        lock(&self.0).installed = Some(Installed { fd, file });
    }

    pub(crate) fn take_installed(&self) -> Option<Installed> {
        lock(&self.0).installed.take()
    }

    /// Sets the file for the mapping that the tracer makes in the thread's name.
    pub(crate) fn lend(&self, file: Option<Arc<File>>) {
        lock(&self.0).lent = file;
    }

    pub(crate) fn lent(&self) -> Option<Arc<File>> {
        lock(&self.0).lent.clone()
    }

    /// Records whether the object that the thread maps next may only be read.
    pub(crate) fn set_read_only(&self, is_read_only: bool) {
        lock(&self.0).is_read_only = is_read_only;
    }

    pub(crate) fn is_read_only(&self) -> bool {
        lock(&self.0).is_read_only
    }

    /// Records that the thread maps the copy of `file` with these flags of mmap(2).
    pub(crate) fn note_copy(&self, file: &FileIdentity, flags: i32) {
        lock(&self.0).data.note(file, flags);
    }

    /// Takes those of these files that thread `outer` has unmapped.
    pub(crate) fn take_unmapped(&self, files: &LocalFiles, outer: HostTid) -> Vec<FileIdentity> {
        let mut state = lock(&self.0);
        match state.data.is_empty() {
            true => Vec::new(),
            false => state.data.take_unmapped(files, outer),
        }
    }
}
