//! The text of `--version`.
//!
//! A macro rather than a build script: after a commit cargo compiles only the `main` functions that use it again, and no library.
#![forbid(unsafe_code)]

use std::path::Path;
use std::process::Command;

use proc_macro::TokenStream;

const DIRECTORY: &str = env!("CARGO_MANIFEST_DIR");

/// Returns the line that git prints; `None`: it has failed, or is not installed.
fn git(words: &[&str]) -> Option<String> {
    let ended = Command::new("git")
        .args(["-C", DIRECTORY])
        .args(words)
        .output()
        .ok()?;
    let line = String::from_utf8(ended.stdout).ok()?;
    ended.status.success().then(|| line.trim_end().to_owned())
}

/// Expands to a string with the release and the commit, such as `1.2.0 (0123abcd)`. Outside of git it is the release alone.
#[proc_macro]
pub fn of_build(_: TokenStream) -> TokenStream {
    let release = env!("CARGO_PKG_VERSION");
    // The sources may have been unpacked within another repository.
    let commit = git(&["ls-files", "--error-unmatch", "Cargo.toml"])
        .and_then(|_| git(&["rev-parse", "--short=8", "HEAD"]));
    let Some(commit) = commit else {
        return format!("{release:?}").parse().unwrap_or_default();
    };
    // cargo watches the files that a crate includes. A commit or a checkout changes one of these.
    let branch = git(&["symbolic-ref", "HEAD"]);
    let watched = ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref());
    let watched = watched.filter_map(|name| {
        Some(Path::new(DIRECTORY).join(git(&["rev-parse", "--git-path", name])?))
    });
    let includes = watched.filter(|file| file.is_file()).filter_map(|file| {
        Some(format!(
            "const _: &[u8] = include_bytes!({:?});",
            file.to_str()?
        ))
    });
    let code = format!(
        "{{ {} \"{release} ({commit})\" }}",
        String::from_iter(includes)
    );
    code.parse().unwrap_or_default()
}
