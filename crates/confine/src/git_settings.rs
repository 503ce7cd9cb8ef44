//! The user's settings of git, which a confined job may read: git does nothing without them.

use std::fs;
use std::path::{Path, PathBuf};

/// Most files that are followed.
const FILES_MAX: usize = 32;
/// Settings whose value is another file.
const FILE_KEYS: [&str; 3] = ["path", "excludesfile", "attributesfile"];

/// Returns the files of settings, and those that they name, but for any that has a password or a token.
pub(crate) fn harmless(home: &Path, config: &Path) -> Vec<PathBuf> {
    let usual = ["config", "ignore", "attributes"].map(|name| config.join("git").join(name));
    let mut files = Vec::from_iter(usual.into_iter().chain([home.join(".gitconfig")]));
    let mut harmless = Vec::new();
    for _ in 0..FILES_MAX {
        let Some(file) = files.pop() else { break };
        let Some(Ok(bytes)) = file.is_file().then(|| fs::read(&file)) else {
            continue;
        };
        let text = String::from_utf8_lossy(&bytes);
        if !text.lines().any(has_secret) {
            files.extend(text.lines().filter_map(named_file).map(|name| {
                match name.strip_prefix("~/") {
                    Some(rest) => home.join(rest),
                    None => file.parent().unwrap_or(home).join(name),
                }
            }));
            harmless.push(file);
        }
    }
    harmless
}

fn named_file(line: &str) -> Option<&str> {
    let (key, value) = line.split_once('=')?;
    let is_file = FILE_KEYS.contains(&key.trim().to_lowercase().as_str());
    is_file.then(|| value.trim().trim_matches('"'))
}

fn has_secret(line: &str) -> bool {
    let line = line.to_lowercase();
    let has_login = |rest: &str| {
        rest.split('/')
            .next()
            .is_some_and(|host| host.contains('@'))
    };
    let sets = |word: &&str| {
        line.rsplit_once('=')
            .is_some_and(|(key, _)| key.contains(word))
    };
    ["pass", "token", "secret", "extraheader", "apikey"]
        .iter()
        .any(sets)
        || line.contains("private key-")
        || ["http://", "https://"]
            .iter()
            .any(|scheme| line.split(scheme).skip(1).any(has_login))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn included_files_are_followed_and_those_with_secrets_left_out() {
        let home = tempfile::tempdir().unwrap();
        for (name, text) in [
            (
                ".gitconfig",
                "[include]\r\npath = ~/a\r\n\tPath = \"b\"\npath = c\npath = d\n[url \"ssh://git@x/\"]\n[core]\nexcludesFile=e",
            ),
            ("a", "[user]\nemail = a@example.org"),
            ("b", "[github]\ntoken = x"),
            ("c", "[url \"https://me:x@example.org/\"]"),
            ("d", "[credential]\nhelper = \"!echo password=x\""),
            ("e", "*.o\npasswords"),
        ] {
            fs::write(home.path().join(name), text).unwrap();
        }
        let files = harmless(home.path(), &home.path().join(".config"));
        assert_eq!(
            files,
            [".gitconfig", "e", "a"].map(|name| home.path().join(name))
        );
    }
}
