//! A process of the job: its threads, and its phase, which says what is being done with it.
//!
//! [`Tracee`](super::Tracee) is one thread, as ptrace(2) sees it. What belongs to one phase only is stored
//! in that phase, so that it cannot outlive it. [`Processes::enter`] is the only place where a
//! phase changes.
//!
//! ```text
//! user code at home                            user code on a host
//!
//!      .------- PostcopyIn <----------------------------.
//!      v                                                |
//!    Home <------------------------------------------ Recalled <--.
//!     |  ^                                             ^  |  |    |
//!     v  |                                             |  v  v    |
//!  Stopping --> Stopped ----------------------------> Away  PrecopyIn
//!     ^           |
//!     '- PrecopyOut
//! ```
//!
//! Not drawn: whatever fails leads back to `Home` or `Away`; an execve leads there, too, and may
//! change sides; a process at home that begins to trace others is `Detaching`.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use foldhash::{HashMap, HashMapExt};
use image::schema::MemorySettings;
use reasons::Reason;
use sys::ptrace::SignalInfo;

use super::migration::refused_instructions::record::RefusedInstructions;
use super::migration::splitting::Split;
use super::phases::{PostcopyIn, Recall, Stopping};
use super::shared_tables::Tables;
use crate::hosts::Host;
use crate::inbox::Done;
use crate::migration::to_home::precopy::Approach;
use crate::migration::to_host::precopy::Precopy;
use crate::tracer::migration::bound::Bound;

/// Where a process is, or in which transition.
pub(super) enum Phase {
    /// Runs at home.
    Home,
    /// At home: its threads are being stopped.
    Stopping(Stopping),
    /// At home: all of its threads are stopped, and the tracer captures it.
    Stopped,
    /// Runs at home while its memory is copied to its next host.
    PrecopyOut(Arc<Precopy>),
    /// Runs at home while the rest of its memory arrives.
    PostcopyIn(PostcopyIn),
    /// At home: each of its threads is detached at its next stop.
    Detaching,
    /// Runs on a host, or is in transit to it.
    Away,
    /// Runs on a host while its memory is copied home.
    PrecopyIn(Arc<Approach>),
    /// Has to leave its host.
    Recalled(Recall),
}

impl Phase {
    fn name(&self) -> &'static str {
        match self {
            Phase::Home => "at home",
            Phase::Stopping(_) => "stopping",
            Phase::Stopped => "stopped",
            Phase::PrecopyOut(_) => "pre-copy to a host",
            Phase::PostcopyIn(_) => "post-copy to home",
            Phase::Detaching => "detaching",
            Phase::Away => "away",
            Phase::PrecopyIn(_) => "pre-copy to home",
            Phase::Recalled(_) => "recalled",
        }
    }

    /// Whether the user code is on a host, or in transit to it.
    fn is_away(&self) -> bool {
        matches!(self, Phase::Away | Phase::PrecopyIn(_) | Phase::Recalled(_))
    }

    pub(super) fn stopping(&self) -> Option<&Stopping> {
        match self {
            Phase::Stopping(stopping) => Some(stopping),
            _ => None,
        }
    }

    pub(super) fn precopy_out(&self) -> Option<&Arc<Precopy>> {
        match self {
            Phase::PrecopyOut(precopy) => Some(precopy),
            _ => None,
        }
    }

    pub(super) fn postcopy_in(&self) -> Option<&PostcopyIn> {
        match self {
            Phase::PostcopyIn(postcopy) => Some(postcopy),
            _ => None,
        }
    }

    pub(super) fn recall(&self) -> Option<&Recall> {
        match self {
            Phase::Recalled(recall) => Some(recall),
            _ => None,
        }
    }

    /// Whether nothing is being done with the process.
    fn is_at_rest(&self) -> bool {
        matches!(self, Phase::Home | Phase::Away | Phase::Detaching)
    }

    /// Whether `next` may follow this phase.
    fn may_become(&self, next: &Phase) -> bool {
        use Phase::{
            Away, Detaching, Home, PostcopyIn, PrecopyIn, PrecopyOut, Recalled, Stopped, Stopping,
        };
        match self {
            // Away: its program was placed on a host when it was executed. PostcopyIn: a child of
            // such a process.
            Home => matches!(next, Stopping(_) | PostcopyIn(_) | Detaching | Away),
            Stopping(_) => matches!(next, Stopped | Home),
            Stopped => matches!(next, PrecopyOut(_) | Away | Home),
            PrecopyOut(_) => matches!(next, Stopping(_) | Home),
            PostcopyIn(_) => matches!(next, Home),
            Detaching => false,
            // Home: its next program runs there.
            Away => matches!(next, Recalled(_) | Home),
            PrecopyIn(_) => matches!(next, Recalled(_) | Away),
            Recalled(_) => matches!(next, Home | PostcopyIn(_) | PrecopyIn(_) | Away),
        }
    }
}

