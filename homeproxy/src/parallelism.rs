//! `--jobs`: programs that choose a number of processes choose it for all nodes, within one budget.
//!
//! Within a build or a pool no system call gets another answer, so programs count the cores of home for their threads. Each known
//! tool (`tools.toml`) is told at its execve, by its own variable or option. The budget is a number of tokens:
//!
//! * make takes them from the jobserver. The commands of other builds wait for one, stopped at their execve, but only those beyond
//!   what the build runs natively.
//! * The commands of a runner may have timeouts, so they never wait. Nor do those of a tool whose number was typed.

mod cargo;
mod command_line;
mod counters;
mod jobserver;
mod lineage;
mod make;
mod plan;
mod probe;
mod scope;
mod table;
mod tell;
#[cfg(test)]
mod tests;
mod tokens;
mod wish;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::slots::{Budget, Group, Slots};
use node::api::daemon::Cores;
use node::api::job::HOME_NODE;
use node::api::job_setup::{JOBS_MAX, Setup};
use node::supervisor_process::children;
use sys::invocation::Invocation;

use crate::accounting::idle_time::Cause;
use crate::inbox::Inbox;
use counters::Counters;
pub(crate) use lineage::Nature;
use plan::Plan;
use scope::{Numbers, Scope};
use table::Table;
pub(crate) use table::is_named;
use tokens::{Purpose, Tokens};

/// Time from the start of the job for which pools wait for hosts that are logging in.
const LOGINS_WITHIN: Duration = Duration::from_secs(3);
/// Interval at which waiting programs are checked for signals.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// The state of `--jobs`.
pub(crate) struct Parallelism {
    /// The user's number.
    number: Option<u32>,
    spares_home: bool,
    /// Those of home and of each host, by its number.
    cores: BTreeMap<u32, u32>,
    /// Those of the hosts that are about to join. Only builds count them, and get no tokens for them yet.
    expected: u32,
    logins_until: Instant,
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
}

#[derive(Default)]
struct Process {
    scope: Scope,
    role: Option<Role>,
    /// Until its first execve: the tool that has forked it.
    forked_by: Option<(i32, Role)>,
    plan: Option<Plan>,
    /// The CPUs of the named host, if its program starts there and counts them.
    host_cpus: Option<Vec<usize>>,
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
    ) -> Option<Parallelism> {
        let jobs = setup.jobs.as_ref()?;
        // A confined job may read neither the cache nor `/tmp`.
        let own = setup.confinement.as_ref().map(|job| Path::new(&job.tmp));
        Some(Parallelism {
            number: jobs.number,
            spares_home: setup.spares_home,
            cores: [(HOME_NODE, Cores::alone().home)].into(),
            expected: 0,
            logins_until: Instant::now() + LOGINS_WITHIN,
            room: JOBS_MAX,
            affinity: probe::affinity(0),
            table: Table::with(&jobs.tools),
            features: probe::Features::default(),
            counters: Counters::new(own.or(cache)),
            tokens: Tokens::new(
                own.unwrap_or(node::token_pipes::DIRECTORY.as_ref()).into(),
                inbox,
            ),
            budget: Budget::default(),
            processes: HashMap::new(),
            waiting: BTreeMap::new(),
            checked: Instant::now(),
            cargos: HashMap::new(),
            robbed: HashSet::new(),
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
        let processes = hosts
            .map(cluster::slots::spare_work)
            .fold(cores, u32::saturating_add);
        let [cores, processes] =
            [cores, processes].map(|number| given.unwrap_or(number).clamp(1, JOBS_MAX));
        Numbers {
            home: self.affinity.len().max(1) as u32,
            cores,
            processes,
        }
    }

    /// Takes in the present cores of each node.
    pub(crate) fn offered(&mut self, cores: BTreeMap<u32, u32>, expected: u32) {
        (self.cores, self.expected) = (cores, expected);
        self.replace_lost_tokens();
    }

    /// Limits the tokens to what the `slots` have room for.
    pub(crate) fn fit_into(&mut self, slots: &Slots, now: Duration) {
        let room = slots.room(self.number, now).unwrap_or(JOBS_MAX).max(1);
        if std::mem::replace(&mut self.room, room) != room {
            self.distribute();
        }
    }

    /// Whether process `pid` is part of a command that a build runs only because of `-j`.
    pub(crate) fn is_added(&self, pid: i32) -> bool {
        let command = self.processes.get(&pid).and_then(|it| it.scope.command);
        command.is_some_and(|command| self.budget.is_above_floor(command))
    }

    fn awaits_logins(&self) -> bool {
        self.expected > 0 && self.number.is_none() && Instant::now() < self.logins_until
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
            self.budget
                .run(pid, Group::ToolsIn(self.processes[&pid].scope.command));
        }
        self.waiting.insert(pid, Wait::Over);
    }

    pub(crate) fn forked(&mut self, pid: i32, parent: i32) {
        if let Some(Process { scope, role, .. }) = self.processes.get(&parent) {
            match role {
                Some(Role::Limited(floor)) => self.budget.forked(pid, parent, *floor),
                Some(Role::Client) => self.budget.forked(pid, parent, 1),
                _ => {}
            }
            let forked_by = role
                .filter(|role| !matches!(role, Role::Compiler(_)))
                .map(|role| (parent, role));
            let scope = Scope {
                command: forked_by.map(|_| pid).or(scope.command),
                ..scope.clone()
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
    pub(crate) fn executed(&mut self, pid: i32, can_wait: bool) -> bool {
        let mut process = self.processes.remove(&pid).unwrap_or_default();
        (process.role, process.host_cpus) = (None, None);
        let mut scope = process.scope.clone();
        let plan = self.plan(pid, &mut scope);
        if can_wait && self.awaits_logins() && plan.as_ref().is_some_and(Plan::cannot_shrink) {
            self.processes.insert(pid, process);
            self.waiting.insert(pid, Wait::ForLogins);
            return true;
        }
        (process.scope, process.plan) = (scope, plan);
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
            Wait::ForLogins | Wait::ForToken => self.checked + CHECK_EVERY,
            Wait::Over => self.checked,
        };
        self.waiting.values().map(due).min()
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
                Some(Wait::ForLogins) if must_start || !self.awaits_logins() => {
                    !self.executed(*pid, !must_start)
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

    /// Judges the program that process `pid` has executed, for a job with a named host. Call this once for each program.
    pub(crate) fn judge(&mut self, pid: i32, is_command: bool) -> Option<Nature> {
        let lineage = &mut self.processes.get_mut(&pid)?.scope.lineage;
        (*lineage != lineage::Lineage::BuildOrPool).then_some(())?;
        let mut call = Invocation::arguments_of(pid).ok()?;
        call.read_environment(pid).ok()?;
        let read = |script: &str| wish::read(&Path::new(&format!("/proc/{pid}/cwd")).join(script));
        Some(lineage.enter(&call, &self.table.find(&call.words()), is_command, read))
    }

    /// The program of process `pid` counts these `cpus` of the named host by itself.
    pub(crate) fn counts_host(&mut self, pid: i32, cpus: impl IntoIterator<Item = u16>) {
        if let Some(process) = self.processes.get_mut(&pid) {
            process.host_cpus = Some(cpus.into_iter().map(usize::from).collect());
        }
    }

    /// The program of process `pid` starts on `host`, or at home. Returns its invocation, if that may have changed.
    pub(crate) fn starts(&mut self, pid: i32, host: Option<u32>) -> Option<Invocation> {
        let plan = self.processes.get_mut(&pid)?.plan.take()?;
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
