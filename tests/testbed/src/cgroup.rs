//! Control groups (cgroups(7)) that limit and count CPU time.

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

/// Least quota that the kernel accepts.
pub const QUOTA_MIN: Duration = Duration::from_millis(1);

/// A control group. Dropping it removes it, if its processes have ended.
pub struct Cgroup {
    /// Directories for the limit and for the count. They differ only where version 1 mounts the two controllers apart.
    pub(crate) directories: [PathBuf; 2],
    is_unified: bool,
}

impl Cgroup {
    /// Makes a group without a limit.
    ///
    /// # Errors
    /// This is not root, or the controllers are missing.
    pub fn new() -> Result<Cgroup> {
        // Not by pid: those repeat among namespaces.
        let name = format!("homenode-testbed-{:x}", RandomState::new().hash_one(0));
        let root = Path::new("/sys/fs/cgroup");
        let controllers = fs::read_to_string(root.join("cgroup.controllers"));
        let is_unified = controllers.is_ok_and(|all| all.split_whitespace().any(|c| c == "cpu"));
        let parents = if is_unified {
            ["", ""]
        } else {
            ["cpu", "cpuacct"]
        };
        let directories = parents.map(|parent| root.join(parent).join(&name));
        let group = Cgroup {
            directories,
            is_unified,
        };
        if is_unified {
            // Fails if it is on already and busy.
            let _ = fs::write(root.join("cgroup.subtree_control"), "+cpu");
        }
        for directory in group.directories.iter().filter(|path| !path.exists()) {
            fs::create_dir(directory).with_context(|| {
                format!(
                    "make the control group {} (needs root)",
                    directory.display()
                )
            })?;
        }
        Ok(group)
    }

    /// Makes a group whose processes have `share` of a core together, in slices of `quota`.
    ///
    /// # Errors
    /// Those of [`Cgroup::new`].
    pub fn limited(share: f64, quota: Duration) -> Result<Cgroup> {
        let group = Cgroup::new()?;
        let (quota_us, period_us) = (quota.as_micros(), quota.div_f64(share).as_micros());
        let write = |file: &str, text: String| {
            let path = group.directories[0].join(file);
            fs::write(&path, text).with_context(|| format!("write {}", path.display()))
        };
        if group.is_unified {
            write("cpu.max", format!("{quota_us} {period_us}"))?;
        } else {
            write("cpu.cfs_period_us", period_us.to_string())?;
            write("cpu.cfs_quota_us", quota_us.to_string())?;
        }
        Ok(group)
    }

    /// The files into which a process of one thread writes 0 to enter the group.
    pub fn member_lists(&self) -> [PathBuf; 2] {
        // Moving one thread takes no lock of the whole system.
        let name = if self.is_unified {
            "cgroup.procs"
        } else {
            "tasks"
        };
        self.directories.each_ref().map(|path| path.join(name))
    }

    /// A shell script that runs its arguments in the group.
    pub fn script(&self) -> String {
        let enter = |list: PathBuf| format!("echo 0 > {} && ", list.display());
        self.member_lists().map(enter).concat() + r#"exec "$@""#
    }

    /// CPU time that processes have used in the group.
    ///
    /// # Errors
    /// The kernel does not say.
    pub fn cpu_time(&self) -> Result<Duration> {
        let (file, unit_ns) = match self.is_unified {
            true => ("cpu.stat", 1000),
            false => ("cpuacct.usage", 1),
        };
        let text = fs::read_to_string(self.directories[1].join(file))?;
        let first = text
            .split_whitespace()
            .find_map(|word| word.parse::<u64>().ok());
        let units = first.with_context(|| format!("{file} has no number"))?;
        Ok(Duration::from_nanos(units * unit_ns))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        for directory in &self.directories {
            // Fails while a process is in it.
            let _ = fs::remove_dir(directory);
        }
    }
}
