//! The scheduler of one job. Each process that computes holds a *slot*, which is a core of its node, for each thread that computes.
//!
//! The caller reports events and samples, and carries out the [`Step`]s. Each node is chosen by [`choice`](crate::choice): for new
//! programs in `starts.rs`, and for running processes in `rounds.rs`. The job counts its own processes, so that needs no fresh load.

mod budget;
mod demand;
mod kinds;
mod occupancy;
mod process;
mod room;
mod rounds;
mod starts;
mod tasks;
#[cfg(test)]
mod tests;
mod tied_pools;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::Duration;

use crate::choice::Options;
use crate::explanation::{Decision, Why};
use crate::learned::{Entry, Run, Usage, next_peak};
use crate::load::NodeId;
use crate::nodes::{Counts, Nodes, Offer, Terms};
use crate::program::{Executable, Program};
use crate::tuning::{PLACING_FOR, SERVES_SECONDS, SPARE_WORK, STARTED_SECONDS};
pub use budget::{Budget, Group};
use kinds::{Expected, Kinds};
pub use occupancy::Occupancy;
use process::{Pool, Process, State};
pub use rounds::{Move, Outcome};

/// Identifies a process.
pub type Pid = i32;

/// Commands beyond its `cores` that a host gets, if each waits for home so many `times` as long as it computes.
pub fn spare_work(cores: u32, times: f64) -> u32 {
    (f64::from(cores) * times.clamp(SPARE_WORK.0, SPARE_WORK.1)).ceil() as u32
}

/// Something that the caller has to do.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Start the program that a process has executed.
    Start(Pid, Decision),
    /// Start the job's runtime on a node, and send it the files of an executable. Then call [`Slots::prepared`] or [`Slots::failed`].
    Prepare(NodeId, Executable),
    /// Find out whether the pool of a process that is to leave home shares memory, and how well its memory compresses. Then call [`Slots::examined`].
    Examine(Pid),
    /// Move running processes, all at once: they may share memory. Call [`Slots::end_move`] for each.
    Move(Vec<Move>),
}

/// The processes of a job, and their slots.
#[derive(Debug, Clone)]
pub struct Slots {
    nodes: Nodes,
    kinds: Kinds,
    processes: BTreeMap<Pid, Process>,
    /// The processes in [`State::Waiting`], oldest first, and in [`State::Probe`].
    waiting: Vec<Pid>,
    probes: BTreeSet<Pid>,
    /// Processes that are not to wait for the next round, and when that is.
    urgent: BTreeSet<Pid>,
    next_round: Duration,
    /// The pools that have been examined since the last offer, and since a host was last prepared.
    examined: BTreeSet<Pool>,
    /// Executables whose next processes will need hosts.
    foreseen: BTreeSet<Executable>,
    /// Whether a build or a runner has started, for whose tasks no host has been started yet.
    expects_tasks: bool,
    /// Until when new programs are expected to take the free slots.
    placing_until: Duration,
    /// Whether a process has just freed a slot; when one has before, unless a new program has followed; and whether programs follow.
    has_freed_slot: bool,
    freed: Option<Duration>,
    has_successors: bool,
    /// Since when the job has kept home's cores busy, and since when it has not.
    home_full: Duration,
    home_idle: Option<Duration>,
    /// The last reason why a process has stayed on a crowded node, or at its execve.
    objection: Why,
    has_forked_since_offer: bool,
    /// Whether a process has got a slot since then while another had one.
    has_overlapped_since_offer: bool,
    /// CPU seconds of the computing runs that have ended.
    ended_cpu: f64,
    /// The memory that computing processes of commands have lately needed; `None`: none has ended yet.
    command_bytes: Option<u64>,
    /// Since when processes have waited for room at home, and none has got any.
    no_room_since: Option<Duration>,
}

