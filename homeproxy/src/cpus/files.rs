//! The files of home that have another text for a guest, because they count CPUs. [`procfs`](crate::procfs) serves their reads.

use std::fs;

use protocol::messages::cpus::{CpuNumbers, CpuQuestion};

use super::{Cpus, texts};
use crate::process::deputy::{Deputy, DeputyThread};

/// What such a file holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CpuFile {
    Possible,
    Online,
    Offline,
    /// The CPUs of a cpuset.
    Allowed,
    /// The CPUs of a NUMA node. The nodes stay home's, and the first has all CPUs.
    OfNode {
        is_first: bool,
        is_mask: bool,
    },
    Description,
    Times,
    /// A quota of home's CPU time, and its text for no limit.
    Quota(&'static str),
}

impl CpuFile {
    /// Recognises a file by its canonical path.
    pub(crate) fn named(path: &str) -> Option<CpuFile> {
        let names = Vec::from_iter(path.strip_prefix('/')?.split('/'));
        Some(match names[..] {
            ["proc", "cpuinfo"] => CpuFile::Description,
            ["proc", "stat"] => CpuFile::Times,
            ["sys", "devices", "system", "cpu", "possible"] => CpuFile::Possible,
            [
                "sys",
                "devices",
                "system",
                "cpu",
                "online" | "present" | "enabled",
            ] => CpuFile::Online,
            ["sys", "devices", "system", "cpu", "offline"] => CpuFile::Offline,
            [
                "sys",
                "devices",
                "system",
                "node",
                node,
                name @ ("cpulist" | "cpumap"),
            ] => CpuFile::OfNode {
                is_first: node == "node0",
                is_mask: name == "cpumap",
            },
            ["sys", "fs", "cgroup", .., name] => match name {
                "cpu.max" => CpuFile::Quota("max 100000"),
                "cpu.cfs_quota_us" => CpuFile::Quota("-1"),
                "cpuset.cpus" | "cpuset.cpus.effective" | "cpuset.effective_cpus" => {
                    CpuFile::Allowed
                }
                _ => return None,
            },
            _ => return None,
        })
    }
}

impl Cpus {
    /// Returns the file behind descriptor `fd` of a guest, if the guest is shown another text of it.
    pub(crate) fn file(&self, thread: &DeputyThread, fd: i32) -> Option<CpuFile> {
        let is_wide = self.is_wide(&thread.deputy);
        let has_more = self.more_possible(&thread.deputy).is_some();
        (is_wide || has_more).then_some(())?;
        let link = fs::read_link(format!("/proc/{}/fd/{fd}", thread.tid)).ok()?;
        let path = link.into_os_string().into_string().ok()?;
        let file = CpuFile::named(&path)?;
        (is_wide || matches!(file, CpuFile::Possible | CpuFile::Offline)).then_some(file)
    }

    /// Returns that text; `None` if the host is lost.
    pub(crate) fn text(&self, deputy: &Deputy, file: CpuFile) -> Option<String> {
        let online = match self.count(deputy) {
            Some(cpus) => cpus.online.clone(),
            None => node::resources::cpus::listed("online"),
        };
        let end = self.more_possible(deputy).or(self.possible)?;
        let possible = CpuNumbers::from_iter(0..end);
        let merged = |merge: fn(&str, &str) -> String, path, question| {
            let of_host: String = deputy.host.inspector.ask_about_cpus(&question)?;
            Some(merge(&sys::proc_text::read(path).ok()?, &of_host))
        };
        let line = match file {
            CpuFile::Description => {
                return merged(
                    texts::description,
                    "/proc/cpuinfo",
                    CpuQuestion::Description,
                );
            }
            CpuFile::Times => return merged(texts::times, "/proc/stat", CpuQuestion::Times),
            CpuFile::Possible => texts::list(&possible),
            CpuFile::Online => texts::list(&online),
            CpuFile::Offline => texts::list(&(&possible - &online)),
            CpuFile::Allowed => texts::list(&self.allowed_on(&deputy.host)),
            CpuFile::OfNode { is_first, is_mask } => {
                let cpus = if is_first { online } else { CpuNumbers::new() };
                if is_mask {
                    texts::mask(&cpus, end)
                } else {
                    texts::list(&cpus)
                }
            }
            CpuFile::Quota(none) => none.to_owned(),
        };
        Some(line + "\n")
    }

    /// Returns the text of `/proc/PID/status` of `thread` with its affinity on its host, if it is wide.
    pub(crate) fn status(&self, thread: &DeputyThread, text: &str) -> Option<String> {
        self.is_wide(&thread.deputy).then_some(())?;
        let end = self.more_possible(&thread.deputy).or(self.possible)?;
        Some(texts::status(text, &self.affinity(thread), end))
    }
}
