//! Running processes. Each round compares where they are with where they should be, so no refusal and no lost event is final.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::Duration;

use super::kinds::Expected;
use super::process::{Flight, Pool, Process, State};
use super::{Pid, Slots, Step};
use crate::choice::{self, Nature, Request, Running, Stage};
use crate::explanation::{Decision, Figures, Why};
use crate::grants::Claim;
use crate::learned::Usage;
use crate::load::NodeId;
use crate::nodes::Counts;
use crate::tuning::{
    COMPRESSED_AWAY, LONG_SECONDS, PAUSE_MIN, ROUND, SLOWEST_HOST, STARTED_SECONDS, WORKS_SECONDS,
};

/// A running process that is to move.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Move {
    /// The process.
    pub pid: Pid,
    /// Its next node, and the reason.
    pub decision: Decision,
    /// What the node daemon has to grant; `None`: the user's options ask for the move.
    pub claim: Option<Claim>,
}

/// What has come of a [`Move`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The process is on its next node.
    Arrived,
    /// It could not move. The pause before the next attempt grows.
    Refused,
    /// It could not for a reason that passes by itself, such as a stop.
    Hindered,
    /// The move was not tried.
    Withdrawn,
}

/// Workers that are planned together: those of one pool on one node that have their slots, or those that have none. Those of
/// a [tied pool](super::tied_pools) are one crew.
pub(super) type Crew = (Pool, NodeId, bool);
/// A decision for each worker of a crew.
pub(super) type Plan = Vec<(Pid, Decision)>;

impl Process {
    fn crew(&self) -> Option<Crew> {
        let is_free = self.flight.is_none() && !matches!(self.state, State::Waiting | State::Probe);
        is_free.then_some((
            self.pool(),
            self.node,
            self.state == State::Placed && !self.is_tied,
        ))
    }

    /// Returns the process that shows what this one will do: a worker that has not begun does as the `first` one does.
    pub(super) fn model<'a>(&'a self, first: Option<&'a Process>) -> &'a Process {
        let has_not_begun = !self.drives() && !self.usage.may_compute();
        first.filter(|_| has_not_begun).unwrap_or(self)
    }
}

impl Slots {
    /// Plans the crews of the urgent processes, or all if a round is due.
    pub(super) fn round(&mut self, now: Duration, steps: &mut Vec<Step>) {
        let is_due = now >= self.next_round;
        let urgent = take(&mut self.urgent);
        if is_due {
            self.next_round = now + ROUND;
        } else if urgent.is_empty() {
            return;
        }
        let home = self.nodes.home;
        let may_gain = |it: &Process| it.holds_slot() || it.active.is_some() && it.node != home;
        let all = self.processes.iter();
        let meant = all.filter(|(pid, it)| is_due && may_gain(it) || urgent.contains(pid));
        let mut crews =
            BTreeMap::from_iter(meant.filter_map(|(_, it)| Some((it.crew()?, Vec::new()))));
        for (pid, process) in &self.processes {
            if let Some(members) = process.crew().and_then(|crew| crews.get_mut(&crew)) {
                members.push(*pid);
            }
        }
        let mut taken = None;
        for (crew, members) in crews {
            let crew = self.with_slots(crew, &members);
            let held = taken.get_or_insert_with(|| self.held());
            let is_crowded = held.on(crew.1) > self.nodes.cores(crew.1);
            let plan = self.plan(crew, &members, held, now);
            if self.carry_out(crew, plan, is_crowded, now, steps) {
                taken = None;
            }
        }
    }

    /// Returns the decision that a round would make for process `pid` now.
    pub fn explain(&self, pid: Pid, now: Duration) -> Option<Decision> {
        let process = self.processes.get(&pid)?;
        let Some(crew) = process.crew() else {
            let why = match process.state {
                State::Waiting => Why::Waits,
                State::Probe => Why::Unknown,
                _ => Why::InTransit,
            };
            return Some(Decision {
                node: process.place(),
                why,
                figures: Figures::default(),
            });
        };
        let members = self
            .processes
            .iter()
            .filter(|(_, it)| it.crew() == Some(crew));
        let members = Vec::from_iter(members.map(|(pid, _)| *pid));
        let plan = self.plan(self.with_slots(crew, &members), &members, &self.held(), now);
        plan.into_iter()
            .find_map(|(of, decision)| (of == pid).then_some(decision))
    }

