//! How much of the nodes a job uses, and whether it needs more.

use super::Slots;
use super::process::Process;
use crate::explanation::Why;
use crate::load::NodeId;
use crate::nodes::Counts;
use crate::tuning::LOGIN_SECONDS;

/// How a job uses the nodes.
#[derive(Debug, Clone, Default)]
pub struct Occupancy {
    /// The cores of all hosts.
    pub host_cores: f64,
    /// Those that nobody uses.
    pub idle_cores: f64,
    /// Those that others use.
    pub cores_of_others: f64,
    /// Whether several of its processes compute.
    pub is_parallel: bool,
    /// Whether its processes at home wait for a core.
    pub is_home_full: bool,
    /// Whether it has more programs than it has got cores, by its slots.
    pub lacks_cores: bool,
    /// Whether any of its processes needs a core.
    pub computes: bool,
    /// Why processes wait for a core, if any do, and the nodes that have an idle one meanwhile.
    pub wasted: Option<(Why, Vec<NodeId>)>,
    /// The most powerful host, and how many times as fast the job would now run if all of it were there.
    pub whole: Option<(NodeId, f64)>,
}

impl Slots {
    /// Returns the cores that the job holds on each node.
    pub fn held(&self) -> Counts {
        self.count_slots(Process::holds_slot)
    }

    /// Returns how the job uses the nodes at this moment.
    pub fn occupancy(&self) -> Occupancy {
        let (home, nodes) = (self.nodes.home, &self.nodes);
        let taken = self.count_slots(Process::holds_slot);
        let host_cores: f64 = nodes.hosts().map(|host| nodes.cores(host)).sum();
        let idle = |host| nodes.idle_cores(host, &taken).max(0.0);
        let idle_cores: f64 = nodes.hosts().map(idle).sum();
        let at_home = self
            .count(|process| process.active.is_some() && process.living_children == 0)
            .on(home);
        Occupancy {
            host_cores,
            idle_cores,
            wasted: self.wasted(),
            whole: self.whole(),
            cores_of_others: host_cores - idle_cores - nodes.taken_host_cores(&taken),
            is_parallel: self.processes.values().filter(|of| of.holds_slot()).count() > 1,
            is_home_full: at_home > nodes.cores(home) && nodes.home_load() >= nodes.cores(home),
            lacks_cores: !self.waiting.is_empty() || taken.on(home) > nodes.cores(home),
            computes: self.processes.values().any(Process::holds_slot)
                || at_home > 0.0 && nodes.home_load() > 0.0,
        }
    }

    /// A process that moves counts where it comes from.
    fn present(&self) -> Counts {
        let holders = self.processes.values().filter(|it| it.holds_slot());
        Counts::of(holders.map(|it| (it.place(), it.threads())))
    }

    fn wasted(&self) -> Option<(Why, Vec<NodeId>)> {
        let (nodes, mut present) = (&self.nodes, self.present());
        let is_crowded = |(node, threads)| threads > nodes.cores(node);
        let do_wait = !self.waiting.is_empty() || present.iter().any(is_crowded);
        present.add(nodes.home, self.cores_for_serving(&present));
        // Measured loads have fractions.
        let idle = nodes
            .ids()
            .filter(|id| nodes.idle_cores(*id, &present) > 0.5);
        do_wait.then(|| (self.objection, idle.collect()))
    }

    fn whole(&self) -> Option<(NodeId, f64)> {
        let (nodes, present) = (&self.nodes, self.present());
        let free = |node| (nodes.cores(node) - nodes.others(node)).max(1.0);
        let power = |host: &NodeId| free(*host) * nodes.speed(*host);
        let host = nodes.hosts().max_by(|a, b| power(a).total_cmp(&power(b)))?;
        let work = |(node, threads): (NodeId, f64)| threads.min(free(node)) * nodes.speed(node);
        let (now, wanted) = (present.iter().map(work).sum::<f64>(), present.all());
        let there = work((host, wanted + self.waiting.len() as f64));
        Some((host, if now > 0.0 { there / now } else { 1.0 }))
    }

    /// Whether the job is worth logging in to hosts: it has computed for a while, and that fills the cores of home, or could not
    /// double its memory there.
    pub fn needs_hosts(&self) -> bool {
        let home = self.nodes.home;
        let computing = self
            .processes
            .values()
            .filter(|process| process.node == home && process.holds_slot() && process.computes());
        let Some(largest) = computing.clone().map(|process| process.usage.memory).max() else {
            return false;
        };
        // What has paid on a host before need not show that again.
        let cpu_of = |it: &Process| {
            self.proved(it)
                .map_or(0.0, |usage| usage.cpu)
                .max(it.usage.cpu)
        };
        let cpu: f64 = computing.clone().map(cpu_of).sum();
        // A task that has started at home stays there.
        let do_tasks_wait = self.nodes.options.has_tasks && !self.waiting.is_empty();
        if self.ended_cpu + cpu < LOGIN_SECONDS && !do_tasks_wait {
            return false;
        }
        let threads: f64 = computing.map(Process::threads).sum();
        threads + self.nodes.others(home) >= self.nodes.cores(home)
            || self.nodes.spare_memory(home, 0.0) < largest as f64
    }
}
