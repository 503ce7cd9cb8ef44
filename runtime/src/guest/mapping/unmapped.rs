//! Tells home which files a guest has unmapped. Home keeps a mapped file open under a lease, so that its disk space stays
//! in use and its writers wait.
//!
//! The runtime does not see munmap(2). It checks before each call of a process with one thread whether its mappings of
//! data files are still there. Libraries and files of the system are left out: there are many, and they stay.

use std::fs::File;
use std::os::fd::AsFd;

use image::capture::maps;
use image::process_state::mapped_files::{FileIdentity, LocalFiles};

use crate::host_tid::HostTid;

/// Most files that are checked.
const FILES_MAX: usize = 16;
/// Most mappings of a process in which they are searched.
const MAPPINGS_MAX: usize = 2048;
const SYSTEM: [&str; 3] = ["/usr/", "/etc/", "/lib"];

/// The data files that a thread has mapped.
#[derive(Debug, Default)]
pub(super) struct MappedData {
    /// Each with the address and the local inode of a mapping, once that was found.
    files: Vec<(FileIdentity, Option<(u64, u64)>)>,
    /// `/proc/PID/maps`.
    list: Option<File>,
    /// The checks would cost too much.
    is_off: bool,
}

impl MappedData {
    /// Records that the thread is about to map a copy of `file`, with these `flags` of mmap(2).
    pub(super) fn note(&mut self, file: &FileIdentity, flags: i32) {
        // ld.so sets this flag.
        let is_data = flags & libc::MAP_DENYWRITE == 0
            && !SYSTEM.iter().any(|folder| file.path.starts_with(folder));
        let is_new = self
            .files
            .iter()
            .all(|(known, _)| known.mapped() != file.mapped());
        if is_data && is_new && !self.is_off && self.files.len() < FILES_MAX {
            self.files.push((file.clone(), None));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Removes and returns the files that process `outer` has unmapped.
    pub(super) fn take_unmapped(
        &mut self,
        local: &LocalFiles,
        outer: HostTid,
    ) -> Vec<FileIdentity> {
        self.try_take_unmapped(local, outer).unwrap_or_else(|| {
            (self.files, self.list, self.is_off) = (Vec::new(), None, true);
            Vec::new()
        })
    }

    /// `None`: that cannot be checked cheaply.
    fn try_take_unmapped(
        &mut self,
        local: &LocalFiles,
        outer: HostTid,
    ) -> Option<Vec<FileIdentity>> {
        if self.list.is_none() {
            self.list = outer.open("maps").ok();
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
        let lines = maps::read(outer.raw())
            .ok()
            .filter(|lines| lines.len() <= MAPPINGS_MAX)?;
        self.files.iter_mut().for_each(|(_, place)| *place = None);
        for line in lines.iter().filter(|line| line.inode != 0) {
            let Some(home) = local.home_of(line.inode, &line.name) else {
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
