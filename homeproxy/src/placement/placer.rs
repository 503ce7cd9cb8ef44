//! Feeds the job's [`Slots`] with its events and with samples of its processes. `steps.rs` carries out what they decide.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::load::NodeId;
use cluster::program::{Executable, Program};
use cluster::slots::{Offer, Slots, Start, Step, Terms, Usage};
use node::api::job::HOME_NODE;
use node::resources::copy_on_write::{MEASURING_PAUSE, inherited_bytes};
use node::resources::{cpus, io_calls, memory};
use reasons::Reason;
use sys::proc_text::stat::{self, Field};
use sys::thread::SMALL_STACK_BYTES;

use super::ask_daemon;
use crate::accounting::cpu_time::Accounts;
use crate::accounting::idle_time::{Cause, IdleTime};
use crate::accounting::profile::cpu_time_us;
use crate::files::mapped_paths::MappedPaths;
use crate::hosts::Hosts;
use crate::inbox::Inbox;
use crate::inbox::Request;
use crate::job::Job;
use crate::launch::Launcher;
use crate::migration::to_host::family;
use crate::parallelism::Parallelism;
use crate::process::deputy::Deputy;

/// A process is sampled again after a third of its age, but within these bounds.
const INTERVAL_MIN: Duration = Duration::from_millis(15);
const INTERVAL_MAX: Duration = Duration::from_millis(500);
/// CPU time from which the memory of a process is sampled. With less it cannot have touched much.
const MEASURED_FROM_SECONDS: f64 = 0.04;
/// Most executables whose files are remembered.
const EXECUTABLES_MAX: usize = 256;
/// Home's CPU time for a job, relative to that of its home proxy: deputies and helpers take about as much again.
const SERVED_OF_PROXY: f64 = 2.0;

/// The placement of a job with `--best` or `--jobs`.
pub(crate) struct Placer {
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
    idle: IdleTime,
    /// The latest offers, to explain decisions.
    offers: Vec<Offer>,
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

impl Placer {
    /// `None`: the job's programs are not placed.
    pub(crate) fn of(job: &Arc<Job>) -> Option<Placer> {
        let setup = &job.setup;
        (setup.best
            && (setup.cluster.is_some() || setup.spares_home)
            && job.hosts.refusal().is_none())
        .then(|| Placer {
            hosts: Arc::clone(&job.hosts),
            accounts: Arc::clone(&job.accounts),
            inbox: Arc::clone(&job.inbox),
            launcher: Launcher::of(job),
            began: job.began,
            slots: Slots::new(NodeId(HOME_NODE.into()), setup.spares_home),
            watched: HashMap::new(),
            due: BTreeSet::new(),
            sampled: Instant::now(),
            files: HashMap::new(),
            steps: Vec::new(),
            has_changed: false,
            idle: IdleTime::default(),
            offers: Vec::new(),
        })
    }

    pub(crate) fn slots(&self) -> &Slots {
        &self.slots
    }

    /// Reports an event; `report` gets the present time.
    pub(super) fn report(&mut self, report: impl FnOnce(&mut Slots, Duration)) {
        report(&mut self.slots, self.began.elapsed());
        self.has_changed = true;
    }

    pub(crate) fn offered(&mut self, offers: &[Offer], terms: Terms) {
        let served = SERVED_OF_PROXY * cpu_time_us(std::process::id().cast_signed()) as f64 / 1e6;
        self.report(|slots, _| slots.offer(offers, terms, served));
        self.offers = offers.to_vec();
        let hosts = offers
            .iter()
            .filter(|offer| offer.load.node.0 != u64::from(HOME_NODE));
        let nearest = hosts
            .filter_map(|offer| Duration::try_from_secs_f64(offer.link.round_trip).ok())
            .min();
        self.idle.round_trip = nearest.unwrap_or_default();
    }

    /// Returns why a process gets a slot on `node`, with the figures of that node.
    pub(super) fn reason(&self, node: NodeId) -> String {
        let clause = Reason::HasSlot.to_string();
        let Some(Offer { load, link }) = self.offers.iter().find(|offer| offer.load.node == node)
        else {
            return clause;
        };
        let figures = format!(
            "load {:.1} on {} cores, speed {:.2}, {} MiB free, RTT {:.2} ms",
            load.runnable,
            load.cores,
            load.speed,
            load.memory_free >> 20,
            link.round_trip * 1e3
        );
        node::api::reason::join(&clause, &figures)
    }

    /// Notes why process `pid` is at home although it has got a slot on a host.
    pub(super) fn note_stay(&mut self, pid: i32, why: Option<Cause>) {
        if let Some(watched) = self.watched.get_mut(&pid) {
            watched.stays = why;
        }
    }

