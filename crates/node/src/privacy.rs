//! Which of home's files a host may get before a job reads them, and which it may keep. Home decides, by this one rule
//! for ordinary and whole jobs.

mod ignored;
mod names;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use sys::thread::lock;

/// The permissions that others need in order to read a file, and to read a directory.
const FILE_IS_OPEN: u32 = 0o004;
const DIRECTORY_IS_OPEN: u32 = 0o005;
/// Most projects that count. The oldest is dropped.
const PROJECTS_MAX: usize = 64;
/// The system's directories. Users and services keep data in the others, such as `/opt`, `/srv` and `/var`.
const SYSTEM: [&str; 10] = [
    "/usr",
    "/etc",
    "/bin",
    "/sbin",
    "/lib",
    "/lib32",
    "/lib64",
    "/nix/store",
    "/gnu/store",
    "/snap",
];

/// What a host may do with the content of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exposure {
    /// Get it once a process of the job has begun to read it, and keep it in memory.
    Private,
    /// Get it then, and cache it.
    OnDemand,
    /// Also prefetch it.
    Prefetched,
}

/// The directories that the rule depends on.
#[derive(Debug, Default)]
pub struct Privacy {
    home: Option<PathBuf>,
    projects: Vec<Project>,
    ignored: Mutex<ignored::Ignored>,
}

/// The tree in which a job works. The user has chosen to show it to the host.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Project {
    top: PathBuf,
    /// Whether the user's umask has closed all of it, so that a mode there marks no secret.
    is_closed_throughout: bool,
    /// Whether its files may be prefetched unless they are ignored.
    is_prefetched: bool,
}

fn is_open(mode: u32) -> bool {
    let needed = match mode & libc::S_IFMT {
        libc::S_IFDIR => DIRECTORY_IS_OPEN,
        _ => FILE_IS_OPEN,
    };
    mode & needed == needed
}

impl Privacy {
    /// Returns the rule for the user of this process, whose home directory is `HOME`.
    pub fn of_user() -> Privacy {
        Privacy::of_home(std::env::var_os("HOME").unwrap_or_default().as_ref())
    }

    /// Returns the rule for a user with this `home` directory.
    pub fn of_home(home: &Path) -> Privacy {
        Privacy {
            home: fs::canonicalize(home).ok(),
            ..Privacy::default()
        }
    }

    /// Exempts the project of a job that works in `directory` with this `umask`: the nearest git repository, or else
    /// that directory. The home directory, and those above it, are no project. Returns the top of a new project.
    pub fn add_project(&mut self, directory: &Path, umask: u32) -> Option<PathBuf> {
        // Each job begins with the present rules.
        self.ignored = Mutex::default();
        let holds_home = |path: &&Path| {
            path.parent().is_none() || self.home.iter().any(|home| home.starts_with(path))
        };
        let upwards = directory.ancestors().take_while(|path| !holds_home(path));
        let repository = upwards.clone().find(|path| path.join(".git").exists());
        let top = repository.or(upwards.clone().next())?;
        let mode = fs::metadata(top).ok()?.mode();
        let project = Project {
            top: top.to_owned(),
            is_closed_throughout: !is_open(mode) && umask & FILE_IS_OPEN != 0,
            // A sticky directory, such as `/tmp`, is everybody's.
            is_prefetched: mode & libc::S_ISVTX == 0
                && (repository.is_some()
                    || !self.is_collection(top)
                        && !upwards.clone().any(ignored::has_unknown_rules)),
        };
        let is_new = !self.projects.contains(&project);
        self.projects.retain(|other| other.top != project.top);
        self.projects.push(project);
        self.projects
            .drain(..self.projects.len().saturating_sub(PROJECTS_MAX));
        is_new.then(|| top.to_owned())
    }

