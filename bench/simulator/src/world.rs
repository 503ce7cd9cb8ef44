//! The simulated world: nodes whose cores are shared evenly, what runs on them, and time.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, HashMap};
use std::time::Duration;

use crate::build::{BEGINS, BuildEvent, Building};
use crate::distributions::Distributions;
use crate::jobs::{JobKey, Scheduler, lesson};
use crate::node::Node;
use crate::omniscient::Omniscient;
use crate::policy::Policy;
use crate::process::{Fate, GROWN_AFTER, Process};
use crate::report::Outcome;
use crate::scenario::{Plan, Scenario};
use cluster::distance::{self, THROUGHPUT_MAX};
use cluster::load::{Damped, JOBS_VERSION, Load, NodeId};
use cluster::load_gossip::{Aged, Board, partner};
use cluster::memory_in_transit::Foresight;
use cluster::program::Executable;
use cluster::random::Random;

/// Time in nanoseconds.
pub(crate) type Nanos = u64;
pub(crate) const SECOND: Nanos = 1_000_000_000;

pub(crate) fn nanos(seconds: f64) -> Nanos {
    (seconds * SECOND as f64) as Nanos
}

/// A failed node is back after this time.
const REPAIR: Nanos = 30 * SECOND;
/// CPU time below which a process is done, in seconds.
const NOTHING: f64 = 1e-7;

/// An event of the simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    /// The next program is started.
    Arrive,
    /// A process of this node is done or grows, if the node is as it was then.
    Due(u32, u32),
    /// A node's step.
    Tick(u32, u32),
    /// A process reaches a node.
    Land(u32, u32),
    /// A node has the files of an executable of a job.
    Prepared(JobKey, NodeId, Executable),
    /// An event of the build with this index.
    Build(usize, BuildEvent),
    /// A node fails.
    Fail(u32),
    /// A failed node is back.
    Repair(u32),
}

/// The whole simulation.
pub(crate) struct World {
    pub(crate) scenario: Scenario,
    pub(crate) foresight: Foresight,
    pub(crate) policy: Policy,
    pub(crate) now: Nanos,
    pub(crate) nodes: Vec<Node>,
    pub(crate) boards: Vec<Board>,
    pub(crate) processes: Vec<Process>,
    pub(crate) random: Random,
    /// The scheduler of each job that runs under our policy.
    pub(crate) schedulers: HashMap<JobKey, Scheduler>,
    pub(crate) ids: Vec<NodeId>,
    pub(crate) outcome: Outcome,
    pub(crate) omniscient: Option<Omniscient>,
    pub(crate) builds: Vec<Building>,
    /// Processes that have not ended, or not begun.
    open: usize,
    /// Number of the plan's jobs, which are the first processes.
    planned: usize,
    /// Ordered by time and number alone: no two events have the same number.
    queue: BinaryHeap<Reverse<(Nanos, u64, Event)>>,
    queued: u64,
    next: usize,
    said: Vec<Aged>,
}

/// Simulates a plan under a policy.
pub fn run(scenario: &Scenario, plan: &Plan, policy: Policy) -> Outcome {
    let mut world = World::new(*scenario, plan, policy);
    world.run();
    world.outcome.finish(&world.processes, world.now);
    let over = |n: &&Node| n.over(&world.processes);
    world.outcome.over_memory_at_end = world.nodes.iter().filter(over).count() as u64;
    world.outcome
}

