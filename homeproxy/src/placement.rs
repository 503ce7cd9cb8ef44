//! Decides where programs run.

pub(crate) mod ask_daemon;
mod job_node;
mod named_host;
mod obstacles;
pub(crate) mod offers;
mod placer;
mod pool_moves;
mod program_usage;
mod send_back;
mod shuffle;
mod steps;
pub(crate) mod traffic;
pub(crate) mod ushering;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use cluster::load::NodeId;
use cluster::program::Executable;
use cluster::slots::{Offer, Terms, Usage};
use image::capture::peak_memory;
use node::api::job_setup::Setup;

use crate::accounting::cpu_time::Accounts;
use crate::accounting::idle_time::{Cause, IdleTime};
use crate::accounting::journal::Journal;
use crate::accounting::narrator::Narrator;
use crate::accounting::obstacles::Obstacles;
use crate::accounting::profile::cpu_time_us;
use crate::cpus::Cpus;
use crate::files::mapped_files::Mapped;
use crate::hosts::Host;
use crate::hosts::Hosts;
use crate::inbox::Done;
use crate::inbox::Seen;
use crate::job::Job;
use crate::launch::Launcher;
use crate::parallelism::{Parallelism, QuietNumpy};
use crate::shared_memory::spawned_pools::SpawnedPools;
use crate::tracer::{Core, Event, Feature, Gone, Program};
use job_node::JobNode;
use named_host::NamedHost;
use placer::Placer;
use pool_moves::PoolMoves;
use program_usage::{End, Needs, mapped_bytes};
use send_back::SendBack;
pub(crate) use shuffle::Shuffle;

/// Chooses the node of each new program, and moves processes that belong elsewhere.
pub(crate) struct Placement {
    setup: Arc<Setup>,
    hosts: Arc<Hosts>,
    journal: Arc<Journal>,
    narrator: Arc<Narrator>,
    obstacles: Arc<Obstacles>,
    accounts: Arc<Accounts>,
    cpus: Arc<Cpus>,
    mapped: Arc<Mapped>,
    launcher: Launcher,
    began: Instant,
    pools: SpawnedPools,
    node: JobNode,
    named: NamedHost,
    /// Gives processes their slots; `None`: they start where their job or their parent runs.
    placer: Option<Placer>,
    /// `None`: the job does not have `--jobs`.
    parallelism: Option<Parallelism>,
    /// `None`: `--processor` hides nothing from the job.
    numpy: Option<QuietNumpy>,
    /// CPU time and memory that its programs have used.
    needs: Needs,
    /// Programs that wait for a slot or for the budget of `--jobs`, by pid.
    waiting: HashMap<i32, Program>,
    /// Processes whose program is known to gain nothing on a host, so that nothing is learned from its end.
    helpers: HashSet<i32>,
    pool_moves: PoolMoves,
    /// Workers that cannot use every node. A move of one would take its whole pool along.
    hindered: HashSet<i32>,
    send_back: SendBack,
}

impl Placement {
    pub(crate) fn new(job: &Arc<Job>) -> Placement {
        Placement {
            setup: Arc::clone(&job.setup),
            hosts: Arc::clone(&job.hosts),
            journal: Arc::clone(&job.journal),
            narrator: Arc::clone(&job.narrator),
            obstacles: Arc::clone(&job.obstacles),
            accounts: Arc::clone(&job.accounts),
            cpus: Arc::clone(&job.procfs.cpus),
            mapped: Arc::clone(&job.mapped),
            launcher: Launcher::of(job),
            began: job.began,
            pools: SpawnedPools::of(job),
            node: JobNode::new(job),
            named: NamedHost::new(job),
            placer: Placer::of(job),
            parallelism: Parallelism::of(
                &job.setup,
                job.cache.as_deref(),
                &job.inbox,
                &job.hosts.demand,
            ),
            numpy: (job.setup.processor.is_some() || job.setup.restart.is_some())
                .then(|| QuietNumpy::new(job.cache.as_deref())),
            needs: Needs::new(job.setup.cluster.is_some()),
            waiting: HashMap::new(),
            helpers: HashSet::new(),
            pool_moves: PoolMoves::of(job),
            hindered: HashSet::new(),
            send_back: SendBack::new(job),
        }
    }

