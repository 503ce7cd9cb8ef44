//! What the node daemon knows of all jobs of its home: the cores that each holds, and the moves that it has granted.
//!
//! A measured load is too old for jobs that choose in the same second: all would take the same node. So a grant counts at once, and
//! a choice is refused if another job was granted something on its nodes since the offers on which it rests.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use crate::link::Link;
use crate::load::{Known, NodeId};
use crate::nodes::{Counts, Offer};
use crate::tuning::{BUDGET_SECONDS, BUDGET_SHARE, HELD_FOR, LOAD_AGE_MAX, LOAD_FADES, MOVING_MAX};

/// Most jobs that are counted, and most changes of one node that are remembered.
const JOBS_MAX: usize = 4096;
const CHANGES_MAX: usize = 256;

/// Identifies a job for the caller.
pub type Job = (u32, u64);

/// What a job asks for one process.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Claim {
    /// Where it runs; `None`: it is a command that has not started.
    pub from: Option<NodeId>,
    /// Where it is to run.
    pub to: NodeId,
    /// The cores that it needs.
    pub cores: f64,
    /// Its memory in bytes.
    pub memory: u64,
    /// Seconds that the move takes of home's budget. One that relieves home, or undoes a wrong placement, takes none.
    pub charge: f64,
}

/// The answer to claims.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// All of them count from now on.
    Granted,
    /// The job is to choose again, with new offers.
    Outdated,
    /// Home is moving too much at present.
    Deferred,
}

#[derive(Debug, Default)]
struct Holder {
    /// Its cores on each node, and what it has held before its last report.
    cores: Counts,
    before: Counts,
    heard: Duration,
    /// Its granted moves that are not over.
    moving: usize,
}

#[derive(Debug, Default)]
struct Account {
    /// The cores of all jobs.
    cores: f64,
    /// Until when they were how many, the latest last.
    past: VecDeque<(Duration, f64)>,
    /// The number of the last grant, and its job.
    last_grant: Option<(u64, Job)>,
    /// Granted memory, and until when no load shows it.
    memory: Vec<(Duration, u64)>,
}

impl Account {
    fn add(&mut self, cores: f64, now: Duration) {
        if cores != 0.0 {
            self.past.push_back((now, self.cores));
            self.cores = (self.cores + cores).max(0.0);
        }
        let is_old = |(until, _): &(Duration, f64)| *until + LOAD_FADES + LOAD_AGE_MAX < now;
        while self.past.len() > CHANGES_MAX || self.past.front().is_some_and(is_old) {
            self.past.pop_front();
        }
    }

    /// Returns the most cores that a load which was `taken` then can show.
    fn shown(&self, taken: Duration) -> f64 {
        let mut most = 0.0_f64;
        for (until, cores) in self.past.iter().filter(|it| it.0 + LOAD_FADES > taken) {
            most = most.max(*cores);
            if *until >= taken {
                return most;
            }
        }
        most.max(self.cores)
    }
}

/// The accounts of one home.
#[derive(Debug, Default)]
pub struct Ledger {
    holders: BTreeMap<Job, Holder>,
    accounts: HashMap<NodeId, Account>,
    /// Number of grants so far.
    grants: u64,
    /// Time in seconds at which the budget for moves is full again.
    budget_full_at: f64,
}

impl Ledger {
    /// Takes in the `cores` that a job holds now.
    pub fn hold(&mut self, job: Job, cores: Counts, now: Duration) {
        if self.holders.len() >= JOBS_MAX && !self.holders.contains_key(&job) {
            return;
        }
        let holder = self.holders.entry(job).or_default();
        holder.heard = now;
        holder.before = std::mem::replace(&mut holder.cores, cores);
        let (before, cores) = (&holder.before, &holder.cores);
        let new = cores.iter().filter(|(node, _)| before.on(*node) == 0.0);
        for (node, _) in before.iter().chain(new) {
            let account = self.accounts.entry(node).or_default();
            account.add(cores.on(node) - before.on(node), now);
        }
    }

