//! Directories that are removed however this process ends, also by SIGKILL.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use tempfile::TempDir;

/// Removes `$0` by the command `$1` when its input ends. Programs that are about to end may still be using it.
const REMOVES: &str =
    r#"read -r _; for _ in 1 2 3; do [ -e "$0" ] && ! $1 -- "$0" || break; sleep 1; done"#;

/// A process that removes a directory when this is dropped, or this process has ended.
#[derive(Debug)]
pub(crate) struct Remover(Child);

impl Remover {
    pub(crate) fn new(command: &str, directory: &Path) -> Result<Remover> {
        let remover = Command::new("sh")
            .args(["-c", REMOVES])
            .arg(directory)
            .arg(command)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Ctrl-C must not reach it.
            .process_group(0)
            .spawn();
        remover.map(Remover).context("start sh")
    }
}

impl Drop for Remover {
    fn drop(&mut self) {
        // Closes the pipe first.
        let _ = self.0.wait();
    }
}

/// A temporary directory.
#[derive(Debug)]
pub struct Temporary {
    _remover: Remover,
    directory: TempDir,
}

impl Temporary {
    /// Makes a directory whose name begins with `prefix`.
    ///
    /// # Errors
    /// The directory cannot be made, or there is no shell.
    pub fn new(prefix: &str) -> Result<Temporary> {
        let directory = tempfile::Builder::new().prefix(prefix).tempdir();
        let directory = directory.context("make a temporary directory")?;
        Ok(Temporary {
            _remover: Remover::new("rm -rf", directory.path())?,
            directory,
        })
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}