    /// Takes in [`Request::Offers`](crate::inbox::Request::Offers).
    pub(crate) fn offered(
        &mut self,
        offers: &[Offer],
        terms: Terms,
        cores: BTreeMap<u32, u32>,
        expected: u32,
    ) {
        // The room before the cores: otherwise a full host would bring tokens for a moment.
        self.tell_placer(|placer| placer.offered(offers, terms));
        self.fit_tokens();
        let few = self.parallelism.as_mut().map_or(Cause::CountsHome, |all| {
            all.offered(cores, expected);
            all.restraint()
        });
        self.tell_placer(|placer| placer.sample_idle_time(expected, few));
    }

    fn fit_tokens(&mut self) {
        if let (Some(all), Some(placer)) = (&mut self.parallelism, &self.placer) {
            all.fit_into(placer.slots(), self.began.elapsed());
        }
    }

    /// Returns those of these guests of lost hosts that continue at home now.
    pub(crate) fn admit_lost(&mut self, mut pids: Vec<i32>) -> Vec<i32> {
        if let (Some(all), Some(placer)) = (&self.parallelism, &mut self.placer) {
            pids.sort_by_cached_key(|pid| all.is_added(*pid));
            placer.report(|slots, now| {
                let admitted = pids
                    .iter()
                    .take_while(|pid| slots.admit_lost(**pid, all.is_added(**pid), now));
                pids.truncate(admitted.count());
            });
        }
        pids
    }

    pub(crate) fn distribute_tokens(&mut self) {
        self.parallelism
            .iter_mut()
            .for_each(Parallelism::distribute);
    }

    /// A node has been prepared for an executable, unless its host has failed to start.
    pub(crate) fn prepared(&mut self, node: u32, executable: Executable) {
        self.tell_placer(|placer| placer.prepared(node, executable));
    }

    /// Takes in [`Request::TemplatesSent`](crate::inbox::Request::TemplatesSent).
    pub(crate) fn templates_sent(&mut self, pool: u64) {
        self.pool_moves.prepared(pool);
    }

    /// Makes the node of `host` that of the job.
    pub(crate) fn replace_node(&mut self, core: &Core, host: &Host) {
        if self.node.replace_by(host) {
            self.send_back.retry_all(core);
        }
    }

    /// Lets the job use a node again that it has lost. The slots and the balancer find it by themselves.
    pub(crate) fn regain_node(&mut self, node: u32) {
        self.node.regain(node);
    }

    /// Sends processes at home to the node of the job, if that is another one.
    pub(crate) fn send_to_job_node(&self, core: &mut Core, pids: &[i32]) {
        for pid in pids.iter().filter(|_| !self.node.is_home()) {
            self.node.send(core, *pid);
        }
    }

    /// Takes in [`Request::SplitPool`](crate::inbox::Request::SplitPool).
    pub(crate) fn split_pool(&self, core: &mut Core, worker: i32, done: &Done) {
        self.pools.split(core, &self.pool_of(worker), done);
    }

    /// Returns the parent of process `worker`, and the other workers of that.
    fn pool_of(&self, worker: i32) -> Vec<i32> {
        let slots = self.placer.iter().map(Placer::slots);
        slots
            .flat_map(|slots| slots.workers(worker).chain(slots.parent(worker)))
            .collect()
    }

    /// Why hosts have been idle, if the job has slots.
    pub(crate) fn idle_time(&self) -> Option<&IdleTime> {
        self.placer.as_ref().map(Placer::idle_time)
    }

    /// Adds the nodes on which processes would have much better slots.
    pub(crate) fn describe(&self, all: &mut [Seen]) {
        let Some(placer) = &self.placer else { return };
        let better = placer.slots().better_nodes(self.began.elapsed());
        for process in all {
            let usage = placer.slots().usage(process.pid).unwrap_or_default();
            if !self.named.keeps(process.pid, usage.cpu) && !self.hindered.contains(&process.pid) {
                process.better = better.get(&process.pid).map(|node| node.0 as u32);
            }
        }
    }

    /// Waits until the node daemon has learned what the programs have used.
    pub(crate) fn finish(mut self) {
        self.needs.finish();
    }

