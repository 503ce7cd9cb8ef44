//! The format of saved changes.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;

use super::{Replayed, replay};

/// As version 1 has it: `gone` is removed, and `dir/file` gets a hole and a word.
const VERSION_1: &[u8] = include_bytes!("version-1.bin");

fn fetch(bytes: &[u8], root: &std::path::Path) -> Replayed {
    let (mut file, mut told) = (tempfile::tempfile().unwrap(), Replayed::default());
    file.write_all(bytes).unwrap();
    replay(&file, root, ("host", "owner"), &mut told);
    told
}

#[test]
fn a_file_of_version_1_is_fetched() {
    let root = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink("there", root.path().join("gone")).unwrap();
    let told = fetch(VERSION_1, root.path());
    assert!(
        told.errors.is_empty() && told.conflicts.is_empty(),
        "{told:?}"
    );
    let file = root.path().join("dir/file");
    let meta = fs::metadata(&file).unwrap();
    assert_eq!(fs::read(&file).unwrap(), b"\0\0word");
    assert_eq!(
        (meta.mode(), meta.mtime(), meta.mtime_nsec()),
        (0o100_640, 1000, 7)
    );
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
}

#[test]
fn a_file_that_is_cut_short_changes_nothing() {
    let root = tempfile::tempdir().unwrap();
    for bytes in 0..VERSION_1.len() {
        let told = fetch(&VERSION_1[..bytes], root.path());
        assert!(told.errors[0].contains("their file is damaged"), "{told:?}");
    }
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
}

#[test]
fn a_file_that_the_user_has_written_in_the_same_second_stays() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("dir/file");
    fetch(VERSION_1, root.path());
    fs::write(&path, "user's").unwrap();
    let rounded = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1000);
    fs::File::open(&path)
        .unwrap()
        .set_modified(rounded)
        .unwrap();
    assert_eq!(fetch(VERSION_1, root.path()).conflicts.len(), 1);
    assert_eq!(fs::read(&path).unwrap(), b"user's");
}