/// A process with at least one traced thread.
pub(super) struct Process {
    /// Ids of its threads.
    threads: BTreeSet<i32>,
    phase: Phase,
    /// Why it has come home last, if that was for a call.
    pub(super) bound: Option<Bound>,
    /// By how much its CLOCK_MONOTONIC is ahead of home's while it runs there.
    pub(super) clock_lead: Option<Duration>,
    /// Instructions of its program that processors have refused.
    pub(super) refused: RefusedInstructions,
    /// Why it could not return from its present host, when its registers were last checked.
    pub(super) stranded: Option<Reason>,
    /// The extended registers of its threads that a restart could not load at home, until it runs on a host.
    pub(super) owed_registers: HashMap<i32, Vec<u8>>,
    /// [`MemorySettings::AMX`] if its program has had that permission on any node.
    amx: u64,
    /// Whether its program can trace others; `None`: not checked yet.
    pub(super) can_trace: Option<bool>,
    /// Number of the host that it was on before it migrated last.
    pub(super) left: Option<u64>,
    /// Number of the host on which it has last executed a program that had to run at home.
    pub(super) executed_from: Option<u64>,
    /// Whether it leaves the processes behind that share its memory.
    pub(super) split: Split,
    /// Why a feature keeps it at home, and sees its calls.
    pub(super) watched_for: Option<Reason>,
    /// Its fd table and working directory, which others may have too.
    pub(super) tables: Tables,
    /// Callers to notify when its migration is over.
    pub(super) movers: Vec<Done>,
    /// Details of signals that the home proxy sends it, such as those that are deferred while it migrates, by signal.
    pub(super) kept_details: HashMap<i32, SignalInfo>,
}

impl Process {
    fn new(phase: Phase) -> Process {
        Process {
            threads: BTreeSet::new(),
            phase,
            bound: None,
            clock_lead: None,
            refused: RefusedInstructions::default(),
            stranded: None,
            owed_registers: HashMap::new(),
            can_trace: None,
            left: None,
            executed_from: None,
            movers: Vec::new(),
            split: Split::default(),
            watched_for: None,
            tables: Tables::default(),
            kept_details: HashMap::new(),
            amx: 0,
        }
    }

    pub(super) fn phase(&self) -> &Phase {
        &self.phase
    }

    pub(super) fn phase_mut(&mut self) -> &mut Phase {
        &mut self.phase
    }

    /// Whether its user code is on a host, or in transit to it.
    pub(super) fn is_away(&self) -> bool {
        self.phase.is_away()
    }

    /// Whether it is migrating, about to, or stopped for another reason; or its memory is in
    /// transit.
    pub(super) fn is_busy(&self) -> bool {
        !self.phase.is_at_rest()
    }

    /// Whether it is being stopped for nothing but a snapshot.
    pub(super) fn is_in_snapshot(&self) -> bool {
        self.phase
            .recall()
            .is_some_and(|recall| recall.snapshot.is_some())
    }

    /// Where it goes if it is leaving its host, or is about to; `Some(None)`: home.
    pub(super) fn leaves_for(&self) -> Option<Option<&Arc<Host>>> {
        match &self.phase {
            Phase::Recalled(recall) if recall.snapshot.is_none() => {
                Some(recall.purpose.to.as_ref())
            }
            Phase::PrecopyIn(copy) => Some(copy.to.as_ref()),
            _ => None,
        }
    }
}

/// The processes of a job, by pid.
#[derive(Default)]
pub(super) struct Processes {
    by_pid: HashMap<i32, Process>,
    /// Processes that are not at rest.
    busy: BTreeSet<i32>,
    /// Shared tables of processes that are not traced any more, by pid.
    detached: HashMap<i32, Tables>,
}

impl Processes {
    pub(super) fn get(&self, pid: i32) -> Option<&Process> {
        self.by_pid.get(&pid)
    }

