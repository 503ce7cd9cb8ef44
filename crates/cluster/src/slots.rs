//! Where the processes of one job run: each that computes is placed once, and holds a slot, which is a core of that node, for each
//! thread that computes.
//!
//! The job counts its own processes, so a decision needs no question and no fresh load. A process that has its slot is never
//! placed again, so nothing can oscillate. The caller reports events, and carries out the [`Step`]s.

mod budget;
mod demand;
mod kinds;
mod nodes;
mod room;
mod starts;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem::take;
use std::time::Duration;

use crate::distance;
use crate::load::NodeId;
use crate::program::{Executable, Program};
pub use budget::{Budget, Group};
use demand::Demand;
pub use kinds::Usage;
use kinds::{Expected, Kinds, STARTED_SECONDS};
use nodes::{Counts, Nodes, Request};
pub use nodes::{Offer, Terms};

/// Identifies a process.
pub type Pid = i32;

/// Time without progress after which a process has given up its slot.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// Time after a placement in which further ones are expected. Those even out the load more cheaply than moves.
const PLACING_FOR: Duration = Duration::from_secs(2);
/// CPU seconds that a job computes before it logs in to hosts. A shorter one would be over before they have joined.
const LOGIN_SECONDS: f64 = 0.5;
/// Factor by which a process that has its slot must be faster elsewhere.
const MOVE_GAIN: f64 = 1.7;

/// Processes beyond its `cores` that a host gets from a build, to fill the waits of its guests.
pub fn spare_work(cores: u32) -> u32 {
    cores.div_ceil(4)
}

/// How a program starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// At home, to show whether it computes.
    Probe,
    /// At home: it is short, or mostly makes calls or starts others.
    Helper,
    /// At home: no host takes guests.
    NoHost,
    /// In a slot of this node.
    Slot(NodeId),
}

/// How a job uses the nodes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Occupancy {
    /// The cores of all hosts.
    pub host_cores: f64,
    /// Those that nobody uses.
    pub idle_cores: f64,
    /// Those that others use.
    pub cores_of_others: f64,
    /// Whether several of its processes compute.
    pub is_parallel: bool,
    /// Whether its processes at home wait for a core.
    pub is_home_full: bool,
    /// Whether any of its processes needs a core.
    pub computes: bool,
}

/// Something that the caller has to do.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Start the program that a process has executed.
    Start(Pid, Start),
    /// Start the job's runtime on a node, and send it the files of an executable. Then call [`Slots::prepared`] or [`Slots::failed`].
    Prepare(NodeId, Executable),
    /// Move running processes, all at once: they may share memory.
    Move(Vec<(Pid, NodeId)>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Stopped at its execve, until a probe has ended, a host is prepared, or a node has room.
    Waiting,
    /// Runs at home, and others of its executable wait for the verdict.
    Probe,
    /// Runs where it was born, and gets a slot if it computes.
    Unplaced,
    Placed,
    /// Known to start the job's programs.
    Driver,
}

/// The workers of a pool have this in common: parent and program.
type Pool = (Option<Pid>, Program);

#[derive(Debug, Clone)]
struct Process {
    parent: Option<Pid>,
    program: Program,
    /// Whether it has executed `program` itself. A forked worker says nothing about its parent's program.
    has_executed: bool,
    state: State,
    node: NodeId,
    usage: Usage,
    /// The part of it from the last few samples.
    recent: Usage,
    /// Whether it was expected to need a core when it started.
    is_admitted: bool,
    /// Bytes that were set aside for it.
    reserved: i64,
    /// Its memory at the last offer, and at the one before. Loads travel for a while, so only the latter is surely in that of its node.
    grown: [u64; 2],
    /// The nearest process above, or this one, that a build or a runner has started.
    command: Option<Pid>,
    living_children: u32,
    /// Whether it has forked since its last sample.
    has_forked: bool,
    /// Its runnable threads by the last two samples.
    runnable: [u32; 2],
    /// When it was last seen to make progress; `None`: it sleeps.
    active: Option<Duration>,
    demand: Demand,
}

impl Process {
    fn pool(&self) -> Pool {
        (self.parent, self.program)
    }

    fn drives(&self) -> bool {
        self.state == State::Driver
            || self.living_children > 1
            || self.usage.children > 0.0 && !self.usage.may_compute()
    }