    /// Returns the node on which process `pid` finishes soonest, whatever keeps it from going there by itself.
    pub fn best(&self, pid: Pid, now: Duration) -> Option<NodeId> {
        let process = self.processes.get(&pid)?;
        let (usage, typical) = (self.outlook(process), self.kinds.typical(process.program));
        let cpu = usage.cpu.max(LONG_SECONDS);
        let mut taken = self.held();
        taken.add(process.node, -self.cores(pid));
        let request = Request {
            stage: Stage::Ordered(Why::Sooner),
            nature: Nature::Computes,
            executable: None,
            usage: Usage {
                cpu,
                traffic: usage.rate().times(cpu),
                memory: typical.map_or(0, |run| run.usage.memory).max(usage.memory),
                ..usage
            },
            threads: process.threads(),
            here: process.place(),
            barred: &process.unfit,
            taken: &taken,
            pool: &Counts::default(),
        };
        Some(choice::choose(&request, &self.nodes, now).node)
    }

    pub(super) fn outlook(&self, process: &Process) -> Usage {
        process.outlook(
            self.kinds.typical(process.program),
            self.nodes.distance(process.node),
        )
    }

    /// Judges a process that is expected to use this.
    pub(super) fn nature(&self, process: &Process, outlook: &Usage) -> Nature {
        let is_helper = || {
            matches!(
                self.expect(process),
                Expected::Helper | Expected::MakesCalls(_)
            ) && !self.is_long_and_barred(process)
        };
        match () {
            () if process.drives() => Nature::Driver,
            () if !process.is_awake() => Nature::Asleep,
            // One that mostly makes calls may be better off at home.
            () if process.node != self.nodes.home => Nature::Computes,
            () if !outlook.computes() => Nature::Helper,
            () if process.state == State::Unplaced && process.has_executed && is_helper() => {
                Nature::Helper
            }
            () => Nature::Computes,
        }
    }

    /// The crew of a tied pool has its slots if each of its `members` that computes has one.
    fn with_slots(&self, (pool, node, has_slot): Crew, members: &[Pid]) -> Crew {
        let mut processes = members.iter().map(|pid| &self.processes[pid]);
        let is_served =
            |it: &Process| it.is_tied && (it.state == State::Placed || !it.holds_slot());
        let has_any = processes.clone().any(|it| it.state == State::Placed);
        (pool, node, has_slot || has_any && processes.all(is_served))
    }

    /// Returns the member of a crew without slots that has computed most.
    pub(super) fn first_to_compute(
        &self,
        (.., has_slot): Crew,
        members: &[Pid],
    ) -> Option<&Process> {
        let processes = members.iter().map(|pid| &self.processes[pid]);
        // A tied crew may have workers that have done their part, and sleep.
        let computing =
            processes.filter(|it| !has_slot && it.computes() && (it.is_awake() || !it.is_tied));
        computing.max_by(|a, b| a.work.total_cmp(&b.work))
    }

    pub(super) fn running(&self, process: &Process, has_slot: bool, now: Duration) -> Running {
        let is_locked = self.nodes.options.has_tasks && !self.is_long_and_barred(process);
        Running {
            obstacle: process.obstacle.or(is_locked.then_some(Why::Locked)),
            has_slot,
            has_just_come: process.came.is_some_and(|came| now < came + PAUSE_MIN),
            backs_off: now < process.backoff.until,
            is_displaced: process.is_displaced
                && (process.moves > 0 || process.work >= WORKS_SECONDS),
            is_job_placing: now < self.placing_until,
            is_measured: process.node != self.nodes.home || process.last_stay.is_some(),
            growth: process.growth(),
            // Only a process at home can be examined before it moves.
            compressed_away: (process.compressed_away)
                .unwrap_or(COMPRESSED_AWAY * f64::from(process.node == self.nodes.home)),
        }
    }

    fn plan(&self, crew: Crew, members: &[Pid], taken: &Counts, now: Duration) -> Plan {
        // A return to the job's node takes all sharers along.
        let is_tied = |pid: &Pid| self.processes[pid].is_tied && !self.processes[pid].is_displaced;
        match members.iter().all(is_tied) {
            true => self.plan_tied(crew, members, taken, now),
            false => self.plan_apart(crew, members, &[], taken, now),
        }
    }

