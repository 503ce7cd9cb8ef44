//! Parts of a core.

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::temporary::Remover;

/// Period of the quota in microseconds: shorter than the interval of load measurements.
const PERIOD_US: u32 = 10_000;
/// Least quota that the kernel accepts, in microseconds.
const QUOTA_US_MIN: f64 = 1000.0;
/// Goes into the group `$0`, and becomes what follows.
const ENTER: &str = r#"echo $$ > "$0/cgroup.procs" && exec "$@""#;

/// A control group (cgroups(7)) whose processes have a part of a core's time together. Gone with this, when they are.
pub struct Quota {
    directory: PathBuf,
    remover: Option<Remover>,
}

impl Quota {
    /// A group that gets `share` of a core. Needs root.
    pub fn new(share: f64) -> Result<Quota> {
        Quota::with_period(share, PERIOD_US)
    }

    /// As [`Quota::new`], with the shortest period: its processes stand still more often, and more briefly. A child
    /// process removes the group however this one ends.
    pub fn fine(share: f64) -> Result<Quota> {
        let mut quota = Quota::with_period(share, (QUOTA_US_MIN / share).ceil() as u32)?;
        quota.remover = Some(Remover::new("rmdir", &quota.directory)?);
        Ok(quota)
    }

    fn with_period(share: f64, period_us: u32) -> Result<Quota> {
        // Not by pid: those repeat among namespaces.
        let name = format!("homenode-bench-{:x}", RandomState::new().hash_one(0));
        let root = Path::new("/sys/fs/cgroup");
        let controllers = fs::read_to_string(root.join("cgroup.controllers"));
        let is_unified = controllers.is_ok_and(|all| all.split_whitespace().any(|c| c == "cpu"));
        let parent = match is_unified {
            true => root.to_owned(),
            false => root.join("cpu"),
        };
        let quota = Quota {
            directory: parent.join(name),
            remover: None,
        };
        let shown = quota.directory.display().to_string();
        let quota_us = (f64::from(period_us) * share) as u32;
        let write = |file: &str, text: String| {
            let path = quota.directory.join(file);
            fs::write(&path, text).with_context(|| format!("write {}", path.display()))
        };
        if is_unified {
            // Fails if it is on already and busy.
            let _ = fs::write(parent.join("cgroup.subtree_control"), "+cpu");
        }
        fs::create_dir(&quota.directory)
            .with_context(|| format!("make the control group {shown} (needs root)"))?;
        match is_unified {
            true => write("cpu.max", format!("{quota_us} {period_us}"))?,
            false => {
                write("cpu.cfs_period_us", period_us.to_string())?;
                write("cpu.cfs_quota_us", quota_us.to_string())?;
            }
        }
        Ok(quota)
    }

    /// A shell script that runs its arguments in the group.
    pub fn script(&self) -> String {
        ENTER.replace("$0", &self.directory.to_string_lossy())
    }

    /// A command that runs `program` in the group.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-c", ENTER])
            .arg(&self.directory)
            .arg(program);
        command
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        // Fails while a process is in it.
        let _ = fs::remove_dir(&self.directory);
    }
}