    /// Tells the placer of an event, if the job has one.
    fn tell_placer(&mut self, tell: impl FnOnce(&mut Placer)) {
        self.placer.as_mut().map(tell);
    }

    /// Reports what the program of a process has used, before its end.
    fn learn(&mut self, core: &Core, pid: i32) -> Option<()> {
        let deputy = core.deputy(pid);
        let name = &|node| self.hosts.nodes.name(node);
        let end = |files| End {
            pid,
            deputy: deputy.map(|deputy| &**deputy),
            files,
            name,
        };
        let usage = match deputy {
            Some(_) => self.needs.ended_away(&end(self
                .mapped
                .of(pid)
                .into_iter()
                .map(|(file, _)| file.bytes)
                .sum()))?,
            None if !self.setup.best || self.helpers.contains(&pid) => return None,
            None => {
                // An earlier program of the process may have used some of that.
                let cpu = cpu_time_us(pid) as f64 / 1e6
                    + self.accounts.elsewhere(pid).total_ns() as f64 / 1e9;
                let so_far = Usage {
                    cpu,
                    ..Usage::default()
                };
                // The rest takes a dozen files of /proc, and decides nothing for a run that is too short for any host.
                match so_far.may_compute() || pid == core.command() {
                    true => self.needs.ends_here(
                        &end(mapped_bytes(pid)),
                        cpu_time_us(pid) as f64 / 1e6,
                        peak_memory::of(pid)?,
                    )?,
                    false => so_far,
                }
            }
        };
        self.placer.as_mut()?.ends(pid, usage, deputy.is_none());
        Some(())
    }
}

impl Feature for Placement {
    fn hear(&mut self, core: &mut Core, event: &Event) {
        self.send_back.hear(core, event);
        self.named.hear(core, event);
        match *event {
            Event::Born { pid, parent } => {
                self.tell_placer(|placer| placer.forked(pid, parent));
                if let Some(node) = self.named.keep_child(core, pid, parent) {
                    self.report(|slots, _| slots.settle(pid, NodeId(node.into())));
                }
                self.parallelism
                    .iter_mut()
                    .for_each(|all| all.forked(pid, parent));
            }
            Event::Executed { pid, was_guest } => {
                self.helpers.remove(&pid);
                self.pool_moves.forget(pid);
                self.hindered.remove(&pid);
                self.needs.executed(pid, was_guest);
            }
            Event::Departs { pid, spent } => self.needs.departs(pid, spent),
            Event::Left { ref deputy, spent } => {
                let traffic = deputy.traffic().totals().recurring();
                self.needs
                    .left(deputy.pid, deputy.host.node, spent, traffic);
            }
            Event::Used {
                pid,
                node,
                used,
                peak_bytes,
            } => self.needs.used(pid, node, used, peak_bytes),
            Event::Ending { pid } => _ = self.learn(core, pid),
            Event::HostLost { ref host, .. } => {
                self.node.lose(host);
                if !host.is_near() {
                    self.report(|slots, now| slots.failed(NodeId(host.node.into()), now));
                }
            }
            _ => {}
        }
    }

    fn forget(&mut self, gone: Gone) {
        self.named.forget(gone);
        if let Gone::Process { pid, was_killed } = gone {
            self.waiting.remove(&pid);
            self.helpers.remove(&pid);
            self.pool_moves.forget(pid);
            self.hindered.remove(&pid);
            self.needs.forget(pid);
            self.send_back.forget(pid);
            self.tell_placer(|placer| placer.ended(pid));
            self.parallelism
                .iter_mut()
                .for_each(|all| all.ended(pid, was_killed));
        }
    }

    fn poll(&mut self, core: &mut Core) -> Option<Instant> {
        self.named.poll(core);
        self.place_admitted(core);
        self.take_steps(core);
        self.sample(core);
        self.take_steps(core);
        self.move_to_slots(core);
        self.fit_tokens();
        if let Some(all) = &mut self.parallelism {
            all.answer_questions();
        }
        let due = [
            self.send_back.poll(core, &self.node),
            self.placer.as_ref().and_then(Placer::until),
            self.parallelism.as_ref().and_then(Parallelism::until),
        ];
        due.into_iter().flatten().min()
    }
}
