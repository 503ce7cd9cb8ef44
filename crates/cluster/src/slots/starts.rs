//! Where the programs start that are stopped at their execve, and which of them wait on.

use std::collections::{BTreeSet, HashMap};
use std::mem::take;
use std::time::Duration;

use super::kinds::{Expected, LONG_SECONDS};
use super::nodes::{Counts, Request};
use super::{Pid, Pool, Process, Slots, Start, State, Step, Usage};
use crate::load::NodeId;
use crate::program::Executable;

/// Most waiting processes for which hosts are prepared at once. Each is compared with all nodes at each event.
const EXAMINED_MAX: usize = 32;

/// What one pass over the queue has counted.
struct Pass {
    /// The slots that are held.
    held: Counts,
    /// The same, and those that the processes ahead in the queue wait for.
    taken: Counts,
    /// The workers of each pool, counted in that way.
    pools: HashMap<Pool, Counts>,
    /// The commands that hold a slot. Their other processes never wait for room: the one that runs may be waiting for them.
    commands: BTreeSet<Pid>,
    /// Processes that wait until a host is prepared.
    awaiting_hosts: usize,
}

impl Slots {
    /// Starts the programs that can. One that waits for a node is not bound to it: it takes any slot that is free sooner.
    pub(super) fn place_waiting(
        &mut self,
        may_wait: impl Fn(Pid) -> bool,
        now: Duration,
        steps: &mut Vec<Step>,
    ) {
        let (mut pass, has_hosts) = (None, self.nodes.has_hosts());
        for pid in take(&mut self.waiting) {
            let program = self.processes[&pid].program;
            let may_wait = || may_wait(pid);
            let start = match self.expect(program) {
                Expected::Helper => Some(Start::Helper),
                Expected::Unknown if !has_hosts => Some(Start::NoHost),
                Expected::Unknown => self.may_probe(program.executable()).then_some(Start::Probe),
                Expected::MakesCalls(usage) => {
                    let pass = pass.get_or_insert_with(|| self.begin_pass());
                    let starts = self.take_room_at_home(pid, usage, pass, may_wait, now);
                    starts.then_some(Start::Helper)
                }
                Expected::Computes(usage) => {
                    let pass = pass.get_or_insert_with(|| self.begin_pass());
                    match has_hosts {
                        true => self.take_slot(pid, usage, pass, may_wait, now, steps),
                        false => {
                            let starts = self.take_room_at_home(pid, usage, pass, may_wait, now);
                            starts.then_some(Start::NoHost)
                        }
                    }
                }
            };
            match start {
                None => self.waiting.push(pid),
                Some(Start::Probe) => {
                    self.probes.insert(pid);
                    self.set_state(pid, State::Probe, Some(now));
                }
                Some(Start::Helper | Start::NoHost) => {
                    self.set_state(pid, State::Unplaced, Some(now))
                }
                Some(Start::Slot(_)) => {}
            }
            steps.extend(start.map(|start| Step::Start(pid, start)));
        }
    }

    fn may_probe(&self, executable: Executable) -> bool {
        let is_same = |pid: &&Pid| self.executable(**pid) == Some(executable);
        (self.probes.iter().filter(is_same).count() as f64) < self.nodes.cores(self.nodes.home)
    }

    fn begin_pass(&self) -> Pass {
        let held = self.count_slots(Process::holds_slot);
        let holders = self.processes.values().filter(|it| it.holds_slot());
        Pass {
            taken: held.clone(),
            held,
            pools: HashMap::new(),
            commands: holders.filter_map(|holder| holder.command).collect(),
            awaiting_hosts: 0,
        }
    }

    /// Gives process `pid` the slot in which it finishes soonest, unless it has to wait for that.
    fn take_slot(
        &mut self,
        pid: Pid,
        usage: Usage,
        pass: &mut Pass,
        may_wait: impl FnOnce() -> bool,
        now: Duration,
        steps: &mut Vec<Step>,
    ) -> Option<Start> {
        if pass.awaiting_hosts >= EXAMINED_MAX {
            return None;
        }
        let node = self.choose_node(pid, usage, pass, now);
        if node == self.nodes.home {
            if !self.take_room_at_home(pid, usage, pass, may_wait, now) {
                return None;
            }
            self.give_slot(pid, node, 0, now);
            return Some(Start::Slot(node));
        }
        pass.taken.add(node, 1.0);
        if !self.prepare(node, self.processes[&pid].program.executable(), now, steps) {
            pass.awaiting_hosts += 1;
            return None;
        }
        self.hold(pid, node, usage, pass);
        self.give_slot(pid, node, 0, now);
        Some(Start::Slot(node))
    }

    fn choose_node(&self, pid: Pid, usage: Usage, pass: &mut Pass, now: Duration) -> NodeId {
        let pool @ (parent, program) = self.processes[&pid].pool();
        let workers = || self.count(|other| other.pool() == pool && other.state == State::Placed);
        let pool = match parent.is_some() && usage.cpu >= LONG_SECONDS {
            true => pass.pools.entry(pool).or_insert_with(workers),
            false => &mut Counts::default(),
        };
        let request = Request {
            executable: program.executable(),
            usage,
            here: self.nodes.home,
            is_running: false,
            threads: 1.0,
            taken: &pass.taken,
            pool,
        };
        let node = self.nodes.choose(&request, now);
        pool.add(node, 1.0);
        node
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
        let (home, command) = (self.nodes.home, self.processes[&pid].command);
        let has_begun = command.is_some_and(|command| pass.commands.contains(&command));
        pass.taken.add(home, 1.0);
        let starts = self.admit_at_home(usage.memory, &pass.held, || !has_begun && may_wait(), now);
        if starts {
            self.hold(pid, home, usage, pass);
        }
        starts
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
