//! Feeds the job's [`Slots`] with its events and with samples of its processes.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::choice::Birth;
use cluster::explanation::{Decision, Why};
use cluster::learned::Usage;
use cluster::program::{Executable, Program};
use cluster::slots::{Slots, Step};
use cluster::tuning::LONG_SECONDS;
use node::resources::copy_on_write::{MEASURING_PAUSE, inherited_bytes};
use node::resources::{cpus, io_calls, memory};
use sys::proc_text::stat::{self, Field};
use sys::thread::SMALL_STACK_BYTES;

use super::{HOME, new_slots, number};
use crate::accounting::cpu_time::Accounts;
use crate::accounting::idle_time::{Cause, IdleTime};
use crate::accounting::profile::cpu_time_us;
use crate::files::mapped_paths::MappedPaths;
use crate::hosts::Hosts;
use crate::inbox::{Inbox, Offered, Request};
use crate::job::Job;
use crate::launch::Launcher;
use crate::migration::to_host::family;
use crate::parallelism::Parallelism;
use crate::process::deputy::Deputy;
use crate::process::new_program::NewProgram;

/// A process is sampled again after a third of its age, but within these bounds.
const INTERVAL_MIN: Duration = Duration::from_millis(15);
const INTERVAL_MAX: Duration = Duration::from_millis(500);
/// A process that waits for its children is sampled again after its age, and after this time at most. A wide build has hundreds.
const WAITING_INTERVAL_MAX: Duration = Duration::from_secs(4);
/// The lower bound in a job without slots, where no program waits for what a sample shows.
const PLAIN_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// The same for a program that has got its node by its earlier runs.
const KNOWN_INTERVAL_MIN: Duration = Duration::from_millis(120);
/// Age from which the figures of a host's guests are asked for. Mostly the node daemon's looks have renewed them before.
const GUESTS_AGE_MAX: Duration = Duration::from_millis(750);
/// Most arguments that are read, more than the shape of a program needs.
pub(super) const ARGUMENTS_MAX: usize = 64;
/// CPU time from which the memory of a process is sampled. With less it cannot have touched much.
const MEASURED_FROM_SECONDS: f64 = 0.04;
/// Most executables whose files are remembered.
const EXECUTABLES_MAX: usize = 256;
/// Home's CPU time for a job, relative to that of its home proxy: deputies and helpers take about as much again.
const SERVED_OF_PROXY: f64 = 2.0;

pub(crate) struct Sampler {
    /// Whether the job's new programs get slots.
    gives_slots: bool,
    has_tasks: bool,
    /// Whether all processes are sampled. Otherwise there are no offers, and only those that belong on the job's node are.
    samples_all: bool,
    hosts: Arc<Hosts>,
    accounts: Arc<Accounts>,
    inbox: Arc<Inbox>,
    launcher: Launcher,
    began: Instant,
    slots: Slots,
    watched: HashMap<i32, Watched>,
    /// The next sample of each process, and when the last ones were taken.
    due: BTreeSet<(Instant, i32)>,
    sampled: Instant,
    files: HashMap<Executable, MappedPaths>,
    /// Steps that have not been taken, and whether an event may have led to more.
    steps: Vec<Step>,
    has_changed: bool,
    /// Whether steps have been planned since [`Sampler::take_news`].
    has_news: bool,
    idle: IdleTime,
    /// The cores of the ssh hosts that are about to join.
    expected: u32,
}

struct Watched {
    /// When its program began, and its CPU seconds then.
    since: Instant,
    cpu_before: f64,
    due: Instant,
    /// Bytes that one of its children has inherited, and until when that counts for all of them.
    bequeathed: (u64, Instant),
    /// Why it is at home although it has got a slot on a host.
    stays: Option<Cause>,
}

