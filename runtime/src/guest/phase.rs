//! The phases of a body. `docs/design/life-cycle.md` has the diagram.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

/// How far a body is on its way home.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The program runs.
    Running,
    /// A thread needs home, and waits for home's decision.
    Asking,
    /// Home has recalled the body, and all threads have been told to stop: no call is started any more.
    Stopping,
    /// All threads are stopped: their calls are the tracer's, and are executed here.
    Stopped,
    /// The image is sent, and home decides.
    Sent,
    /// The body never runs again: the process continues elsewhere, or home ends it.
    Retired,
}

impl Phase {
    const ALL: [Phase; 6] = [
        Phase::Running,
        Phase::Asking,
        Phase::Stopping,
        Phase::Stopped,
        Phase::Sent,
        Phase::Retired,
    ];

    /// Whether the body is recalled, and its image is not sent yet.
    pub(crate) fn is_preparing(self) -> bool {
        matches!(self, Phase::Stopping | Phase::Stopped)
    }

    fn may_become(self, next: Phase) -> bool {
        match next {
            Phase::Running => !matches!(self, Phase::Running | Phase::Retired),
            Phase::Asking => self == Phase::Running,
            Phase::Stopping => self <= Phase::Asking,
            Phase::Stopped => self.is_preparing(),
            Phase::Sent => self == Phase::Stopped,
            Phase::Retired => true,
        }
    }
}

/// How far one process has left this host. The tracer changes this, and workers read it.
#[derive(Default)]
pub(crate) struct ProcessMigration {
    phase: AtomicU8,
    is_superseded: AtomicBool,
}

impl ProcessMigration {
    pub(crate) fn phase(&self) -> Phase {
        Phase::ALL[usize::from(self.phase.load(Ordering::SeqCst))]
    }

    /// Changes the phase of process `pid`.
    pub(crate) fn enter(&self, pid: i32, next: Phase) {
        let last = self.phase();
        debug_assert!(last.may_become(next), "process {pid}: {last:?} -> {next:?}");
        recorder::event!("phase {pid} {last:?} -> {next:?}");
        self.phase.store(next as u8, Ordering::SeqCst);
    }

    /// Whether the process is captured as soon as its threads are stopped.
    pub(crate) fn is_leaving(&self) -> bool {
        self.phase() >= Phase::Stopping
    }

    /// Whether all its threads are stopped for a capture, or were.
    pub(crate) fn is_captured(&self) -> bool {
        self.phase() >= Phase::Stopped
    }

    /// Records that this body no longer stands for its process: that has migrated, has executed a program, or has ended at home.
    pub(crate) fn supersede(&self) {
        self.is_superseded.store(true, Ordering::SeqCst);
    }

    /// The end of such a body is not reported.
    pub(crate) fn is_superseded(&self) -> bool {
        self.is_superseded.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_passes_all_phases_on_its_way_home() {
        let migration = ProcessMigration::default();
        assert_eq!(migration.phase(), Phase::Running);
        for next in Phase::ALL.into_iter().skip(1) {
            migration.enter(1, next);
            assert_eq!(migration.phase(), next);
        }
    }

    #[test]
    fn a_retired_body_never_runs_again() {
        let successors = Phase::ALL
            .into_iter()
            .filter(|next| Phase::Retired.may_become(*next));
        assert_eq!(Vec::from_iter(successors), [Phase::Retired]);
    }
}
