//! Whether a thread sees files as the home proxy does, which finds the cached answers with its own rights.

use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use image::capture::status_field;
use protocol::messages::path_cache::View;

use sys::thread::lock;

use super::{PathCache, kept};

/// Fields of `/proc/PID/status` that decide what a thread may do. Landlock needs the last one.
const RIGHTS: [&str; 5] = ["Uid:", "Gid:", "Groups:", "CapEff:", "NoNewPrivs:"];

/// What the result of a look at an absolute path depends on.
#[derive(PartialEq, Eq)]
struct Standpoint {
    rights: [Option<String>; 5],
    root: PathBuf,
    mounts: PathBuf,
    /// Of a security module.
    label: Option<Vec<u8>>,
}

impl Standpoint {
    fn of(thread: &Path) -> Option<Standpoint> {
        let status = sys::proc_text::read(thread.join("status")).ok()?;
        Some(Standpoint {
            rights: RIGHTS.map(|name| status_field(&status, name).map(str::to_owned)),
            root: fs::read_link(thread.join("root")).ok()?,
            mounts: fs::read_link(thread.join("ns/mnt")).ok()?,
            label: fs::read(thread.join("attr/current")).ok(),
        })
    }
}

/// Whether the process of `thread` may hold record locks. Reading `/proc/locks` would take milliseconds.
fn may_have_locks(thread: &Path) -> bool {
    /// Most descriptors that are checked.
    const DESCRIPTORS_MAX: usize = 128;
    let has_lock = |shown: String| {
        shown
            .lines()
            .any(|line| line.starts_with("lock:") && line.contains("POSIX"))
    };
    fs::read_dir(thread.join("fdinfo")).map_or(true, |all| {
        all.flatten().enumerate().any(|(index, entry)| {
            index >= DESCRIPTORS_MAX || sys::proc_text::read(entry.path()).is_ok_and(has_lock)
        })
    })
}

impl PathCache {
    /// Returns how thread `tid` of a deputy sees files.
    pub(crate) fn view(&self, tid: i32) -> View {
        static OWN: LazyLock<Option<Standpoint>> =
            LazyLock::new(|| Standpoint::of(Path::new("/proc/self")));
        let thread = PathBuf::from(format!("/proc/{tid}"));
        if let Some(mount) = kept::mount_of(&thread.join("cwd")) {
            lock(&self.state).files.allow_mount(mount);
        }
        View {
            generation: self.generation(),
            is_usual: OWN.is_some() && Standpoint::of(&thread) == *OWN,
            outlasts_exec: OWN.as_ref().is_some_and(|own| own.label.is_none()),
            has_locks: may_have_locks(&thread),
            directory: self.watched_path(&thread.join("cwd")),
        }
    }

    /// Returns the path of the directory behind `link`, which leads there for the rest of the generation.
    fn watched_path(&self, link: &Path) -> Option<Vec<u8>> {
        let path = fs::read_link(link).ok()?;
        self.walk(&path)?;
        let inode = |path: &Path| fs::metadata(path).ok().map(|meta| (meta.dev(), meta.ino()));
        (inode(&path)? == inode(link)?).then(|| path.into_os_string().into_vec())
    }
}
