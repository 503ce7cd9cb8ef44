//! CPU time that a cgroup allows its processes: cgroups(7), both versions. A container or a service
//! may have less than the cores that it sees.

use std::fs;
use std::path::{Path, PathBuf};

use crate::resources::cgroup::{Version, hierarchy, own_texts};

/// Most cgroups below one that are examined.
const BELOW_MAX: usize = 1024;

/// Limited CPU time.
#[derive(Debug, Clone, PartialEq)]
pub struct Quota {
    /// Seconds of CPU time in a second, above 0.
    pub cores: f64,
    /// Cgroup whose processes share that time.
    directory: PathBuf,
}

impl Quota {
    /// The least that this process's cgroup, or one above it, is given; `None`: no limit, or none that can be seen.
    pub fn own() -> Option<Quota> {
        let [cgroup, mounts] = own_texts();
        let (directories, version) = hierarchy("cpu", &cgroup, &mounts)?;
        Quota::least(directories, version)
    }

    fn least(directories: Vec<PathBuf>, version: Version) -> Option<Quota> {
        let quotas = directories.into_iter().filter_map(|directory| {
            let cores = cores(&directory, version)?;
            Some(Quota { cores, directory })
        });
        quotas.min_by(|a, b| a.cores.total_cmp(&b.cores))
    }

    /// Processes that share it, at this moment.
    pub fn processes(&self) -> Vec<u32> {
        let mut directories = vec![self.directory.clone()];
        let mut found = Vec::new();
        let mut looked_at = 0;
        while let Some(directory) = directories.pop() {
            let text = fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
            found.extend(text.lines().filter_map(|line| line.parse::<u32>().ok()));
            looked_at += 1;
            let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
            let below = entries.filter(|entry| entry.file_type().is_ok_and(|t| t.is_dir()));
            let room = BELOW_MAX.saturating_sub(looked_at + directories.len());
            directories.extend(below.map(|entry| entry.path()).take(room));
        }
        found
    }
}

/// Whether pages may follow a process that comes to this process's cgroup now.
///
/// Not under a quota: a thread that has a signal pending spins in the kernel until its missing page arrives, and since
/// Linux 6.18 only a return to user mode throttles it. It would use up the time of the thread that brings the page, for ever.
pub fn allows_post_copy() -> bool {
    Quota::own().is_none()
}

/// Cores that a cgroup is given the time of.
fn cores(directory: &Path, version: Version) -> Option<f64> {
    let read = |name: &str| fs::read_to_string(directory.join(name)).ok();
    let (quota, period) = match version {
        Version::One => (read("cpu.cfs_quota_us")?, read("cpu.cfs_period_us")?),
        Version::Two => {
            let text = read("cpu.max")?;
            let (quota, period) = text.split_once(' ')?;
            (quota.to_owned(), period.to_owned())
        }
    };
    // -1 or "max": no limit.
    let quota: u32 = quota.trim().parse().ok().filter(|us| *us > 0)?;
    let period: u32 = period.trim().parse().ok().filter(|us| *us > 0)?;
    Some(f64::from(quota) / f64::from(period))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(directory: &Path, files: &[(&str, &str)]) -> PathBuf {
        fs::create_dir_all(directory).unwrap();
        for (name, text) in files {
            fs::write(directory.join(name), text).unwrap();
        }
        directory.to_owned()
    }

    #[test]
    fn the_least_of_all_above_counts() {
        let root = tempfile::tempdir().unwrap();
        let two = group(root.path(), &[("cpu.max", "150000 100000\n")]);
        let own = group(&two.join("a"), &[("cpu.max", "max 100000\n")]);
        let least = |directories: &[&PathBuf]| {
            let directories = directories.iter().map(|d| (*d).clone()).collect();
            Quota::least(directories, Version::Two)
        };
        assert_eq!(least(&[&own, &two]).map(|q| q.cores), Some(1.5));
        assert_eq!(least(&[&own]), None);
        let tight = group(&own.join("b"), &[("cpu.max", "5000 10000\n")]);
        let quota = least(&[&tight, &own, &two]).unwrap();
        assert_eq!((quota.cores, quota.directory), (0.5, tight.clone()));
        for nonsense in ["", "max", "0 0", "5 0", "-1 5", "5", "99999999999 1"] {
            fs::write(tight.join("cpu.max"), nonsense).unwrap();
            assert_eq!(cores(&tight, Version::Two), None, "{nonsense:?}");
        }
        let one = [
            ("cpu.cfs_quota_us", "-1\n"),
            ("cpu.cfs_period_us", "100000\n"),
        ];
        let one = group(&root.path().join("one"), &one);
        assert_eq!(cores(&one, Version::One), None);
        fs::write(one.join("cpu.cfs_quota_us"), "200000\n").unwrap();
        assert_eq!(cores(&one, Version::One), Some(2.0));
    }

    #[test]
    fn processes_below_share_it() {
        let root = tempfile::tempdir().unwrap();
        let directory = group(root.path(), &[("cgroup.procs", "1\n22\n")]);
        group(&directory.join("a"), &[("cgroup.procs", "333\nx\n")]);
        let quota = Quota {
            cores: 1.0,
            directory,
        };
        let mut processes = quota.processes();
        processes.sort_unstable();
        assert_eq!(processes, [1, 22, 333]);
    }
}