impl World {
    pub(crate) fn new(scenario: Scenario, plan: &Plan, policy: Policy) -> World {
        // All memory follows as fast as it moves.
        let foresight = Foresight {
            pace: scenario
                .topology
                .slowest_near()
                .outbound
                .min(THROUGHPUT_MAX),
            ..Foresight::default()
        };
        let mut random = Random::new(scenario.seed ^ 0x5eed);
        let nodes: Vec<Node> = plan.machines.iter().map(|m| Node::new(*m)).collect();
        let ids: Vec<NodeId> = (0..nodes.len() as u64).map(NodeId).collect();
        let boards = ids
            .iter()
            .map(|id| Board::new(*id, scenario.window, false))
            .collect();
        let processes = plan.jobs.iter().map(|job| Process::new(*job)).collect();
        let mut world = World {
            scenario,
            foresight,
            policy,
            now: 0,
            omniscient: (policy == Policy::Omniscient).then(|| Omniscient::new(&nodes)),
            nodes,
            boards,
            processes,
            schedulers: HashMap::new(),
            ids,
            outcome: Outcome::default(),
            builds: plan
                .builds
                .iter()
                .map(|build| Building::new(*build, scenario.seed))
                .collect(),
            open: plan.jobs.len() + plan.builds.iter().map(|build| build.files).sum::<usize>(),
            planned: plan.jobs.len(),
            queue: BinaryHeap::new(),
            queued: 0,
            next: 0,
            said: Vec::new(),
            random: random.clone(),
        };
        for job in &plan.earlier {
            world.nodes[job.home as usize]
                .learned
                .keep(&[lesson(job)], 1.0);
        }
        for node in 0..world.nodes.len() as u32 {
            let phase =
                cluster::random::below(&mut random, scenario.step.as_nanos() as usize) as Nanos;
            world.push(phase, Event::Tick(node, 0));
            world.nodes[node as usize].turn =
                cluster::random::below(&mut random, plan.machines.len()) as u32;
        }
        for (at, node) in &plan.failures {
            world.push(at.as_nanos() as Nanos, Event::Fail(*node));
        }
        for index in 0..plan.builds.len() {
            world.outcome.builds.push(0.0);
            world.push(BEGINS, Event::Build(index, BuildEvent::Sample));
        }
        world.await_next();
        world
    }

    fn run(&mut self) {
        let end = self.scenario.until.as_nanos() as Nanos;
        while let Some(Reverse((at, _, event))) = self.queue.pop() {
            if at > end || self.open == 0 {
                break;
            }
            self.now = at;
            self.happen(event);
        }
    }

    pub(crate) fn push(&mut self, at: Nanos, event: Event) {
        self.queued += 1;
        self.queue.push(Reverse((at, self.queued, event)));
    }