/// The job and its nodes.
impl Slots {
    /// A job without processes and offers. By its `salt` it prefers other nodes than other jobs do, among equals.
    pub fn new(home: NodeId, options: Options, salt: Option<u64>) -> Slots {
        let mut nodes = Nodes::new(home, options);
        nodes.salt = salt;
        Slots {
            nodes,
            kinds: Kinds::default(),
            processes: BTreeMap::new(),
            waiting: Vec::new(),
            probes: BTreeSet::new(),
            urgent: BTreeSet::new(),
            next_round: Duration::ZERO,
            examined: BTreeSet::new(),
            placing_until: Duration::ZERO,
            has_freed_slot: false,
            freed: None,
            has_successors: false,
            home_full: Duration::ZERO,
            home_idle: Some(Duration::ZERO),
            objection: Why::Unknown,
            foreseen: BTreeSet::new(),
            expects_tasks: false,
            has_forked_since_offer: false,
            has_overlapped_since_offer: false,
            ended_cpu: 0.0,
            command_bytes: None,
            no_room_since: None,
        }
    }

    /// Takes in, once a second, what home and the hosts offer, and on which `terms`. Home has spent `served` CPU seconds
    /// on the job besides computing.
    pub fn offer(&mut self, offers: &[Offer], terms: Terms, served: f64) {
        let mut active = self.count_slots(|process| process.active.is_some());
        // A script keeps a core busy with processes that end before their first sample. That load is not that of others.
        if take(&mut self.has_forked_since_offer) && active.on(self.nodes.home) == 0.0 {
            active.add(self.nodes.home, 1.0);
        }
        let is_serving = served - self.nodes.served >= SERVES_SECONDS;
        self.nodes
            .offer(offers, [&active, &self.count(|_| true)], is_serving);
        self.renew_reservations();
        // Otherwise each program of a serial script would drive the next one away, by having been served.
        let at_work = self.count(Process::holds_slot).all() + self.waiting.len() as f64;
        let is_parallel = take(&mut self.has_overlapped_since_offer) || at_work > 1.0;
        self.nodes.served_lately = match is_parallel {
            true => served - self.nodes.served,
            false => 0.0,
        };
        (self.nodes.terms, self.nodes.served) = (terms, served);
        self.examined.clear();
        self.next_round = Duration::ZERO;
    }

    /// Takes in what earlier jobs have learned.
    pub fn remember(&mut self, entries: &[Entry]) {
        self.kinds.remember(entries);
    }

    /// Returns what the job has learned since the last call.
    pub fn take_lessons(&mut self) -> Vec<Entry> {
        self.kinds.take_lessons()
    }

    /// [`Step::Prepare`] is done.
    pub fn prepared(&mut self, node: NodeId, executable: Executable) {
        self.nodes.end_files(node, executable);
        self.examined.clear();
        self.next_round = Duration::ZERO;
    }

    /// A host takes no guests, although it has offered that.
    pub fn failed(&mut self, node: NodeId, now: Duration) {
        self.nodes.failed(node, now);
    }

    /// Makes a host the job's node. The processes for which the job had none need not pause any longer.
    pub fn replace_node(&mut self, node: NodeId) {
        self.nodes.options.node = Some(node);
        for (pid, process) in self.processes.iter_mut().filter(|(_, it)| it.is_displaced) {
            process.backoff = Default::default();
            self.urgent.insert(*pid);
        }
    }

    /// Decides what follows from the events so far. A process that `may_wait` does not start on a full home.
    pub fn steps(&mut self, may_wait: impl Fn(Pid) -> bool, now: Duration) -> Vec<Step> {
        if take(&mut self.has_freed_slot) {
            let freed = *self.freed.get_or_insert(now);
            self.has_successors &= now < freed + PLACING_FOR;
            if self.has_successors {
                self.placing_until = now + PLACING_FOR;
            }
            self.next_round = self.next_round.min(self.placing_until);
        }
        let mut steps = Vec::new();
        for executable in take(&mut self.foreseen) {
            for host in Vec::from_iter(self.nodes.open(now)) {
                self.prepare(host, executable, now, &mut steps);
            }
        }
        self.start_first_host(now, &mut steps);
        if self.nodes.options.places {
            self.renew_patience(now);
        }
        self.round(now, &mut steps);
        self.place_waiting(may_wait, now, &mut steps);
        steps
    }
}

/// Events in the life of a process.
impl Slots {
    /// Process `parent` has forked process `pid`, and probably waits for it.
    pub fn forked(&mut self, pid: Pid, parent: Pid) {
        let Some(process) = self.processes.get_mut(&parent) else {
            return;
        };
        let mut child = process.fork(parent, pid);
        child.is_admitted = self.is_worker(child.program);
        self.has_forked_since_offer = true;
        self.processes.insert(pid, child);
        self.end_probe(parent);
    }

