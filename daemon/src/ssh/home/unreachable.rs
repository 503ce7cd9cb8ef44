//! The hosts that could not be reached the last time, as an empty file for each.

use std::fs;
use std::path::PathBuf;

/// The directory of those files; `None`: nothing is kept.
pub(super) struct Unreachable(pub(super) Option<PathBuf>);

impl Unreachable {
    fn path(&self, host: &str) -> Option<PathBuf> {
        Some(
            self.0
                .as_ref()?
                .join(format!("unreachable-{}", host.replace('/', "+"))),
        )
    }

    pub(super) fn has(&self, host: &str) -> bool {
        self.path(host).is_some_and(|path| path.exists())
    }

    pub(super) fn set(&self, host: &str, is_unreachable: bool) {
        // After a failure the next job only waits for another time.
        let _ = self.path(host).map(|path| match is_unreachable {
            true => fs::write(path, ""),
            false => fs::remove_file(path),
        });
    }
}
