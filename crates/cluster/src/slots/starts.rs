//! Where the programs start that are stopped at their execve, and which of them wait on.

use std::collections::{BTreeSet, HashMap};
use std::mem::take;
use std::time::Duration;

use super::kinds::Expected;
use super::process::{Pool, Process, State};
use super::{Pid, Slots, Step};
use crate::choice::{self, Birth, Nature, Request, Stage};
use crate::explanation::{Decision, Figures, Why};
use crate::grants::Claim;
use crate::learned::Usage;
use crate::link::Traffic;
use crate::load::NodeId;
use crate::nodes::Counts;
use crate::program::{Executable, Program};
use crate::tuning::{GAP, LONG_SECONDS, PATIENCE, PLACING_FOR, SPARE_WORK};

/// Most processes that wait for hosts to be prepared, and most that wait for a core by choice. Each is compared with
/// all nodes at each event.
pub(super) const EXAMINED_MAX: usize = 32;

/// What one pass over the queue has counted.
struct Pass {
    /// The slots that are held.
    held: Counts,
    /// The cores that they keep busy.
    busy: Counts,
    /// Those, and the cores that the processes ahead in the queue wait for.
    taken: Counts,
    /// The workers of each pool, counted in that way.
    pools: HashMap<Pool, Counts>,
    /// The commands that hold a slot. Their other processes never wait for room: the one that runs may be waiting for them.
    commands: BTreeSet<Pid>,
    /// Processes that wait until a host is prepared.
    awaiting_hosts: usize,
    /// See [`Slots::settled_hosts`].
    settled: Vec<NodeId>,
}

impl Slots {
    /// Chooses the node of the job's command, before any host has been started. The node daemon has to grant the claim.
    pub fn place_command(&self, program: Program, now: Duration) -> (Decision, Claim) {
        let typical = self.kinds.typical(program);
        let run = typical.unwrap_or_default();
        let usage = typical.map_or(
            Usage {
                cpu: LONG_SECONDS,
                ..run.usage
            },
            |run| run.usage,
        );
        let request = Request {
            stage: Stage::Command {
                files: run.files,
                is_measured: run.is_measured,
            },
            nature: match typical {
                None => Nature::Unknown,
                Some(_) if usage.children > 1.0 && !usage.may_compute() => Nature::Driver,
                Some(_) => Nature::Computes,
            },
            executable: None,
            usage,
            threads: 1.0,
            here: self.nodes.home,
            barred: &[],
            taken: &Counts::default(),
            pool: &Counts::default(),
        };
        let decision = choice::choose(&request, &self.nodes, now);
        let claim = Claim {
            from: None,
            to: decision.node,
            cores: 1.0,
            memory: usage.memory,
            charge: 0.0,
        };
        (decision, claim)
    }

