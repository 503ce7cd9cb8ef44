//! `--jobs`: programs that choose a number of processes choose it for all nodes, within one budget.
//!
//! No system call gets another answer, so programs count the cores of home for their threads. Each known
//! tool (`tools.toml`) is told at its execve, by its own variable or option. The budget is a number of tokens:
//!
//! * make takes them from the jobserver. The commands of other builds wait for one, stopped at their execve, but only those beyond
//!   what the build runs natively.
//! * The commands of a runner may have timeouts, so they never wait. Nor do those of a tool whose number was typed.

mod cargo;
mod command_line;
mod counters;
mod jobserver;
mod make;
mod plan;
mod probe;
mod questions;
mod quiet_numpy;
mod scope;
mod table;
mod tell;
#[cfg(test)]
mod tests;
mod tokens;
mod user_files;
mod wish;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::slots::{Budget, Group, Slots, spare_work};
use node::api::daemon::Cores;
use node::api::job::HOME_NODE;
use node::api::job_setup::{JOBS_MAX, Setup};
use node::supervisor_process::children;
use sys::invocation::Invocation;

use crate::accounting::idle_time::Cause;
use crate::hosts::logins::Demand;
use crate::inbox::Inbox;
use crate::process::new_program::NewProgram;
use counters::Counters;
use plan::Plan;
use questions::Questions;
pub(crate) use quiet_numpy::QuietNumpy;
use scope::{Numbers, Scope};
use table::Table;
use tokens::{Purpose, Tokens};
use user_files::UserFiles;

/// Interval at which waiting programs are checked for signals.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// The state of `--jobs`.
pub(crate) struct Parallelism {
    /// The user's number.
    number: Option<u32>,
    spares_home: bool,
    /// Whether programs on hosts are tasks, which count the cores there.
    has_tasks: bool,
    /// Those of home and of each host, by its number.
    cores: BTreeMap<u32, u32>,
    /// Those of the hosts that are about to join. Only builds count them, and get no tokens for them yet.
    expected: u32,
    /// Whether the guests of a host may wait for home longer than they compute.
    has_far_host: bool,
    demand: Arc<Demand>,
    questions: Questions,
    /// The commands for which the nodes have cores and memory.
    room: u32,
    /// The cores of home that the job may use.
    affinity: Vec<usize>,
    table: Table,
    features: probe::Features,
    counters: Counters,
    tokens: Tokens,
    budget: Budget,
    processes: HashMap<i32, Process>,
    /// The programs that may not start yet, and when they were last checked.
    waiting: BTreeMap<i32, Wait>,
    checked: Instant,
    /// The least and the most commands for which each cargo has tokens, by pid.
    cargos: HashMap<i32, (u32, u32)>,
    /// The jobservers whose tokens a process may have taken with it at its end.
    robbed: HashSet<Purpose>,
    inbox: Arc<Inbox>,
}

#[derive(Default)]
struct Process {
    scope: Scope,
    role: Option<Role>,
    /// Until its first execve: the tool that has forked it.
    forked_by: Option<(i32, Role)>,
    /// Its program, until that has its plan.
    new: Option<Arc<NewProgram>>,
    plan: Option<Plan>,
    files: UserFiles,
}

/// How a tool takes part in the budget.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// It takes a token for each command.
    Client,
    /// Its commands wait for a token, except for so many.
    Limited(u32),
    /// Its commands start at once, and are paid for with the next free tokens.
    Counted,
    /// It takes tokens for its threads on this node.
    Compiler(u32),
}

#[derive(Clone, Copy)]
enum Wait {
    ForFiles,
    ForLogins,
    ForToken,
    Over,
}

impl Parallelism {
    /// `None`: the job does not have the option.
    pub(crate) fn of(
        setup: &Setup,
        cache: Option<&Path>,
        inbox: &Arc<Inbox>,
        demand: &Arc<Demand>,
    ) -> Option<Parallelism> {
        let jobs = setup.jobs.as_ref()?;
        // A confined job may read neither the cache nor `/tmp`.
        let own = setup.confinement.as_ref().map(|job| Path::new(&job.tmp));
        let pipes = own.unwrap_or(node::token_pipes::DIRECTORY.as_ref());
        Some(Parallelism {
            number: jobs.number,
            spares_home: setup.spares_home,
            has_tasks: setup.tasks.is_some(),
            cores: [(HOME_NODE, Cores::alone().home)].into(),
            expected: 0,
            has_far_host: false,
            demand: Arc::clone(demand),
            questions: Questions::new(pipes.into(), inbox),
            room: JOBS_MAX,
            affinity: probe::affinity(0),
            table: Table::with(&jobs.tools),
            features: probe::Features::default(),
            counters: Counters::new(own.or(cache)),
            tokens: Tokens::new(pipes.into(), inbox),
            budget: Budget::default(),
            processes: HashMap::new(),
            waiting: BTreeMap::new(),
            checked: Instant::now(),
            cargos: HashMap::new(),
            robbed: HashSet::new(),
            inbox: Arc::clone(inbox),
        })
    }