    /// A job has ended.
    pub fn release(&mut self, job: Job, now: Duration) {
        self.hold(job, Counts::default(), now);
        self.holders.remove(&job);
    }

    /// Releases the jobs that have fallen silent.
    pub fn expire(&mut self, now: Duration) {
        let silent = self
            .holders
            .iter()
            .filter(|(_, it)| it.heard + HELD_FOR < now);
        for job in Vec::from_iter(silent.map(|(job, _)| *job)) {
            self.release(job, now);
        }
    }

    /// The number by which claims name the offers that are made now.
    pub fn version(&self) -> u64 {
        self.grants
    }

    /// Returns what a node offers `job`.
    pub fn offer(&self, job: Option<Job>, known: &Known, link: Link) -> Offer {
        let mut load = known.load;
        let Some(account) = self.accounts.get(&load.node) else {
            return Offer::new(load, link);
        };
        let holder = job.and_then(|job| self.holders.get(&job));
        let [own, own_before] = holder.map_or([0.0; 2], |it| {
            [&it.cores, &it.before].map(|of| of.on(load.node))
        });
        // The job knows its own part of the load better.
        let shown = (account.shown(known.taken) - own.max(own_before)).max(0.0) as f32;
        load.runnable = (load.runnable - shown).max(0.0);
        load.runnable_own = load.runnable_own.min(load.runnable);
        let coming = account.memory.iter().filter(|it| known.taken < it.0);
        load.memory_free = coming.fold(load.memory_free, |free, it| free.saturating_sub(it.1));
        Offer {
            load,
            link,
            neighbours: (account.cores - own).max(0.0) as f32,
        }
    }

    /// Grants all `claims` of a job, or none. They rest on the offers of this [`version`](Self::version).
    pub fn grant(&mut self, job: Job, claims: &[Claim], version: u64, now: Duration) -> Answer {
        let nodes = || {
            claims
                .iter()
                .flat_map(|claim| claim.from.into_iter().chain([claim.to]))
        };
        let mut last_grants = nodes().filter_map(|node| self.accounts.get(&node)?.last_grant);
        if last_grants.any(|(number, to)| number > version && to != job) {
            return Answer::Outdated;
        }
        let moves = claims.iter().filter(|claim| claim.from.is_some()).count();
        let charge: f64 = claims.iter().map(|claim| claim.charge).sum();
        let moving = self.holders.values().filter(|it| it.moving > 0);
        // A move may overdraw the budget. Otherwise a large process could never move.
        let is_spent = (self.budget_full_at - now.as_secs_f64()) * BUDGET_SHARE >= BUDGET_SECONDS;
        if moves > 0 && moving.count() >= MOVING_MAX || charge > 0.0 && is_spent {
            return Answer::Deferred;
        }
        self.spend(charge, now);
        self.grants += 1;
        for node in nodes() {
            self.accounts.entry(node).or_default().last_grant = Some((self.grants, job));
        }
        let mut cores =
            (self.holders.get(&job)).map_or_else(Counts::default, |it| it.cores.clone());
        for claim in claims {
            if let Some(from) = claim.from {
                cores.add(from, -claim.cores);
            }
            cores.add(claim.to, claim.cores);
            let memory = &mut self.accounts.entry(claim.to).or_default().memory;
            memory.retain(|(until, _)| now < *until + LOAD_AGE_MAX);
            memory.extend((memory.len() < JOBS_MAX).then_some((now + LOAD_FADES, claim.memory)));
        }
        self.hold(job, cores, now);
        self.holders.entry(job).and_modify(|it| it.moving += moves);
        Answer::Granted
    }

    /// A granted move is over. It has taken so many seconds more than its charge.
    pub fn settle(&mut self, job: Job, overdrawn: f64, now: Duration) {
        (self.holders.entry(job)).and_modify(|it| it.moving = it.moving.saturating_sub(1));
        self.spend(overdrawn, now);
    }

    fn spend(&mut self, seconds: f64, now: Duration) {
        self.budget_full_at = self.budget_full_at.max(now.as_secs_f64()) + seconds / BUDGET_SHARE;
    }

