//! The processor that guests see: home's, less what this one lacks.
//!
//! If the two differ, a guest's CPUID faults, and the [tracer](crate::tracer) asks [`Processor::answer`]. The two kinds of
//! [`Interception`] differ only in what causes that fault.

mod answers;
mod patched_code;
mod sites;

use std::fs::File;
use std::sync::Arc;

use image::Image;
use image::schema::{Backing, FileIdentity};
use node::resources::cpus;
use protocol::fault_injection::point;
use protocol::messages::processor::{HostProcessor, Interception};
use protocol::messages::supervisor_setup::RuntimeSetup;
use sys::cpuid::{self, Answer};
use sys::processor::{self, Component, xsave_components};

use crate::files::contents::Contents;
use crate::host_tid::HostTid;
use answers::Answers;
use patched_code::PatchedCode;

pub(crate) struct Processor {
    /// What home is told.
    pub(crate) description: HostProcessor,
    pub(crate) registers_at_home: Vec<Component>,
    /// `None`: guests execute CPUID themselves.
    interception: Option<Interception>,
    is_only_for_libc: bool,
    answers: Answers,
    patched: PatchedCode,
}

impl Processor {
    /// Compares this processor with home's. That forks a probe, so call it before anything waits for children.
    pub(crate) fn new(setup: &RuntimeSetup) -> Processor {
        let (home, mut features) = (&setup.home_processor, processor::features());
        if point("processor").is_err() {
            features.truncate(1);
        }
        if point("same-processor").is_err() {
            features.push("another".to_owned());
        }
        let answers = Answers::new(home, cpuid::record());
        let differs = answers.differ() || features != setup.processor;
        let faults = point("cpuid-faulting").is_ok() && cpuid::can_fault();
        let interception = match faults {
            true => Interception::Faulting,
            false => Interception::Patching,
        };
        Processor {
            description: HostProcessor {
                features,
                registers: xsave_components().to_vec(),
                interception,
                passes_for_home: !differs || faults && answers.have_all_of_home(),
            },
            registers_at_home: home.registers.clone(),
            interception: differs.then_some(interception),
            is_only_for_libc: home.is_only_for_libc,
            answers,
            patched: PatchedCode::default(),
        }
    }

    /// Whether bodies are made with `ARCH_SET_CPUID`.
    pub(crate) fn faults(&self) -> bool {
        self.interception == Some(Interception::Faulting)
    }

    /// Whether the CPUID of a guest can cause a fault in either way.
    pub(crate) fn intercepts(&self) -> bool {
        self.interception.is_some()
    }

    /// Returns the file that a guest maps to execute `file`, if that is another one.
    pub(crate) fn code_of(
        &self,
        contents: &Contents,
        identity: &FileIdentity,
        file: &File,
    ) -> Option<Arc<File>> {
        let patches = self.interception == Some(Interception::Patching);
        patches.then(|| self.patched.of(contents, identity, file))?
    }

    /// Does the same for the mappings of an `image`, which has these `files`.
    pub(crate) fn replace_code(
        &self,
        contents: &Contents,
        image: &mut Image,
        files: &mut Vec<Arc<File>>,
    ) {
        for mapping in &mut image.mappings {
            if let Backing::File { file, .. } = &mut mapping.backing
                && mapping.prot & libc::PROT_EXEC != 0
                && let (identity, original) = (&image.files[*file as usize], &files[*file as usize])
                && let Some(code) = self.code_of(contents, identity, original)
            {
                *file = files.len() as u32;
                image.files.push(identity.clone());
                files.push(code);
            }
        }
    }

    /// Answers a CPUID of thread `outer`. `is_libc`: the C library asks, while the program starts.
    pub(crate) fn answer(&self, outer: HostTid, (leaf, ecx): (u32, u32), is_libc: bool) -> Answer {
        let subleaf = cpuid::subleaf(leaf, ecx);
        let ask = || cpuid::execute(leaf, subleaf);
        let real = || on_cpu_of(outer, ask);
        match (is_libc, self.is_only_for_libc) {
            (true, _) => self.answers.get(leaf, subleaf, || None),
            (false, false) => self.answers.get(leaf, subleaf, real),
            (false, true) => real().unwrap_or_else(ask),
        }
    }
}

/// Runs `ask` on the CPU to which thread `outer` is pinned, if it is. OpenMP and hwloc find the topology by visiting each CPU.
fn on_cpu_of(outer: HostTid, ask: impl FnOnce() -> Answer) -> Option<Answer> {
    let (pinned, own) = (cpus::affinity(outer.raw()), cpus::affinity(0));
    if pinned.len() != 1 || pinned == own {
        return None;
    }
    cpus::set_affinity(0, &pinned).ok()?;
    let answer = ask();
    // Fails only if those CPUs have been taken away.
    let _ = cpus::set_affinity(0, &own);
    Some(answer)
}