    fn computes(&self) -> bool {
        self.usage.computes() && !self.drives()
    }

    /// Threads that compute. One that is runnable in a single sample may only have woken up.
    fn threads(&self) -> f64 {
        self.runnable[0].min(self.runnable[1]).max(1).into()
    }

    fn holds_slot(&self) -> bool {
        self.active.is_some()
            && self.demand.needs_core()
            && !self.drives()
            && (self.state == State::Placed || self.is_admitted || self.usage.may_compute())
    }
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
    /// Unplaced processes that have just been seen to compute.
    candidates: BTreeSet<Pid>,
    last_placement: Option<Duration>,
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

impl Slots {
    /// A job without processes and offers. `spares_home`: home has no slots.
    pub fn new(home: NodeId, spares_home: bool) -> Slots {
        Slots {
            nodes: Nodes::new(home, spares_home),
            kinds: Kinds::default(),
            processes: BTreeMap::new(),
            waiting: Vec::new(),
            probes: BTreeSet::new(),
            candidates: BTreeSet::new(),
            last_placement: None,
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
        self.nodes.offer(offers, &active);
        self.renew_reservations();
        // Otherwise each program of a serial script would drive the next one away, by having been served.
        let at_work = self.count(Process::holds_slot).all() + self.waiting.len() as f64;
        let is_parallel = take(&mut self.has_overlapped_since_offer) || at_work > 1.0;
        self.nodes.served_lately = match is_parallel {
            true => served - self.nodes.served,
            false => 0.0,
        };
        (self.nodes.terms, self.nodes.served) = (terms, served);
    }

    fn insert(
        &mut self,
        pid: Pid,
        parent: Option<Pid>,
        program: Program,
        node: NodeId,
    ) -> &mut Process {
        let above = parent.and_then(|parent| self.processes.get(&parent));
        let command = above.and_then(|above| match above.state {
            State::Driver => Some(pid),
            _ => above.command,
        });
        let process = Process {
            parent,
            program,
            has_executed: false,
            state: State::Unplaced,
            node,
            usage: Usage::default(),
            recent: Usage::default(),
            is_admitted: false,
            reserved: 0,
            grown: [0; 2],
            command,
            living_children: 0,
            has_forked: false,
            runnable: [1; 2],
            active: None,
            demand: Demand::FULL,
        };
        self.processes.entry(pid).insert_entry(process).into_mut()
    }

    fn remove(&mut self, pid: Pid) -> Option<Process> {
        self.end_probe(pid);
        self.waiting.retain(|other| *other != pid);
        let process = self.processes.remove(&pid)?;
        self.nodes.reserve(process.node, -process.reserved);
        if process.computes() {
            self.ended_cpu += process.usage.cpu;
        }
        if process.command.is_some() && process.computes() {
            self.command_bytes = Some(kinds::next_peak(
                self.command_bytes.unwrap_or(0),
                process.usage.memory,
            ));
        }
        if process.has_executed && process.state != State::Waiting {
            self.kinds.add_run(
                process.program,
                process.usage,
                process.node != self.nodes.home,
            );
        }
        Some(process)
    }

    /// Process `parent` has forked process `pid`, and probably waits for it.
    pub fn forked(&mut self, pid: Pid, parent: Pid) {
        let Some(process) = self.processes.get_mut(&parent) else {
            return;
        };
        process.usage.children += 1.0;
        process.living_children += 1;
        (process.active, process.has_forked) = (None, true);
        self.has_forked_since_offer = true;
        let (program, node) = (process.program, process.node);
        self.insert(pid, Some(parent), program, node);
        self.end_probe(parent);
    }

    /// Process `pid` has executed `program`, and waits for [`Step::Start`].
    pub fn executed(&mut self, pid: Pid, program: Program) {
        let former = self.remove(pid);
        let (parent, children) =
            former.map_or((None, 0), |former| (former.parent, former.living_children));
        let process = self.insert(pid, parent, program, self.nodes.home);
        (process.has_executed, process.living_children) = (true, children);
        self.put_back(pid);
    }

    /// Has a process wait for another [`Step::Start`].
    pub fn put_back(&mut self, pid: Pid) {
        if let Some(process) = self.processes.get_mut(&pid) {
            self.nodes
                .reserve(process.node, -take(&mut process.reserved));
            (process.state, process.active, process.node) = (State::Waiting, None, self.nodes.home);
            self.waiting.push(pid);
        }
    }

    /// A waiting process starts without a slot. It never gets one if it `drives` the job.
    pub fn release(&mut self, pid: Pid, drives: bool, now: Duration) {
        self.waiting.retain(|other| *other != pid);
        self.set_state(
            pid,
            if drives {
                State::Driver
            } else {
                State::Unplaced
            },
            Some(now),
        );
    }

    /// Process `pid` is on `node`, whoever has decided that, and is not placed again.
    pub fn settle(&mut self, pid: Pid, node: NodeId) {
        self.end_probe(pid);
        if let Some(process) = self.processes.get_mut(&pid) {
            process.node = node;
            if process.state == State::Unplaced {
                process.state = State::Placed;
            }
        }
    }

    /// Process `pid` has ended.
    pub fn ended(&mut self, pid: Pid) {
        let parent = self.remove(pid).and_then(|process| process.parent);
        if let Some(parent) = parent.and_then(|parent| self.processes.get_mut(&parent)) {
            parent.living_children = parent.living_children.saturating_sub(1);
        }
    }

    /// Returns where process `pid` is taken to be.
    pub fn node(&self, pid: Pid) -> Option<NodeId> {
        Some(self.processes.get(&pid)?.node)
    }

    /// Returns what process `pid` runs.
    pub fn executable(&self, pid: Pid) -> Option<Executable> {
        Some(self.processes.get(&pid)?.program.executable())
    }

    /// Returns the process that has forked process `pid`, if it lives.
    pub fn parent(&self, pid: Pid) -> Option<Pid> {
        self.processes
            .get(&pid)?
            .parent
            .filter(|parent| self.processes.contains_key(parent))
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

    /// Whether process `pid` has no slot, and runs the program of its parent.
    pub fn is_unplaced_fork(&self, pid: Pid) -> bool {
        let process = self.processes.get(&pid);
        process.is_some_and(|of| of.state == State::Unplaced && !of.has_executed)
    }

    /// Whether a sample of process `pid` with this `usage` needs its files and traffic, which are dear to find at home.
    pub fn needs_details(&self, pid: Pid, usage: &Usage) -> bool {
        let is_open = |process: &Process| match process.state {
            State::Placed => !process.usage.may_compute(),
            State::Driver => false,
            _ => process.usage != *usage,
        };
        usage.may_compute() && self.processes.get(&pid).is_some_and(is_open)
    }

    /// Takes in what a process has used. `is_runnable` is dear, and called only where it matters.
    pub fn sampled(
        &mut self,
        pid: Pid,
        usage: Usage,
        is_runnable: impl Fn() -> bool,
        now: Duration,
    ) {
        let Some(process) = self
            .processes
            .get_mut(&pid)
            .filter(|process| process.state != State::Waiting)
        else {
            return;
        };
        let cpu = (usage.cpu - process.usage.cpu).max(0.0);
        if process.node != self.nodes.home {
            self.nodes.computed += cpu;
        }
        process.demand.sample(cpu, &is_runnable, now);
        process.recent = process.recent.faded_with(&process.usage, &usage);
        let has_progressed = std::mem::replace(&mut process.usage, usage) != usage;
        let has_forked = take(&mut process.has_forked);
        process.active = match has_progressed {
            // It has computed before its fork, and now waits for the child, which needs the slot. Just after the fork it is still runnable.
            true if process.living_children == 1
                && usage.may_compute()
                && (has_forked || !is_runnable()) =>
            {
                None
            }
            true => Some(now),
            false => process.active.filter(|at| now < *at + IDLE_AFTER),
        };
        if has_progressed && process.computes() {
            if process.has_executed {
                self.kinds.add_witness(process.program, pid, usage.cpu);
            }
            self.candidates.insert(pid);
        }
        if process.state == State::Probe
            && (process.computes()
                || usage.cpu >= STARTED_SECONDS
                || process.active.is_none()
                || !is_runnable())
        {
            self.end_probe(pid);
        }
    }

    /// Takes in how many threads of process `pid` are `runnable` at this moment.
    pub fn count_threads(&mut self, pid: Pid, runnable: u32) {
        if let Some(process) = self.processes.get_mut(&pid) {
            process.runnable = [runnable, process.runnable[0]];
        }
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

    /// [`Step::Prepare`] is done.
    pub fn prepared(&mut self, node: NodeId, executable: Executable) {
        self.nodes.end_files(node, executable);
    }

    /// A host takes no guests, although it has offered that.
    pub fn failed(&mut self, node: NodeId, now: Duration) {
        self.nodes.failed(node, now);
    }

    /// Whether process `pid` waits for [`Step::Start`].
    pub fn is_waiting(&self, pid: Pid) -> bool {
        self.processes
            .get(&pid)
            .is_some_and(|process| process.state == State::Waiting)
    }

    /// Returns the processes that would be much faster on another node, with that node. The balancer makes no other move for
    /// speed: its samples cannot tell a free slot from a pause.
    pub fn better_nodes(&self, now: Duration) -> BTreeMap<Pid, NodeId> {
        let is_placing = self.last_placement.is_some_and(|at| now < at + PLACING_FOR);
        let (taken, mut pools) = (self.count_slots(Process::holds_slot), HashMap::new());
        let better = |(pid, process): (&Pid, &Process)| {
            let (here, usage) = (process.node, process.recent);
            let mostly_waits = self.nodes.waiting(here, &usage) > usage.cpu;
            (mostly_waits || !is_placing && process.state == State::Placed && process.holds_slot())
                .then_some(())?;
            // Not the workers that sleep: they may be waiting for this one.
            let is_awake = |other: &Process| other.state == State::Placed && other.holds_slot();
            let pool = pools.entry(process.pool()).or_insert_with(|| {
                self.count(|other| other.pool() == process.pool() && is_awake(other))
            });
            let request = Request {
                executable: process.program.executable(),
                usage,
                here,
                threads: process.threads(),
                is_running: true,
                taken: &taken.without(here, process.threads()),
                pool: &pool.without(here, 1.0),
            };
            let best = self.nodes.choose(&request, now);
            let time_on = |node| Some(self.nodes.time_on(node, &request, false)?.0);
            (time_on(here)? > MOVE_GAIN * time_on(best)?).then_some((*pid, best))
        };
        self.processes.iter().filter_map(better).collect()
    }

    /// Returns how the job uses the nodes at this moment.
    pub fn occupancy(&self) -> Occupancy {
        let (home, nodes) = (self.nodes.home, &self.nodes);
        let taken = self.count_slots(Process::holds_slot);
        let (host_cores, used) = nodes.host_cores(&taken);
        let at_home = self
            .count(|process| process.active.is_some() && process.living_children == 0)
            .on(home);
        Occupancy {
            host_cores,
            idle_cores: host_cores - used,
            cores_of_others: used - nodes.taken_host_cores(&taken),
            is_parallel: self.processes.values().filter(|of| of.holds_slot()).count() > 1,
            is_home_full: at_home > nodes.cores(home) && nodes.home_load() >= nodes.cores(home),
            computes: self.processes.values().any(Process::holds_slot)
                || at_home > 0.0 && nodes.home_load() > 0.0,
        }
    }

    /// Whether the job is worth logging in to hosts: it has computed for a while, and that fills the cores of home, or could not
    /// double its memory there.
    pub fn needs_hosts(&self) -> bool {
        let home = self.nodes.home;
        let computing = self
            .processes
            .values()
            .filter(|process| process.node == home && process.holds_slot() && process.computes());
        let Some(largest) = computing.clone().map(|process| process.usage.memory).max() else {
            return false;
        };
        let cpu: f64 = computing.clone().map(|process| process.usage.cpu).sum();
        if self.ended_cpu + cpu < LOGIN_SECONDS {
            return false;
        }
        let threads: f64 = computing.map(Process::threads).sum();
        threads + self.nodes.others(home) >= self.nodes.cores(home)
            || self.nodes.spare_memory(home, 0.0) < largest as f64
    }

    /// Decides what follows from the events so far. A process that `may_wait` does not start on a full home.
    pub fn steps(&mut self, may_wait: impl Fn(Pid) -> bool, now: Duration) -> Vec<Step> {
        let mut steps = Vec::new();
        while let Some(pid) = self.candidates.pop_first() {
            self.place_running(pid, now, &mut steps);
        }
        self.place_waiting(may_wait, now, &mut steps);
        steps
    }

    fn set_state(&mut self, pid: Pid, state: State, active: Option<Duration>) {
        if let Some(process) = self.processes.get_mut(&pid) {
            (process.state, process.active) = (state, active);
        }
    }

    fn give_slot(&mut self, pid: Pid, node: NodeId, memory: u64, now: Duration) {
        let mut others = self.processes.iter().filter(|(other, _)| **other != pid);
        self.has_overlapped_since_offer |= others.any(|(_, other)| other.holds_slot());
        self.set_state(pid, State::Placed, Some(now));
        self.last_placement = Some(now);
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
        Counts::of(
            self.processes
                .values()
                .filter(|process| is_meant(process))
                .map(|process| (process.node, 1.0)),
        )
    }

    /// Counts the threads that compute, instead of the processes.
    fn count_slots(&self, is_meant: impl Fn(&Process) -> bool) -> Counts {
        let meant = self.processes.values().filter(|process| is_meant(process));
        Counts::of(meant.map(|process| (process.node, process.threads())))
    }

    fn expect(&self, program: Program) -> Expected {
        let is_witness = |other: &&Process| {
            other.program.executable() == program.executable() && other.computes()
        };
        self.kinds.expect(program, |pid| {
            Some(self.processes.get(&pid).filter(is_witness)?.usage)
        })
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

    /// Gives slots to process `pid`, which computes without one, and to the other workers of its pool.
    fn place_running(&mut self, pid: Pid, now: Duration, steps: &mut Vec<Step>) {
        let is_unplaced = |process: &Process| process.state == State::Unplaced && !process.drives();
        let Some(first) = self
            .processes
            .get(&pid)
            .filter(|first| is_unplaced(first))
            .cloned()
        else {
            return;
        };
        let stays = matches!(
            self.expect(first.program),
            Expected::Helper | Expected::MakesCalls(_)
        );
        if first.has_executed && stays {
            return;
        }
        let (executable, usage, here) = (first.program.executable(), first.usage, first.node);
        let is_worker = |other: &Process| {
            other.pool() == first.pool() && is_unplaced(other) && other.node == here
        };
        let mut taken = self.count_slots(|other| other.holds_slot() && !is_worker(other));
        let mut pool =
            self.count(|other| other.pool() == first.pool() && other.state == State::Placed);
        let (mut plan, mut used, mut nodes) = (Vec::new(), 0.0, self.nodes.clone());
        let mut moving = 0.0;
        for (pid, worker) in self.processes.iter().filter(|(_, other)| is_worker(other)) {
            let request = Request {
                executable,
                usage,
                here,
                threads: worker.threads(),
                is_running: true,
                taken: &taken,
                pool: &pool,
            };
            let node = if nodes.terms.may_move {
                nodes.choose(&request, now)
            } else {
                here
            };
            let memory = if node == here {
                0
            } else {
                request.memory_on(node)
            };
            if node != here {
                nodes.reserve(node, memory.try_into().unwrap_or(i64::MAX));
                moving += distance::moving(memory, nodes.route(here), nodes.route(node))
                    + distance::comparing(usage.inherited);
            }
            taken.add(node, worker.threads());
            pool.add(node, 1.0);
            plan.push(((*pid, node), memory));
            used += worker.usage.cpu;
            self.candidates.remove(pid);
        }
        let moves = Vec::from_iter(
            plan.iter()
                .map(|(to, _)| *to)
                .filter(|(_, node)| *node != here),
        );
        // They are expected to compute twice as long again, which has to outweigh their moves.
        let pays = used >= STARTED_SECONDS && 2.0 * used >= moving;
        let is_decided = match moves.is_empty() {
            true => {
                taken.on(here) <= nodes.cores(here) && !(nodes.spares_home && here == nodes.home)
            }
            false => {
                pays && moves
                    .iter()
                    .filter(|(_, to)| !self.prepare(*to, executable, now, steps))
                    .count()
                    == 0
            }
        };
        if is_decided {
            for ((pid, node), memory) in plan {
                self.give_slot(pid, node, memory, now);
            }
            steps.extend((!moves.is_empty()).then_some(Step::Move(moves)));
        }
    }
}
