//! Which CPUs a guest sees: `docs/design/cpus.md`.
//!
//! A guest sees home's CPUs. If it may run on one with a higher number, it is shown that one as possible but offline.

use std::fs;

use node::resources::cpus;
use protocol::messages::cpus::{CPUS_MAX, CpuNumbers, HostCpus};

use crate::hosts::Host;
use crate::process::deputy::{Deputy, DeputyThread};

/// What the guests of a job are shown.
pub(crate) struct Cpus {
    /// The number above home's possible CPUs; `None`: home has no sysfs.
    pub(crate) possible: Option<u16>,
}

/// The files of home that may have another text for a guest. [`procfs`](crate::procfs) serves their reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CpuFile {
    Possible,
    Offline,
}

impl CpuFile {
    /// Recognises a file by its canonical path.
    pub(crate) fn named(path: &str) -> Option<CpuFile> {
        match path.strip_prefix(cpus::DIRECTORY)? {
            "/possible" => Some(CpuFile::Possible),
            "/offline" => Some(CpuFile::Offline),
            _ => None,
        }
    }
}

impl Cpus {
    pub(crate) fn new() -> Cpus {
        Cpus {
            possible: end(&cpus::listed("possible")),
        }
    }

    /// Returns a line for the user if some programs are kept off some CPUs of `host`.
    pub(crate) fn remark_on(&self, host: &Host) -> Option<String> {
        let (possible, usable, name) = (self.possible?, &of(host)?.usable, &host.name);
        let low = CpuNumbers::from_iter(usable.range(..possible).copied());
        (low != *usable).then(|| match low.is_empty() {
            true => format!(
                "node {name} runs guests on CPUs {}, which home lacks: a program that reads the number of its CPU can \
                 start there, but not move there",
                list(usable)
            ),
            false => format!(
                "a program that reads the number of its CPU uses only CPUs {} of node {name}, since home has no \
                 higher numbers",
                list(&low)
            ),
        })
    }

    /// Returns the file behind descriptor `fd` of a guest, if the guest is shown another text of it.
    pub(crate) fn file(&self, thread: &DeputyThread, fd: i32) -> Option<CpuFile> {
        self.more_possible(&thread.deputy)?;
        let link = fs::read_link(format!("/proc/{}/fd/{fd}", thread.tid)).ok()?;
        CpuFile::named(link.to_str()?)
    }

    /// Returns that text.
    pub(crate) fn text(&self, deputy: &Deputy, file: CpuFile) -> Option<String> {
        let possible = CpuNumbers::from_iter(0..self.more_possible(deputy)?);
        let shown = match file {
            CpuFile::Possible => possible,
            CpuFile::Offline => &possible - &cpus::listed("online"),
        };
        Some(list(&shown) + "\n")
    }

    /// Returns the number above the possible CPUs that a guest is shown, unless that is home's. It is never less, since
    /// the guest may migrate home.
    fn more_possible(&self, deputy: &Deputy) -> Option<u16> {
        end(&of(&deputy.host)?.usable).filter(|end| Some(*end) > self.possible)
    }
}

/// Returns the CPUs of `host`, unless it has reported nonsense.
fn of(host: &Host) -> Option<&HostCpus> {
    let cpus = &host.abilities()?.cpus;
    (end(&cpus.usable)? <= CPUS_MAX).then_some(cpus)
}

/// Returns the number above all these.
fn end(cpus: &CpuNumbers) -> Option<u16> {
    cpus.last()?.checked_add(1)
}

/// The list format of cpuset(7).
fn list(cpus: &CpuNumbers) -> String {
    let cpus = Vec::from_iter(cpus);
    let ranges = cpus.chunk_by(|a, b| *b - *a == 1).map(|range| match range {
        [first, .., last] => format!("{first}-{last}"),
        _ => range[0].to_string(),
    });
    Vec::from_iter(ranges).join(",")
}

#[test]
fn sets_are_written_as_the_kernel_writes_them() {
    assert_eq!(list(&[0, 1, 2, 5, 32, 33].into()), "0-2,5,32-33");
    assert_eq!(list(&CpuNumbers::new()), "");
}
