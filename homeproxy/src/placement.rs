//! Carries out what the job's [scheduler](cluster::slots) decides: where each program starts, and which processes move.

pub(crate) mod command;
mod daemon;
mod job_node;
mod moves;
mod obstacles;
pub(crate) mod offers;
mod program_usage;
mod sampler;
mod shuffle;
mod starts;
mod tasks;
pub(crate) mod traffic;
pub(crate) mod ushering;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::choice::Options;
use cluster::learned::Usage;
use cluster::load::NodeId;
use cluster::program::Executable;
use cluster::slots::{Slots, Step};
use image::capture::peak_memory;
use node::api::job::{HOME_NODE, Kept};
use node::api::job_setup::Setup;
use node::api::reason;
use protocol::fault_injection::point;
use reasons::Reason;

use crate::accounting::cpu_time::Accounts;
use crate::accounting::idle_time::{Cause, IdleTime};
use crate::accounting::ledger::Ledger;
use crate::accounting::narrator::Narrator;
use crate::accounting::obstacles::Obstacles;
use crate::accounting::profile::cpu_time_us;
use crate::files::mapped_files::Mapped;
use crate::hosts::Host;
use crate::hosts::Hosts;
use crate::inbox::{Done, Offered, Seen};
use crate::job::Job;
use crate::launch::Launcher;
use crate::parallelism::{Parallelism, QuietNumpy};
use crate::shared_memory::spawned_pools::SpawnedPools;
use crate::tracer::{Core, Event, Feature, Gone, Program};
use job_node::JobNode;
use moves::Moves;
use offers::Offers;
use program_usage::{Needs, mapped_bytes};
use sampler::Sampler;
pub(crate) use shuffle::Shuffle;

const HOME: NodeId = node_id(HOME_NODE);
/// Least time between two counts of the job's cores for the node daemon.
const TELL_EVERY: Duration = Duration::from_millis(100);
/// Most turns of the scheduler in a row. Whatever it does, the tracer has to come back to the job's events, such as its end.
const TURNS_MAX: usize = 4;

/// The scheduler's name for a node of the job.
const fn node_id(number: u32) -> NodeId {
    NodeId(number as u64)
}

fn number(node: NodeId) -> u32 {
    node.0 as u32
}

/// Returns the node on which process `pid` runs.
fn node_of(core: &Core, pid: i32) -> NodeId {
    core.deputy(pid)
        .map_or(HOME, |deputy| node_id(deputy.host.node))
}

/// Returns the scheduler of a job. If it `places`, new programs get slots.
fn new_slots(setup: &Setup, places: bool) -> Slots {
    let options = Options {
        places,
        has_tasks: setup.tasks.is_some(),
        spares_home: setup.spares_home,
        is_locked: setup.kept == Kept::Locked && setup.tasks.is_none(),
        keeps_home: setup.kept == Kept::Home,
        node: (setup.node != HOME_NODE).then_some(node_id(setup.node)),
        returns: job_node::takes_back(setup),
    };
    // A job with many processes uses all nodes anyway.
    let has_rivals = setup.cluster.is_some() && setup.jobs.is_none();
    Slots::new(HOME, options, has_rivals.then_some(*daemon::JOB))
}

/// Chooses the node of each new program, and moves processes that belong elsewhere.
pub(crate) struct Placement {
    setup: Arc<Setup>,
    hosts: Arc<Hosts>,
    ledger: Arc<Ledger>,
    narrator: Arc<Narrator>,
    obstacles: Arc<Obstacles>,
    accounts: Arc<Accounts>,
    mapped: Arc<Mapped>,
    launcher: Launcher,
    began: Instant,
    pools: SpawnedPools,
    node: JobNode,
    sampler: Sampler,
    offers: Offers,
    /// The version of the last offers.
    version: u64,
    /// When the node daemon was last told what the job holds.
    told: Instant,
    /// `None`: the job does not have `--jobs`.
    parallelism: Option<Parallelism>,
    /// `None`: it does not have `--tasks`.
    tasks: Option<tasks::Tasks>,
    /// `None`: `--processor` hides nothing from the job.
    numpy: Option<QuietNumpy>,
    /// CPU time and memory that its programs have used.
    needs: Needs,
    /// Programs that wait for a slot or for the budget of `--jobs`, by pid.
    waiting: HashMap<i32, Program>,
    /// Processes whose program is known to gain nothing on a host, so that nothing is learned from its end.
    helpers: HashSet<i32>,
    moves: Moves,
}

