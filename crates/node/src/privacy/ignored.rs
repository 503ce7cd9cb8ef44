//! Which files of a project git ignores, by gitignore(5). Where a rule cannot be read, all files below it are ignored.
//! git's index is not read, so a tracked file that matches a pattern is ignored, too.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use gix_ignore::Search;
use gix_ignore::glob::pattern::Case;

use super::names;

/// Time after which rules are read again.
const TERM: Duration = Duration::from_secs(1);
/// Most bytes of one file, and most files of git's settings.
const BYTES_MAX: u64 = 1 << 20;
const SETTINGS_MAX: usize = 64;
/// Files by which virtual environments and the directories of build tools identify themselves.
const GENERATED: [&str; 3] = ["pyvenv.cfg", "conda-meta", "CACHEDIR.TAG"];
/// The marks of version control whose rules Homenode cannot read.
const OTHER_VERSION_CONTROL: [&str; 5] = [".hg", ".svn", ".bzr", ".jj", ".fslckout"];

/// The rules of the directories that have been asked for lately. `None`: the whole directory is ignored.
#[derive(Debug, Default)]
pub(super) struct Ignored {
    directories: HashMap<PathBuf, Option<Rules>>,
    since: Option<Instant>,
}

/// Patterns, and the directory that they are relative to.
type List = Arc<(PathBuf, Search)>;

/// The rules for the entries of one directory.
#[derive(Debug, Clone, Default)]
struct Rules {
    is_versioned: bool,
    ignores_case: bool,
    /// The `.gitignore` files, the innermost last.
    nested: Vec<List>,
    /// The files that count where none of those matches.
    excludes: Vec<List>,
}

impl Ignored {
    /// Whether the file at `path` is ignored in the project with this `top`.
    pub(super) fn has(&mut self, path: &Path, top: &Path, home: Option<&Path>) -> bool {
        if self.since.is_none_or(|since| since.elapsed() > TERM) {
            (self.directories, self.since) = (HashMap::new(), Some(Instant::now()));
        }
        let is_new = |at: &&Path| !self.directories.contains_key(*at) && at.starts_with(top);
        let new = Vec::from_iter(path.ancestors().skip(1).take_while(is_new));
        for directory in new.into_iter().rev() {
            let rules = match directory == top {
                true => Rules::default().enter(directory, true, home),
                false => (self.keeping(directory, true))
                    .and_then(|above| above.clone().enter(directory, false, home)),
            };
            self.directories.insert(directory.to_owned(), rules);
        }
        self.keeping(path, false).is_none()
    }

    /// Returns the rules of the directory above `path`, unless they ignore it.
    fn keeping(&self, path: &Path, is_directory: bool) -> Option<&Rules> {
        let (rules, name) = (self.directories.get(path.parent()?)?, path.file_name()?);
        let is_kept = name != ".git" && !names::holds_packages(name);
        (rules.as_ref()).filter(|rules| is_kept && !rules.ignore(path, is_directory))
    }
}

impl Rules {
    fn ignore(&self, path: &Path, is_directory: bool) -> bool {
        let case = match self.ignores_case {
            true => Case::Fold,
            false => Case::Sensitive,
        };
        let verdict = |list: &List| {
            let below = path.strip_prefix(&list.0).ok()?.as_os_str();
            let below = below.as_encoded_bytes().into();
            let found = (list.1).pattern_matching_relative_path(below, Some(is_directory), case)?;
            Some(!found.pattern.is_negative())
        };
        (self.nested.iter().rev().find_map(verdict))
            .unwrap_or_else(|| self.excludes.iter().any(|list| verdict(list) == Some(true)))
    }

    /// Returns the rules within a `directory` that these rules do not ignore.
    fn enter(mut self, directory: &Path, is_top: bool, home: Option<&Path>) -> Option<Rules> {
        let has = |name: &str| fs::symlink_metadata(directory.join(name)).is_ok();
        if GENERATED.into_iter().any(has) {
            return None;
        } else if has(".git") {
            // A submodule has rules of its own. A repository in a plain directory is another project.
            (is_top || self.is_versioned).then_some(())?;
            self = Rules::of_repository(directory, home)?;
        } else if !self.is_versioned && has_unknown_rules(directory) {
            return None;
        }
        let own = list(&directory.join(".gitignore"), directory)?;
        self.nested.extend(own);
        Some(self)
    }

