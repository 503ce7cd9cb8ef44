//! Prepared copies of the files that have the C library's code: libc, its loader, and static programs.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

use image::Image;
use image::capture::maps;
use image::process_state::mapped_files::{FileIdentity, LocalFiles};
use image::process_state::shared_memory;
use image::schema::PAGE_BYTES;
use sys::thread::lock;
use sys::{ptrace, vm};

use super::sites::{self, Patch};

/// Longest file that is copied, and most files of a job.
const BYTES_MAX: u64 = 64 << 20;
const FILES_MAX: usize = 16;

/// The prepared files of this host; `None` where one cannot be prepared.
#[derive(Default)]
pub(crate) struct Libraries(Mutex<HashMap<FileIdentity, Option<Prepared>>>);

struct Prepared {
    file: Arc<File>,
    patches: Vec<Patch>,
}

/// Returns the last part of a file's path.
pub(super) fn name(file: &FileIdentity) -> &str {
    file.path.rsplit('/').next().unwrap_or_default()
}

/// Whether a file is the GNU C library or its loader.
pub(crate) fn is_meant(file: &FileIdentity) -> bool {
    ["libc.so.6", "libc-2.", "ld-linux-x86-64.so.2", "ld-2."]
        .iter()
        .any(|known| name(file).starts_with(known))
}

impl Libraries {
    /// Returns the prepared copy of `original`. `known` learns that it stands for the same file at home.
    pub(crate) fn prepared(
        &self,
        identity: &FileIdentity,
        original: &File,
        known: &LocalFiles,
    ) -> Option<Arc<File>> {
        let prepare = || -> io::Result<Prepared> {
            let mut bytes = vec![0; identity.bytes as usize];
            original.read_exact_at(&mut bytes, 0)?;
            let patches = sites::patches(&bytes)
                .ok_or_else(|| io::Error::other("no call in it can be changed"))?;
            for patch in &patches {
                bytes[patch.offset..][..patch.new.len()].copy_from_slice(&patch.new);
            }
            let copy = sys::memfd::create(c"homenode-file")?;
            copy.write_all_at(&bytes, 0)?;
            known.stands_for(&copy, identity.clone())?;
            Ok(Prepared {
                file: shared_memory::read_only(&copy)?,
                patches,
            })
        };
        let mut all = lock(&self.0);
        if !all.contains_key(identity) && all.len() < FILES_MAX && identity.bytes <= BYTES_MAX {
            let complain =
                |error: &io::Error| tracing::debug!("prepare {}: {error}", identity.path);
            all.insert(identity.clone(), prepare().inspect_err(complain).ok());
        }
        Some(Arc::clone(&all.get(identity)?.as_ref()?.file))
    }

    /// Calls `visit` with each patch that process `outer` has in its memory, and with its address.
    fn each_patch(
        &self,
        outer: i32,
        known: &LocalFiles,
        mut visit: impl FnMut(u64, &Patch) -> io::Result<()>,
    ) -> io::Result<()> {
        let all = lock(&self.0);
        for line in maps::read(outer)? {
            let prepared = known
                .home_of(line.inode, &line.name)
                .and_then(|file| all.get(&file)?.as_ref());
            for patch in prepared.iter().flat_map(|prepared| &prepared.patches) {
                let (at, mut now) = (
                    (line.start + patch.offset as u64).wrapping_sub(line.offset),
                    patch.old.clone(),
                );
                if (line.start..line.end).contains(&at)
                    && vm::read(outer, at, &mut now).is_ok()
                    && now == patch.new
                {
                    visit(at, patch)?;
                }
            }
        }
        Ok(())
    }

    /// Puts the original instructions into `bytes`, which were read from address `from` of process `outer`.
    pub(crate) fn undo_in_read(
        &self,
        outer: i32,
        known: &LocalFiles,
        from: u64,
        bytes: &mut [u8],
    ) -> io::Result<()> {
        self.each_patch(outer, known, |at, patch| {
            for (address, old) in (at..).zip(&patch.old) {
                if let Some(byte) = bytes.get_mut(address.wrapping_sub(from) as usize) {
                    *byte = *old;
                }
            }
            Ok(())
        })
    }

    /// Puts the original instructions back into the pages of a library that the stopped process of `image` has
    /// written itself: those travel with it. Islands stay, for the process may go on here.
    pub(crate) fn undo_in_written(
        &self,
        outer: i32,
        known: &LocalFiles,
        image: &mut Image,
    ) -> io::Result<()> {
        self.each_patch(outer, known, |at, patch| {
            let travels = image
                .pages
                .iter()
                .any(|run| (run.start..run.start + run.count * PAGE_BYTES).contains(&at));
            if travels && !patch.is_island() {
                image.sums.clear();
                ptrace::poke(outer, at, &patch.old)?;
            }
            Ok(())
        })
    }
}
