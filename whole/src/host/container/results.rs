//! The files in the host's directories that come home at a job's end: programs of which home has an older version, and
//! those of `--bring`.
//!
//! The job's leader copies them into the directory that home has by the same name, which it reaches by an
//! [alias](crate::host::points::alias). So they enter the log as any other change.

mod kinds;

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use foldhash::HashMap;
use nix::time::ClockId;
use node::bring::Wanted;
use protocol::messages::supervisor_setup::Origin;
use replica::Time;

use crate::host::loan::Loan;
use crate::host::points::alias;
use crate::shared::clock;
use crate::shared::entries::{ctime, mtime};
use crate::shared::job::{Exit, NOT_WRITTEN, Spec, Work};
use crate::shared::untold::NAMED_MAX;

/// A directory of the host, and which of its programs replace those of home.
struct Shown {
    path: PathBuf,
    at_home: PathBuf,
    /// The programs that have changed since this time do. `None`: the directory is not a build's.
    programs_since: Option<Time>,
}

/// What is to come home of one job.
pub(super) struct Results {
    directories: Vec<Shown>,
    wanted: Vec<Wanted>,
    host: String,
    umask: u32,
    began: Time,
}

/// A pattern, its test, and whether a file has passed that.
type Matcher<'a> = (&'a Wanted, Box<dyn Fn(&Path) -> bool + 'a>, bool);

/// One pass through the directories.
struct Pass<'a> {
    began: Time,
    matchers: Vec<Matcher<'a>>,
    /// The copy of each file that has several links, by its device and inode number.
    copies: HashMap<(u64, u64), PathBuf>,
    /// Other files that the job has changed, and of which home keeps an older version.
    outdated: Vec<PathBuf>,
    failures: Vec<String>,
}

/// Returns the entries of a directory, each with whether it is a directory, too.
fn entries(directory: &Path) -> io::Result<Vec<(PathBuf, bool)>> {
    let describe = |entry: io::Result<fs::DirEntry>| {
        entry.and_then(|entry| Ok((entry.file_name().into(), entry.file_type()?.is_dir())))
    };
    fs::read_dir(directory)?.map(describe).collect()
}

impl Results {
    /// Call it before the job's command starts.
    pub(super) fn expect(spec: &Spec, loan: &Loan) -> Results {
        let began = clock::read(ClockId::CLOCK_REALTIME_COARSE);
        let has_results = matches!(spec.work, Work::Command | Work::Detach);
        let directories = loan
            .shown
            .iter()
            .filter(|(_, bind)| has_results && bind.is_directory());
        let directories = directories.map(|(there, _)| Shown {
            path: there.path.clone(),
            at_home: alias(&there.path),
            programs_since: match there.origin {
                _ if kinds::holds_packages(&there.path) => None,
                // An earlier job may have been lost before its end.
                Origin::Lasting(_) => Some(Time::default()),
                Origin::Made(_) => Some(began),
                Origin::Existing(_) => None,
            },
        });
        let results = Results {
            directories: directories.collect(),
            wanted: spec.bring.clone(),
            host: spec.host.clone(),
            umask: spec.umask,
            began,
        };
        if spec.work == Work::Detach {
            (results.directories.iter())
                .for_each(|shown| results.list_ahead(shown, &shown.path, &shown.at_home));
        }
        results
    }

    /// Has the replica list what home has at `path`. Home may be away at the job's end.
    fn list_ahead(&self, shown: &Shown, path: &Path, at_home: &Path) {
        let has_programs =
            shown.programs_since.is_some() && (path == shown.path || !kinds::is_intermediate(path));
        if has_programs || self.wanted.iter().any(|wanted| wanted.may_enter(path)) {
            let below = entries(at_home)
                .into_iter()
                .flatten()
                .filter(|(_, is_directory)| *is_directory);
            below.for_each(|(name, _)| {
                self.list_ahead(shown, &path.join(&name), &at_home.join(&name))
            });
        }
    }

    /// Copies the results, and records in the job's `exit` what the user has to know.
    pub(super) fn bring(&self, exit: &mut Exit) {
        let matcher = |wanted| (wanted, Box::new(Wanted::matcher(wanted)) as _, false);
        let mut pass = Pass {
            began: self.began,
            matchers: self.wanted.iter().map(matcher).collect(),
            copies: HashMap::default(),
            outdated: Vec::new(),
            failures: Vec::new(),
        };
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(self.umask));
        for shown in &self.directories {
            pass.enter(&shown.path, &shown.at_home, shown.programs_since);
        }
        let host = &self.host;
        if let Some(first) = pass.outdated.iter().min() {
            let more = match pass.outdated.len() - 1 {
                0 => String::new(),
                more => format!(" and {more} more files"),
            };
            let first = first.display();
            exit.remarks.push(format!(
                "this machine keeps its older {first}{more}, which the job has changed on {host}: --bring gets such files"
            ));
        }
        let is_there = |wanted: &Wanted| {
            self.directories
                .iter()
                .any(|shown| wanted.may_enter(&shown.path))
        };
        let unmatched = (pass.matchers.iter()).filter(|(wanted, _, has_matched)| {
            !has_matched && wanted.is_typed && is_there(wanted) && exit.status == 0
        });
        (exit.remarks).extend(
            unmatched.map(|(wanted, ..)| format!("--bring: no file on {host} matches {wanted}")),
        );
        let more = pass
            .failures
            .split_off(pass.failures.len().min(NAMED_MAX))
            .len();
        exit.problems.extend(pass.failures);
        (exit.problems).extend((more > 0).then(|| format!("the same holds for {more} more files")));
        if exit.status == 0 && !exit.problems.is_empty() {
            exit.status = NOT_WRITTEN << 8;
        }
    }
}