impl Sampler {
    pub(crate) fn of(job: &Arc<Job>) -> Sampler {
        let (setup, may_leave) = (&job.setup, job.hosts.refusal().is_none());
        let has_offers = setup.cluster.is_some() || setup.spares_home || setup.tasks.is_some();
        let gives_slots = may_leave && setup.best && has_offers;
        Sampler {
            gives_slots,
            has_tasks: setup.tasks.is_some(),
            samples_all: gives_slots || may_leave && setup.cluster.is_some(),
            hosts: Arc::clone(&job.hosts),
            accounts: Arc::clone(&job.accounts),
            inbox: Arc::clone(&job.inbox),
            launcher: Launcher::of(job),
            began: job.began,
            slots: new_slots(setup, gives_slots),
            watched: HashMap::new(),
            due: BTreeSet::new(),
            sampled: Instant::now(),
            files: HashMap::new(),
            steps: Vec::new(),
            has_changed: false,
            has_news: false,
            idle: IdleTime::default(),
            expected: 0,
        }
    }

    pub(crate) fn slots(&self) -> &Slots {
        &self.slots
    }

    pub(super) fn gives_slots(&self) -> bool {
        self.gives_slots
    }

    pub(super) fn samples_all(&self) -> bool {
        self.samples_all
    }

    /// Reports an event; `report` gets the present time.
    pub(super) fn report<T>(&mut self, report: impl FnOnce(&mut Slots, Duration) -> T) -> T {
        self.has_changed = true;
        report(&mut self.slots, self.began.elapsed())
    }

