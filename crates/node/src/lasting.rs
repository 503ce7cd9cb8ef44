//! The directories that a host keeps for the projects of its user.
//!
//! Each is `there/NAME/files` in the user's state directory. Beside it are the link `for`, whose text is its path in
//! jobs, and the file `lock`, which containers hold.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

use crate::api::paths;

const NAME_BYTES: usize = 32;
const FILES: &str = "files";
const LABEL: &str = "for";
const LOCK: &str = "lock";

/// One of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lasting {
    /// The ssh host that has it; `None`: this machine.
    pub host: Option<String>,
    /// Its path in jobs.
    pub path: PathBuf,
    /// Its path on the host.
    pub directory: PathBuf,
    /// Whether it has just been removed.
    pub is_removed: bool,
}

/// Returns the name of the directory that jobs of this machine see at a `path`. It outlasts a new host name.
pub fn name(path: &Path) -> String {
    let machine = paths::machine();
    let id = machine.split_whitespace().last().unwrap_or_default();
    let digest = blake3::hash(&[id.as_bytes(), path.as_os_str().as_bytes()].concat());
    digest.to_hex()[..NAME_BYTES].to_owned()
}

/// Returns the name in a [`Lasting::directory`].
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

/// Returns all of this user, and removes those with the `unwanted` names.
///
/// # Errors
/// One of those is in use, or cannot be removed.
pub fn list(unwanted: &[String]) -> anyhow::Result<Vec<Lasting>> {
    let mut all = Vec::new();
    for own in fs::read_dir(top()?)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
    {
        let directory = own.join(FILES);
        let (Some(name), Ok(path)) = (name_in(&directory), fs::read_link(own.join(LABEL))) else {
            continue;
        };
        let is_removed = unwanted.contains(&name);
        if is_removed {
            remove(&own).with_context(|| format!("remove the directory for {}", path.display()))?;
        }
        all.push(Lasting {
            host: None,
            path,
            directory,
            is_removed,
        });
    }
    all.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(all)
}

/// Takes a directory's name at once. A large tree takes minutes to go, so a process of its own sees to that.
fn remove(own: &Path) -> anyhow::Result<()> {
    ensure!(
        !matches!(open_lock(own)?.try_lock(), Err(TryLockError::WouldBlock)),
        "a container shows it: `mosctl containers --end` ends those of this machine"
    );
    let trash = tempfile::Builder::new()
        .prefix("removed-")
        .tempdir_in(top()?)?
        .keep();
    fs::rename(own, &trash)?;
    let mut remover = Command::new("/bin/sh");
    // It also takes what a remover has left that was killed. Go's module cache is read-only.
    remover
        .args(["-c", "{ chmod -R u+rwX removed-*; rm -rf removed-*; } &"])
        .current_dir(top()?);
    remover
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    sys::process::in_own_session(&mut remover, None);
    Ok(remover.status().map(drop)?)
}