    /// Chooses a node for each of the `members` of a crew, but none of the `barred` ones. Each counts on its next node before the next
    /// one is considered.
    pub(super) fn plan_apart(
        &self,
        crew: Crew,
        members: &[Pid],
        barred: &[NodeId],
        taken: &Counts,
        now: Duration,
    ) -> Plan {
        let (pool, here, has_slot) = crew;
        let processes = || members.iter().map(|pid| (*pid, &self.processes[pid]));
        let first = self.first_to_compute(crew, members);
        // A worker with a slot does not count those that sleep: they may be waiting for it.
        let counts = |it: &Process| match it.state {
            State::Placed => !has_slot || it.holds_slot(),
            State::Unplaced => {
                it.holds_slot() || it.node == here && !it.drives() && first.is_some()
            }
            _ => false,
        };
        let mut workers = self.count(|it| it.pool() == pool && counts(it));
        let (mut taken, mut nodes) = (taken.clone(), Cow::Borrowed(&self.nodes));
        let mut plan = Vec::new();
        for (pid, process) in processes() {
            let (usage, threads) = (self.outlook(process.model(first)), process.threads());
            let (slots, count) = (self.cores(pid), f64::from(counts(process)));
            taken.add(here, -slots);
            workers.add(here, -count);
            let request = Request {
                stage: Stage::Running(self.running(process, has_slot, now)),
                nature: self.nature(process.model(first), &usage),
                executable: Some(process.program.executable()),
                usage,
                threads,
                here,
                barred: &[&process.unfit[..], barred].concat(),
                taken: &taken,
                pool: &workers,
            };
            let decision = choice::choose(&request, &nodes, now);
            if decision.node == here {
                taken.add(here, slots);
                workers.add(here, count);
            } else {
                let memory = request
                    .memory_on(decision.node)
                    .try_into()
                    .unwrap_or(i64::MAX);
                nodes.to_mut().reserve(decision.node, memory);
                taken.add(decision.node, threads);
                workers.add(decision.node, 1.0);
            }
            plan.push((pid, decision));
        }
        let moves = plan.len();
        self.keep_paying(&mut plan, here, moves);
        plan
    }

    /// Takes back the moves of a `plan` that do not pay. It has so many `moves`: 1 if its workers move as one process.
    pub(super) fn keep_paying(&self, plan: &mut Plan, here: NodeId, moves: usize) {
        let is_optional = |it: &Decision| it.node != here && it.why != Why::JobNode;
        let processes = || plan.iter().map(|(pid, _)| &self.processes[pid]);
        let has_shown = processes().map(|it| it.work).sum::<f64>() >= STARTED_SECONDS
            || processes().any(|it| it.is_newborn() || self.proved(it).is_some());
        // A guest that only waits for home uses no CPU time.
        let only_waits = plan.iter().any(|(_, it)| it.why == Why::Forwarding);
        let optional = plan.iter().filter(|(_, it)| is_optional(it)).take(moves);
        // Files go ahead at no such risk, and serve the next run, too.
        let may_end = optional.clone().any(|(pid, decision)| {
            let program = self.processes[pid].program;
            let is_known = self
                .kinds
                .typical(program)
                .is_some_and(|it| it.usage.may_compute());
            !is_known && !only_waits && self.nodes.has_files(decision.node, program.executable())
        });
        let going = match has_shown || only_waits {
            true => choice::paying(optional.map(|(_, it)| &it.figures), may_end),
            false => 0,
        };
        if going < moves {
            let optional = plan.iter_mut().filter(|(_, it)| is_optional(it));
            for (_, decision) in optional.skip(going) {
                (decision.node, decision.why) = (here, Why::Short);
            }
        }
    }