    /// Returns whether the slots may have changed since the last call.
    pub(super) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news) || self.has_changed
    }

    pub(crate) fn offered(&mut self, offered: &Offered) {
        let served = SERVED_OF_PROXY * cpu_time_us(std::process::id().cast_signed()) as f64 / 1e6;
        self.slots.remember(&offered.learned);
        self.expected = offered.expected;
        self.report(|slots, _| slots.offer(&offered.offers, offered.terms, served));
        let hosts = offered
            .offers
            .iter()
            .filter(|offer| offer.load.node != HOME);
        let round_trips =
            hosts.filter_map(|offer| Duration::try_from_secs_f64(offer.link.round_trip).ok());
        self.idle.round_trip = round_trips.min().unwrap_or_default();
    }

    /// Notes why process `pid` is at home although it has got a slot on a host.
    pub(super) fn note_stay(&mut self, pid: i32, why: Option<Cause>) {
        if let Some(watched) = self.watched.get_mut(&pid) {
            watched.stays = why;
        }
    }

    /// Notes why hosts are idle now. `few` is why the job would have too few workers.
    pub(crate) fn sample_idle_time(&mut self, few: Cause) {
        if !self.gives_slots {
            return;
        }
        let (now, expected) = (self.slots.occupancy(), f64::from(self.expected));
        let name = |node| self.hosts.nodes.name(number(node));
        self.idle.add_occupancy(self.began.elapsed(), &now, name);
        let mut missed = if now.is_home_full || now.lacks_cores {
            now.cores_of_others
        } else {
            0.0
        };
        let stays = self.watched.values().find_map(|of| of.stays.clone());
        let cause = match () {
            () if self.launcher.fills_caches(INTERVAL_MAX) => Cause::FirstRun,
            () if !now.computes => Cause::NothingComputes,
            () if expected > now.idle_cores && self.hosts.demand.is_raised() => Cause::Logins,
            () if let Some(stays) = stays => stays,
            () if missed > now.idle_cores => Cause::HostsAreBusy,
            () if now.wasted.as_ref().is_some_and(|it| it.0 == Why::Helper) => Cause::MakesCalls,
            () if now.is_home_full => Cause::HomeIsBusy,
            () => {
                // Whoever else uses the hosts, this job would have left them idle.
                missed = now.cores_of_others;
                few
            }
        };
        self.idle.add(
            self.began.elapsed(),
            (now.idle_cores + missed + expected) / (now.host_cores + expected).max(1.0),
            cause,
        );
    }

    /// Why hosts have been idle, if the job has slots.
    pub(crate) fn idle_time(&self) -> Option<&IdleTime> {
        self.gives_slots.then_some(&self.idle)
    }

    /// Starts the job's runtime on `node`, and sends it the code of `executable`: its next run probably has other data.
    /// [`Request::Prepared`] follows.
    pub(super) fn prepare(&self, node: u32, executable: Executable) {
        let known = [executable, executable.of_other_way()].map(|it| self.files.get(&it));
        let files = known[0].or(known[1]).cloned().unwrap_or_default();
        let (launcher, inbox) = (self.launcher.clone(), Arc::clone(&self.inbox));
        let prepare = move || {
            if let Ok(host) = launcher.reach(node) {
                launcher.send_code(&files, &host);
            }
            inbox.request(Request::Prepared { node, executable });
        };
        if sys::thread::spawn("prefetch", SMALL_STACK_BYTES, prepare).is_err() {
            self.inbox.request(Request::Prepared { node, executable });
        }
    }

    /// Returns the code that the last run of `executable` has mapped at home.
    pub(super) fn code(&self, executable: Executable) -> node::api::task::Code {
        self.files
            .get(&executable)
            .map_or_else(Vec::new, MappedPaths::code)
    }

    pub(crate) fn forked(&mut self, pid: i32, parent: i32) {
        self.report(|slots, _| slots.forked(pid, parent));
        self.watch(pid, |_| 0.0);
    }

    /// Process `pid` is stopped at its execve. Returns where its program starts, unless it needs a slot. A `task`
    /// is told from others in its own way.
    pub(super) fn executed(
        &mut self,
        pid: i32,
        new: &NewProgram,
        birth: &Birth,
        task: Option<Program>,
    ) -> Option<Decision> {
        let program = task
            .or_else(|| self.samples_all.then(|| program(pid, new)))
            .unwrap_or_default();
        let decision = self.report(|slots, now| slots.executed(pid, program, birth, now));
        self.watch(pid, |sampler| sampler.cpu_seconds(pid));
        // A program that earlier jobs have run may leave before one of its processes has shown its files.
        if decision.is_none() && !self.files.contains_key(&program.executable()) {
            self.note_files(pid);
        }
        decision
    }

    /// Process `pid` had to come home. It may go back to the job's node `from` then on; `None`: it never may.
    pub(super) fn displace(&mut self, pid: i32, from: Option<Instant>) {
        let from = from.map(|at| at.saturating_duration_since(self.began));
        self.report(|slots, _| slots.displace(pid, from));
        let cpu_before = self.watched.get(&pid).map_or(0.0, |it| it.cpu_before);
        self.watch(pid, |_| cpu_before);
    }

    /// Process `pid` is about to end, has used this, and has mapped so many bytes of `files`.
    pub(crate) fn ends(&mut self, pid: i32, mut usage: Usage, files: u64, is_at_home: bool) {
        if is_at_home && self.has_tasks && usage.may_compute() {
            usage.traffic = io_calls::of_task(pid);
        }
        if is_at_home && self.slots.needs_details(pid, &usage) {
            self.note_files(pid);
        }
        self.report(|slots, now| slots.ends(pid, usage, files, now));
        self.ended(pid);
    }

    pub(crate) fn ended(&mut self, pid: i32) {
        let parent = self.slots.parent(pid);
        self.report(|slots, _| slots.ended(pid));
        if let Some(parent) = parent {
            self.plan_sample(parent, Instant::now());
        }
        self.unwatch(pid);
    }

    /// Returns how the program of process `pid` starts, if that is decided.
    pub(super) fn take_start(&mut self, pid: i32, jobs: Option<&Parallelism>) -> Option<Decision> {
        self.steps = self.take_steps(jobs);
        let own = |step: &mut Step| matches!(step, Step::Start(of, _) if *of == pid);
        match self.steps.extract_if(.., own).next()? {
            Step::Start(_, start) => Some(start),
            _ => None,
        }
    }

    pub(super) fn take_steps(&mut self, jobs: Option<&Parallelism>) -> Vec<Step> {
        if std::mem::take(&mut self.has_changed) {
            self.has_news = true;
            let may_wait = |pid| jobs.is_some_and(|jobs| jobs.waits_for_room(pid));
            self.steps
                .extend(self.slots.steps(may_wait, self.began.elapsed()));
        }
        std::mem::take(&mut self.steps)
    }

    /// Begins to sample process `pid`, if that is of any use. Its program has begun after `cpu_before` seconds.
    fn watch(&mut self, pid: i32, cpu_before: impl FnOnce(&Sampler) -> f64) {
        self.unwatch(pid);
        if self.samples_all || self.slots.returns_from(pid).is_some() {
            let since = Instant::now();
            let due = self.next_sample(pid, since, since);
            let cpu_before = cpu_before(self);
            self.watched.insert(
                pid,
                Watched {
                    since,
                    cpu_before,
                    due,
                    bequeathed: (0, since),
                    stays: None,
                },
            );
            self.due.insert((due, pid));
        }
    }

    /// Returns when to sample process `pid` again, which has been watched `since` then.
    fn next_sample(&self, pid: i32, since: Instant, now: Instant) -> Instant {
        let returns = self.slots.returns_from(pid).map(|from| self.began + from);
        let least = match self.gives_slots || returns.is_some() {
            true if returns.is_none() && self.slots.is_known(pid) => KNOWN_INTERVAL_MIN,
            true => INTERVAL_MIN,
            false => PLAIN_INTERVAL_MIN,
        };
        let interval = match returns.is_none() && self.slots.awaits_children(pid) {
            true => (now - since).clamp(least, WAITING_INTERVAL_MAX),
            false => ((now - since) / 3).clamp(least, INTERVAL_MAX),
        };
        let usual = on_grid(now, interval, self.began);
        returns
            .filter(|at| *at > now)
            .map_or(usual, |at| at.min(usual))
    }

    /// Plans the next sample of process `pid`, unless one is due sooner.
    fn plan_sample(&mut self, pid: i32, now: Instant) {
        let Some(watched) = self.watched.get(&pid) else {
            return;
        };
        let (planned, due) = (watched.due, self.next_sample(pid, watched.since, now));
        let due = match self.due.remove(&(planned, pid)) {
            true => due.min(planned),
            false => due,
        };
        self.watched.entry(pid).and_modify(|it| it.due = due);
        self.due.insert((due, pid));
    }

    fn unwatch(&mut self, pid: i32) {
        if let Some(watched) = self.watched.remove(&pid) {
            self.due.remove(&(watched.due, pid));
        }
    }

    /// Returns when the next samples are due. Those of many processes are taken together.
    pub(crate) fn until(&self) -> Option<Instant> {
        Some(self.due.first()?.0.max(self.sampled + INTERVAL_MIN))
    }

    /// Returns the processes that are to be sampled now.
    pub(super) fn take_due(&mut self) -> Vec<i32> {
        let (now, mut pids) = (Instant::now(), Vec::new());
        while let Some(&(due, pid)) = self.due.first().filter(|(due, _)| *due <= now) {
            self.due.remove(&(due, pid));
            self.plan_sample(pid, now);
            (self.sampled, self.has_changed) = (now, true);
            pids.push(pid);
        }
        pids
    }

    /// CPU time of process `pid`, without that of a body which still runs.
    fn cpu_seconds(&self, pid: i32) -> f64 {
        cpu_time_us(pid) as f64 / 1e6 + self.accounts.elsewhere(pid).total_ns() as f64 / 1e9
    }

    fn usage(&self, pid: i32) -> Option<Usage> {
        let cpu = self.cpu_seconds(pid) - self.watched.get(&pid)?.cpu_before;
        Some(Usage {
            cpu,
            ..self.slots.usage(pid)?
        })
    }

    /// Samples process `pid`, which runs at home with these `threads`.
    pub(super) fn sample_at_home(&mut self, pid: i32, threads: &[i32]) {
        let Some(mut usage) = self.usage(pid) else {
            return;
        };
        if self.samples_all && self.slots.needs_details(pid, &usage) {
            usage.traffic = match self.has_tasks && !self.slots.may_be_guest(pid) {
                true => io_calls::of_task(pid),
                false => io_calls::at_home(pid),
            };
            usage.inherited = self.measure_inherited(pid, None).unwrap_or(0);
            if self
                .slots
                .usage(pid)
                .is_some_and(|last| last.cpu < LONG_SECONDS)
            {
                self.note_files(pid);
            }
        }
        let has_run = self
            .slots
            .usage(pid)
            .is_some_and(|last| usage.cpu != last.cpu);
        if has_run && (usage.cpu >= MEASURED_FROM_SECONDS || self.slots.is_newborn(pid)) {
            usage.memory = memory::resident(pid.cast_unsigned()).unwrap_or(0);
        }
        let runnable = (has_run && threads.len() > 1).then(|| cpus::runnable_threads(pid));
        self.slots.count_threads(pid, runnable.unwrap_or(1));
        // `D`: it pages its code in. `t`: it stops for the tracer.
        let is_runnable =
            |tid: &i32| matches!(stat::field(*tid, Field::State), Some('R' | 'D' | 't'));
        self.report(|slots, now| {
            slots.sampled(pid, usage, || threads.iter().any(is_runnable), now)
        });
    }

    /// Samples a guest, if its host has answered since the last time. `guests` returns all of that host.
    pub(super) fn sample_guest(&mut self, deputy: &Deputy, guests: impl FnOnce() -> Vec<i32>) {
        let host = &deputy.host;
        if self.samples_all && host.bodies.are_older(GUESTS_AGE_MAX) {
            let mut pids = guests();
            pids.sort_unstable();
            host.bodies.ask(&host.inspector, pids);
        }
        if let Some(body) = deputy.host.bodies.take_new(deputy.pid)
            && let Some(mut usage) = self.usage(deputy.pid)
        {
            let runnable = deputy.host.bodies.runnable(deputy.pid);
            self.slots.count_threads(deputy.pid, runnable.unwrap_or(1));
            usage.cpu += body.cpu;
            (usage.memory, usage.traffic) = (body.memory, deputy.traffic().totals().traffic);
            usage.inherited = self
                .measure_inherited(deputy.pid, Some(deputy))
                .unwrap_or(0);
            self.report(|slots, now| slots.sampled(deputy.pid, usage, || true, now));
        }
    }

    /// Returns how much memory a forked worker on this machine has in common with its siblings.
    fn measure_inherited(&mut self, pid: i32, deputy: Option<&Deputy>) -> Option<u64> {
        if !self.slots.is_fork(pid) {
            return None;
        }
        let (bytes, until) = &mut self.watched.get_mut(&self.slots.parent(pid)?)?.bequeathed;
        let now = Instant::now();
        if now >= *until {
            *bytes = inherited_bytes(family::memory_holder(pid, deputy)?)?;
            *until = now + now.elapsed() * MEASURING_PAUSE;
        }
        Some(*bytes)
    }

    fn note_files(&mut self, pid: i32) {
        if self.files.len() >= EXECUTABLES_MAX {
            self.files.clear();
        }
        self.files.extend(
            self.slots
                .executable(pid)
                .map(|executable| (executable, MappedPaths::of(pid))),
        );
    }
}

/// Returns a time between half of the `interval` and all of it from `now`. Processes with similar intervals get the same, so that the
/// tracer wakes once for all.
fn on_grid(now: Instant, interval: Duration, origin: Instant) -> Instant {
    let grid = 1 << (interval.as_micros() / 2).max(1).ilog2();
    let beyond = (now + interval - origin).as_micros() % grid;
    now + interval - Duration::from_micros(beyond as u64)
}

/// The program that process `pid` has executed.
fn program(pid: i32, new: &NewProgram) -> Program {
    let executable = std::fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    let arguments = new.arguments.iter().skip(1).take(ARGUMENTS_MAX);
    Program::new(
        executable.as_os_str().as_encoded_bytes(),
        &Vec::from_iter(arguments.map(Vec::as_slice)),
    )
}
