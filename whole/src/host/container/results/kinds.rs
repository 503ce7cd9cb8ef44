//! Which files in a build's directory are programs.
//!
//! A build's records of what is up to date must not come home without the objects that they vouch for. So only a file
//! that shows itself as a program comes unasked.

use std::fs::{File, Metadata};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The extensions of programs that need no right to execute.
const OF_PROGRAMS: [&str; 17] = [
    "apk", "beam", "cjs", "class", "dll", "exe", "jar", "js", "ko", "mjs", "node", "py", "pyz",
    "sh", "so", "war", "wasm",
];
/// The extensions of files that only the next step of a build reads.
const OF_STEPS: [&str; 12] = [
    "a", "d", "dwo", "gch", "gcno", "lo", "o", "obj", "pch", "pyc", "rlib", "rmeta",
];
/// Directories that hold only such files, and those with installed packages, of which a part is of no use.
const PASSED_OVER: [&str; 5] = [
    "CMakeFiles",
    "dist-packages",
    "incremental",
    "node_modules",
    "site-packages",
];

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    (path.extension()).is_some_and(|own| extensions.iter().any(|other| own == *other))
}

/// Whether the name of a file or directory shows that it is no result. Names that begin with a dot are the tools' own.
pub(super) fn is_intermediate(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default();
    name.as_encoded_bytes().starts_with(b".")
        || has_extension(path, &OF_STEPS)
        || holds_packages(path)
}

/// Whether a directory is one of [`PASSED_OVER`].
pub(super) fn holds_packages(path: &Path) -> bool {
    PASSED_OVER.iter().any(|name| path.ends_with(name))
}

/// Whether the regular file at `path` is a program. It has these `versions`, on the host and at home.
pub(super) fn is_program(path: &Path, versions: [&Metadata; 2]) -> bool {
    let begins_as_program = || {
        let mut start = [0; 4];
        File::open(path)
            .and_then(|mut file| file.read_exact(&mut start))
            .is_ok()
            && matches!(&start, b"\x7fELF" | [b'#', b'!', ..])
    };
    versions.iter().any(|meta| meta.mode() & 0o111 != 0)
        || has_extension(path, &OF_PROGRAMS)
        || begins_as_program()
}
