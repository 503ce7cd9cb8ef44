//! The files that the system's configuration of ssh includes. ssh refuses one that is neither root's nor the user's,
//! ssh_config(5), and the container lacks root. So the job sees them as the user's.

use std::fs;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use foldhash::HashSet;

pub(crate) const DIRECTORY: &str = "/etc/ssh";
/// Most files that are read, and the bytes of each.
const FILES_MAX: usize = 1024;
const BYTES_MAX: u64 = 1 << 20;

/// Returns the patterns of the `Include` lines of a configuration.
fn patterns(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| {
        let mut words = line
            .split(|it: char| it.is_whitespace() || "=\"".contains(it))
            .filter(|word| !word.is_empty());
        let is_include = words
            .next()
            .is_some_and(|word| word.eq_ignore_ascii_case("include"));
        words.take_while(move |word| is_include && !word.starts_with('#'))
    })
}

/// Returns the device and inode numbers of the configuration in `directory`, and of all that it includes.
pub(crate) fn included(directory: &Path) -> HashSet<(u64, u64)> {
    let (mut found, mut waiting) = (HashSet::default(), vec![directory.join("ssh_config")]);
    while let Some(path) = waiting.pop().filter(|_| found.len() < FILES_MAX) {
        let mut bytes = Vec::new();
        if fs::metadata(&path)
            .is_ok_and(|meta| meta.is_file() && found.insert((meta.dev(), meta.ino())))
            && fs::File::open(&path)
                .and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes))
                .is_ok()
        {
            waiting.extend(
                patterns(&String::from_utf8_lossy(&bytes))
                    .flat_map(|it| glob::glob(&directory.join(it).to_string_lossy()))
                    .flatten()
                    .flatten()
                    .take(FILES_MAX),
            );
        }
    }
    found
}

#[test]
fn includes_are_followed_through_patterns_links_and_cycles() {
    let top = tempfile::tempdir().unwrap();
    let at = |name: &str| top.path().join(name);
    fs::create_dir(at("parts")).unwrap();
    for (name, text) in [
        (
            "ssh_config",
            "# Include other\r\n  include=parts/*.conf # other\r\n",
        ),
        ("shipped", "Match all\n\tInclude \"policy\" ssh_config"),
        ("policy", ""),
        ("other", ""),
    ] {
        fs::write(at(name), text).unwrap();
    }
    std::os::unix::fs::symlink("../shipped", at("parts/link.conf")).unwrap();
    let inode = |name| {
        fs::metadata(at(name))
            .map(|it| (it.dev(), it.ino()))
            .unwrap()
    };
    assert_eq!(
        included(top.path()),
        HashSet::from_iter(["ssh_config", "shipped", "policy"].map(inode))
    );
}
