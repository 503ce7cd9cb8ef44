//! Which of home's files are private. A host gets such a file only after a process of the job has begun to read it, and
//! never gives it a name on its disk. Home decides, by this one rule for ordinary and whole jobs.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The permissions that others need in order to read a file, and to read a directory.
const FILE_IS_OPEN: u32 = 0o004;
const DIRECTORY_IS_OPEN: u32 = 0o005;
/// Most projects that count. The oldest is dropped.
const PROJECTS_MAX: usize = 64;

/// The directories that the rule depends on.
#[derive(Debug, Clone, Default)]
pub struct Privacy {
    home: Option<PathBuf>,
    projects: Vec<Project>,
}

/// The tree in which a job works. The user has chosen to show it to the host.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Project {
    top: PathBuf,
    /// Whether the user's umask has closed all of it, so that a mode there marks no secret.
    is_closed_throughout: bool,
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
        Privacy {
            home: std::env::var_os("HOME").and_then(|home| fs::canonicalize(home).ok()),
            projects: Vec::new(),
        }
    }

    /// Exempts the project of a job that works in `directory` with this `umask`: the nearest git repository, or else
    /// that directory. The home directory, and those above it, are no project.
    pub fn add_project(&mut self, directory: &Path, umask: u32) {
        let holds_home = |path: &&Path| {
            path.parent().is_none() || self.home.iter().any(|home| home.starts_with(path))
        };
        let mut upwards = directory.ancestors().take_while(|path| !holds_home(path));
        let repository = upwards.clone().find(|path| path.join(".git").exists());
        let Some(top) = repository.or(upwards.next()) else {
            return;
        };
        let is_closed = fs::metadata(top).is_ok_and(|meta| !is_open(meta.mode()));
        let project = Project {
            top: top.to_owned(),
            is_closed_throughout: is_closed && umask & FILE_IS_OPEN != 0,
        };
        self.projects.retain(|other| other.top != project.top);
        self.projects.push(project);
        self.projects
            .drain(..self.projects.len().saturating_sub(PROJECTS_MAX));
    }

    /// Whether `directory` is the top of a project.
    pub fn is_project(&self, directory: &Path) -> bool {
        self.projects.iter().any(|project| project.top == directory)
    }

    /// Whether the file at a `path` without symbolic links is private. `modes` has its `st_mode`, and then those of the
    /// directories above it.
    pub fn is_private(&self, path: &Path, modes: impl IntoIterator<Item = u32>) -> bool {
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

    /// The same by the modes that the files have now. A file that cannot be examined is private.
    pub fn is_private_now(&self, path: &Path) -> bool {
        let mode = |path| fs::symlink_metadata(path).map_or(0, |meta| meta.mode());
        self.is_private(path, path.ancestors().map(mode))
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

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Makes these files below a closed home directory. Returns those that are private for a job in `directory` with
    /// this `umask`.
    fn private(files: &[(&str, u32)], directory: &str, umask: u32) -> String {
        let home = tempfile::tempdir().unwrap();
        let top = home.path().canonicalize().unwrap();
        fs::set_permissions(&top, PermissionsExt::from_mode(0o700)).unwrap();
        for (name, mode) in files {
            match name.ends_with('/') {
                true => fs::create_dir(top.join(name)).unwrap(),
                false => fs::write(top.join(name), "").unwrap(),
            }
            fs::set_permissions(top.join(name), PermissionsExt::from_mode(*mode)).unwrap();
        }
        let mut privacy = Privacy {
            home: Some(top.clone()),
            projects: Vec::new(),
        };
        privacy.add_project(&top.join(directory), umask);
        let names = files.iter().map(|(name, _)| *name);
        let names = names.filter(|name| !name.ends_with('/'));
        Vec::from_iter(names.filter(|name| privacy.is_private_now(&top.join(name)))).join(" ")
    }

    #[test]
    fn modes_and_places_in_the_home_directory_make_files_private() {
        let files = [
            (".netrc", 0o644),
            (".cargo/", 0o755),
            (".cargo/credentials", 0o644),
            (".cargo/bin/", 0o755),
            (".cargo/bin/cargo", 0o755),
            ("docs/", 0o755),
            ("docs/open", 0o644),
            ("docs/key", 0o640),
            ("mail/", 0o700),
            ("mail/new/", 0o755),
            ("mail/new/1", 0o644),
        ];
        for directory in ["", "docs", ".cargo"] {
            assert_eq!(
                private(&files, directory, 0o022),
                ".netrc .cargo/credentials docs/key mail/new/1"
            );
        }
    }

    #[test]
    fn only_modes_within_the_project_count_and_none_under_a_closing_umask() {
        let files = [
            ("work/", 0o700),
            ("work/notes", 0o644),
            ("work/app/", 0o700),
            ("work/app/.git/", 0o755),
            ("work/app/Makefile", 0o644),
            ("work/app/key", 0o600),
            ("work/app/src/", 0o755),
        ];
        let of_umask = |umask| private(&files, "work/app/src", umask);
        assert_eq!(of_umask(0o022), "work/notes work/app/key");
        assert_eq!(of_umask(0o077), "work/notes");
    }
}