    /// Returns the numbers with so many `further` cores, unless one is `given`.
    fn numbers(&self, given: Option<u32>, further: u32) -> Numbers {
        let home = self.cores.get(&HOME_NODE).map_or(1, |cores| *cores);
        let hosts = self
            .cores
            .iter()
            .filter(|(node, _)| **node != HOME_NODE)
            .map(|(_, cores)| *cores)
            .chain([further]);
        let used = if self.spares_home && self.cores.len() > 1 {
            0
        } else {
            home
        };
        let cores = hosts.clone().fold(used, u32::saturating_add);
        let with_spare = |waits| {
            let spare = hosts.clone().map(|cores| spare_work(cores, waits));
            spare.fold(cores, u32::saturating_add)
        };
        // The tokens of a build follow the real waits. A runner's commands cannot be held back, and may all crowd home.
        let (commands, processes) = match self.has_far_host || further > 0 {
            true => (with_spare(0.0), with_spare(f64::INFINITY)),
            false => (cores, with_spare(0.0)),
        };
        // Tools that count cores start tasks, too, which wait for their files.
        let (cores, processes) = match self.has_tasks && cores > used {
            true => (commands, processes.saturating_add(used)),
            false => (cores, processes),
        };
        let [cores, commands, processes] =
            [cores, commands, processes].map(|it| given.unwrap_or(it).clamp(1, JOBS_MAX));
        Numbers {
            home: self.affinity.len().max(1) as u32,
            cores,
            commands,
            processes,
        }
    }

    /// Takes in the present cores of each node.
    pub(crate) fn offered(&mut self, cores: BTreeMap<u32, u32>, expected: u32, has_far_host: bool) {
        (self.cores, self.expected, self.has_far_host) = (cores, expected, has_far_host);
        self.replace_lost_tokens();
    }

    /// Limits the tokens to what the `slots` have room for, and has the job log in when they need hosts.
    pub(crate) fn fit_into(&mut self, slots: &Slots, now: Duration) {
        if self.expected > 0 && !self.demand.is_raised() && slots.needs_hosts() {
            self.demand.raise();
        }
        let room = slots.room(self.number, now).unwrap_or(JOBS_MAX).max(1);
        if std::mem::replace(&mut self.room, room) != room {
            self.distribute();
        }
    }

    /// Whether process `pid` is part of a command that a build runs only because of `-j`.
    pub(crate) fn is_added(&self, pid: i32) -> bool {
        (self.processes.get(&pid)).is_some_and(|it| it.scope.is_added(&self.budget))
    }

    /// Whether a new program of process `pid` waits while home is full. A number of the user is meant to be reached.
    /// Tasks also wait for logins: they cannot move to a host that comes later.
    pub(crate) fn waits_for_room(&self, pid: i32) -> bool {
        self.number.is_none() && self.is_added(pid) || self.has_tasks && self.expected > 0
    }

    /// Returns the number that the user has given to the job, or to a tool above process `pid`.
    pub(crate) fn limit(&self, pid: i32) -> Option<u32> {
        let of_tool = self
            .processes
            .get(&pid)
            .and_then(|process| process.scope.limit);
        of_tool.or(self.number)
    }

    fn awaits_logins(&self) -> bool {
        let is_early = self.demand.deadline().is_none_or(|at| Instant::now() < at);
        self.expected > 0 && self.number.is_none() && is_early
    }

    /// Tells the programs that have asked how many cores there are, once the logins are over.
    pub(crate) fn answer_questions(&mut self) {
        if self.questions.are_open() {
            self.demand.raise();
            if !self.awaits_logins() {
                self.questions.answer(self.numbers(None, 0).cores);
            }
        }
    }

