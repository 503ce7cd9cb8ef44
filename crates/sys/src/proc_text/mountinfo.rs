//! proc_pid_mountinfo(5).

use std::path::PathBuf;

/// One line.
#[derive(Debug, Clone)]
pub struct Mount {
    /// The id that statx(2) gives.
    pub id: u64,
    /// Major and minor number of its device.
    pub device: (u32, u32),
    /// The directory of the file system that it shows.
    pub root: PathBuf,
    /// The mount point.
    pub point: PathBuf,
    /// Options of the mount, with commas.
    pub options: String,
    /// The type of the file system.
    pub kind: String,
    /// A device, a server, or any word.
    pub source: String,
    /// Options of the file system, with commas.
    pub super_options: String,
}

/// Returns the mounts of this process; none without `/proc`.
pub fn own() -> Vec<Mount> {
    let text = super::bytes("/proc/self/mountinfo").unwrap_or_default();
    parse(&String::from_utf8_lossy(&text)).collect()
}

/// Returns the mounts in `text`.
pub fn parse(text: &str) -> impl Iterator<Item = Mount> {
    text.lines().filter_map(|line| {
        let (own, system) = line.split_once(" - ")?;
        let [id, _, device, root, point, options] =
            *Vec::from_iter(own.split(' ')).first_chunk()?;
        let [kind, source, super_options] = *Vec::from_iter(system.split(' ')).first_chunk()?;
        let (major, minor) = device.split_once(':')?;
        Some(Mount {
            id: id.parse().ok()?,
            device: (major.parse().ok()?, minor.parse().ok()?),
            root: unescaped(root).into(),
            point: unescaped(point).into(),
            options: options.to_owned(),
            kind: kind.to_owned(),
            source: unescaped(source),
            super_options: super_options.to_owned(),
        })
    })
}

fn unescaped(field: &str) -> String {
    let codes = [
        (r"\040", " "),
        (r"\011", "\t"),
        (r"\012", "\n"),
        (r"\043", "#"),
        (r"\134", "\\"),
    ];
    codes.iter().fold(field.to_owned(), |text, (code, plain)| {
        text.replace(code, plain)
    })
}
