//! Tells home which files a guest has unmapped. Home keeps a mapped file open under a lease, so that its disk space stays
//! in use and its writers wait.
//!
//! The runtime does not see munmap(2). It checks before each call of a process with one thread whether its mappings of
//! data files are still there. Libraries and files of the system are left out: there are many, and they stay.

use std::fs::File;
use std::os::fd::AsFd;
use std::sync::Arc;

use image::capture::maps;
use image::process_state::mapped_files::FileIdentity;
use sys::thread::lock;

use crate::guest::Thread;
use crate::supervisor::Supervisor;

/// Most files that are checked.
const FILES_MAX: usize = 16;
/// Most mappings of a process in which they are searched.
const MAPPINGS_MAX: usize = 2048;
const SYSTEM: [&str; 3] = ["/usr/", "/etc/", "/lib"];

/// The data files that a thread has mapped.
#[derive(Debug, Default)]
pub(crate) struct MappedData {
    /// Each with the address and the local inode of a mapping, once that was found.
    files: Vec<(FileIdentity, Option<(u64, u64)>)>,
    /// `/proc/PID/maps`.
    list: Option<File>,
    /// The checks would cost too much.
    is_off: bool,
}

/// Records that `thread` is about to map a copy of `file`, with these `flags` of mmap(2).
pub(crate) fn note(thread: &Thread, file: &FileIdentity, flags: i32) {
    // ld.so sets this flag.
    let is_data = flags & libc::MAP_DENYWRITE == 0
        && !SYSTEM.iter().any(|folder| file.path.starts_with(folder));
    let data = &mut lock(&thread.state).mapped_data;
    let is_new = data
        .files
        .iter()
        .all(|(known, _)| known.mapped() != file.mapped());
    if is_data && is_new && !data.is_off && data.files.len() < FILES_MAX {
        data.files.push((file.clone(), None));
    }
}

/// Tells home of the files that are no longer mapped, before a call of `thread`.
pub(crate) fn report(supervisor: &Supervisor, thread: &Thread) {
    let process = &thread.process;
    // Another thread may be about to map the file again.
    if !process.ahead.is_alone()
        || Arc::strong_count(&process.memory_shared) > 1
        || lock(&thread.state).mapped_data.files.is_empty()
    {
        return;
    }
    let mut data = std::mem::take(&mut lock(&thread.state).mapped_data);
    let gone = data.take_unmapped(supervisor, thread.outer);
    if gone.is_none() {
        data = MappedData {
            is_off: true,
            ..MappedData::default()
        };
    }
    lock(&thread.state).mapped_data = data;
    for file in gone.into_iter().flatten() {
        if let Some(link) = lock(&thread.link).as_mut() {
            link.opened.unmap(&file);
        }
    }
}

impl MappedData {
    /// Removes and returns the files that process `outer` has unmapped. `None`: that cannot be checked cheaply.
    fn take_unmapped(&mut self, supervisor: &Supervisor, outer: i32) -> Option<Vec<FileIdentity>> {
        if self.list.is_none() {
            self.list = File::open(format!("/proc/{outer}/maps")).ok();
        }
        let (list, mut are_found) = (self.list.as_ref()?.as_fd(), true);
        for (_, place) in &self.files {
            are_found &= match *place {
                // ENOTTY before Linux 6.11.
                Some((address, inode)) => sys::maps::inode_at(list, address).ok()? == Some(inode),
                None => false,
            };
        }
        if are_found {
            return Some(Vec::new());
        }
        let lines = maps::read(outer)
            .ok()
            .filter(|lines| lines.len() <= MAPPINGS_MAX)?;
        self.files.iter_mut().for_each(|(_, place)| *place = None);
        for line in lines.iter().filter(|line| line.inode != 0) {
            let Some(home) = supervisor.files.home_of(line.inode, &line.name) else {
                continue;
            };
            // Files with the same content may have one copy here.
            for (_, place) in self
                .files
                .iter_mut()
                .filter(|(file, _)| file.digest == home.digest || file.mapped() == home.mapped())
            {
                *place = Some((line.start, line.inode));
            }
        }
        let gone = self.files.extract_if(.., |(_, place)| place.is_none());
        Some(gone.map(|(file, _)| file).collect())
    }
}