    pub(super) fn get_mut(&mut self, pid: i32) -> Option<&mut Process> {
        self.by_pid.get_mut(&pid)
    }

    /// Ids of all processes.
    pub(super) fn pids(&self) -> impl Iterator<Item = i32> {
        self.by_pid.keys().copied()
    }

    /// All processes that are not at rest, by pid.
    pub(super) fn busy(&self) -> impl Iterator<Item = (i32, &Process)> {
        let process = |pid: &i32| Some((*pid, self.by_pid.get(pid)?));
        self.busy.iter().filter_map(process)
    }

    /// Ids of the processes in a phase that `meant` picks.
    pub(super) fn busy_in(&self, meant: impl Fn(&Phase) -> bool) -> Vec<i32> {
        let meant = |(pid, process): (i32, &Process)| meant(&process.phase).then_some(pid);
        self.busy().filter_map(meant).collect()
    }

    /// Ids of the threads of process `pid`.
    pub(super) fn threads_of(&self, pid: i32) -> Vec<i32> {
        let threads = self.get(pid).map(|process| &process.threads);
        threads.into_iter().flatten().copied().collect()
    }

    /// Adds a thread, and with the first one its process, whose user code is away or at home.
    pub(super) fn add_thread(&mut self, pid: i32, tid: i32, is_away: bool) {
        let phase = || if is_away { Phase::Away } else { Phase::Home };
        let process = self.by_pid.entry(pid);
        let process = process.or_insert_with(|| Process {
            tables: self.detached.remove(&pid).unwrap_or_default(),
            ..Process::new(phase())
        });
        process.threads.insert(tid);
    }

    /// Removes a thread that lives on.
    pub(super) fn detach_thread(&mut self, pid: i32, tid: i32) {
        let process = self.remove_thread(pid, tid);
        let shared = process.filter(|process| process.tables.shares_any());
        self.detached
            .extend(shared.map(|process| (pid, process.tables)));
    }

    /// Removes a thread. With the last one, removes its process and returns that.
    pub(super) fn remove_thread(&mut self, pid: i32, tid: i32) -> Option<Process> {
        let process = self.by_pid.get_mut(&pid)?;
        process.threads.remove(&tid);
        process.threads.is_empty().then_some(())?;
        tracing::debug!("process {pid}: {} -> gone", process.phase.name());
        self.busy.remove(&pid);
        self.by_pid.remove(&pid)
    }

    /// Process `pid` has executed another program: only the thread that did is left, with the
    /// leader's id.
    pub(super) fn executed(&mut self, pid: i32) {
        if let Some(process) = self.by_pid.get_mut(&pid) {
            process.threads = BTreeSet::from([pid]);
            (process.bound, process.can_trace, process.left) = (None, None, None);
            process.refused = RefusedInstructions::default();
            process.amx = 0;
            process.clock_lead = None;
            process.stranded = None;
            process.tables.executed();
        }
    }

    /// Adds the permission for AMX to an image if its program has ever had it: a node without AMX
    /// cannot keep it.
    pub(super) fn keep_amx(&mut self, pid: i32, settings: &mut MemorySettings) {
        if let Some(process) = self.by_pid.get_mut(&pid) {
            process.amx |= settings.registered & MemorySettings::AMX;
            settings.registered |= process.amx;
        }
    }

    /// Process `pid` enters its next phase. Returns the last one; `None`: there is no such process.
    pub(super) fn enter(&mut self, pid: i32, next: Phase, why: impl Display) -> Option<Phase> {
        let process = self.by_pid.get_mut(&pid)?;
        let (from, to) = (process.phase.name(), next.name());
        debug_assert!(
            process.phase.may_become(&next),
            "process {pid}: {from} -> {to} ({why})"
        );
        tracing::debug!("process {pid}: {from} -> {to} ({why})");
        recorder::event!("phase {pid} {from} -> {to}");
        process.stranded.take_if(|_| !next.is_away());
        match next.is_at_rest() {
            true => self.busy.remove(&pid),
            false => self.busy.insert(pid),
        };
        Some(mem::replace(&mut process.phase, next))
    }

    /// Whatever is being done with process `pid` is over: it enters `Home` or `Away`, where its
    /// user code is. Returns the last phase, unless it was at rest.
    pub(super) fn settle(&mut self, pid: i32, why: impl Display) -> Option<Phase> {
        let process = self.get(pid).filter(|process| process.is_busy())?;
        let rest = match process.is_away() {
            true => Phase::Away,
            false => Phase::Home,
        };
        self.enter(pid, rest, why)
    }

