//! The directories of the named host's CPUs, which home's sysfs lacks. The paths of wide processes lead to a copy at home.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, symlink};
use std::path::{Component, Path, PathBuf};

use node::resources::cpus::DIRECTORY;
use protocol::messages::cpus::{CpuQuestion, TOPOLOGY_FILES_MAX};
use syscalls::wire::WireCall;

use super::Cpus;
use crate::process::deputy::Deputy;

/// Most names in the path of a copied file, as in `cpu0/cache/index0/size`.
const DEPTH_MAX: usize = 4;

impl Cpus {
    /// Changes the `args` of a call that reads those directories. The call lies in `data`, which the deputy has at `base`.
    pub(crate) fn redirect(
        &self,
        deputy: &Deputy,
        call: &WireCall<'_>,
        (data, base): (&mut [u8], u64),
        args: &mut [u64; 6],
    ) -> Option<()> {
        let copy = Path::new(&self.named.as_ref()?.directory);
        let index = path_that_is_read(call)?;
        let below = call.path(index)?.strip_prefix(DIRECTORY).ok()?;
        (below.as_os_str().is_empty() || is_copied(below)).then_some(())?;
        self.count(deputy)?;
        let is_made = self.has_topology.get_or_init(|| {
            let files: Option<Vec<_>> =
                deputy.host.inspector.ask_about_cpus(&CpuQuestion::Topology);
            let warn = |error: &io::Error| {
                tracing::warn!("copy a host's topology to {}: {error}", copy.display())
            };
            files.is_some_and(|files| {
                !files.is_empty() && make(copy, &files).inspect_err(warn).is_ok()
            })
        });
        // The process may have another root directory.
        let seen =
            Path::new(&format!("/proc/{}/root", deputy.pid)).join(copy.strip_prefix("/").ok()?);
        (*is_made && seen.exists()).then_some(())?;
        let path = [copy.join(below).as_os_str().as_encoded_bytes(), b"\0"].concat();
        let at = call.space_bytes();
        data.get_mut(at..at + path.len())?.copy_from_slice(&path);
        args[index] = base + at as u64;
        Some(())
    }
}

/// Returns the argument that names a file which `call` only reads or examines.
fn path_that_is_read(call: &WireCall<'_>) -> Option<usize> {
    use libc::*;
    let reads = |flags: u64| flags as i32 & (O_ACCMODE | O_CREAT | O_TRUNC) == O_RDONLY;
    #[expect(non_upper_case_globals, reason = "the names of libc")]
    match i64::from(call.nr) {
        SYS_open if reads(call.args[1]) => Some(0),
        SYS_openat if reads(call.args[2]) => Some(1),
        SYS_stat | SYS_lstat | SYS_access | SYS_readlink | SYS_chdir | SYS_getxattr
        | SYS_lgetxattr | SYS_listxattr | SYS_llistxattr => Some(0),
        SYS_newfstatat | SYS_statx | SYS_faccessat | SYS_faccessat2 | SYS_readlinkat => Some(1),
        _ => None,
    }
}

/// Whether a relative path stays within the directories that are the host's.
fn is_copied(path: &Path) -> bool {
    let is_cpu = |name: &str| {
        name.strip_prefix("cpu")
            .is_some_and(|number| number.parse::<u16>().is_ok())
    };
    let first = path.iter().next().and_then(OsStr::to_str);
    first.is_some_and(|name| name == "smt" || is_cpu(name))
        && path
            .components()
            .all(|part| matches!(part, Component::Normal(_)))
}

/// Makes the directory `copy`, of a host's `files` and of links to home's other entries.
fn make(copy: &Path, files: &[(PathBuf, String)]) -> io::Result<()> {
    let mut directories = DirBuilder::new();
    directories.mode(0o755).create(copy)?;
    directories.recursive(true);
    let plain = files
        .iter()
        .filter(|(path, _)| is_copied(path) && path.iter().count() <= DEPTH_MAX);
    for (path, text) in plain.take(TOPOLOGY_FILES_MAX) {
        let path = copy.join(path);
        directories.create(path.parent().unwrap_or(copy))?;
        let mut file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o444)
            .open(path)?;
        file.write_all(text.as_bytes())?;
    }
    for entry in fs::read_dir(DIRECTORY)?.flatten() {
        if !is_copied(entry.file_name().as_ref()) {
            symlink(entry.path(), copy.join(entry.file_name()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_can_write_only_below_its_cpus() {
        let top = tempfile::tempdir().unwrap();
        let (copy, outside) = (top.path().join("copy"), top.path().join("outside"));
        let paths = [
            "cpu77/topology/core_id",
            "cpu77/../../outside",
            outside.to_str().unwrap(),
            "online",
            "",
        ];
        make(&copy, &paths.map(|path| (path.into(), "7\n".to_owned()))).unwrap();
        assert_eq!(fs::read_to_string(copy.join(paths[0])).unwrap(), "7\n");
        assert!(!outside.exists() && copy.join("online").is_symlink());
    }
}
