//! Names of programs, as users type them.

/// Whether the file at `path` has this `name`, perhaps followed by a version.
pub(crate) fn is_named(path: &str, name: &str) -> bool {
    let version = path
        .rsplit('/')
        .next()
        .and_then(|file| file.strip_prefix(name));
    version.is_some_and(|version| {
        // Python's free-threaded and debug builds, such as `3.14t`.
        Some(version.trim_end_matches(['t', 'd']))
            .filter(|number| !number.is_empty())
            .unwrap_or(version)
            .chars()
            .all(|c| c.is_ascii_digit() || ".-".contains(c))
    })
}
