//! What differs under `--tasks`. A program takes all its children along, so it is judged by what its whole tree uses.
//!
//! One that starts a build or a pool is *kept* at home, and so are those above it. Its children are then tasks of their
//! own.

use std::time::Duration;

use super::process::{Process, State};
use super::{Pid, Slots, Step};
use crate::learned::{Run, Usage};
use crate::load::NodeId;
use crate::nodes::Counts;
use crate::program::{Executable, Program};
use crate::tuning::{
    DOUBTED_SECONDS, FIRST_HOST_AFTER, HELPER_SECONDS, LONG_TASK, QUEUED_MAX, STARTED_SECONDS,
    WORTH_FILLING,
};

/// A guest ends with its host, unlike a task. So only a long program becomes one.
const GUEST_SECONDS: f64 = 1.0;

/// A process as a possible task.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Candidate {
    /// Whether this run has to stay at home.
    pub(super) is_bound: bool,
    /// Whether it has started at home as a short program, and may yet turn out to be a long one.
    pub(super) is_doubted: bool,
    /// Since when it has lacked nothing but a core.
    queued: Option<Duration>,
    /// What its descendants have used that have ended.
    below: Usage,
    /// The most bytes of files that one of them has mapped.
    files_below: u64,
}

impl Process {
    fn tree_cpu(&self) -> f64 {
        self.work + self.task.below.cpu
    }
}

impl Slots {
    /// Neither the program of process `pid` nor any above it can be a task.
    pub fn keep_at_home(&mut self, pid: Pid) {
        let line = std::iter::successors(Some(pid), |pid| self.parent(*pid));
        // A pid that is used again can close a circle.
        let line = line.take(if self.nodes.options.has_tasks {
            self.processes.len()
        } else {
            0
        });
        let programs =
            Vec::from_iter(line.filter_map(|pid| Some(self.processes.get(&pid)?.program)));
        programs
            .into_iter()
            .for_each(|program| self.kinds.keep(program));
    }

    /// The program at which process `pid` waits has to start at home, this time.
    pub fn bind(&mut self, pid: Pid) {
        (self.processes.entry(pid)).and_modify(|process| process.task.is_bound = true);
    }

    /// The task of process `pid` has been committed.
    pub fn commit(&mut self, pid: Pid) {
        if let Some(process) = self.processes.get(&pid) {
            self.kinds.add_commit(process.program);
        }
    }

    /// It has been dropped. A program whose only task has broken a rule stays at home at once.
    pub fn drop_task(&mut self, pid: Pid, is_by_rule: bool) {
        if (self.processes.get(&pid)).is_some_and(|it| self.kinds.add_drop(it.program, is_by_rule))
        {
            self.keep_at_home(pid);
        }
    }

    /// Returns the CPU time that the program of process `pid` has used in its earlier runs.
    pub fn usual_time(&self, pid: Pid) -> Duration {
        let usual = (self.processes.get(&pid)).and_then(|it| self.kinds.typical(it.program));
        Duration::try_from_secs_f64(usual.map_or(0.0, |it| it.usage.cpu)).unwrap_or_default()
    }

    /// Whether process `pid` may move although the job has tasks: it cannot be one, and has computed for long.
    pub fn may_be_guest(&self, pid: Pid) -> bool {
        self.processes
            .get(&pid)
            .is_some_and(|it| self.is_long_and_barred(it))
    }

    /// Whether a [`Step::Prepare`] of `executable` is for such a process.
    pub fn is_for_guest(&self, executable: Executable) -> bool {
        (self.processes.values()).any(|it| it.program.executable().of_other_way() == executable)
    }

    pub(super) fn is_long_and_barred(&self, process: &Process) -> bool {
        process.work >= GUEST_SECONDS && self.kinds.is_barred(process.program)
    }

    /// The task of process `pid` is about to start again at home. Nothing is learned from the attempt.
    pub fn withdraw(&mut self, pid: Pid) {
        (self.processes.entry(pid)).and_modify(|process| process.has_executed = false);
    }