    /// Process `pid` is on `node`, although the job has not sent it there.
    pub fn settle(&mut self, pid: Pid, node: NodeId, now: Duration) {
        self.end_probe(pid);
        if let Some(process) = self.processes.get_mut(&pid) {
            process.flight = None;
            process.arrive(node, now);
        }
    }

    /// Process `pid` has left a host, where it has `used` this.
    pub fn left_host(&mut self, pid: Pid, used: Usage) {
        if let Some(process) = self.processes.get_mut(&pid) {
            process.last_stay = Some(used);
        }
    }

    /// Process `pid` had to come home from the job's node. It may go back `from` then on; `None`: it never may.
    pub fn displace(&mut self, pid: Pid, from: Option<Duration>) {
        if let Some(process) = self.processes.get_mut(&pid) {
            process.displace(from.filter(|_| self.nodes.options.returns));
        }
    }

    /// Takes in what keeps process `pid` where it is at present, and the nodes that lack what it needs.
    pub fn restrain(&mut self, pid: Pid, obstacle: Option<Why>, unfit: Vec<NodeId>) {
        if let Some(process) = self.processes.get_mut(&pid) {
            (process.obstacle, process.unfit) = (obstacle, unfit);
        }
    }

    /// Whether a sample of process `pid` with this `usage` needs its files and traffic, which are dear to find at home.
    pub fn needs_details(&self, pid: Pid, usage: &Usage) -> bool {
        let process = self.processes.get(&pid);
        process.is_some_and(|process| process.needs_details(usage))
    }

    /// Takes in what a process has used. `is_runnable` is dear, and called only where it matters.
    pub fn sampled(
        &mut self,
        pid: Pid,
        usage: Usage,
        is_runnable: impl Fn() -> bool,
        now: Duration,
    ) {
        let process = self.processes.get_mut(&pid);
        let Some(process) = process.filter(|it| it.state != State::Waiting) else {
            return;
        };
        let (home, node) = (self.nodes.home, process.place());
        if node != home {
            self.nodes.computed += (usage.cpu - process.usage.cpu).max(0.0);
        }
        let speed = match self.nodes.load(node) {
            Some(_) => self.nodes.speed(node) / self.nodes.speed(home),
            None => 1.0,
        };
        let has_progressed = process.sample(usage, node != home, speed, &is_runnable, now);
        let computes = has_progressed && process.computes();
        if computes && process.has_executed {
            self.kinds.add_witness(process.program, pid, usage.cpu);
        }
        if computes && process.state != State::Placed || process.is_displaced && node == home {
            self.urgent.insert(pid);
        }
        let has_shown = || {
            process.computes()
                || usage.cpu >= STARTED_SECONDS
                || process.active.is_none()
                || !is_runnable()
        };
        if process.state == State::Probe && has_shown() {
            self.end_probe(pid);
        } else if process.task.is_doubted {
            process.task.is_doubted =
                usage.cpu < STARTED_SECONDS && process.active.is_some() && is_runnable();
        }
    }

    /// Takes in how many threads of process `pid` are `runnable` at this moment.
    pub fn count_threads(&mut self, pid: Pid, runnable: u32) {
        if let Some(process) = self.processes.get_mut(&pid) {
            process.runnable = [runnable, process.runnable[0]];
        }
    }

    /// Process `pid` is about to end. It has used this in all, and mapped so many bytes of `files`.
    pub fn ends(&mut self, pid: Pid, usage: Usage, files: u64, now: Duration) {
        if let Some(process) = self.processes.get_mut(&pid) {
            let children = process.usage.children;
            process.files = files;
            self.sampled(pid, Usage { children, ..usage }, || false, now);
        }
    }

    /// Process `pid` has ended.
    pub fn ended(&mut self, pid: Pid) {
        let Some(process) = self.remove(pid, true) else {
            return;
        };
        if let Some(parent) = process.parent.and_then(|it| self.processes.get_mut(&it)) {
            parent.living_children = parent.living_children.saturating_sub(1);
        }
    }