    /// Returns what keeps the number of workers low at present.
    pub(crate) fn restraint(&self) -> Cause {
        let own = self
            .number
            .filter(|own| *own < self.numbers(None, 0).cores)
            .map(|_| Cause::Number("mosexec -j".to_owned()));
        let of_tools = self
            .processes
            .values()
            .filter_map(|process| process.scope.restraint.as_deref());
        of_tools
            .min()
            .cloned()
            .or(own)
            .unwrap_or(Cause::FewProcesses)
    }

    fn replace_lost_tokens(&mut self) {
        for purpose in std::mem::take(&mut self.robbed) {
            let clients = self.processes.iter().filter(|(_, process)| {
                purpose == Purpose::Processes && process.role == Some(Role::Client)
            });
            // A client runs its first child without a token.
            let held = |pid: &i32| children(pid.cast_unsigned()).len().saturating_sub(1);
            self.tokens
                .recount(purpose, clients.map(|(pid, _)| held(pid)).sum());
        }
        self.distribute();
    }

    /// Leaves to the jobserver the tokens that other commands do not need, and ends the waits that the rest pays for.
    pub(crate) fn distribute(&mut self) {
        let width = self.numbers(self.number, 0).processes.min(self.room);
        for (pid, (least, most)) in &self.cargos {
            self.tokens.resize(
                Purpose::Cargo(*pid),
                width.min(*most).max(*least) as usize - 1,
            );
        }
        let all = width as usize - 1;
        loop {
            let issued = self
                .tokens
                .resize(Purpose::Processes, all.saturating_sub(self.budget.wanted()));
            let admitted = self.budget.admit(all.saturating_sub(issued));
            if admitted.is_empty() {
                return;
            }
            admitted.into_iter().for_each(|pid| self.admit(pid));
        }
    }

    /// Lets process `pid` start, which has its token or needs none.
    fn admit(&mut self, pid: i32) {
        if self.drives(pid) {
            self.budget.run(
                pid,
                Group::ToolsIn(self.processes[&pid].scope.commands.last().copied()),
            );
        }
        self.waiting.insert(pid, Wait::Over);
    }

    pub(crate) fn forked(&mut self, pid: i32, parent: i32) {
        if let Some(Process { scope, role, .. }) = self.processes.get(&parent) {
            match role {
                Some(Role::Limited(floor)) => {
                    self.budget.forked(pid, parent, *floor);
                    // It will not wait. A later command may be placed first, and must not get its token.
                    if !self.budget.is_above_floor(pid) {
                        self.budget.run(pid, Group::CommandsOf(parent));
                    }
                }
                Some(Role::Client) => self.budget.forked(pid, parent, 1),
                _ => {}
            }
            let forked_by = role
                .filter(|role| !matches!(role, Role::Compiler(_)))
                .map(|role| (parent, role));
            let scope = match forked_by {
                Some(_) => scope.of_command(pid),
                None => scope.clone(),
            };
            let process = Process {
                scope,
                forked_by,
                ..Process::default()
            };
            self.processes.insert(pid, process);
        }
    }

    /// Process `pid` is stopped at its execve. Returns whether it has to wait until [`take_ready`](Self::take_ready) names it.
    pub(crate) fn executed(&mut self, pid: i32, new: &Arc<NewProgram>, can_wait: bool) -> bool {
        self.processes.entry(pid).or_default().new = Some(Arc::clone(new));
        self.plan_or_wait(pid, can_wait)
    }