    /// Returns the threads for which node `id` has cores, for a task that has just got its slot there.
    pub fn threads_on(&self, id: NodeId) -> u32 {
        1 + self.nodes.idle_cores(id, &self.held()).max(0.0) as u32
    }

    /// Starts the host that the first task is likely to get, while a build is still reading its plan.
    pub(super) fn start_first_host(&mut self, now: Duration, steps: &mut Vec<Step>) {
        if self.expects_tasks && now >= FIRST_HOST_AFTER && self.nodes.has_hosts() {
            self.expects_tasks = false;
            if let Some(host) = self
                .likely_host(now)
                .filter(|_| !self.nodes.has_started_any())
            {
                self.prepare(host, Program::default().executable(), now, steps);
            }
        }
    }

    /// Whether home has a core for a task whose host is not prepared. These slots are `held`.
    pub(super) fn takes_home_meanwhile(&self, held: &Counts) -> bool {
        let (options, home) = (self.nodes.options, self.nodes.home);
        options.has_tasks && !options.spares_home && held.on(home) < self.nodes.cores(home)
    }

    /// Records whether process `pid` lacks nothing but a core of `node`. Returns whether it has waited for a core for
    /// less time than sharing one would cost it, by its `usage`. A task never moves, so the first core that is free is
    /// a better place than any that is chosen now.
    pub(super) fn queue(&mut self, pid: Pid, node: NodeId, usage: &Usage, now: Duration) -> bool {
        let (nodes, Some(process)) = (&self.nodes, self.processes.get_mut(&pid)) else {
            return false;
        };
        let is_ready = nodes.options.has_tasks
            && nodes.has_hosts()
            && nodes.has_files(node, process.program.executable());
        process.task.queued = is_ready.then(|| process.task.queued.unwrap_or(now));
        let waited = process.task.queued.map(|since| now.saturating_sub(since));
        waited.is_some_and(|it| it < QUEUED_MAX && it.as_secs_f64() < usage.cpu)
    }

    /// Whether the tasks that keep so many cores `busy` leave `host` no time for a further one.
    pub(super) fn is_full_of_tasks(&self, host: NodeId, busy: &Counts) -> bool {
        self.nodes.options.has_tasks && self.nodes.cores(host) - busy.on(host) < WORTH_FILLING
    }

    /// Whether `program`, which computes with this `usage`, is too short for the size of its code: nm takes 40 ms to
    /// load 100 MB of LLVM.
    pub(super) fn is_outweighed(&self, program: Program, usage: &Usage) -> bool {
        let has_own = |id| self.nodes.has_begun(id, program.executable());
        let options = self.nodes.options;
        options.has_tasks
            && !options.spares_home
            && !self
                .kinds
                .pays_for_code(program, usage, self.nodes.hosts().any(has_own))
    }

    /// Returns whether process `pid`, which is expected to be short, starts at home now. A long one could never leave,
    /// so only two of a program are in doubt for each core.
    pub(super) fn admit_helper(&mut self, pid: Pid) -> bool {
        let (program, home) = (self.processes[&pid].program, self.nodes.home);
        if !self.kinds.is_doubted(program) {
            return true;
        }
        let doubted = self.count(|it| it.task.is_doubted && it.program == program);
        let starts = doubted.all() < 2.0 * self.nodes.cores(home);
        (self.processes.entry(pid)).and_modify(|process| process.task.is_doubted = starts);
        starts
    }

    /// Counts the CPU time of a `process` that is over as home's service to tasks, if it has held no slot beside them:
    /// each task of a build brings such helpers.
    fn count_service(&mut self, process: &Process) {
        let home = self.nodes.home;
        let is_away = |it: &Process| it.node != home;
        if process.node == home && !process.is_admitted && self.processes.values().any(is_away) {
            self.nodes.helped += process.work.clamp(HELPER_SECONDS, STARTED_SECONDS);
        }
    }

