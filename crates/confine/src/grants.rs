//! The files that a confined job gets.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use node::api::job_setup::Right;

/// The system's directories, as far as they exist.
const SYSTEM: [&str; 14] = [
    "/usr",
    "/bin",
    "/sbin",
    "/lib",
    "/lib32",
    "/lib64",
    "/opt",
    "/proc",
    "/sys",
    "/nix/store",
    "/gnu/store",
    "/snap",
    "/var/cache/fontconfig",
    "/run/systemd/resolve",
];
pub(crate) const SETTINGS: &str = "/etc";
const DEVICES: [&str; 6] = [
    "/dev/null",
    "/dev/zero",
    "/dev/full",
    "/dev/random",
    "/dev/urandom",
    "/dev/tty",
];

/// A file or directory by its canonical path, with a right to it.
pub type Grant = (OsString, Right);

/// Returns the grant for a path that the user has named.
///
/// # Errors
/// It does not exist.
pub fn of(path: &Path, right: Right) -> anyhow::Result<Grant> {
    let found = fs::canonicalize(path).map_err(|error| {
        anyhow!(
            "allow {}: {error}; only what exists can be allowed",
            path.display()
        )
    })?;
    Ok((found.into(), right))
}

/// Returns what every job gets: the system's files, the settings of git, and the files that this process has inherited.
pub fn usual() -> Vec<Grant> {
    let system = SYSTEM
        .iter()
        .chain(&["/etc/resolv.conf"])
        .map(|path| (path, Right::Read));
    let devices = DEVICES.iter().map(|path| (path, Right::All));
    let existing = |(path, right): (&&str, Right)| of(path.as_ref(), right).ok();
    let mut grants = Vec::from_iter(system.chain(devices).filter_map(existing));
    // Root owns the machine's secrets there, and would read them even without capabilities.
    match nix::unistd::geteuid().is_root() {
        true => grants.extend(public_parts(SETTINGS.into())),
        false => grants.push((SETTINGS.into(), Right::Read)),
    }
    grants.push((SETTINGS.into(), Right::List));
    if let Some(home) = std::env::home_dir() {
        let config =
            std::env::var_os("XDG_CONFIG_HOME").map_or_else(|| home.join(".config"), PathBuf::from);
        let files = crate::git_settings::harmless(&home, &config);
        grants.extend(files.iter().filter_map(|file| of(file, Right::Read).ok()));
    }
    grants.extend(inherited());
    grants
}

/// Whether `path` is among the system's programs or devices.
pub(crate) fn is_of_system(path: &Path) -> bool {
    SYSTEM
        .iter()
        .chain(&["/dev"])
        .any(|system| path.starts_with(system))
}

/// Returns as few grants as cover all below `path` that everybody may read.
fn public_parts(path: PathBuf) -> Vec<Grant> {
    /// Returns whether all of it is public. Otherwise adds the parts that are.
    fn visit(path: &Path, meta: &fs::Metadata, parts: &mut Vec<Grant>) -> bool {
        if meta.mode() & libc::S_IROTH == 0 || !meta.is_dir() {
            return meta.mode() & libc::S_IROTH != 0;
        }
        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        let entries =
            entries.filter(|entry| entry.file_type().is_ok_and(|kind| !kind.is_symlink()));
        let is_public = |entry: &fs::DirEntry| {
            entry
                .metadata()
                .is_ok_and(|meta| visit(&entry.path(), &meta, parts))
        };
        let (public, secret): (Vec<_>, Vec<_>) = entries.partition(is_public);
        if !secret.is_empty() {
            for entry in public {
                parts.push((entry.path().into(), Right::Read));
            }
        }
        secret.is_empty()
    }
    let mut parts = Vec::new();
    if fs::metadata(&path).is_ok_and(|meta| visit(&path, &meta, &mut parts)) {
        parts.push((path.into(), Right::Read));
    }
    parts
}

/// Returns the files and terminals that the command inherits, so that names such as `/dev/stdout` work.
fn inherited() -> Vec<Grant> {
    let grant = |entry: fs::DirEntry| {
        let (link, file) = (entry.metadata().ok()?, fs::metadata(entry.path()).ok()?);
        (file.is_file() || file.file_type().is_char_device() || file.file_type().is_fifo())
            .then_some(())?;
        // The link has the mode of the descriptor.
        let right = match link.mode() & (libc::S_IRUSR | libc::S_IWUSR) {
            0 => return None,
            libc::S_IRUSR => Right::Read,
            libc::S_IWUSR => Right::Write,
            _ => Right::All,
        };
        of(&entry.path(), right).ok()
    };
    fs::read_dir("/proc/self/fd")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(grant)
        .collect()
}

/// Grants, for lookups. They belong to inodes, as the rules of Landlock do: a file keeps its right under another name, and one that
/// takes its place has none.
pub struct Index(HashMap<(u64, u64), Vec<Right>>);

fn inode(path: &Path) -> Option<(u64, u64)> {
    fs::symlink_metadata(path)
        .ok()
        .map(|meta| (meta.dev(), meta.ino()))
}

impl Index {
    /// Looks up the files that the `grants` name now.
    pub fn of(grants: &[Grant]) -> Index {
        let mut index: HashMap<_, Vec<_>> = HashMap::new();
        for (path, right) in grants {
            if let Some(inode) = inode(path.as_ref()) {
                index.entry(inode).or_default().push(*right);
            }
        }
        Index(index)
    }

    /// Whether the job has the `wanted` right to this canonical path.
    pub(crate) fn allows(&self, path: &Path, wanted: Right) -> bool {
        self.allows_below(path.ancestors().filter_map(inode), wanted)
    }

    /// The same for a file that is one of these `inodes`, and below the others. Each is a device and an inode number.
    pub fn allows_below(&self, inodes: impl Iterator<Item = (u64, u64)>, wanted: Right) -> bool {
        let includes = |right: &Right| {
            *right == wanted
                || *right == Right::All
                || (*right, wanted) == (Right::Read, Right::List)
        };
        inodes
            .filter_map(|inode| self.0.get(&inode))
            .flatten()
            .any(includes)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn secrets_among_the_settings_are_left_out() {
        let root = tempfile::tempdir().unwrap();
        for (name, mode) in [
            ("", 0o755),
            ("open/", 0o755),
            ("open/a", 0o644),
            ("ssh/", 0o755),
            ("ssh/key", 0o600),
            ("ssh/key.pub", 0o644),
            ("private/", 0o700),
            ("private/b", 0o644),
        ] {
            let path = root.path().join(name);
            if name.ends_with('/') {
                fs::create_dir(&path).unwrap()
            } else if !name.is_empty() {
                fs::write(&path, "").unwrap()
            }
            fs::set_permissions(&path, PermissionsExt::from_mode(mode)).unwrap();
        }
        let index = Index::of(&public_parts(root.path().into()));
        let readable = [
            "open/a",
            "open/new",
            "ssh/key.pub",
            "ssh/key",
            "private/b",
            "opener",
        ]
        .map(|name| index.allows(&root.path().join(name), Right::Read));
        assert_eq!(readable, [true, true, true, false, false, false]);
        assert!(!index.allows(&root.path().join("open/a"), Right::Write));
    }
}