    /// Notes why hosts are idle now. So many cores are `expected` to join; `few` is why the job would have too few workers.
    pub(crate) fn sample_idle_time(&mut self, expected: u32, few: Cause) {
        let (now, expected) = (self.slots.occupancy(), f64::from(expected));
        self.idle.was_parallel |= now.is_parallel;
        let missed = if now.is_home_full {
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
            () if now.is_home_full => Cause::HomeIsBusy,
            () => few,
        };
        self.idle.add(
            self.began.elapsed(),
            (now.idle_cores + missed + expected) / (now.host_cores + expected).max(1.0),
            cause,
        );
    }

    pub(crate) fn idle_time(&self) -> &IdleTime {
        &self.idle
    }

    /// Starts the job's runtime on `node`, and sends it the code of `executable`: its next run probably has other data.
    /// [`Request::Prepared`] follows.
    pub(super) fn prepare(&self, node: u32, executable: Executable) {
        let files = self.files.get(&executable).cloned().unwrap_or_default();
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

    pub(crate) fn prepared(&mut self, node: u32, executable: Executable) {
        match self.hosts.ready(node) {
            Ok(_) => self.report(|slots, _| slots.prepared(NodeId(node.into()), executable)),
            Err(_) => self.report(|slots, now| slots.failed(NodeId(node.into()), now)),
        }
    }

    pub(crate) fn forked(&mut self, pid: i32, parent: i32) {
        self.report(|slots, _| slots.forked(pid, parent));
        self.watch(pid, 0.0);
    }

    /// Process `pid` is stopped at its execve.
    pub(super) fn executed(&mut self, pid: i32) {
        let (executable, arguments) = ask_daemon::program(pid);
        let program = Program::new(executable.as_os_str().as_encoded_bytes(), &arguments);
        self.report(|slots, _| slots.executed(pid, program));
        self.watch(pid, self.cpu_seconds(pid));
    }

    /// Process `pid` is about to end, and has used this.
    pub(crate) fn ends(&mut self, pid: i32, usage: Usage, is_at_home: bool) {
        if let Some(Usage { children, .. }) = self.slots.usage(pid) {
            let usage = Usage { children, ..usage };
            if is_at_home && self.slots.needs_details(pid, &usage) {
                self.note_files(pid);
            }
            self.report(|slots, now| slots.sampled(pid, usage, || false, now));
        }
        self.ended(pid);
    }

    pub(crate) fn ended(&mut self, pid: i32) {
        self.report(|slots, _| slots.ended(pid));
        self.unwatch(pid);
    }

    /// Returns how the program of process `pid` starts, if that is decided.
    pub(super) fn take_start(&mut self, pid: i32, jobs: Option<&Parallelism>) -> Option<Start> {
        self.steps = self.take_steps(jobs);
        let own = |step: &mut Step| matches!(step, Step::Start(of, _) if *of == pid);
        match self.steps.extract_if(.., own).next()? {
            Step::Start(_, start) => Some(start),
            _ => None,
        }
    }

    pub(super) fn take_steps(&mut self, jobs: Option<&Parallelism>) -> Vec<Step> {
        if std::mem::take(&mut self.has_changed) {
            let may_wait = |pid| jobs.is_some_and(|jobs| jobs.waits_for_room(pid));
            self.steps
                .extend(self.slots.steps(may_wait, self.began.elapsed()));
        }
        std::mem::take(&mut self.steps)
    }

    fn watch(&mut self, pid: i32, cpu_before: f64) {
        self.unwatch(pid);
        let since = Instant::now();
        let due = since + INTERVAL_MIN;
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
            if let Some(watched) = self.watched.get_mut(&pid) {
                watched.due = now + ((now - watched.since) / 3).clamp(INTERVAL_MIN, INTERVAL_MAX);
                self.due.insert((watched.due, pid));
            }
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
        if self.slots.needs_details(pid, &usage) {
            usage.traffic = io_calls::at_home(pid);
            usage.inherited = self.measure_inherited(pid, None).unwrap_or(0);
            self.note_files(pid);
        }
        let has_run = self
            .slots
            .usage(pid)
            .is_some_and(|last| usage.cpu != last.cpu);
        if has_run && usage.cpu >= MEASURED_FROM_SECONDS {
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

    /// Samples a guest, if its host has been asked about it since the last time. The node daemon causes that.
    pub(super) fn sample_guest(&mut self, deputy: &Deputy) {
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
        if !self.slots.is_unplaced_fork(pid) {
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