    /// Returns the whole cores that home needs for the tasks with these `held` slots. A program that could leave does
    /// not get them: it would keep several hosts waiting. Long tasks need less than earlier ones suggest, so home's
    /// load has to confirm the need.
    pub(super) fn cores_for_serving(&self, held: &Counts) -> f64 {
        let busy = |host| held.on(host).min(self.nodes.cores(host));
        let busy: f64 = self.nodes.hosts().map(busy).sum();
        let load = (self.nodes.home_load() - held.on(self.nodes.home)).max(0.0);
        match self.nodes.options.has_tasks && busy > 0.0 {
            true => self.nodes.serving_cores(busy).floor().min(load.round()),
            false => 0.0,
        }
    }

    /// Returns the hosts whose cores all have tasks that have run for long. A further task would only hold those up.
    pub(super) fn settled_hosts(&self, now: Duration) -> Vec<NodeId> {
        let is_old = |it: &Process| it.came.is_some_and(|came| now >= came + LONG_TASK);
        let old = self.count(|it| self.nodes.options.has_tasks && it.holds_slot() && is_old(it));
        let full = old
            .iter()
            .filter(|(host, tasks)| *tasks >= self.nodes.cores(*host));
        full.map(|(host, _)| host).collect()
    }

    /// Looks at process `pid`, which has ended: it may leave a daemon, or be one of a pool.
    pub(super) fn check_tree(&mut self, pid: Pid) {
        let process = self.processes.get(&pid);
        let Some(process) = process.filter(|_| self.nodes.options.has_tasks) else {
            return;
        };
        let tree = Usage {
            cpu: process.tree_cpu(),
            ..Usage::default()
        };
        let is_alike = |(other, it): (&Pid, &Process)| {
            *other != pid && it.pool() == process.pool() && it.state != State::Driver
        };
        let is_of_pool =
            || process.has_executed && tree.may_compute() && self.processes.iter().any(is_alike);
        match process.parent {
            _ if process.living_children > 0 => self.keep_at_home(pid),
            Some(parent) if is_of_pool() => self.keep_at_home(parent),
            _ => {}
        }
    }

    /// Learns from the `run` of a `process`, which `has_ended`, or else has executed another program.
    pub(super) fn add_tree(&mut self, process: &Process, run: Run, has_ended: bool) {
        let tree = Usage {
            cpu: process.tree_cpu(),
            memory: run.usage.memory.max(process.task.below.memory),
            children: 0.0,
            ..run.usage
        };
        if let Some(parent) = process.parent.and_then(|it| self.processes.get_mut(&it)) {
            let below = &mut parent.task.below;
            (below.cpu, below.memory) = (below.cpu + tree.cpu, below.memory.max(tree.memory));
            // Only the first run of a short program is measured.
            let usual = self.kinds.typical(process.program).map_or(0, |it| it.files);
            let files = &mut parent.task.files_below;
            *files = (process.task.files_below.max(run.files).max(usual)).max(*files);
        }
        self.count_service(process);
        let (program, is_kept) = (process.program, self.kinds.is_kept(process.program));
        if process.has_executed {
            if run.usage.cpu >= DOUBTED_SECONDS {
                self.kinds.doubt(program);
            }
            let usage = if is_kept { run.usage } else { tree };
            (self.kinds).add_earnings(program, &usage, process.task.files_below);
            let is_lesson = has_ended && usage.may_compute();
            // Runs at home let the traffic of cold caches fade. Otherwise that would keep all later runs at home.
            let own = Run {
                usage,
                is_measured: true,
                files: run.files.max(process.task.files_below),
            };
            self.kinds.add_special(program, own, is_lesson);
            // A shell has computed nothing itself, so its next script is watched at home first.
            if !is_kept && !run.is_measured {
                self.kinds.add_to_executable(program, run);
            }
        }
    }
}
