//! A temporary directory that is removed however this process ends, also by SIGKILL.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use tempfile::TempDir;

/// Removes `$0` when its input ends. Programs that are about to end may still be writing there.
const REMOVES: &str = r#"read -r _; for _ in 1 2 3; do rm -rf -- "$0" && break; sleep 1; done"#;

/// The directory, and the process that removes it.
#[derive(Debug)]
pub struct Temporary {
    directory: TempDir,
    remover: Child,
}

impl Temporary {
    /// Makes a directory whose name begins with `prefix`.
    ///
    /// # Errors
    /// The directory cannot be made, or there is no shell.
    pub fn new(prefix: &str) -> Result<Temporary> {
        let directory = tempfile::Builder::new().prefix(prefix).tempdir();
        let directory = directory.context("make a temporary directory")?;
        let remover = Command::new("sh")
            .args(["-c", REMOVES])
            .arg(directory.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Ctrl-C must not reach it.
            .process_group(0)
            .spawn()
            .context("start sh")?;
        Ok(Temporary { directory, remover })
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        // Closes the pipe first.
        let _ = self.remover.wait();
    }
}