    /// Process `pid` has executed `program`. Returns where that starts; `None`: it waits for [`Step::Start`].
    pub fn executed(
        &mut self,
        pid: Pid,
        program: Program,
        birth: &Birth,
        now: Duration,
    ) -> Option<Decision> {
        let prescribed = choice::prescribe(birth, &self.nodes);
        let node = prescribed.map_or(self.nodes.home, |(node, _)| node);
        let process = Process::executing(program, node, self.remove(pid, false));
        self.processes.insert(pid, process);
        if birth.drives {
            self.keep_at_home(pid);
            self.expects_tasks = self.nodes.options.has_tasks;
        }
        if self.is_worker(program.forked()) {
            self.foreseen.insert(program.executable());
        }
        let Some((node, why)) = prescribed else {
            self.put_back(pid);
            return None;
        };
        let state = match birth.drives {
            true => State::Driver,
            false => State::Unplaced,
        };
        self.set_state(pid, state, Some(now));
        self.note_start(pid, now);
        Some(Decision {
            node,
            why,
            figures: Figures::default(),
        })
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

    /// A waiting process starts at home without a slot.
    pub fn release(&mut self, pid: Pid, now: Duration) {
        self.waiting.retain(|other| *other != pid);
        self.set_state(pid, State::Unplaced, Some(now));
    }

    /// A program on a host is judged only when it has filled its caches.
    fn note_start(&mut self, pid: Pid, now: Duration) {
        if let Some(process) = self.processes.get_mut(&pid) {
            process.came = (process.node != self.nodes.home).then_some(now);
        }
    }

    /// Starts the programs that can. One that waits for a node is not bound to it: it takes any slot that is free sooner.
    pub(super) fn place_waiting(
        &mut self,
        may_wait: impl Fn(Pid) -> bool,
        now: Duration,
        steps: &mut Vec<Step>,
    ) {
        let mut pass = None;
        for pid in take(&mut self.waiting) {
            let program = self.processes[&pid].program;
            let may_wait = || may_wait(pid);
            let start = match self.expect(&self.processes[&pid]) {
                Expected::Helper => {
                    (self.admit_helper(pid)).then(|| self.choose_without_slot(Nature::Helper, now))
                }
                Expected::Unknown => Some(self.choose_without_slot(Nature::Unknown, now))
                    .filter(|it| it.why != Why::Unknown || self.may_probe(program.executable())),
                Expected::MakesCalls(usage) => {
                    let pass = pass.get_or_insert_with(|| self.begin_pass(now));
                    let starts = self.take_room_at_home(pid, usage, pass, may_wait, now);
                    self.objection = Why::Helper;
                    starts.then(|| self.choose_without_slot(Nature::Helper, now))
                }
                Expected::Computes(usage) => {
                    let pass = pass.get_or_insert_with(|| self.begin_pass(now));
                    self.take_slot(pid, usage, pass, may_wait, now, steps)
                }
            };
            match start {
                None => self.waiting.push(pid),
                Some(Decision {
                    why: Why::Unknown, ..
                }) => {
                    self.probes.insert(pid);
                    self.set_state(pid, State::Probe, Some(now));
                }
                Some(_) if self.is_waiting(pid) => self.set_state(pid, State::Unplaced, Some(now)),
                Some(_) => {
                    self.placing_until = now + PLACING_FOR;
                    self.has_successors |= self.freed.take().is_some();
                    self.note_start(pid, now);
                }
            }
            steps.extend(start.map(|start| Step::Start(pid, start)));
        }
    }

    fn choose_without_slot(&self, nature: Nature, now: Duration) -> Decision {
        let none = &Counts::default();
        choice::choose(
            &self.request(nature, Usage::default(), none, none),
            &self.nodes,
            now,
        )
    }

    /// Returns the host on which a long program would finish soonest.
    pub(super) fn likely_host(&self, now: Duration) -> Option<NodeId> {
        let (none, home) = (&Counts::default(), self.nodes.home);
        let usage = Usage {
            cpu: LONG_SECONDS,
            ..Usage::default()
        };
        let request = Request {
            barred: &[home],
            ..self.request(Nature::Computes, usage, none, none)
        };
        Some(choice::choose(&request, &self.nodes, now).node).filter(|node| *node != home)
    }

    fn request<'a>(
        &self,
        nature: Nature,
        usage: Usage,
        taken: &'a Counts,
        pool: &'a Counts,
    ) -> Request<'a> {
        Request {
            stage: Stage::Program,
            nature,
            executable: None,
            usage,
            threads: 1.0,
            here: self.nodes.home,
            barred: &[],
            taken,
            pool,
        }
    }

    fn may_probe(&self, executable: Executable) -> bool {
        let is_same = |pid: &&Pid| self.executable(**pid) == Some(executable);
        (self.probes.iter().filter(is_same).count() as f64) < self.nodes.cores(self.nodes.home)
    }

    pub(super) fn renew_patience(&mut self, now: Duration) {
        let (home, busy) = (self.nodes.home, self.held());
        if self.home_idle.is_some_and(|since| now >= since + GAP) {
            self.home_full = now;
        }
        let is_idle = self.nodes.idle_cores(home, &busy) >= 1.0;
        self.home_idle = self.home_idle.or(Some(now)).filter(|_| is_idle);
        self.nodes.patience = PATIENCE * now.saturating_sub(self.home_full).as_secs_f64();
    }

    /// Returns the share of a core of `node` that a program with this `usage` adds to those that are `busy`. Its waits for home
    /// leave a core to others only until the node is full.
    fn share_of_core(&self, usage: &Usage, node: NodeId, busy: &Counts) -> f64 {
        let distance = self.nodes.distance(node);
        let distance = distance.filter(|_| busy.on(node) < self.nodes.cores(node));
        // More guests would not get their data any sooner.
        let round_trips = Traffic::of_round_trips(usage.traffic.round_trips);
        let waits = distance.map_or(0.0, |it| it.starting() + it.waiting(&round_trips));
        let cpu = usage.cpu * self.nodes.speed(self.nodes.home) / self.nodes.speed(node);
        1.0 / (1.0 + (waits / cpu.max(f64::EPSILON)).min(SPARE_WORK.1))
    }

    /// Returns the cores that the job keeps busy on each node.
    pub(super) fn busy(&self) -> Counts {
        let mut busy = Counts::default();
        for it in self.processes.values().filter(|it| it.holds_slot()) {
            let typical = self.kinds.typical(it.program).map(|run| run.usage);
            let usual = typical.filter(|usage| usage.cpu >= it.work);
            let share = usual.map_or(1.0, |usage| self.share_of_core(&usage, it.node, &busy));
            busy.add(it.node, it.threads() * share);
        }
        busy
    }

    fn begin_pass(&self, now: Duration) -> Pass {
        let holders = self.processes.values().filter(|it| it.holds_slot());
        let busy = self.busy();
        Pass {
            taken: busy.clone(),
            busy,
            held: self.held(),
            pools: HashMap::new(),
            commands: holders.filter_map(|holder| holder.command).collect(),
            awaiting_hosts: 0,
            settled: self.settled_hosts(now),
        }
    }

    /// Gives process `pid` the slot in which it finishes soonest, unless it has to wait for that.
    fn take_slot(
        &mut self,
        pid: Pid,
        usage: Usage,
        pass: &mut Pass,
        may_wait: impl Fn() -> bool,
        now: Duration,
        steps: &mut Vec<Step>,
    ) -> Option<Decision> {
        if pass.awaiting_hosts >= EXAMINED_MAX {
            return None;
        }
        let mut barred = self.processes[&pid].unfit.clone();
        if !self.nodes.options.spares_home && may_wait() {
            barred.extend(&pass.settled);
        }
        let mut decision = self.choose_slot(pid, usage, &barred, pass, now);
        let executable = self.processes[&pid].program.executable();
        if self.takes_home_meanwhile(&pass.held)
            && !self.prepare(decision.node, executable, now, steps)
        {
            (decision.node, decision.why) = (self.nodes.home, Why::HomeIdle);
        }
        let node = decision.node;
        // Those ahead of it are back in the queue. A long queue evens the nodes out by itself.
        let is_patient = self.queue(pid, node, &usage, now) && self.waiting.len() < EXAMINED_MAX;
        let may_wait = || is_patient || may_wait();
        if node == self.nodes.home {
            if pass.held.on(node) >= self.nodes.cores(node) {
                self.objection = decision.why;
            }
            let serving = self.cores_for_serving(&pass.held);
            pass.held.add(node, serving);
            let starts = self.take_room_at_home(pid, usage, pass, may_wait, now);
            pass.held.add(node, -serving);
            if !starts {
                return None;
            }
        } else {
            let share = self.share_of_core(&usage, node, &pass.taken);
            pass.taken.add(node, share);
            if !self.prepare(node, executable, now, steps) {
                self.objection = Why::Waits;
                pass.awaiting_hosts += 1;
                return None;
            } else if self.is_full_of_tasks(node, &pass.busy)
                && !self.has_begun(pid, pass)
                && may_wait()
            {
                self.objection = Why::NoGain;
                return None;
            }
            pass.busy.add(node, share);
            self.hold(pid, node, usage, pass);
        }
        // Without hosts it is planned with its pool when one comes.
        if self.nodes.has_hosts() {
            self.give_slot(pid, node, 0, now);
        }
        Some(decision)
    }

    fn choose_slot(
        &self,
        pid: Pid,
        usage: Usage,
        barred: &[NodeId],
        pass: &mut Pass,
        now: Duration,
    ) -> Decision {
        let pool @ (parent, program) = self.processes[&pid].pool();
        let workers = || self.count(|other| other.pool() == pool && other.state == State::Placed);
        let pool = match parent.is_some() && usage.cpu >= LONG_SECONDS {
            true => pass.pools.entry(pool).or_insert_with(workers),
            false => &mut Counts::default(),
        };
        let request = Request {
            executable: Some(program.executable()),
            barred,
            ..self.request(Nature::Computes, usage, &pass.taken, pool)
        };
        let decision = choice::choose(&request, &self.nodes, now);
        pool.add(decision.node, 1.0);
        decision
    }

    /// Returns whether process `pid`, which needs a core of home, starts there now.
    fn take_room_at_home(
        &mut self,
        pid: Pid,
        usage: Usage,
        pass: &mut Pass,
        may_wait: impl FnOnce() -> bool,
        now: Duration,
    ) -> bool {
        let (home, has_begun) = (self.nodes.home, self.has_begun(pid, pass));
        pass.taken.add(home, 1.0);
        let starts = self.admit_at_home(usage.memory, &pass.held, || !has_begun && may_wait(), now);
        if starts {
            self.hold(pid, home, usage, pass);
        }
        starts
    }

    /// Whether another process of the command of process `pid` holds a slot.
    fn has_begun(&self, pid: Pid, pass: &Pass) -> bool {
        (self.processes[&pid].command).is_some_and(|command| pass.commands.contains(&command))
    }

    /// Sets a core of `node` aside for process `pid`, and its memory.
    fn hold(&mut self, pid: Pid, node: NodeId, usage: Usage, pass: &mut Pass) {
        self.reserve(pid, node, usage.memory);
        pass.held.add(node, 1.0);
        if let Some(process) = self.processes.get_mut(&pid) {
            process.is_admitted = true;
            pass.commands.extend(process.command);
        }
    }
}
