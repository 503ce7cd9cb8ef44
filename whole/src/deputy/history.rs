//! The directories that a command has used the last time. A new container gets their listings without asking.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use node::history::Histories;
use sys::thread::lock;

use super::answers::in_turns;
use super::mirror::{Mirror, serving::listing};
use super::parts::Deputy;
use crate::shared::job::Spec;

/// Most bytes for one command.
const BYTES_MAX: usize = 4 << 20;
/// Directories that are listed before their listings are sent.
const AT_ONCE: usize = 16;

/// The record of one program in one directory.
pub(super) struct History {
    all: Histories,
    key: [u8; 32],
}

impl History {
    /// `None`: the user has no cache.
    pub(super) fn of(spec: &Spec) -> Option<History> {
        let name = [spec.directory.as_bytes(), spec.command.first()?.as_bytes()].join(&0);
        Some(History {
            all: Histories::open(&node::cache::of_user()?)?,
            key: blake3::derive_key("homenode: directories of a whole job", &name),
        })
    }

    /// Lists those on local disks while the deputy `waits` for its host, and no longer.
    pub(super) fn list_during<T>(&self, mirror: &mut Mirror, waits: impl FnOnce() -> T) -> T {
        let is_over = AtomicBool::new(false);
        let list = || {
            let directories = self
                .read()
                .into_iter()
                .take_while(|_| !is_over.load(Relaxed));
            directories.for_each(|directory| mirror.list_along_locally(&directory));
        };
        std::thread::scope(|scope| {
            // Without the thread they are listed when the job has started.
            let _ = std::thread::Builder::new()
                .name("history".to_owned())
                .spawn_scoped(scope, list);
            let result = waits();
            is_over.store(true, Relaxed);
            result
        })
    }

    /// Sends those listings, unless the container has had this command before.
    pub(super) fn replay(&self, deputy: &Deputy) {
        if lock(&deputy.histories).contains_key(&self.key) {
            return;
        }
        for some in self.read().chunks(AT_ONCE) {
            in_turns(deputy, |mirror| {
                some.iter()
                    .for_each(|directory| _ = listing::list_along(mirror, directory))
            });
        }
    }

    /// Records the directories that jobs have used, unless no file has been added since this command's last run.
    pub(super) fn record(&self, deputy: &Deputy) {
        let mirror = lock(&deputy.mirror);
        let used = mirror.used_files();
        let before = lock(&deputy.histories).insert(self.key, used);
        if before != Some(used) {
            let directories = mirror.used_directories();
            drop(mirror);
            self.write(&directories);
        }
    }

    fn read(&self) -> Vec<PathBuf> {
        let bytes = self.all.load(&self.key).unwrap_or_default();
        bytes
            .split(|byte| *byte == 0)
            .filter(|path| path.starts_with(b"/"))
            .map(|path| OsStr::from_bytes(path).into())
            .collect()
    }

    fn write(&self, directories: &[PathBuf]) {
        let paths = directories.iter().map(|path| path.as_os_str().as_bytes());
        let mut bytes = Vec::from_iter(paths).join(&0);
        // A part is as good as a shorter list.
        bytes.truncate(BYTES_MAX);
        self.all.replace(&self.key, &bytes);
    }
}
