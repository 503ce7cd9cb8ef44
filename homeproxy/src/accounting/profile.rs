//! What `mosexec --report` and `--timeline` need beyond the statistics, and their output at the end of a job.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use node::api::daemon::Cores;
use node::api::job::HOME_NODE;
use node::api::job_setup::Setup;
use node::resources::cpu_quota::Quota;
use protocol::Traffic;
use reasons::Reason;
use sys::pidfd;

use crate::accounting::fact::{Entry, Fact};
use crate::accounting::idle_time::IdleTime;
use crate::accounting::report::{Figures, Options};
use crate::accounting::stats::Totals;
use crate::accounting::tasks::Tasks;
use crate::accounting::timeline::Timeline;
use crate::accounting::waits::Waits;

/// Most reasons that are counted: some name a process.
const REASONS_MAX: usize = 256;

/// The profile of one job.
pub(crate) struct Profile {
    /// `None`: no report was asked for.
    report: Option<Options>,
    pub(super) timeline: Option<Timeline>,
    /// The file for the timeline.
    file: Option<io::Result<File>>,
    command: Vec<String>,
    waits: Waits,
    moves: u64,
    /// How many times a process has had to migrate home, by the reason.
    returns: BTreeMap<String, u64>,
    /// Time before the command, in which mosexec has logged in to hosts.
    waited_us: u64,
    /// CPU time of bodies that have ended or left, by node.
    cpu_us: BTreeMap<u32, u64>,
    tasks: Option<Tasks>,
}

impl Profile {
    /// Begins the profile of a job, if one was asked for. mosexec has not become the command yet.
    pub(super) fn of(setup: &Setup) -> Option<Profile> {
        let cluster = setup.cluster.as_ref();
        let has_hosts = cluster.is_some_and(|of| !of.others.is_empty());
        let options = Options {
            ignores_hosts: !setup.best && setup.node == HOME_NODE && has_hosts,
            is_sent_away: !setup.best && setup.node != HOME_NODE,
            no_path_cache: !setup.path_cache,
            no_read_ahead: !setup.read_ahead,
            no_write_behind: !setup.write_behind,
        };
        let take = |fd| pidfd::getfd(pidfd::open(setup.target)?.as_fd(), fd).map(File::from);
        setup.is_profiled().then(|| Profile {
            report: setup.report.then_some(options),
            timeline: setup.timeline.map(|_| Timeline::default()),
            file: setup.timeline.map(take),
            command: setup.command.clone(),
            waits: Waits::default(),
            moves: 0,
            returns: BTreeMap::new(),
            waited_us: setup.waited_us,
            cpu_us: BTreeMap::new(),
            tasks: setup.tasks.map(|_| Tasks::default()),
        })
    }

    pub(super) fn apply(&mut self, entry: &Entry<'_>) {
        match entry.event {
            Fact::MoveAnnounced => self.moves += 1,
            Fact::CameHome { reason, .. }
                if !matches!(reason, Reason::Asked | Reason::Chosen(_)) =>
            {
                let text = reason.to_string();
                if self.returns.len() < REASONS_MAX || self.returns.contains_key(&text) {
                    *self.returns.entry(text).or_default() += 1;
                }
            }
            Fact::RoundTrip { call } => self.waits.round_trip(call),
            Fact::Waited { wait, .. } => self.waits.add(wait),
            Fact::Computed { node, used } => {
                let sum_us = self.cpu_us.entry(node).or_default();
                *sum_us = sum_us.saturating_add(used.total_ns() / 1000);
            }
            _ => {}
        }
        self.tasks
            .iter_mut()
            .for_each(|tasks| tasks.apply(entry.event));
        if let Some(timeline) = &mut self.timeline {
            timeline.apply(entry);
        }
    }

    /// Writes the timeline, and returns the lines for the user: why that failed, and the report.
    pub(super) fn finish(
        mut self,
        mut totals: Totals,
        traffic: &Traffic,
        node_name: &dyn Fn(u32) -> String,
        elapsed_us: u64,
        idle: Option<&IdleTime>,
    ) -> Vec<String> {
        let cpu_proxy_us = cpu_time_us(std::process::id() as i32);
        let mut lines = Vec::new();
        if let Some((timeline, file)) = self.timeline.zip(self.file)
            && let Err(error) = file.and_then(|file| timeline.write(file, node_name))
        {
            lines.push(format!("the timeline cannot be written: {error}"));
        }
        let Some(options) = self.report else {
            return lines;
        };
        // To its user the near host is home.
        let near_us = self.cpu_us.remove(&HOME_NODE).unwrap_or_default();
        totals.cpu_home_us = totals.cpu_home_us.saturating_add(near_us);
        let away = self.cpu_us.into_iter();
        let mut cpu_away_us: Vec<_> = away.map(|(node, us)| (node_name(node), us)).collect();
        cpu_away_us.sort_by_key(|(_, us)| std::cmp::Reverse(*us));
        let mut returns = Vec::from_iter(self.returns);
        returns.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        let figures = Figures {
            elapsed_us: elapsed_us + self.waited_us,
            command: self.command,
            home: node_name(HOME_NODE),
            home_cores: home_cores(),
            cpu_away_us,
            cpu_proxy_us,
            totals,
            moves: self.moves,
            returns,
            idle_cause: idle.and_then(IdleTime::main_cause),
            wasted: idle.map(IdleTime::wasted).unwrap_or_default(),
            whole: idle.and_then(|idle| idle.whole(elapsed_us + self.waited_us)),
            distance: idle.and_then(IdleTime::distance),
            calls: self.waits.by_call(),
            targets: self.waits.by_target(),
            sent_bytes: traffic.sent_bytes(),
            received_bytes: traffic.received_bytes(),
            options,
            tasks: self.tasks,
        };
        lines.extend(figures.report());
        lines
    }
}

/// Returns the cores that the job may use at home.
fn home_cores() -> f64 {
    let cores = f64::from(Cores::alone().home);
    let allowed = node::resources::cpus::affinity(0).len().max(1) as f64;
    Quota::own().map_or(cores, |quota| quota.cores.min(allowed))
}

/// Returns the CPU time of process `pid` on this node; 0 if it is gone. In ticks, as /proc has it, most
/// programs of a script would use none.
pub(crate) fn cpu_time_us(pid: i32) -> u64 {
    sys::process::cpu_time(pid).as_micros() as u64
}
