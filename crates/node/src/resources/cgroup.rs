//! The cgroup that a process is in, and those above it, and their memory limits: cgroups(7), both versions.

use std::fs;
use std::path::{Path, PathBuf};

use sys::proc_text::mountinfo;

/// Most levels of cgroups that are examined.
const DEPTH_MAX: usize = 32;

/// Which files tell what.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Files {
    /// The lowest counts. Above `memory.high` the kernel slows processes to a crawl.
    limits: &'static [&'static str],
    used: &'static str,
    /// Lines of `memory.stat` with pages that can be reclaimed at once: those of files.
    of_files: [&'static str; 2],
}

const VERSION_1: Files = Files {
    limits: &["memory.limit_in_bytes"],
    used: "memory.usage_in_bytes",
    of_files: ["total_inactive_file", "total_active_file"],
};
const VERSION_2: Files = Files {
    limits: &["memory.max", "memory.high"],
    used: "memory.current",
    of_files: ["inactive_file", "active_file"],
};

/// A limit and what counts towards it, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bound {
    /// The limit.
    pub limit: u64,
    /// Memory in use that cannot be reclaimed at once.
    pub used: u64,
}

/// The cgroups that limit this process's memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cgroups {
    /// Directories of the cgroup and its ancestors, innermost first.
    directories: Vec<PathBuf>,
    files: Option<Files>,
}

impl Cgroups {
    /// Cgroups of this process.
    pub fn own() -> Cgroups {
        let [cgroup, mounts] = own_texts();
        Cgroups::of(&cgroup, &mounts)
    }

    fn of(cgroup: &str, mounts: &str) -> Cgroups {
        let found = hierarchy("memory", cgroup, mounts).map(|(directories, version)| Cgroups {
            directories,
            files: Some(match version {
                Version::One => VERSION_1,
                Version::Two => VERSION_2,
            }),
        });
        found.unwrap_or_default()
    }

    /// Present limits. A value that means "no limit" is left out.
    pub fn bounds(&self) -> Vec<Bound> {
        let Some(files) = self.files else {
            return Vec::new();
        };
        let bounds = self
            .directories
            .iter()
            .filter_map(|path| bound(path, files));
        bounds.collect()
    }

    /// Whether the kernel kills all processes of one of them when it kills any for lack of memory.
    pub fn are_killed_whole(&self) -> bool {
        let is_set = |path: &PathBuf| {
            fs::read(path.join("memory.oom.group")).is_ok_and(|text| text == b"1\n")
        };
        self.directories.iter().any(is_set)
    }

    /// Text in the form of `/proc/pressure/memory` for the innermost cgroup; `None`: the kernel
    /// does not count it.
    pub fn pressure(&self) -> Option<String> {
        fs::read_to_string(self.directories.first()?.join("memory.pressure")).ok()
    }
}

/// A version of cgroups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    /// A hierarchy for a controller or some.
    One,
    /// One for all.
    Two,
}

/// Input of [`hierarchy`] for this process.
pub(crate) fn own_texts() -> [String; 2] {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    ["/proc/self/cgroup", "/proc/self/mountinfo"].map(read)
}

/// The cgroups that a process is in and that have `controller`, its own first, by what `/proc/PID/cgroup` and
/// `/proc/PID/mountinfo` say. Where both versions are mounted, it is in a hierarchy of version 1 or in none of those, and
/// then in that of version 2.
pub(crate) fn hierarchy(
    controller: &str,
    cgroup: &str,
    mounts: &str,
) -> Option<(Vec<PathBuf>, Version)> {
    let by = |version: Version| {
        let path = cgroup.lines().find_map(|line| {
            let (_, rest) = line.split_once(':')?;
            let (controllers, path) = rest.split_once(':')?;
            let is_it = match version {
                Version::One => controllers.split(',').any(|name| name == controller),
                Version::Two => controllers.is_empty(),
            };
            is_it.then_some(path)
        })?;
        let mount = mountinfo::parse(mounts).find(|mount| match version {
            Version::One => {
                mount.kind == "cgroup"
                    && mount
                        .super_options
                        .split(',')
                        .any(|option| option == controller)
            }
            Version::Two => mount.kind == "cgroup2",
        })?;
        Some((directories(&mount.root, &mount.point, path), version))
    };
    [Version::One, Version::Two].into_iter().find_map(by)
}

/// The cgroup at `path` of its hierarchy and all above it that can be seen where `root` is mounted.
fn directories(root: &Path, mount: &Path, path: &str) -> Vec<PathBuf> {
    // In a container the path may be one that is not mounted: then what is mounted is the container's.
    let inside = Path::new(path).strip_prefix(root).unwrap_or(Path::new(""));
    let parts = inside.components();
    let is_plain = parts
        .clone()
        .all(|part| matches!(part, std::path::Component::Normal(_)));
    let inside = if is_plain { inside } else { Path::new("") };
    let above = inside.ancestors().take(DEPTH_MAX);
    above.map(|part| mount.join(part)).collect()
}

