//! `--shuffle`: all processes migrate again and again, to nodes that are picked at random.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::random::{Random, below};
use node::api::job::Sharers;

use crate::hosts::Hosts;
use crate::inbox::Destination;
use crate::job::Job;
use crate::tracer::{Core, Event, Feature, Gone};

pub(crate) struct Shuffle {
    hosts: Arc<Hosts>,
    /// `None`: the job is not shuffled.
    interval: Option<Duration>,
    /// When a process was last seen to migrate.
    last: Instant,
    random: Random,
}

impl Shuffle {
    pub(crate) fn new(job: &Job) -> Shuffle {
        let interval = job.setup.shuffle_ms.map(Duration::from_millis);
        if interval.is_some() {
            tracing::info!("shuffled with --seed {}", job.setup.seed);
        }
        Shuffle {
            hosts: Arc::clone(&job.hosts),
            interval,
            last: Instant::now(),
            random: Random::new(job.setup.seed),
        }
    }

    /// Migrates every process that can. They are in the order of their pids: the same seed gives the same migrations as far as
    /// the processes allow.
    fn shuffle(&mut self, core: &mut Core) {
        let hosts = self.hosts.others_ready().into_iter().map(Destination::Host);
        let nodes = Vec::from_iter([Destination::Home].into_iter().chain(hosts));
        let mut pids = Vec::from_iter(core.pids());
        pids.sort_unstable();
        for pid in pids {
            let others =
                Vec::from_iter(nodes.iter().filter(|to| !to.is_place_of(core.deputy(pid))));
            if others.is_empty() {
                continue;
            }
            let to = others[below(&mut self.random, others.len())];
            if let Err(why) = core.migrate_with(pid, Sharers::Together, to) {
                tracing::debug!("process {pid} is not shuffled: {why}");
            }
        }
    }
}

impl Feature for Shuffle {
    fn hear(&mut self, _: &mut Core, event: &Event) {
        // Count from the end of the last migration: otherwise a process would do nothing but migrate where that takes long.
        if let Event::Left { .. } | Event::Resumed { .. } = event {
            self.last = Instant::now();
        }
    }

    fn forget(&mut self, _: Gone) {}

    fn poll(&mut self, core: &mut Core) -> Option<Instant> {
        let (interval, now) = (self.interval?, Instant::now());
        if core.is_any_moving() {
            self.last = now;
        } else if self.last + interval <= now {
            self.last = now;
            self.shuffle(core);
        }
        Some(self.last + interval)
    }
}