    /// Why and how the threads of process `pid` are being stopped, if they are.
    pub(super) fn stopping(&self, pid: i32) -> Option<&Stopping> {
        self.get(pid)?.phase.stopping()
    }

    pub(super) fn stopping_mut(&mut self, pid: i32) -> Option<&mut Stopping> {
        match &mut self.get_mut(pid)?.phase {
            Phase::Stopping(stopping) => Some(stopping),
            _ => None,
        }
    }

    /// Ends the phase `Stopping` of process `pid`, if it is in that.
    pub(super) fn end_stopping(
        &mut self,
        pid: i32,
        next: Phase,
        why: impl Display,
    ) -> Option<Stopping> {
        self.stopping(pid)?;
        match self.enter(pid, next, why) {
            Some(Phase::Stopping(stopping)) => Some(stopping),
            _ => None,
        }
    }

    /// The memory that process `pid` at home still lacks, if it does.
    pub(super) fn postcopy_in(&self, pid: i32) -> Option<&PostcopyIn> {
        self.get(pid)?.phase.postcopy_in()
    }

    pub(super) fn postcopy_in_mut(&mut self, pid: i32) -> Option<&mut PostcopyIn> {
        match &mut self.get_mut(pid)?.phase {
            Phase::PostcopyIn(postcopy) => Some(postcopy),
            _ => None,
        }
    }

    /// Why and for where process `pid` has to leave its host, if it has to.
    pub(super) fn recall(&self, pid: i32) -> Option<&Recall> {
        self.get(pid)?.phase.recall()
    }

    pub(super) fn recall_mut(&mut self, pid: i32) -> Option<&mut Recall> {
        match &mut self.get_mut(pid)?.phase {
            Phase::Recalled(recall) => Some(recall),
            _ => None,
        }
    }

    /// Ends the phase `Recalled` of process `pid`, if it is in that.
    pub(super) fn end_recall(
        &mut self,
        pid: i32,
        next: Phase,
        why: impl Display,
    ) -> Option<Recall> {
        self.recall(pid)?;
        match self.enter(pid, next, why) {
            Some(Phase::Recalled(recall)) => Some(recall),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PID: i32 = 10;
    const WHY: &str = "a test";

    fn away() -> Processes {
        let mut processes = Processes::default();
        processes.add_thread(PID, PID, true);
        processes.add_thread(PID, PID + 1, true);
        processes
    }

    fn recalled() -> Phase {
        Phase::Recalled(Recall::new(crate::tracer::phases::Purpose::new(
            Reason::Asked,
            None,
        )))
    }

    #[test]
    fn a_program_keeps_amx_across_nodes_without_it() {
        let kept = |processes: &mut Processes, registered| {
            let mut settings = MemorySettings {
                registered,
                ..MemorySettings::default()
            };
            processes.keep_amx(PID, &mut settings);
            settings.registered
        };
        let (mut processes, amx) = (away(), MemorySettings::AMX);
        assert_eq!(kept(&mut processes, 4), 4);
        assert_eq!(kept(&mut processes, amx), amx);
        assert_eq!(kept(&mut processes, 4), amx | 4);
        processes.executed(PID);
        assert_eq!(kept(&mut processes, 0), 0);
    }

    #[test]
    fn a_process_is_busy_until_it_settles_or_ends() {
        let mut processes = away();
        assert!(processes.busy().next().is_none());
        assert!(processes.settle(PID, WHY).is_none());
        processes.enter(PID, recalled(), WHY);
        assert_eq!(processes.busy_in(|phase| phase.recall().is_some()), [PID]);
        assert!(processes.settle(PID, WHY).is_some());
        assert!(
            processes
                .get(PID)
                .is_some_and(|p| p.is_away() && !p.is_busy())
        );
        processes.enter(PID, recalled(), WHY);
        processes.remove_thread(PID, PID + 1);
        assert_eq!(processes.threads_of(PID), [PID]);
        processes.remove_thread(PID, PID);
        assert!(processes.get(PID).is_none() && processes.busy().next().is_none());
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "away -> stopped (a test)")]
    fn a_process_that_is_away_is_not_captured_at_home() {
        away().enter(PID, Phase::Stopped, WHY);
    }
}