fn bound(directory: &Path, files: Files) -> Option<Bound> {
    let read = |name: &str| fs::read_to_string(directory.join(name)).ok();
    // Most have none: the rest takes the kernel longer to tell.
    let limit = files
        .limits
        .iter()
        .filter_map(|name| limit_of(&read(name)?))
        .min()?;
    let stat = read("memory.stat").unwrap_or_default();
    let used = used_of(&read(files.used)?, &stat, files)?;
    Some(Bound { limit, used })
}

/// Reads a limit; version 1 writes the largest page counter where version 2 writes "max".
fn limit_of(text: &str) -> Option<u64> {
    const NONE: u64 = 1 << 60;
    number(text).filter(|limit| (1..NONE).contains(limit))
}

fn used_of(used: &str, stat: &str, files: Files) -> Option<u64> {
    let of_files = stat.lines().filter_map(|line| {
        let (name, bytes) = line.split_once(' ')?;
        files.of_files.contains(&name).then(|| number(bytes))?
    });
    Some(number(used)?.saturating_sub(of_files.fold(0, u64::saturating_add)))
}

fn number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "24 1 0:20 / /proc rw - proc proc rw\n\
        35 31 0:32 / /sys/fs/cgroup/memory rw,relatime shared:1 - cgroup cgroup rw,memory\n\
        41 31 0:38 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw\n";

    fn paths(cgroups: &Cgroups) -> Vec<&str> {
        let paths = cgroups.directories.iter();
        paths
            .map(|path| path.to_str().unwrap().trim_end_matches('/'))
            .collect()
    }

    #[test]
    fn the_hierarchy_with_memory_is_found() {
        let first = Cgroups::of("4:cpu,memory:/a/b\n0::/x\n", MOUNTS);
        let base = "/sys/fs/cgroup/memory";
        assert_eq!(
            paths(&first),
            [&format!("{base}/a/b"), &format!("{base}/a"), base]
        );
        assert_eq!(first.files, Some(VERSION_1));
        let second = Cgroups::of("0::/x\n", MOUNTS);
        assert_eq!(
            paths(&second),
            ["/sys/fs/cgroup/unified/x", "/sys/fs/cgroup/unified"]
        );
        assert_eq!(second.files, Some(VERSION_2));
        assert_eq!(Cgroups::of("", ""), Cgroups::default());
        assert_eq!(Cgroups::default().bounds(), []);
    }

    #[test]
    fn in_a_container_its_own_is_the_uppermost() {
        let mounts = "41 31 0:38 /docker/7 /sys/fs/cgroup ro - cgroup2 cgroup2 rw\n";
        for (path, expected) in [
            (
                "/docker/7/job",
                &["/sys/fs/cgroup/job", "/sys/fs/cgroup"][..],
            ),
            ("/docker/7", &["/sys/fs/cgroup"]),
            ("/", &["/sys/fs/cgroup"]),
            ("/../other", &["/sys/fs/cgroup"]),
        ] {
            assert_eq!(
                paths(&Cgroups::of(&format!("0::{path}\n"), mounts)),
                expected
            );
        }
    }

    #[test]
    fn the_lower_of_both_limits_counts() {
        let directory = tempfile::TempDir::new().unwrap();
        for (max, high, limit) in [
            ("max", "70", Some(70)),
            ("50", "70", Some(50)),
            ("max", "max", None),
        ] {
            for (name, text) in [
                ("memory.max", max),
                ("memory.high", high),
                ("memory.current", "9"),
            ] {
                fs::write(directory.path().join(name), text).unwrap();
            }
            assert_eq!(
                bound(directory.path(), VERSION_2),
                limit.map(|limit| Bound { limit, used: 9 })
            );
        }
    }

    #[test]
    fn pages_of_files_do_not_count() {
        let stat = "anon 7\ninactive_file 10\nactive_file 20\ntotal_active_file 1\n";
        assert_eq!(used_of("100\n", stat, VERSION_2), Some(70));
        assert_eq!(used_of("5", stat, VERSION_2), Some(0));
        assert_eq!(used_of("5", stat, VERSION_1), Some(4));
        assert_eq!(used_of("x", stat, VERSION_1), None);
        assert_eq!(limit_of("4096\n"), Some(4096));
        assert_eq!(limit_of("max\n"), None);
        assert_eq!(limit_of("9223372036854771712\n"), None);
    }
}
