//! For how long an ssh login, or a container of whole jobs, waits for the next job; and which jobs may share it.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use sys::proc_text;

use crate::host_timeout;

const SECONDS_MAX: u64 = 7 * 86_400;

/// The variables that decide which machine a host's name means.
const VARIABLES: [&str; 5] = [
    "HOME",
    "HOMENODE_SSH",
    "HOMENODE_SOCKET",
    "HOMENODE_CACHE",
    "XDG_CONFIG_HOME",
];
/// The lines of `/proc/self/status` that decide what a process may do with files.
const RIGHTS: [&str; 6] = [
    "Uid:",
    "Gid:",
    "Groups:",
    "CapEff:",
    "NoNewPrivs:",
    "Seccomp_filters:",
];

/// Reads the time as users write it.
///
/// # Errors
/// In words, what is expected.
pub fn parse(text: &str) -> Result<Duration, String> {
    let seconds = host_timeout::seconds(text).filter(|seconds| *seconds <= SECONDS_MAX);
    seconds
        .map(Duration::from_secs)
        .ok_or_else(|| "expected a time of at most 7 days, such as 0, 90s, 15m or 2h".to_owned())
}

/// Returns the device and inode of a file.
pub fn inode(path: &Path) -> Option<(u64, u64)> {
    let meta = std::fs::metadata(path).ok()?;
    Some((meta.dev(), meta.ino()))
}

/// Describes this process's `programs`, rights, limits and namespaces. What lingers serves only jobs for which that is the same.
///
/// # Errors
/// There is no `/proc`.
pub fn surroundings(programs: &Path) -> anyhow::Result<String> {
    let files = [
        "/proc/self/exe".into(),
        programs.join("homenode-runtime"),
        programs.join("mosd"),
    ];
    let programs = files.map(|path| {
        std::fs::metadata(path)
            .ok()
            .map(|meta| (meta.dev(), meta.ino(), meta.ctime(), meta.ctime_nsec()))
    });
    let views = [
        "/",
        "/proc/self/ns/user",
        "/proc/self/ns/pid",
        "/proc/self/ns/uts",
    ]
    .map(|path| inode(path.as_ref()));
    let status = proc_text::read("/proc/self/status").context("read /proc/self/status")?;
    let rights = RIGHTS.map(|field| proc_text::status_field(&status, field));
    let limits = Vec::from_iter(
        (0..sys::limits::KINDS).map(|kind| sys::limits::get(0, kind).ok().map(|limit| limit.hard)),
    );
    let variables = VARIABLES.map(std::env::var_os);
    Ok(format!(
        "{:?}",
        (programs, views, rights, limits, variables)
    ))
}

/// Whether `HOMENODE_SSH` names a file by a relative path, so that ssh has to run in the job's directory.
pub fn is_ssh_relative() -> bool {
    let is_relative = |word: &str| !word.starts_with('/') && Path::new(word).exists();
    std::env::var("HOMENODE_SSH").is_ok_and(|words| words.split_whitespace().any(is_relative))
}

/// What lingers must not keep a disk from being unmounted. On other disks it stays: ssh's configuration may have relative paths.
pub fn leave_removable_directory() {
    let device = |path: &Path| inode(path).map(|(device, _)| device);
    let here = device(".".as_ref());
    if here != device("/".as_ref())
        && here != std::env::var_os("HOME").and_then(|home| device(home.as_ref()))
        && !is_ssh_relative()
    {
        // After a failure the disk is only busy.
        let _ = std::env::set_current_dir("/");
    }
}