    /// The nodes on which jobs hold cores.
    pub fn used(&self) -> impl Iterator<Item = NodeId> {
        let used = self.accounts.iter().filter(|(_, it)| it.cores > 0.01);
        used.map(|(node, _)| *node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Load;

    const HOME: NodeId = NodeId(0);
    const HOST: NodeId = NodeId(1);
    const A: Job = (0, 1);
    const B: Job = (0, 2);

    fn at(seconds: f64) -> Duration {
        Duration::from_secs_f64(100.0 + seconds)
    }

    fn claim(charge: f64) -> [Claim; 1] {
        [Claim {
            from: Some(HOME),
            to: HOST,
            cores: 1.0,
            memory: 300,
            charge,
        }]
    }

    /// Strangers, neighbours and free memory of a host that has reported so many `runnable` threads.
    fn offer(ledger: &Ledger, job: Job, runnable: f32, taken: Duration) -> (f32, f32, u64) {
        let load = Load {
            runnable,
            ..Load::idle(HOST, 1000)
        };
        let offer = ledger.offer(Some(job), &Known { load, taken }, Link::LOOPBACK);
        (
            offer.load.runnable,
            offer.neighbours,
            offer.load.memory_free,
        )
    }

    #[test]
    fn of_two_jobs_that_choose_at_once_the_second_chooses_again() {
        let mut ledger = Ledger::default();
        let version = ledger.version();
        assert_eq!(
            ledger.grant(A, &claim(0.0), version, at(0.0)),
            Answer::Granted
        );
        assert_eq!(
            ledger.grant(B, &claim(0.0), version, at(0.0)),
            Answer::Outdated
        );
        assert_eq!(
            ledger.grant(A, &claim(0.0), version, at(0.0)),
            Answer::Granted
        );
        assert_eq!(
            ledger.grant(B, &claim(0.0), ledger.version(), at(0.0)),
            Answer::Granted
        );
    }

    #[test]
    fn a_neighbour_counts_once_from_its_grant_until_it_has_gone() {
        let mut ledger = Ledger::default();
        ledger.grant(A, &claim(0.0), 0, at(0.0));
        assert_eq!(offer(&ledger, B, 2.0, at(-0.1)), (2.0, 1.0, 700));
        assert_eq!(offer(&ledger, B, 3.0, at(1.5)), (2.0, 1.0, 1000));
        assert_eq!(offer(&ledger, A, 3.0, at(1.5)), (3.0, 0.0, 1000));
        ledger.expire(at(5.0));
        assert_eq!(offer(&ledger, B, 3.0, at(5.1)), (2.0, 0.0, 1000));
        assert_eq!(offer(&ledger, B, 2.0, at(7.0)), (2.0, 0.0, 1000));
        assert_eq!(ledger.used().count(), 0);
    }

    #[test]
    fn moves_for_speed_may_overdraw_the_budget_once() {
        let mut ledger = Ledger::default();
        let mut answer = |charge, seconds| ledger.grant(A, &claim(charge), 0, at(seconds));
        assert_eq!(answer(BUDGET_SECONDS + 1.0, 0.0), Answer::Granted);
        assert_eq!(answer(0.1, 0.9 / BUDGET_SHARE), Answer::Deferred);
        assert_eq!(answer(0.0, 0.9 / BUDGET_SHARE), Answer::Granted);
        assert_eq!(answer(0.1, 1.1 / BUDGET_SHARE), Answer::Granted);
    }

    #[test]
    fn only_so_many_jobs_move_at_once() {
        let mut ledger = Ledger::default();
        let answer =
            |ledger: &mut Ledger, job| ledger.grant((0, job), &claim(0.0), u64::MAX, at(0.0));
        assert!((0..MOVING_MAX as u64).all(|job| answer(&mut ledger, job) == Answer::Granted));
        assert_eq!(answer(&mut ledger, 99), Answer::Deferred);
        ledger.settle((0, 0), 0.0, at(0.0));
        assert_eq!(answer(&mut ledger, 99), Answer::Granted);
    }
}
