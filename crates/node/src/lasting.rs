//! The directories that a host keeps for the projects of its user.
//!
//! Each is `there/NAME/files` in the user's state directory. Beside it are the link `for`, whose text is its path in
//! jobs, and the file `lock`, which containers hold.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use crate::api::paths;

const NAME_BYTES: usize = 32;
const FILES: &str = "files";
const LABEL: &str = "for";
const LOCK: &str = "lock";

/// Returns the name of the directory that jobs of this machine see at a `path`. It outlasts a new host name.
pub fn name(path: &Path) -> String {
    let machine = paths::machine();
    let id = machine.split_whitespace().last().unwrap_or_default();
    let digest = blake3::hash(&[id.as_bytes(), path.as_os_str().as_bytes()].concat());
    digest.to_hex()[..NAME_BYTES].to_owned()
}

/// Returns the name in the path of such a directory on its host.
pub fn name_in(directory: &Path) -> Option<String> {
    let name = directory
        .parent()
        .filter(|_| directory.ends_with(FILES))?
        .file_name()?
        .to_str()?;
    is_name(name).then(|| name.to_owned())
}

fn is_name(text: &str) -> bool {
    text.len() == NAME_BYTES && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn top() -> anyhow::Result<PathBuf> {
    Ok(paths::state_of_user()
        .context("HOME is not set there")?
        .join("there"))
}

fn open_lock(own: &Path) -> std::io::Result<File> {
    // NFS locks only files that are open for writing.
    File::options()
        .read(true)
        .append(true)
        .create(true)
        .open(own.join(LOCK))
}

/// Returns the directory with this `name`, which jobs see at `path`, and a lock that keeps it from being removed.
///
/// # Errors
/// It cannot be made.
pub fn open(name: &str, path: &Path) -> anyhow::Result<(PathBuf, File)> {
    ensure!(is_name(name), "that is no name of a lasting directory");
    let own = top()?.join(name);
    let make = || {
        std::os::unix::fs::DirBuilderExt::mode(fs::DirBuilder::new().recursive(true), 0o700)
            .create(own.join(FILES))?;
        match std::os::unix::fs::symlink(path, own.join(LABEL)) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => open_lock(&own),
        }
    };
    let lock = make().with_context(|| format!("make {}", own.display()))?;
    // A file system without locks only lacks that protection.
    let _ = lock.lock_shared();
    Ok((own.join(FILES), lock))
}