impl Placement {
    pub(crate) fn new(job: &Arc<Job>) -> Placement {
        let offers = Offers::of(job);
        Placement {
            setup: Arc::clone(&job.setup),
            hosts: Arc::clone(&job.hosts),
            ledger: Arc::clone(&job.ledger),
            narrator: Arc::clone(&job.narrator),
            obstacles: Arc::clone(&job.obstacles),
            accounts: Arc::clone(&job.accounts),
            mapped: Arc::clone(&job.mapped),
            launcher: Launcher::of(job),
            began: job.began,
            pools: SpawnedPools::of(job),
            node: JobNode::new(job),
            sampler: Sampler::of(job),
            version: 0,
            told: job.began,
            parallelism: Parallelism::of(
                &job.setup,
                job.cache.as_deref(),
                &job.inbox,
                &job.hosts.demand,
            ),
            tasks: tasks::Tasks::of(job),
            numpy: (job.setup.processor.is_some() || job.setup.restart.is_some())
                .then(|| QuietNumpy::new(job.cache.as_deref())),
            needs: Needs::default(),
            waiting: HashMap::new(),
            helpers: HashSet::new(),
            moves: Moves::new(job, &offers),
            offers,
        }
    }

    /// Gets the first offers, if the command needs them.
    pub(crate) fn begin(&self) {
        self.offers.begin();
    }

    /// Takes in [`Request::Offers`](crate::inbox::Request::Offers).
    pub(crate) fn offered(&mut self, offered: Offered) {
        // The room before the cores: otherwise a full host would bring tokens for a moment.
        self.sampler.offered(&offered);
        self.version = offered.version;
        self.tasks
            .iter_mut()
            .for_each(|tasks| tasks.offered(&offered.offers));
        self.fit_tokens();
        let is_far = self.idle_time().and_then(IdleTime::distance).is_some();
        if let Some(all) = &mut self.parallelism {
            all.offered(offered.cores, offered.expected, is_far);
        }
        self.sample_idle_time();
    }

    fn sample_idle_time(&mut self) {
        let few = self.parallelism.as_ref().map(Parallelism::restraint);
        self.sampler
            .sample_idle_time(few.unwrap_or(Cause::CountsHome));
    }

    fn fit_tokens(&mut self) {
        if let Some(all) = self
            .parallelism
            .as_mut()
            .filter(|_| self.sampler.gives_slots())
        {
            all.fit_into(self.sampler.slots(), self.began.elapsed());
        }
    }