    /// Begins the moves of a `plan` whose hosts are ready, and gives slots to the workers that stay. Returns whether that has changed anything.
    fn carry_out(
        &mut self,
        crew: Crew,
        plan: Plan,
        is_crowded: bool,
        now: Duration,
        steps: &mut Vec<Step>,
    ) -> bool {
        let (pool @ (_, program), here, has_slot) = crew;
        let executable = match self.nodes.options.has_tasks {
            true => program.executable().of_other_way(),
            false => program.executable(),
        };
        let (mut going, staying): (Vec<_>, Vec<_>) =
            plan.into_iter().partition(|(_, it)| it.node != here);
        let holders = staying.iter().filter(|(pid, _)| self.cores(*pid) > 0.0);
        let objection = holders.map(|(_, it)| it.why).next();
        match going.is_empty() {
            true => self.objection = objection.filter(|_| is_crowded).unwrap_or(self.objection),
            false => self.objection = Why::InTransit,
        }
        if let Some((pid, _)) = going.iter().find(|(_, it)| it.why != Why::JobNode)
            && here == self.nodes.home
            && self.examined.insert(pool)
        {
            steps.push(Step::Examine(*pid));
            return false;
        }
        let hosts = going.iter().filter(|(_, it)| it.why != Why::JobNode);
        let mut unready = BTreeSet::from_iter(hosts.map(|(_, it)| it.node));
        unready.retain(|node| !self.prepare(*node, executable, now, steps));
        let is_slow = |node: &NodeId| {
            (self.nodes.sending_since(*node, executable))
                .is_some_and(|since| now >= since + SLOWEST_HOST)
        };
        if !unready.iter().all(is_slow) {
            self.objection = Why::Waits;
            return false;
        }
        going.retain(|(_, it)| !unready.contains(&it.node));

        let is_spared = here == self.nodes.home && self.nodes.options.spares_home;
        let is_final = |why| {
            !matches!(
                why,
                Why::Short | Why::Unknown | Why::Drives | Why::Helper | Why::Asleep
            )
        };
        let mut settling = Vec::from_iter(
            staying
                .iter()
                .filter(|(_, it)| !has_slot && is_final(it.why)),
        );
        // Workers that crowd their node are planned anew as a whole, with the next host that comes.
        if going.is_empty() && (is_spared || is_crowded) {
            settling.clear();
        }
        for (pid, _) in &settling {
            self.give_slot(*pid, here, 0, now);
        }
        let has_changed = !going.is_empty() || !settling.is_empty();
        let mut reached = BTreeSet::new();
        let moves = going
            .into_iter()
            .map(|(pid, decision)| self.depart(pid, decision, reached.insert(decision.node), now));
        let moves = Vec::from_iter(moves);
        steps.extend((!moves.is_empty()).then_some(Step::Move(moves)));
        has_changed
    }

    /// Counts process `pid` on its next node. If it `is_first` of its crew there, it brings the memory that they have in common.
    fn depart(&mut self, pid: Pid, decision: Decision, is_first: bool, now: Duration) -> Move {
        let (home, process) = (self.nodes.home, &self.processes[&pid]);
        let (from, former_state, usage) = (process.node, process.state, process.usage);
        let is_home_free = self.nodes.idle_cores(home, &self.held()) > 0.0;
        let is_free = former_state != State::Placed
            || decision.why == Why::SparesHome
            || process.moves <= 1
                && (from == home || decision.why == Why::Forwarding && is_home_free);
        let claim = Claim {
            from: Some(from),
            to: decision.node,
            cores: process.threads(),
            memory: usage
                .memory
                .saturating_sub(if is_first { 0 } else { usage.inherited }),
            charge: if is_free {
                0.0
            } else {
                decision.figures.moving
            },
        };
        if decision.why != Why::JobNode {
            self.give_slot(pid, claim.to, claim.memory, now);
        }
        if let Some(process) = self.processes.get_mut(&pid) {
            (process.node, process.flight) = (
                claim.to,
                Some(Flight {
                    from,
                    former_state,
                    why: decision.why,
                }),
            );
        }
        Move {
            pid,
            decision,
            claim: (decision.why != Why::JobNode).then_some(claim),
        }
    }

    /// Whether the move of process `pid` is still wanted. A parent that has forked its workers meanwhile would leave them behind.
    pub fn is_move_wanted(&self, pid: Pid) -> bool {
        let process = self.processes.get(&pid);
        process.is_some_and(|it| {
            it.flight
                .is_some_and(|flight| flight.why == Why::JobNode || !it.drives())
        })
    }

    /// Takes in what has come of the move of process `pid`.
    pub fn end_move(&mut self, pid: Pid, outcome: Outcome, now: Duration) {
        let Some(process) = self.processes.get_mut(&pid) else {
            return;
        };
        let Some(flight) = process.flight.take() else {
            return;
        };
        match outcome {
            Outcome::Arrived => return process.arrive(process.node, now),
            Outcome::Refused => process.backoff.count_attempt(now),
            Outcome::Hindered => process.backoff.until = now + PAUSE_MIN,
            Outcome::Withdrawn => {}
        }
        self.nodes
            .reserve(process.node, -take(&mut process.reserved));
        (process.node, process.state) = (flight.from, flight.former_state);
    }
}
