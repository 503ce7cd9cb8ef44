//! Copies of programs and libraries in which CPUID faults.
//!
//! Only executable mappings use them. Their pages are clean, so no image has them, and the next node maps its own file.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

use image::process_state::processor_faults::{PATCHED_CPUID, PATCHED_NAME};
use image::schema::FileIdentity;
use sys::thread::lock;

use super::sites;
use crate::files::contents::Contents;

/// Most contents that are remembered. The others are searched again.
const REMEMBERED_MAX: usize = 16 << 10;

#[derive(Default)]
pub(super) struct PatchedCode {
    /// Whether the content with a digest is known to need no copy. Each is locked while its copy is made.
    is_plain: Mutex<HashMap<[u8; 32], Arc<Mutex<bool>>>>,
}

impl PatchedCode {
    /// Returns the copy of `file`. `None`: it needs none, or can have none.
    pub(super) fn of(
        &self,
        contents: &Contents,
        identity: &FileIdentity,
        file: &File,
    ) -> Option<Arc<File>> {
        let entry = self.entry(identity);
        let mut is_plain = lock(&entry);
        // A host does not have all of a large file.
        if *is_plain || identity.is_large() {
            return None;
        }
        if let Some(copy) = contents.files.find_variant(identity) {
            return Some(copy);
        }
        let adopt = |copy: File| contents.files.adopt_variant(identity, &copy);
        let made = patch(file).and_then(|copy| copy.map(adopt).transpose());
        let made = made.inspect_err(|error| {
            tracing::warn!("{} sees this node's processor: {error}", identity.path)
        });
        *is_plain = matches!(made, Ok(None));
        contents.evictor.evict_if_due();
        made.ok()?
    }

    fn entry(&self, identity: &FileIdentity) -> Arc<Mutex<bool>> {
        let mut all = lock(&self.is_plain);
        if all.len() >= REMEMBERED_MAX {
            all.clear();
        }
        Arc::clone(all.entry(identity.digest).or_default())
    }
}

fn patch(file: &File) -> io::Result<Option<File>> {
    // The copy before the search: a file of this node may shrink while it is mapped.
    let mut copy = sys::memfd::create(PATCHED_NAME)?;
    io::copy(
        &mut File::open(format!("/proc/self/fd/{}", file.as_raw_fd()))?,
        &mut copy,
    )?;
    let sites = sites::find(&sys::file_view::of(&copy)?);
    for site in &sites {
        copy.write_all_at(&PATCHED_CPUID, *site as u64)?;
    }
    Ok((!sites.is_empty()).then_some(copy))
}
