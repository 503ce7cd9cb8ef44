//! What the option `--bring PATTERN` means: files in the host's directories that come home at a job's end.

use std::path::{Component, Path, PathBuf};

use anyhow::{Context, ensure};
use glob::{MatchOptions, Pattern};
use protocol::messages::supervisor_setup::There;
use serde::{Deserialize, Serialize};

use crate::there;

/// Most patterns of one job.
pub const PATTERNS_MAX: usize = 256;
/// A pattern matches as in a shell.
pub(crate) const AS_IN_A_SHELL: MatchOptions = MatchOptions {
    case_sensitive: true,
    require_literal_separator: true,
    require_literal_leading_dot: true,
};

/// One pattern. It names the files that match, and all below the directories that do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wanted {
    /// The absolute path before its first wildcard.
    pub base: PathBuf,
    /// The components from there on.
    rest: String,
    /// Whether the user has typed it, and so expects a match.
    pub is_typed: bool,
}

impl Wanted {
    /// Reads a pattern that is relative to a `directory`.
    ///
    /// # Errors
    /// It is no pattern, with the remedy.
    pub fn parse(text: &str, directory: &Path, is_typed: bool) -> anyhow::Result<Wanted> {
        ensure!(
            !text.is_empty(),
            "expected a path, which may have the wildcards *, ** and ?"
        );
        let parts = Path::new(text).components();
        let is_plain = |part: &Component<'_>| {
            !(part.as_os_str().as_encoded_bytes().iter()).any(|byte| b"*?[".contains(byte))
        };
        let base = PathBuf::from_iter(parts.clone().take_while(is_plain));
        let rest = PathBuf::from_iter(parts.skip_while(is_plain));
        ensure!(
            rest.components().all(|part| part != Component::ParentDir),
            "`..` follows a wildcard: leave both out"
        );
        let rest = rest.to_string_lossy().into_owned();
        Pattern::new(&rest).context("write a literal *, ? or [ within [ and ]")?;
        Ok(Wanted {
            base: directory.join(base),
            rest,
            is_typed,
        })
    }

    /// Returns the pattern with its base as jobs name that, which have these `directories` of the host.
    ///
    /// # Errors
    /// As [`there::resolve`].
    pub fn resolve(self, directories: &[There]) -> anyhow::Result<Wanted> {
        // Links at home count only up to a directory of the host.
        for above in Vec::from_iter(self.base.ancestors()).into_iter().rev() {
            let (path, _) = there::resolve(above)?;
            if directories.iter().any(|there| there.path == path) {
                let base = path.join(self.base.strip_prefix(above)?);
                return Ok(Wanted { base, ..self });
            }
        }
        let base = self.base.canonicalize().unwrap_or(self.base.clone());
        Ok(Wanted { base, ..self })
    }

    /// Whether a file in this `directory`, or below it, may match.
    pub fn may_enter(&self, directory: &Path) -> bool {
        self.base.starts_with(directory) || directory.starts_with(&self.base)
    }

    /// Returns the test of whether the pattern names a file.
    pub fn matcher(&self) -> impl Fn(&Path) -> bool {
        let pattern = Pattern::new(&self.rest).unwrap_or_default();
        move |path| {
            let matches = |above: &Path| pattern.matches_path_with(above, AS_IN_A_SHELL);
            let rest = path.strip_prefix(&self.base);
            rest.is_ok_and(|rest| rest.ancestors().any(matches))
        }
    }
}

impl std::fmt::Display for Wanted {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let parts = self.base.iter().chain(Path::new(&self.rest));
        PathBuf::from_iter(parts).display().fmt(formatter)
    }
}

#[test]
fn a_pattern_names_files_and_trees_as_in_a_shell() {
    let parse = |text| Wanted::parse(text, "/a[1]".as_ref(), true);
    for (text, named, others) in [
        ("t/app", "t/app t/app/x", "t/apple t"),
        ("./t/*.pdf", "t/a.pdf t/b.pdf/c", "t/x/a.pdf t/.a.pdf"),
        ("t/**/doc/", "t/doc/a t/x/y/doc/.b", "t/docs/a"),
        ("*/[ab]?", "t/a1", "t/c1 a1"),
    ] {
        let wanted = parse(text).unwrap();
        let is_named = |path| wanted.matcher()(&Path::new("/a[1]").join(path));
        assert!(named.split(' ').all(is_named), "{text}");
        assert!(!others.split(' ').any(is_named), "{text}");
    }
    assert!(
        ["", "t/*/../x", "t/[", "t/a**"]
            .iter()
            .all(|text| parse(text).is_err())
    );
}