    /// Learns from the program of process `pid`, which `has_ended`, or else has executed another.
    fn remove(&mut self, pid: Pid, has_ended: bool) -> Option<Process> {
        self.end_probe(pid);
        self.waiting.retain(|other| *other != pid);
        if has_ended {
            self.check_tree(pid);
        }
        let process = self.processes.remove(&pid)?;
        self.nodes.reserve(process.node, -process.reserved);
        self.has_freed_slot |= has_ended && (process.is_admitted || process.holds_slot());
        if process.computes() {
            self.ended_cpu += process.usage.cpu;
        }
        if process.command.is_some() && process.computes() {
            let expected = self.command_bytes.unwrap_or(0);
            self.command_bytes = Some(next_peak(expected, process.usage.memory));
        }
        if (process.has_executed || has_ended) && process.state != State::Waiting {
            let run = process.run(
                self.nodes.home,
                !self.kinds.has_run_on_host(process.program),
            );
            // The next job needs to know neither helpers nor wrappers.
            let is_command = process.parent.is_none() && self.nodes.options.places;
            let is_lesson = is_command || run.is_measured || run.usage.may_compute();
            match process.has_executed {
                _ if self.nodes.options.has_tasks => self.add_tree(&process, run, has_ended),
                true => self
                    .kinds
                    .add_run(process.program, run, has_ended && is_lesson),
                false => self.kinds.add_special(process.program, run, is_lesson),
            }
        }
        Some(process)
    }

    /// Ends the probe of process `pid`, if it is one. Unless it computes, its program is a helper.
    fn end_probe(&mut self, pid: Pid) {
        if self.probes.remove(&pid)
            && let Some(process) = self.processes.get_mut(&pid)
        {
            process.state = State::Unplaced;
            if !process.computes() {
                self.kinds.add_failed_probe(process.program, process.usage);
            }
        }
    }
}

/// What is known of a process.
impl Slots {
    /// Returns where process `pid` is taken to be, or is going.
    pub fn node(&self, pid: Pid) -> Option<NodeId> {
        Some(self.processes.get(&pid)?.node)
    }

    /// Returns what process `pid` runs.
    pub fn executable(&self, pid: Pid) -> Option<Executable> {
        Some(self.processes.get(&pid)?.program.executable())
    }

    /// Returns the process that has forked process `pid`, if it lives.
    pub fn parent(&self, pid: Pid) -> Option<Pid> {
        let parent = self.processes.get(&pid)?.parent;
        parent.filter(|parent| self.processes.contains_key(parent))
    }

    /// Returns the running workers of the pool that process `pid` belongs to.
    pub fn workers(&self, pid: Pid) -> impl Iterator<Item = Pid> {
        let pool = self.processes.get(&pid).map(Process::pool);
        let all = self.processes.iter();
        all.filter_map(move |(pid, other)| {
            (Some(other.pool()) == pool && other.state != State::Waiting).then_some(*pid)
        })
    }

    /// Returns what process `pid` has used by its last sample.
    pub fn usage(&self, pid: Pid) -> Option<Usage> {
        Some(self.processes.get(&pid)?.usage)
    }

    /// Returns the cores that process `pid` holds.
    pub fn cores(&self, pid: Pid) -> f64 {
        let process = self.processes.get(&pid).filter(|it| it.holds_slot());
        process.map_or(0.0, Process::threads)
    }

    /// Whether process `pid` runs the program of its parent.
    pub fn is_fork(&self, pid: Pid) -> bool {
        self.processes.get(&pid).is_some_and(|it| !it.has_executed)
    }

    /// Whether process `pid` is a worker that has only just been forked. Its memory will never be cheaper to move.
    pub fn is_newborn(&self, pid: Pid) -> bool {
        self.processes.get(&pid).is_some_and(Process::is_newborn)
    }

    /// Whether process `pid` has executed a program that was known to need a core.
    pub fn is_known(&self, pid: Pid) -> bool {
        (self.processes.get(&pid)).is_some_and(|it| it.is_admitted && it.has_executed)
    }

    /// Whether process `pid` has children, and has done little else than to start them.
    pub fn awaits_children(&self, pid: Pid) -> bool {
        let waits = |it: &Process| it.living_children > 0 && !it.usage.may_compute();
        self.processes.get(&pid).is_some_and(waits)
    }

    /// Whether process `pid` waits for [`Step::Start`].
    pub fn is_waiting(&self, pid: Pid) -> bool {
        (self.processes.get(&pid)).is_some_and(|process| process.state == State::Waiting)
    }