impl Pass<'_> {
    fn enter(&mut self, directory: &Path, at_home: &Path, programs_since: Option<Time>) {
        let programs_since = programs_since.filter(|_| at_home.is_dir());
        if programs_since.is_none()
            && !self
                .matchers
                .iter()
                .any(|(wanted, ..)| wanted.may_enter(directory))
        {
            return;
        }
        let entries = entries(directory).inspect_err(|error| self.fail(directory, error));
        for (name, is_directory) in entries.into_iter().flatten() {
            let (path, at_home) = (directory.join(&name), at_home.join(&name));
            let programs_since = programs_since.filter(|_| !kinds::is_intermediate(&name));
            if is_directory {
                self.enter(&path, &at_home, programs_since);
            } else if let Err(error) = self.visit(&path, &at_home, programs_since) {
                self.fail(&path, &error);
            }
        }
    }

    fn fail(&mut self, path: &Path, error: &io::Error) {
        // Another job may have removed the file.
        if path.symlink_metadata().is_ok() {
            let path = path.display();
            self.failures.push(format!(
                "cannot bring {path} home: {error}; the host keeps the file, so mend the cause and run any job with these options"
            ));
        }
    }

    fn visit(
        &mut self,
        path: &Path,
        at_home: &Path,
        programs_since: Option<Time>,
    ) -> io::Result<()> {
        let mut is_wanted = false;
        for (.., has_matched) in self
            .matchers
            .iter_mut()
            .filter(|(_, matches, _)| matches(path))
        {
            (is_wanted, *has_matched) = (true, true);
        }
        if !is_wanted && programs_since.is_none() {
            return Ok(());
        }
        let own = path.symlink_metadata()?;
        let Ok(other) = at_home.symlink_metadata() else {
            return match is_wanted {
                true => self.copy(path, &own, at_home),
                false => Ok(()),
            };
        };
        let is_rebuilt = ctime(&own) >= self.began;
        let is_same = match own.is_symlink() {
            true => fs::read_link(path).ok() == fs::read_link(at_home).ok(),
            false => own.len() == other.len() && mtime(&own).is_stored_as(mtime(&other)),
        };
        // A build may give a file any mtime. A copy gets its ctime at home, which can be after the job's next change.
        let is_newer = ctime(&own)
            > if is_rebuilt {
                mtime(&other).min(ctime(&other))
            } else {
                ctime(&other)
            };
        let is_due = programs_since.is_some_and(|since| ctime(&own) >= since);
        if is_same || !is_newer {
            Ok(())
        } else if is_wanted
            || is_due && own.is_file() && other.is_file() && kinds::is_program(path, [&own, &other])
        {
            self.copy(path, &own, at_home)
        } else {
            self.outdated.extend(is_rebuilt.then(|| path.to_owned()));
            Ok(())
        }
    }

    /// Replaces home's file at once, so that a program which runs there is not disturbed. Special files stay.
    fn copy(&mut self, path: &Path, meta: &Metadata, to: &Path) -> io::Result<()> {
        if !meta.is_file() && !meta.is_symlink() {
            return Ok(());
        }
        let directory = to.parent().unwrap_or(to);
        fs::create_dir_all(directory)?;
        let inode = (meta.dev(), meta.ino());
        let make = |draft: &Path| {
            if meta.is_symlink() {
                return std::os::unix::fs::symlink(fs::read_link(path)?, draft);
            } else if (self.copies.get(&inode))
                .is_some_and(|copy| fs::hard_link(copy, draft).is_ok())
            {
                return Ok(());
            }
            let mut file = File::create_new(draft)?;
            let written = io::copy(&mut File::open(path)?, &mut file).and_then(|_| {
                // FAT has no modes.
                let _ = file.set_permissions(fs::Permissions::from_mode(meta.mode() & 0o777));
                file.set_modified(meta.modified()?)
            });
            written.inspect_err(|_| _ = fs::remove_file(draft))
        };
        let draft = tempfile::Builder::new()
            .prefix(".homenode-bring-")
            .make_in(directory, make)?;
        draft.persist(to)?;
        self.copies
            .extend((meta.nlink() > 1).then(|| (inode, to.to_owned())));
        Ok(())
    }
}