    /// Takes every excludes file that any of git's settings names, whatever the conditions of their includes.
    fn of_repository(top: &Path, home: Option<&Path>) -> Option<Rules> {
        let mut own = top.join(".git");
        if !own.is_dir() {
            own = top.join(read(&own)?.strip_prefix("gitdir:")?.trim());
        }
        let common = own.join(read(&own.join("commondir"))?.trim());
        let variable = |name| {
            Some(PathBuf::from(
                std::env::var_os(name).filter(|it| !it.is_empty())?,
            ))
        };
        let of_user = variable("XDG_CONFIG_HOME").or(home.map(|home| home.join(".config")));
        let mut excludes = vec![common.join("info/exclude")];
        excludes.extend(of_user.as_ref().map(|at| at.join("git/ignore")));
        let mut settings = vec![common.join("config"), own.join("config.worktree")];
        settings.push(variable("GIT_CONFIG_SYSTEM").unwrap_or("/etc/gitconfig".into()));
        settings.extend(variable("GIT_CONFIG_GLOBAL"));
        settings.extend(of_user.map(|at| at.join("git/config")));
        settings.extend(home.map(|home| home.join(".gitconfig")));
        let (mut left, mut ignores_case) = (SETTINGS_MAX, false);
        while let Some(file) = settings.pop() {
            left = left.checked_sub(1)?;
            for (key, value) in read(&file)?.lines().filter_map(setting) {
                let from = |base: &Path| match value.strip_prefix("~/") {
                    Some(rest) => Some(home?.join(rest)),
                    None => (!value.starts_with(['~', '%'])).then(|| base.join(value)),
                };
                match key.as_str() {
                    "path" => settings.extend(from(file.parent()?).filter(|it| it.is_file())),
                    "excludesfile" if !value.is_empty() => excludes.push(from(top)?),
                    "ignorecase" => ignores_case |= value == "true",
                    _ => {}
                }
            }
        }
        let excludes = excludes.iter().map(|file| list(file, top));
        Some(Rules {
            is_versioned: true,
            ignores_case,
            nested: Vec::new(),
            excludes: Option::<Vec<_>>::from_iter(excludes)?.concat(),
        })
    }
}

/// Whether a directory is the top of a checkout that is not git's.
pub(super) fn has_unknown_rules(directory: &Path) -> bool {
    (OTHER_VERSION_CONTROL.iter()).any(|mark| directory.join(mark).exists())
}

/// Returns the key of a line of git-config(1), without its section, and the value.
fn setting(line: &str) -> Option<(String, &str)> {
    let line = line
        .split_once(']')
        .filter(|_| line.trim_start().starts_with('['))
        .map_or(line, |(_, rest)| rest);
    let (key, value) = line.split_once('=')?;
    let value = match value.trim().strip_prefix('"') {
        Some(quoted) => quoted.split('"').next(),
        None => value.split(['#', ';']).next().map(str::trim),
    };
    Some((key.trim().to_lowercase(), value?))
}

/// Returns the patterns in a `file` as one list, or as no list if the file is empty.
fn list(file: &Path, base: &Path) -> Option<Vec<List>> {
    let (text, mut search) = (read(file)?, Search::default());
    search.add_patterns_buffer(text.as_bytes(), file, None, Default::default());
    Some(Vec::from_iter(
        (!text.is_empty()).then(|| Arc::new((base.to_owned(), search))),
    ))
}

/// Returns the text of a file. A missing file is empty.
fn read(path: &Path) -> Option<String> {
    let flags = libc::O_NONBLOCK | libc::O_NOCTTY;
    let file = match File::options().read(true).custom_flags(flags).open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Some(String::new()),
        opened => opened.ok()?,
    };
    let mut text = String::new();
    file.take(BYTES_MAX).read_to_string(&mut text).ok()?;
    (text.len() < BYTES_MAX as usize).then_some(text)
}
