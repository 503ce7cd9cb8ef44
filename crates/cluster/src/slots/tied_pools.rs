//! Pools whose workers share memory, where some node is *isolated*: it cannot share memory with other nodes.
//!
//! Such a pool has two ways to run. It can be one process, on any node; or its workers can be apart, on the other nodes. Each round plans
//! both, and takes the faster. Sleeping workers and the parent need no move of their own: they go along with their memory.

use std::collections::BTreeSet;
use std::time::Duration;

use super::process::Process;
use super::rounds::{Crew, Plan};
use super::{Pid, Slots};
use crate::choice::{self, Nature, Request, Running, Stage};
use crate::explanation::{Decision, Why};
use crate::learned::Usage;
use crate::load::NodeId;
use crate::nodes::Counts;
use crate::tuning::STAYS;

impl Slots {
    /// [`Step::Examine`](super::Step::Examine) is done: the pool of process `pid` could have only all of its workers on each of the
    /// `isolated` nodes, and this share of their memory is `compressed_away`.
    pub fn examined(&mut self, pid: Pid, isolated: BTreeSet<NodeId>, compressed_away: f64) {
        let Some(pool) = self.processes.get(&pid).map(Process::pool) else {
            return;
        };
        for (pid, process) in &mut self.processes {
            // Later workers inherit it from their parent.
            if process.pool() == pool || Some(*pid) == pool.0 {
                process.is_tied = !isolated.is_empty();
                process.compressed_away = Some(compressed_away);
            }
        }
        if !isolated.is_empty() {
            self.nodes.isolated = isolated;
        }
        self.urgent.insert(pid);
    }

    pub(super) fn plan_tied(
        &self,
        crew: Crew,
        members: &[Pid],
        taken: &Counts,
        now: Duration,
    ) -> Plan {
        let (pool, here, _) = crew;
        let isolated = Vec::from_iter(self.nodes.isolated.iter().copied());
        let apart = self.plan_apart(crew, members, &isolated, taken, now);
        let is_elsewhere =
            |it: &Process| it.pool() == pool && (it.node != here || it.flight.is_some());
        let computing = self.computing(crew, members);
        let is_isolated = isolated.contains(&here);
        if self.processes.values().any(is_elsewhere) || computing.is_empty() {
            return match is_isolated {
                true => stay(apart, here, Why::InTransit),
                false => apart,
            };
        }
        let (decision, is_by_rule) = self.choose_as_one(crew, members, &computing, taken, now);
        let computes = |pid: &Pid| computing.iter().any(|(other, _)| other == pid);
        let of_member =
            |(pid, own): &(Pid, Decision)| (*pid, if computes(pid) { decision } else { *own });
        let mut as_one = Vec::from_iter(apart.iter().map(of_member));
        self.keep_paying(&mut as_one, here, 1);
        let stays = |plan: &Plan| plan.iter().all(|(_, it)| it.node == here);
        // What is planned for the workers that compute: the time until the last one is done.
        let seconds = |plan: &Plan| {
            let all = plan.iter().filter(|(pid, _)| computes(pid));
            let own = |it: &Decision| match it.node == here {
                true => it.figures.here,
                false => it.figures.there,
            };
            let last = all.map(|(_, it)| own(it)).fold(0.0, f64::max);
            last * if stays(plan) { STAYS } else { 1.0 }
        };
        let is_apart_better = match is_isolated {
            true => {
                let all_leave = apart
                    .iter()
                    .all(|(pid, it)| it.node != here || !computes(pid));
                all_leave && !is_by_rule && seconds(&apart) <= seconds(&as_one)
            }
            false => {
                !isolated.contains(&decision.node)
                    || stays(&as_one)
                    || seconds(&apart) <= seconds(&as_one)
            }
        };
        if is_apart_better { apart } else { as_one }
    }

    /// Returns the `members` that need a core, each with what it is expected to use.
    fn computing(&self, crew: Crew, members: &[Pid]) -> Vec<(Pid, Usage)> {
        let first = self.first_to_compute(crew, members);
        let outlook = |pid: &Pid| {
            let model = self.processes[pid].model(first);
            let usage = self.outlook(model);
            (self.nature(model, &usage) == Nature::Computes).then_some((*pid, usage))
        };
        members.iter().filter_map(outlook).collect()
    }

    /// Chooses a node for all `members` as for one process, whose threads are those that are `computing`. Also returns whether a rule has decided.
    fn choose_as_one(
        &self,
        (_, here, has_slot): Crew,
        members: &[Pid],
        computing: &[(Pid, Usage)],
        taken: &Counts,
        now: Duration,
    ) -> (Decision, bool) {
        let processes = || members.iter().map(|pid| &self.processes[pid]);
        let each = || processes().map(|it| self.running(it, has_slot, now));
        let inherited = processes().map(|it| it.usage.inherited).max().unwrap_or(0);
        let private = processes().map(|it| it.usage.memory.saturating_sub(it.usage.inherited));
        let mut usage = Usage {
            memory: private.fold(inherited, u64::saturating_add),
            inherited,
            ..Usage::default()
        };
        for (_, own) in computing {
            usage.cpu += own.cpu;
            usage.traffic = usage.traffic.zip(own.traffic, |sum, more| sum + more);
        }
        let mut taken = taken.clone();
        taken.add(
            here,
            -members.iter().map(|pid| self.cores(*pid)).sum::<f64>(),
        );
        let request = Request {
            stage: Stage::Running(Running {
                obstacle: each().find_map(|it| it.obstacle),
                has_just_come: each().any(|it| it.has_just_come),
                backs_off: each().any(|it| it.backs_off),
                growth: each().map(|it| it.growth).sum(),
                ..each().next().unwrap_or_default()
            }),
            nature: Nature::Computes,
            executable: processes().next().map(|it| it.program.executable()),
            usage,
            threads: computing
                .iter()
                .map(|(pid, _)| self.processes[pid].threads())
                .sum(),
            here,
            barred: &Vec::from_iter(processes().flat_map(|it| it.unfit.iter().copied())),
            taken: &taken,
            pool: &Counts::default(),
        };
        let is_by_rule = choice::by_rule(&request, &self.nodes).is_some();
        (choice::choose(&request, &self.nodes, now), is_by_rule)
    }
}

/// Keeps all workers of a `plan` where they are.
fn stay(mut plan: Plan, here: NodeId, why: Why) -> Plan {
    for (_, decision) in plan.iter_mut().filter(|(_, it)| it.node != here) {
        (decision.node, decision.why) = (here, why);
    }
    plan
}