    /// Plans that program, at first and again after each wait for files or logins. Returns whether it waits.
    fn plan_or_wait(&mut self, pid: i32, can_wait: bool) -> bool {
        let mut process = self.processes.remove(&pid).unwrap_or_default();
        process.role = None;
        let mut scope = process.scope.clone();
        self.note_misses(&mut process, can_wait);
        let new = process.new.as_deref();
        let mut plan = new.and_then(|new| self.plan(pid, new, &mut scope, &process.files));
        if self.awaits_files(pid, &mut process) {
            self.processes.insert(pid, process);
            return true;
        }
        if let Some(plan) = &mut plan
            && self.awaits_logins()
            && plan.cannot_shrink()
        {
            if scope.limit.is_none() && plan.can_ask() {
                plan.questions = self.questions.paths_for(pid);
            }
            if plan.questions.is_some() {
                // The number is not known yet, so the programs below it find it out for themselves.
                scope.shown = process.scope.shown;
            } else {
                self.demand.raise();
                if can_wait {
                    self.processes.insert(pid, process);
                    self.waiting.insert(pid, Wait::ForLogins);
                    return true;
                }
            }
        }
        (process.scope, process.plan, process.new) = (scope, plan, None);
        let forked_by = process.forked_by.take();
        self.processes.insert(pid, process);
        match forked_by {
            Some((tool, Role::Limited(_))) => {
                self.budget.enqueue(pid, Group::CommandsOf(tool));
                self.waiting.insert(pid, Wait::ForToken);
            }
            Some((tool, Role::Counted)) => {
                self.budget.run(pid, Group::CommandsOf(tool));
                self.admit(pid);
            }
            _ => self.admit(pid),
        }
        self.distribute();
        let waits = can_wait && !self.is_due(pid);
        if !waits {
            self.stop_waiting(pid);
        }
        waits
    }

    fn is_due(&self, pid: i32) -> bool {
        matches!(self.waiting.get(&pid), Some(Wait::Over))
    }

    fn stop_waiting(&mut self, pid: i32) {
        self.budget.stop_waiting(pid);
        self.waiting.remove(&pid);
    }

    /// Returns when [`take_ready`](Self::take_ready) has to be called, if nothing happens before.
    pub(crate) fn until(&self) -> Option<Instant> {
        let due = |wait: &Wait| match wait {
            Wait::ForFiles | Wait::ForLogins | Wait::ForToken => self.checked + CHECK_EVERY,
            Wait::Over => self.checked,
        };
        let answer = self.demand.deadline().filter(|_| self.questions.are_open());
        self.waiting.values().map(due).chain(answer).min()
    }

    /// Returns the waiting programs that start now, among them each that `cannot_wait`.
    pub(crate) fn take_ready(&mut self, cannot_wait: impl Fn(i32) -> bool) -> Vec<i32> {
        let checks = self.checked.elapsed() >= CHECK_EVERY;
        if checks {
            self.checked = Instant::now();
        }
        let mut ready = Vec::from_iter(self.waiting.keys().copied());
        ready.retain(|pid| {
            let must_start = checks && cannot_wait(*pid);
            match self.waiting.get(pid) {
                Some(Wait::ForFiles) => self.take_files(*pid),
                Some(Wait::ForLogins) if must_start || !self.awaits_logins() => {
                    !self.plan_or_wait(*pid, !must_start)
                }
                _ => must_start || self.is_due(*pid),
            }
        });
        ready.iter().for_each(|pid| self.stop_waiting(*pid));
        ready
    }

    /// Whether the program that process `pid` has executed is known to start others.
    pub(crate) fn drives(&self, pid: i32) -> bool {
        self.processes
            .get(&pid)
            .and_then(|process| process.plan.as_ref())
            .is_some_and(Plan::drives)
    }

    /// The program of process `pid` starts on `host`, or at home. Returns its invocation, if that may have changed.
    pub(crate) fn starts(&mut self, pid: i32, host: Option<u32>) -> Option<Invocation> {
        let process = self.processes.get_mut(&pid)?;
        process.files = UserFiles::default();
        let plan = process.plan.take()?;
        let mut process = self.processes.remove(&pid)?;
        self.budget.tool_starts(pid);
        let call = self.tell(pid, &mut process, &plan, host);
        self.processes.insert(pid, process);
        self.replace_lost_tokens();
        Some(call)
    }

    /// Process `pid` has ended, or is not traced any more.
    pub(crate) fn ended(&mut self, pid: i32, was_killed: bool) {
        if let Some(process) = self.processes.remove(&pid) {
            let is_client = |process: &Process| process.role == Some(Role::Client);
            // Any program below a make may hold tokens, and may exit without returning them.
            if was_killed && process.scope.has_flags
                || is_client(&process) && !self.processes.values().any(is_client)
            {
                self.robbed.insert(Purpose::Processes);
            }
            if let Some(Role::Compiler(node)) = process.role.filter(|_| was_killed) {
                self.robbed.insert(Purpose::ThreadsOn(node));
            }
            if self.cargos.remove(&pid).is_some() {
                self.tokens.close(Purpose::Cargo(pid));
            }
            self.waiting.remove(&pid);
            self.budget.ended(pid);
            self.distribute();
        }
    }
}