    fn await_next(&mut self) {
        if let Some(process) = self.processes[..self.planned].get(self.next) {
            self.push(process.job.at.as_nanos() as Nanos, Event::Arrive);
        }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Arrive => {
                let process = self.next as u32;
                self.next += 1;
                self.await_next();
                self.arrive(process);
            }
            Event::Due(node, version) => {
                if self.nodes[node as usize].version == version {
                    self.settle(node);
                }
            }
            Event::Tick(node, life) => {
                if self.nodes[node as usize].life == life {
                    self.tick(node);
                    self.push(self.now + self.step(), Event::Tick(node, life));
                }
            }
            Event::Land(process, node) => self.land(process, node),
            Event::Prepared(job, node, executable) => self.prepared(job, node, executable),
            Event::Build(index, event) => self.continue_build(index, event),
            Event::Fail(node) => self.fail(node),
            Event::Repair(node) => {
                let life = self.nodes[node as usize].life;
                self.nodes[node as usize].alive = true;
                self.nodes[node as usize].advanced = self.now;
                self.push(self.now, Event::Tick(node, life));
            }
        }
    }

    fn step(&self) -> Nanos {
        self.scenario.step.as_nanos() as Nanos
    }

    /// Present time, as the policy's functions take it.
    pub(crate) fn time(&self) -> Duration {
        Duration::from_nanos(self.now)
    }

    fn arrive(&mut self, process: u32) {
        let home = self.processes[process as usize].job.home;
        if !self.nodes[home as usize].alive {
            self.processes[process as usize].fate = Fate::Lost;
            self.outcome.never_started += 1;
            self.open -= 1;
            return;
        }
        self.create(process);
        self.start(process);
    }

    /// Brings a process to life, with what its home expects of its program.
    pub(crate) fn create(&mut self, process: u32) {
        let job = self.processes[process as usize].job;
        let known = self.nodes[job.home as usize]
            .learned
            .latest(usize::MAX, 1.0);
        let entry = known.iter().find(|entry| entry.program() == job.program);
        let p = &mut self.processes[process as usize];
        (p.fate, p.since) = (Fate::There, self.now);
        p.expected_memory = entry.map_or(0, |entry| entry.memory());
    }

    /// Lets a process run on this node from now on.
    pub(crate) fn begin(&mut self, node: u32, process: u32) {
        self.advance(node);
        self.report_arrival(process, node);
        let p = &mut self.processes[process as usize];
        p.node = node;
        p.since = self.now;
        self.nodes[node as usize].running.push(process);
        self.settle(node);
    }

    /// Removes a process from those that run on this node; true if it did run.
    pub(crate) fn halt(&mut self, node: u32, process: u32) -> bool {
        self.advance(node);
        let running = &mut self.nodes[node as usize].running;
        let Some(at) = running.iter().position(|p| *p == process) else {
            return false;
        };
        running.swap_remove(at);
        self.settle(node);
        true
    }

    /// Credits the node's processes with their CPU time since the last call.
    pub(crate) fn advance(&mut self, node: u32) {
        let n = &mut self.nodes[node as usize];
        let serving = n.serves_until.min(self.now).saturating_sub(n.advanced);
        let passed = (self.now - n.advanced - serving / 2) as f64 / SECOND as f64;
        // The half that computing processes have kept delays the next serving.
        let cores = Nanos::from(n.machine.cores);
        n.serves_until += serving / 2 * cores.min(n.running.len() as Nanos) / cores;
        n.advanced = self.now;
        n.measure(self.now);
        if passed <= 0.0 || n.running.is_empty() {
            return;
        }
        let shares = n.shares_now(node, &self.processes);
        for process in &n.running {
            let p = &mut self.processes[*process as usize];
            p.got += passed * p.rate(node, shares, &self.scenario.topology);
        }
    }

    /// Ends processes that are done, and schedules the next end.
    pub(crate) fn settle(&mut self, node: u32) {
        self.advance(node);
        let mut index = 0;
        while index < self.nodes[node as usize].running.len() {
            let process = self.nodes[node as usize].running[index];
            let p = &self.processes[process as usize];
            if p.job.need.cpu - p.got <= NOTHING {
                self.nodes[node as usize].running.swap_remove(index);
                self.end(process, Fate::Done);
                self.improve(node);
            } else {
                index += 1;
            }
        }
        let n = &mut self.nodes[node as usize];
        n.version += 1;
        let version = n.version;
        if let Some(omniscient) = &mut self.omniscient {
            omniscient.update(node, n);
        }
        if n.running.is_empty() {
            return;
        }
        let shares = n.shares_now(node, &self.processes);
        let next = n
            .running
            .iter()
            .map(|process| {
                let p = &self.processes[*process as usize];
                let grown = GROWN_AFTER * p.job.need.cpu;
                let goal = if p.got < grown { grown } else { p.job.need.cpu };
                (goal - p.got) / p.rate(node, shares, &self.scenario.topology)
            })
            .fold(f64::INFINITY, f64::min);
        let wait = ((next * SECOND as f64) as Nanos).max(1) + 1;
        let due = self.now + wait + wait.min(n.serves_until.saturating_sub(self.now) / 2);
        self.push(due, Event::Due(node, version));
    }

    /// Ends a process.
    pub(crate) fn end(&mut self, process: u32, fate: Fate) {
        let p = &mut self.processes[process as usize];
        if p.fate != Fate::There {
            return;
        }
        p.fate = fate;
        p.ended = self.now;
        self.open -= 1;
        match p.build {
            Some(index) => {
                self.outcome.builds[index] = (self.now - BEGINS) as f64 / SECOND as f64;
                self.push(self.now, Event::Build(index, BuildEvent::Ended(process)));
            }
            None => self.end_command(process),
        }
    }

    /// A node's step: measure, report, decide.
    fn tick(&mut self, node: u32) {
        self.advance(node);
        let now = self.now;
        let n = &mut self.nodes[node as usize];
        n.damped.measure(n.count() as f64);
        for process in &n.running {
            self.processes[*process as usize].see(now);
        }
        self.serve_calls(node);
        self.watch_memory(node);
        match self.policy {
            Policy::Ours => {
                self.gossip(node);
                self.evict_from(node);
                self.schedule_commands_on(node);
            }
            Policy::Mosix => {
                self.gossip(node);
                self.consider_mosix(node);
            }
            Policy::Omniscient => self.improve(node),
            Policy::Stay | Policy::RoundRobin => {}
        }
    }

    /// Charges the homes of a node's guests for the calls of one step. A guest whose home is a step behind loses that step.
    fn serve_calls(&mut self, node: u32) {
        let n = &self.nodes[node as usize];
        let shares = n.shares_now(node, &self.processes);
        for process in n.running.clone() {
            let p = &self.processes[process as usize];
            if p.job.home != node && p.job.need.traffic.round_trips > 0.0 {
                let computed = self.scenario.step.as_secs_f64()
                    * p.rate(node, shares, &self.scenario.topology);
                if self.nodes[p.job.home as usize].serves_until > self.now + self.step() {
                    self.processes[process as usize].got -= computed.min(p.got);
                    continue;
                }
                self.serve(
                    p.job.home,
                    computed * distance::serving(0.0, &p.job.need.traffic),
                );
            }
        }
    }

    fn gossip(&mut self, node: u32) {
        let own = self.load(node, self.nodes[node as usize].damped.exported());
        let me = NodeId(u64::from(node));
        let Some(NodeId(to)) = partner(&self.ids, me, &mut self.random) else {
            return;
        };
        if self.random.chance(self.scenario.loss) || !self.nodes[to as usize].alive {
            return;
        }
        let delay = self.random.exponential(self.scenario.delay.as_secs_f64());
        let mut said = std::mem::take(&mut self.said);
        self.boards[node as usize].tell(own, self.time(), &mut said);
        for aged in &mut said {
            aged.age += Duration::from_secs_f64(delay);
        }
        let now = self.time();
        self.boards[to as usize].hear(&said, now);
        self.said = said;
    }

    /// Load vector of the node, with this number of runnable processes.
    pub(crate) fn load(&mut self, node: u32, runnable: f64) -> Load {
        let n = &mut self.nodes[node as usize];
        n.seq += 1;
        let own = n.own(node, &self.processes);
        let all = n
            .running
            .iter()
            .chain(n.expected.iter().map(|guest| &guest.process));
        let guests = all.filter(|process| self.processes[**process as usize].job.home != node);
        let jobs = BTreeSet::from_iter(
            guests.map(|process| self.processes[*process as usize].build.ok_or(*process)),
        );
        let used = n.memory_set_aside(&self.processes);
        let growth = |process: &u32| self.processes[*process as usize].growth;
        Load {
            node: NodeId(u64::from(node)),
            seq: n.seq,
            speed: n.machine.speed as f32,
            cores: n.machine.cores,
            runnable: runnable as f32,
            runnable_own: own as f32,
            memory: n.machine.memory,
            memory_free: n.machine.memory.saturating_sub(used),
            memory_growth: n.running.iter().map(growth).sum::<f64>() as f32,
            memory_pressure: if n.over(&self.processes) { 1.0 } else { 0.0 },
            guests: jobs.len() as u32,
            guests_max: 64 * u32::from(n.machine.cores),
            features: n.machine.features,
            version: JOBS_VERSION,
            closed: false,
        }
    }

    fn watch_memory(&mut self, node: u32) {
        let n = &mut self.nodes[node as usize];
        if !n.over(&self.processes) {
            n.over_since = None;
            return;
        }
        self.outcome.seconds_over_memory += self.scenario.step.as_secs_f64();
        let since = *n.over_since.get_or_insert(self.now);
        self.outcome.longest_over_memory = self
            .outcome
            .longest_over_memory
            .max((self.now - since) as f64 / SECOND as f64);
    }

    fn fail(&mut self, node: u32) {
        self.advance(node);
        let n = &mut self.nodes[node as usize];
        n.alive = false;
        n.life += 1;
        n.version += 1;
        let here = Vec::from_iter(n.here());
        n.running.clear();
        n.expected.clear();
        n.in_flight.clear();
        n.damped = Damped::default();
        if let Some(omniscient) = &mut self.omniscient {
            omniscient.update(node, n);
        }
        let me = NodeId(u64::from(node));
        self.boards[node as usize] = Board::new(me, self.scenario.window, false);
        for process in here {
            self.end(process, Fate::Lost);
        }
        // Bodies end when their home is gone.
        for process in 0..self.processes.len() as u32 {
            let p = &self.processes[process as usize];
            if p.job.home == node && p.fate == Fate::There {
                self.halt(p.node, process);
                self.end(process, Fate::Lost);
            }
        }
        self.push(self.now + REPAIR, Event::Repair(node));
    }
}