    /// Whether process `pid` waits for [`end_move`](Self::end_move).
    pub fn is_moving(&self, pid: Pid) -> bool {
        (self.processes.get(&pid)).is_some_and(|process| process.flight.is_some())
    }

    /// Returns from when on process `pid` may go back to the job's node, if it belongs there.
    pub fn returns_from(&self, pid: Pid) -> Option<Duration> {
        let process = self.processes.get(&pid).filter(|it| it.is_displaced)?;
        Some(process.backoff.until)
    }
}

/// What starts and moves have in common.
impl Slots {
    fn set_state(&mut self, pid: Pid, state: State, active: Option<Duration>) {
        if let Some(process) = self.processes.get_mut(&pid) {
            (process.state, process.active) = (state, active);
        }
    }

    fn give_slot(&mut self, pid: Pid, node: NodeId, memory: u64, now: Duration) {
        let mut others = self.processes.iter().filter(|(other, _)| **other != pid);
        self.has_overlapped_since_offer |= others.any(|(_, other)| other.holds_slot());
        self.set_state(pid, State::Placed, Some(now));
        self.reserve(pid, node, memory);
    }

    fn reserve(&mut self, pid: Pid, node: NodeId, memory: u64) {
        if let Some(process) = self.processes.get_mut(&pid) {
            // One that stays keeps what it has.
            if process.node == node && memory == 0 {
                return;
            }
            (process.node, process.reserved) = (node, memory.try_into().unwrap_or(i64::MAX));
            process.grown = [0; 2];
            self.nodes.reserve(node, process.reserved);
        }
    }

    fn count(&self, is_meant: impl Fn(&Process) -> bool) -> Counts {
        let meant = self.processes.values().filter(|process| is_meant(process));
        Counts::of(meant.map(|process| (process.node, 1.0)))
    }

    /// Counts the threads that compute, instead of the processes.
    fn count_slots(&self, is_meant: impl Fn(&Process) -> bool) -> Counts {
        let meant = self.processes.values().filter(|process| is_meant(process));
        Counts::of(meant.map(|process| (process.node, process.threads())))
    }

    fn expect(&self, process: &Process) -> Expected {
        let Process { program, task, .. } = *process;
        let is_witness = |other: &&Process| {
            other.program.executable() == program.executable() && other.computes()
        };
        // A guess is not worth a copy of the executable: it may be an interpreter, with another script.
        // But a task that has started at home can never leave.
        let may_guess = self.nodes.options.has_tasks
            || (self.nodes.hosts()).any(|id| self.nodes.has_begun(id, program.executable()));
        let usage_of = |pid| Some(self.processes.get(&pid).filter(is_witness)?.usage);
        match self.kinds.expect(program, may_guess, usage_of) {
            Expected::Computes(usage) if task.is_bound || self.kinds.is_kept(program) => {
                Expected::MakesCalls(usage)
            }
            Expected::Computes(usage) if self.is_outweighed(program, &usage) => Expected::Helper,
            expected => expected,
        }
    }

    /// Whether the forks that run `program` are known to compute, and may leave for that.
    fn is_worker(&self, program: Program) -> bool {
        let computes = |run: Run| run.usage.computes() && run.usage.cpu >= STARTED_SECONDS;
        let Nodes { options, terms, .. } = &self.nodes;
        let may_leave = options.places
            && terms.may_move
            && !(options.is_locked || options.has_tasks || options.keeps_home);
        may_leave && self.kinds.typical(program).is_some_and(computes)
    }

    /// Returns what a run of the program of `process` uses, if such runs have computed on a host.
    fn proved(&self, process: &Process) -> Option<Usage> {
        let is_proof = |run: &Run| run.is_measured && run.usage.computes();
        Some(self.kinds.typical(process.program).filter(is_proof)?.usage)
    }

    /// Has `node` prepared for `executable` if it is not. Returns whether it is.
    fn prepare(
        &mut self,
        node: NodeId,
        executable: Executable,
        now: Duration,
        steps: &mut Vec<Step>,
    ) -> bool {
        let has_files = self.nodes.has_files(node, executable);
        if !has_files && self.nodes.begin_files(node, executable, now) {
            steps.push(Step::Prepare(node, executable));
        }
        has_files
    }
}