    /// Returns those of these guests of lost hosts that continue at home now.
    pub(crate) fn admit_lost(&mut self, mut pids: Vec<i32>) -> Vec<i32> {
        if let Some(all) = self
            .parallelism
            .as_ref()
            .filter(|_| self.sampler.gives_slots())
        {
            pids.sort_by_cached_key(|pid| all.is_added(*pid));
            self.sampler.report(|slots, now| {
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
        let is_ready = match &mut self.tasks {
            Some(tasks) if !tasks.of_guests.contains(&executable) => tasks.prepared(node),
            _ => self.hosts.ready(node).is_ok(),
        };
        self.sampler.report(|slots, now| match is_ready {
            true => slots.prepared(node_id(node), executable),
            false => slots.failed(node_id(node), now),
        });
    }

    /// Makes the node of `host` that of the job.
    pub(crate) fn replace_node(&mut self, host: &Host) {
        if self.node.replace_by(host) {
            self.sampler
                .report(|slots, _| slots.replace_node(node_id(host.node)));
        }
    }

    /// Lets the job use a node again that it has lost. The slots find it by its offers.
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
        let slots = self.sampler.slots();
        slots.workers(worker).chain(slots.parent(worker)).collect()
    }

    /// Why hosts have been idle, if the job has slots.
    pub(crate) fn idle_time(&self) -> Option<&IdleTime> {
        self.sampler.idle_time()
    }

    /// Adds the cores that processes hold, and the nodes to which they are about to move.
    pub(crate) fn describe(&self, all: &mut [Seen]) {
        for process in all {
            process.cores = self.sampler.slots().cores(process.pid);
            process.better = self.moves.next_node(process.pid).map(number);
        }
    }

    /// Returns the present decision for process `pid` in words, if the job has offers to decide by.
    pub(crate) fn explain(&mut self, core: &Core, pid: i32) -> Option<String> {
        self.sample(core, pid);
        let decision = self.sampler.slots().explain(pid, self.began.elapsed());
        let (decision, here) = (
            decision.filter(|_| self.sampler.samples_all())?,
            node_of(core, pid),
        );
        let why = reason::of(&decision, &self.hosts.nodes.name(number(here)));
        Some(match decision.node == here {
            true => format!("stays, because {why}"),
            false => format!(
                "moves to {}, because {why}",
                self.hosts.nodes.name(number(decision.node))
            ),
        })
    }

    /// Returns the node on which process `pid` finishes soonest.
    pub(crate) fn best(&mut self, core: &Core, pid: i32) -> Option<u32> {
        self.sample(core, pid);
        self.sampler
            .slots()
            .best(pid, self.began.elapsed())
            .map(number)
    }

    /// Waits until the node daemon has what the job has learned.
    pub(crate) fn finish(mut self) {
        self.offers
            .finish(self.sampler.report(|slots, _| slots.take_lessons()));
    }

    /// Carries out what follows from the events so far. Returns whether more may follow at once.
    fn take_steps(&mut self, core: &mut Core) -> bool {
        for _ in 0..TURNS_MAX {
            let steps = self.sampler.take_steps(self.parallelism.as_ref());
            if steps.is_empty() && point("restless").is_ok() {
                return false;
            }
            for step in &steps {
                match step {
                    Step::Start(pid, decision) if self.is_task(decision) => {
                        if let Some(program) = self.waiting.remove(pid) {
                            self.start_task(core, program, decision);
                        }
                    }
                    Step::Start(pid, decision) => {
                        if let Some(at) = self.place_of(*pid, decision) {
                            self.start_waiting(core, *pid, at);
                        }
                    }
                    Step::Prepare(node, executable) => match &mut self.tasks {
                        Some(tasks) if self.sampler.slots().is_for_guest(*executable) => {
                            tasks.of_guests.insert(*executable);
                            self.sampler.prepare(number(*node), *executable)
                        }
                        Some(tasks) => tasks.prepare(
                            number(*node),
                            *executable,
                            self.sampler.code(*executable),
                        ),
                        None => self.sampler.prepare(number(*node), *executable),
                    },
                    Step::Examine(pid) => self.examine(core, *pid),
                    Step::Move(moves) => {
                        self.moves
                            .prepare(moves.clone(), self.version, self.sampler.slots())
                    }
                }
            }
        }
        true
    }

    /// Samples the processes for which that is due.
    fn sample_due(&mut self, core: &mut Core) {
        let due = self.sampler.take_due();
        for pid in due.iter().copied() {
            if !self.sampler.slots().is_waiting(pid) {
                self.sample(core, pid);
            } else if core.cannot_wait(pid) {
                self.sampler.report(|slots, now| slots.release(pid, now));
                self.start_waiting(core, pid, Err(Reason::CannotWait));
            }
        }
        if !due.is_empty() && self.told.elapsed() >= TELL_EVERY {
            self.told = Instant::now();
            self.sample_idle_time();
            let lessons = self.sampler.report(|slots, _| slots.take_lessons());
            self.offers.tell(self.sampler.slots().held(), lessons);
        }
    }

    /// Tells the slots where process `pid` is, what keeps it there, and what it has used.
    fn sample(&mut self, core: &Core, pid: i32) {
        if !core.has(pid) || self.sampler.slots().is_moving(pid) || self.stands_for_task(pid) {
            return;
        }
        self.restrain(core, pid);
        if core.is_busy(pid) {
            return;
        }
        if self.correct_place(core, pid) && core.deputy(pid).is_none() {
            self.note_stay(pid);
        }
        match core.deputy(pid) {
            Some(deputy) => self
                .sampler
                .sample_guest(deputy, || core.guests_of(&deputy.host)),
            None => self.sampler.sample_at_home(pid, &core.threads(pid)),
        }
    }

    /// Corrects the node that the slots have for process `pid`. Returns whether that was necessary.
    fn correct_place(&mut self, core: &Core, pid: i32) -> bool {
        let node = node_of(core, pid);
        let is_wrong = self.sampler.slots().node(pid) != Some(node);
        if is_wrong {
            self.sampler
                .report(|slots, now| slots.settle(pid, node, now));
        }
        is_wrong
    }

    /// Reports what the program of a process has used, before its end.
    fn learn(&mut self, core: &Core, pid: i32) -> Option<()> {
        let deputy = core.deputy(pid);
        let (usage, files) = match deputy {
            _ if !self.sampler.samples_all() => return None,
            Some(deputy) => {
                let files = self.mapped.of(pid).into_iter().map(|(file, _)| file.bytes);
                (self.needs.ended_away(deputy), files.sum())
            }
            None if !self.setup.best || self.helpers.contains(&pid) => return None,
            None => {
                // An earlier program of the process may have used some of that.
                let at_home = cpu_time_us(pid) as f64 / 1e6;
                let cpu = at_home + self.accounts.elsewhere(pid).total_ns() as f64 / 1e9;
                let so_far = Usage {
                    cpu,
                    ..Usage::default()
                };
                // The rest takes a dozen files of /proc, and decides nothing for a run that is too short for any host.
                match so_far.may_compute() || pid == core.command() {
                    true => (
                        self.needs.ends_here(pid, at_home, peak_memory::of(pid)?),
                        mapped_bytes(pid),
                    ),
                    // It may be a part of a task.
                    false if self.tasks.is_some() => (so_far, mapped_bytes(pid)),
                    false => (so_far, 0),
                }
            }
        };
        self.correct_place(core, pid);
        self.sampler.ends(pid, usage, files, deputy.is_none());
        Some(())
    }

    /// A guest runs at home again, perhaps because it `is_bound` there now, or its host is lost.
    fn came_home(&mut self, core: &Core, pid: i32, from: &Host, is_bound: bool) {
        if self.moves.next_node(pid) != Some(HOME) {
            self.sampler
                .report(|slots, now| slots.settle(pid, HOME, now));
        }
        if is_bound || self.setup.survive && from.is_lost() {
            let until = core
                .bound(pid)
                .map_or(Some(Instant::now()), |bound| bound.until);
            self.sampler.displace(pid, until);
        }
    }
}

impl Feature for Placement {
    fn hear(&mut self, core: &mut Core, event: &Event) {
        match *event {
            // That child only hears signals for the mosexec of a task.
            Event::Born { parent, .. } if self.stands_for_task(parent) => {}
            Event::Born { pid, parent } => {
                self.sampler.forked(pid, parent);
                self.parallelism
                    .iter_mut()
                    .for_each(|all| all.forked(pid, parent));
            }
            Event::Executed { pid, was_guest } => {
                self.helpers.remove(&pid);
                self.end_move(pid, None);
                self.needs.executed(pid, was_guest);
            }
            Event::Departs { pid, spent } if self.sampler.samples_all() => {
                self.needs.departs(pid, spent)
            }
            Event::Left { ref deputy, spent } => {
                let (pid, traffic) = (deputy.pid, deputy.traffic().totals().recurring());
                self.needs.left(pid, spent, traffic);
                if !deputy.host.is_near() {
                    let cpu = spent.total_ns() as f64 / 1e9;
                    let used = Usage {
                        cpu,
                        traffic,
                        ..Usage::default()
                    };
                    self.sampler.report(|slots, _| slots.left_host(pid, used));
                }
            }
            Event::CameHome {
                pid,
                ref from,
                is_bound,
            } => self.came_home(core, pid, from, is_bound),
            Event::Used { pid, used } => self.needs.used(pid, used),
            Event::Ending { pid } => _ = self.learn(core, pid),
            Event::HostLost { ref host, .. } => {
                self.node.lose(host);
                if !host.is_near() {
                    self.sampler
                        .report(|slots, now| slots.failed(node_id(host.node), now));
                }
            }
            _ => {}
        }
    }

    fn forget(&mut self, gone: Gone) {
        if let Gone::Process { pid, was_killed } = gone {
            self.waiting.remove(&pid);
            self.helpers.remove(&pid);
            self.tasks.iter_mut().for_each(|tasks| tasks.forget(pid));
            self.end_move(pid, None);
            self.needs.forget(pid);
            self.sampler.ended(pid);
            self.parallelism
                .iter_mut()
                .for_each(|all| all.ended(pid, was_killed));
        }
    }

    fn poll(&mut self, core: &mut Core) -> Option<Instant> {
        self.place_admitted(core);
        self.take_steps(core);
        self.sample_due(core);
        let has_more = self.take_steps(core);
        self.continue_moves(core);
        if self.sampler.take_news() {
            self.fit_tokens();
        }
        if let Some(all) = &mut self.parallelism {
            all.answer_questions();
        }
        let tokens = self.parallelism.as_ref().and_then(Parallelism::until);
        let at_once = has_more.then(Instant::now);
        self.sampler
            .until()
            .into_iter()
            .chain(tokens)
            .chain(at_once)
            .min()
    }
}
