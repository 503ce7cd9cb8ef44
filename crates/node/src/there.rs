//! What the option `--there PATH[=HOST_PATH]` means at home.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, ensure};
use glob::Pattern;
use nix::unistd::{AccessFlags, access};
use protocol::messages::supervisor_setup::{Origin, There};

use crate::{bring, config_file, lasting};

/// Most directories of a host in one container.
pub const DIRECTORIES_MAX: usize = 32;
const WILDCARDS: [char; 3] = ['*', '?', '['];
/// The container has its own.
const RESERVED: [&str; 3] = ["/proc", "/sys", "/dev"];

/// Returns the directories that one `value` of the option names. A relative path begins at `base`.
///
/// # Errors
/// The value cannot be obeyed, with the remedy.
pub fn parse(value: &str, base: &Path) -> anyhow::Result<Vec<There>> {
    let (path, of_host) = value
        .split_once('=')
        .map_or((value, None), |(path, other)| (path, Some(other)));
    ensure!(
        !path.is_empty() && of_host != Some(""),
        "expected PATH or PATH=HOST_PATH"
    );
    let path = config_file::below_home(path.as_ref());
    let of_host = of_host.map(|text| {
        Path::new(text)
            .strip_prefix("~")
            .unwrap_or(text.as_ref())
            .to_owned()
    });
    let origin = match (of_host, path.is_absolute()) {
        (None, false) => {
            let lasting =
                |path: &PathBuf| at(path, Origin::Lasting(lasting::name(&resolve(path)?.0)));
            return expand(value, base)?.iter().map(lasting).collect();
        }
        (None, true) => Origin::Existing(path.clone()),
        (Some(other), true) => Origin::Existing(other),
        (Some(other), false) => Origin::Made(other),
    };
    Ok(vec![at(&base.join(path), origin)?])
}

/// Returns the paths that a `pattern` names below `base`. A literal last name may be missing, but not behind `**`.
fn expand(pattern: &str, base: &Path) -> anyhow::Result<Vec<PathBuf>> {
    if !pattern.contains(WILDCARDS) {
        return Ok(vec![base.join(pattern)]);
    }
    let parts = Vec::from_iter(pattern.split('/').filter(|part| !part.is_empty()));
    let (mut found, mut open) = (BTreeSet::new(), VecDeque::from([(base.to_owned(), 0)]));
    while let Some((path, done)) = open.pop_front() {
        let Some(part) = parts.get(done) else {
            let may_be_missing = !parts.contains(&"**");
            found.extend((may_be_missing || path.is_dir()).then_some(path));
            continue;
        };
        if path.ancestors().any(|above| found.contains(above)) || !path.is_dir() {
            continue;
        } else if !part.contains(WILDCARDS) {
            open.push_front((path.join(part), done + 1));
            continue;
        }
        let pattern = Pattern::new(part).context("write a literal *, ? or [ within [ and ]")?;
        let is_deep = *part == "**";
        for entry in path.read_dir().into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir())
                && pattern.matches_with(&entry.file_name().to_string_lossy(), bring::AS_IN_A_SHELL)
            {
                open.push_back((entry.path(), done + usize::from(!is_deep)));
            }
        }
        is_deep.then(|| open.push_front((path, done + 1)));
    }
    Ok(Vec::from_iter(found))
}

fn at(path: &Path, origin: Origin) -> anyhow::Result<There> {
    let (path, anchor) = resolve(path)?;
    ensure!(
        path.parent().is_some() && !RESERVED.iter().any(|own| path.starts_with(own)),
        "a job has home's root, and its own /proc, /sys and /dev: choose another path"
    );
    ensure!(
        path.to_str().is_some(),
        "{} is not UTF-8 text: choose another path",
        path.display()
    );
    // The job could make no files in the directories between the two. The root is taken to be nobody's to write.
    let may_make =
        |above: &Path| above.parent().is_some() && access(above, AccessFlags::W_OK).is_ok();
    ensure!(
        anchor == path || !anchor.parent().is_some_and(may_make),
        "{} is missing here: make that directory first",
        path.parent().unwrap_or(&path).display()
    );
    Ok(There {
        path,
        anchor,
        origin,
    })
}

/// Returns a `path` without links before its last name, and the part up to its first missing directory or its end.
///
/// # Errors
/// The working directory is gone, or `..` follows a directory that is missing.
pub fn resolve(path: &Path) -> anyhow::Result<(PathBuf, PathBuf)> {
    let path = std::path::absolute(path).context("find the working directory")?;
    let mut above = path.ancestors().skip(path.file_name().is_some().into());
    let (found, real) = above
        .find_map(|above| {
            Some((
                above,
                above.canonicalize().ok().filter(|real| real.is_dir())?,
            ))
        })
        .context("find the root directory")?;
    let rest = path.strip_prefix(found)?;
    ensure!(
        rest.components()
            .all(|part| matches!(part, Component::Normal(_))),
        "`..` follows a directory that is missing here: leave both out"
    );
    let along = |count| PathBuf::from_iter(real.iter().chain(rest.iter().take(count)));
    Ok((along(usize::MAX), along(1)))
}

/// Returns the `directories` in a fixed order. Of those with one path the first counts.
///
/// # Errors
/// One lies in another, or they are too many.
pub fn arrange(mut directories: Vec<There>) -> anyhow::Result<Vec<There>> {
    directories.sort_by(|one, other| one.path.cmp(&other.path));
    directories.dedup_by(|later, first| later.path == first.path);
    ensure!(
        directories.len() <= DIRECTORIES_MAX,
        "--there shows at most {DIRECTORIES_MAX} directories: name one above them"
    );
    for [outer, inner] in directories.array_windows() {
        ensure!(
            !inner.path.starts_with(&outer.path),
            "--there: {} lies in {}, which is the host's already: leave one out",
            inner.path.display(),
            outer.path.display()
        );
    }
    Ok(directories)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_links_before_the_last_name_are_followed() {
        let top = tempfile::tempdir().unwrap();
        let top = top.path().canonicalize().unwrap();
        std::fs::create_dir(top.join("real")).unwrap();
        std::os::unix::fs::symlink("real", top.join("link")).unwrap();
        for (given, path, anchor) in [
            ("link/", "link", "link"),
            ("link/a", "real/a", "real/a"),
            ("link/./a/b", "real/a/b", "real/a"),
            ("real/../a", "a", "a"),
        ] {
            assert_eq!(
                resolve(&top.join(given)).unwrap(),
                (top.join(path), top.join(anchor))
            );
        }
        assert_eq!(resolve(&top.join("real/..")).unwrap().0, top);
        assert!(resolve(&top.join("missing/../a")).is_err());
    }

    #[test]
    fn what_cannot_be_shown_is_refused() {
        let many = Vec::from_iter((0..=DIRECTORIES_MAX).map(|number| format!("/{number}")));
        let few = [
            &["/"][..],
            &["/dev/shm"],
            &["=a"],
            &["a="],
            &["/a", "/a/b"],
            &["/a/b", "/a-b", "/a"],
        ];
        let few = few.map(|values| Vec::from_iter(values.iter().map(|value| value.to_string())));
        for values in few.iter().chain([&many]) {
            let parsed = values.iter().map(|value| parse(value, ".".as_ref()));
            let parsed = parsed.collect::<anyhow::Result<Vec<_>>>();
            assert!(
                parsed.and_then(|all| arrange(all.concat())).is_err(),
                "{values:?}"
            );
        }
    }
}
