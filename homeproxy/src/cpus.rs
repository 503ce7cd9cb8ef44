//! Which CPUs a guest sees, and on which it runs: `docs/design/cpus.md`.
//!
//! A guest sees home's CPUs. If it may run on one with a higher number, it is shown that one as possible but offline.

use std::fs;

use image::Image;
use node::api::job_setup::Setup;
use node::resources::cpus;
use protocol::messages::cpus::{CPUS_MAX, CpuNumbers, CpuQuestion, HostCpus};

use crate::hosts::Host;
use crate::process::deputy::{Deputy, DeputyThread};

/// What the guests of a job are shown.
pub(crate) struct Cpus {
    /// The number above home's possible CPUs; `None`: home has no sysfs.
    possible: Option<u16>,
    /// Whether the job has asked for all cores of its hosts.
    uses_all: bool,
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
    pub(crate) fn new(setup: &Setup) -> Cpus {
        Cpus {
            possible: end(&cpus::listed("possible")),
            uses_all: setup.best,
        }
    }

    /// The number below which hosts are to keep all guests of the job.
    pub(crate) fn bound(&self) -> Option<u16> {
        self.possible.filter(|_| !self.uses_all)
    }

    /// Returns a line for the user if the [bound](Self::bound) leaves CPUs of `host` unused, or cannot be kept there.
    pub(crate) fn remark_on(&self, host: &Host) -> Option<String> {
        let (bound, cpus, name) = (self.bound()?, of(host)?, &host.name);
        let usable = list(&cpus.usable);
        (end(&cpus.online)? > bound).then(|| match end(&cpus.usable) > Some(bound) {
            true => format!(
                "node {name} runs guests on CPUs {usable}, which home lacks: start a program that keeps a table for \
                 each CPU there, with --on {name} --lock"
            ),
            false => format!(
                "uses only CPUs {usable} of node {name}, since home has no higher numbers: -j uses all"
            ),
        })
    }

    /// Has the host keep the threads of `image` on CPUs whose numbers home has, if its running program may have sized
    /// its tables by them. `reads_number`: whether that program asks on which CPU it runs.
    pub(crate) fn pin_ahead(
        &self,
        deputy: &Deputy,
        image: &Image,
        reads_number: impl FnOnce() -> bool,
    ) {
        let may_exceed =
            self.uses_all && image.departure != 0 && self.more_possible(deputy).is_some();
        let Some(end) = self.possible.filter(|_| may_exceed && reads_number()) else {
            return;
        };
        for thread in &image.threads {
            let pin = CpuQuestion::Pin {
                tid: thread.tid,
                cpus: (0..end).collect(),
                body: image.placement,
            };
            deputy.host.inspector.ask_about_cpus::<()>(&pin);
        }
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
    (end(&cpus.usable)?.max(end(&cpus.online)?) <= CPUS_MAX).then_some(cpus)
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