    /// Whether a directory holds unrelated things, as `/mnt`, `~/Downloads`, `~/.config/gh` and other users' homes do.
    fn is_collection(&self, directory: &Path) -> bool {
        let is_hidden = |below: &Path| below.as_os_str().as_encoded_bytes().starts_with(b".");
        let is_parent = |path: &Path| directory.parent() == Some(path);
        ["/", "/home"].map(Path::new).into_iter().any(is_parent)
            || (self.home.iter())
                .any(|home| is_parent(home) || directory.strip_prefix(home).is_ok_and(is_hidden))
    }

    /// Whether `directory` is the top of a project.
    pub fn is_project(&self, directory: &Path) -> bool {
        self.projects.iter().any(|project| project.top == directory)
    }

    /// Judges the file at a `path` without symbolic links. `modes` has its `st_mode`, and then those of the directories
    /// above it. Only a project's files that are no code may take system calls.
    pub fn exposure(&self, path: &Path, modes: impl IntoIterator<Item = u32>) -> Exposure {
        let mut modes = modes.into_iter().peekable();
        let is_directory = modes
            .peek()
            .is_some_and(|mode| mode & libc::S_IFMT == libc::S_IFDIR);
        if self.is_closed(path, modes) {
            return Exposure::Private;
        } else if is_directory {
            return Exposure::OnDemand;
        }
        let holds_it = |project: &&Project| project.is_prefetched && path.starts_with(&project.top);
        let tops = self.projects.iter().filter(holds_it).map(|it| &it.top);
        let top = tops.max_by_key(|top| top.as_os_str().len());
        if top.is_none() && self.is_of_system(path) {
            return Exposure::Prefetched;
        }
        let within = top.and_then(|top| path.strip_prefix(top).ok());
        let is_kept = |top: &PathBuf| !lock(&self.ignored).has(path, top, self.home.as_deref());
        match (
            names::suggests_secret(within.unwrap_or(path)),
            names::is_code(path),
        ) {
            (true, false) => Exposure::Private,
            // Many libraries have a `credentials.py`, which each job would send again.
            (true, true) => Exposure::OnDemand,
            (false, is_code) if is_code || top.is_some_and(is_kept) => Exposure::Prefetched,
            (false, _) => Exposure::OnDemand,
        }
    }

    fn is_of_system(&self, path: &Path) -> bool {
        let is_own = |system| {
            (self.home.iter()).any(|home| home.starts_with(system) && path.starts_with(home))
        };
        (SYSTEM.iter()).any(|system| path.starts_with(system) && !is_own(system))
    }

    /// Whether a file is private by its place, or by these `modes`.
    fn is_closed(&self, path: &Path, modes: impl IntoIterator<Item = u32>) -> bool {
        let mut is_closed = false;
        for (level, (at, mode)) in path.ancestors().zip(modes).enumerate() {
            if level == 0 && mode & libc::S_IFMT != libc::S_IFDIR && self.is_setting(path) {
                return true;
            } else if let Some(project) = self.projects.iter().find(|project| project.top == at) {
                return is_closed && !project.is_closed_throughout;
            } else if self.home.as_deref() == Some(at) {
                break;
            }
            is_closed |= !is_open(mode);
        }
        is_closed
    }

    /// Whether a file is private by the modes that the files have now, or cannot be examined.
    pub fn is_private_now(&self, path: &Path) -> bool {
        let mode = |path| fs::symlink_metadata(path).map_or(0, |meta| meta.mode());
        self.exposure(path, path.ancestors().map(mode)) == Exposure::Private
    }

    /// Whether a file lies directly in the home directory, or in one of its dot directories. Tools keep tokens there
    /// under any mode.
    fn is_setting(&self, path: &Path) -> bool {
        let below = self
            .home
            .as_ref()
            .and_then(|home| path.strip_prefix(home).ok());
        let mut names = below.into_iter().flatten();
        match (names.next(), names.next(), names.next()) {
            (Some(_), None, _) => true,
            (Some(directory), Some(_), None) => directory.as_encoded_bytes().starts_with(b"."),
            _ => false,
        }
    }
}
