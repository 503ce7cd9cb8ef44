//! The nodes as one job knows them: what they offer, and which of them have its programs.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::choice::Options;
use crate::distance::{Distance, RUNTIME};
use crate::learned::PROGRAMS_MAX;
use crate::link::Link;
use crate::load::{Load, NodeId};
use crate::program::Executable;
use crate::tuning::{
    FED_MAX, LEAVE_ABOVE, RETRY_HOST_AFTER, SERVED_AT_FIRST, SERVING_MAX, STARTING_SHARE,
};

/// What a node offers a job.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Offer {
    /// Its cores, their speed, its memory, and who uses them, the job's `neighbours` aside.
    pub load: Load,
    /// The link from home.
    pub link: Link,
    /// Cores that other jobs of the same home hold there, or have been [granted](crate::grants).
    pub neighbours: f32,
}

impl Offer {
    /// The offer to a job without neighbours.
    pub fn new(load: Load, link: Link) -> Offer {
        Offer {
            load,
            link,
            neighbours: 0.0,
        }
    }
}

/// What the configuration of home allows.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Terms {
    /// Whether running processes may move.
    pub may_move: bool,
    /// Threads for each core of home below which nothing leaves it for speed.
    pub leave_above: f64,
}

impl Default for Terms {
    fn default() -> Terms {
        Terms {
            may_move: true,
            leave_above: LEAVE_ABOVE,
        }
    }
}

/// A number of processes or slots for each node.
#[derive(Debug, Clone, Default)]
pub struct Counts(BTreeMap<NodeId, f64>);

impl Counts {
    /// Adds up the counts of each node.
    pub fn of(nodes: impl IntoIterator<Item = (NodeId, f64)>) -> Counts {
        let mut counts = Counts::default();
        (nodes.into_iter()).for_each(|(node, count)| counts.add(node, count));
        counts
    }

    /// Adds to the count of `node`, which never falls below zero.
    pub(crate) fn add(&mut self, node: NodeId, count: f64) {
        match self.on(node) + count {
            sum if sum > 0.0 => self.0.insert(node, sum),
            _ => self.0.remove(&node),
        };
    }

    /// Whether no node has any.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn all(&self) -> f64 {
        self.0.values().sum()
    }

    pub(crate) fn on(&self, node: NodeId) -> f64 {
        self.0.get(&node).copied().unwrap_or_default()
    }

    /// The nodes that have any, with their counts.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, f64)> {
        self.0.iter().map(|(node, count)| (*node, *count))
    }
}

/// Runnable threads of others on one node.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Rivals {
    pub(crate) owners: f64,
    pub(crate) guests: f64,
}

/// How far the files of an executable have got to a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Files {
    SentSince(Duration),
    Arrived,
}

#[derive(Debug, Clone)]
struct Node {
    offer: Offer,
    /// Runnable threads that are neither the job's nor its neighbours', by the last two offers.
    strangers: [f64; 2],
    /// The job's own threads at the last offer.
    ours: f64,
    files: HashMap<Executable, Files>,
    not_before: Duration,
}

impl Node {
    fn strangers(&self) -> f64 {
        self.strangers[0].min(self.strangers[1])
    }
}

/// Home, and the hosts that take the job's guests.
#[derive(Debug, Clone)]
pub(crate) struct Nodes {
    pub(crate) home: NodeId,
    pub(crate) options: Options,
    pub(crate) terms: Terms,
    /// Shuffles equal nodes; `None`: they are taken in their order.
    pub(crate) salt: Option<u64>,
    /// The nodes that cannot share memory with others.
    pub(crate) isolated: BTreeSet<NodeId>,
    all: BTreeMap<NodeId, Node>,
    /// The best figures of any host's link, and the neighbours on all hosts.
    best_link: Option<Link>,
    guests_of_neighbours: f64,
    /// CPU seconds that home has spent on serving, and that guests have computed.
    pub(crate) served: f64,
    pub(crate) computed: f64,
    /// CPU seconds of the short programs that have run at home beside tasks.
    pub(crate) helped: f64,
    /// The part of `served` from the last second, if the job was parallel then. Hosts that wait for home are not busy.
    pub(crate) served_lately: f64,
    /// Seconds for which a new program can wait for home without delaying the job.
    pub(crate) patience: f64,
    /// Hosts that have been started, and since when.
    starts: f64,
    first_start: Option<Duration>,
}

impl Nodes {
    pub(crate) fn new(home: NodeId, options: Options) -> Nodes {
        Nodes {
            home,
            options,
            terms: Terms::default(),
            salt: None,
            isolated: BTreeSet::new(),
            all: BTreeMap::new(),
            best_link: None,
            guests_of_neighbours: 0.0,
            served: 0.0,
            served_lately: 0.0,
            computed: 0.0,
            helped: 0.0,
            patience: 0.0,
            starts: 0.0,
            first_start: None,
        }
    }

    /// Replaces the offers. Their loads include the job's own threads, of which there are `ours`, and count the job as a guest
    /// where it has any `processes`.
    pub(crate) fn offer(
        &mut self,
        offers: &[Offer],
        [ours, processes]: [&Counts; 2],
        is_serving: bool,
    ) {
        let mut former = std::mem::take(&mut self.all);
        for offer in offers {
            let load = offer.load;
            // The first offer shows the job's own start as a burst at home. Only the daemon knows what has lasted until then.
            let before = match load.node == self.home && load.guests == 0 {
                true => load.runnable_own.into(),
                false => f64::INFINITY,
            };
            let mut node = former.remove(&load.node).unwrap_or_else(|| Node {
                offer: *offer,
                strangers: [before; 2],
                ours: 0.0,
                files: HashMap::new(),
                not_before: Duration::ZERO,
            });
            // Each guest that is served may keep a thread at home busy.
            let ours = match load.node == self.home && is_serving {
                true => ours.all(),
                false => ours.on(load.node),
            };
            let lately = ours.max(std::mem::replace(&mut node.ours, ours));
            let is_guest = lately > 0.0 || processes.on(load.node) > 0.0;
            let strangers = match load.node == self.home || load.guests > u32::from(is_guest) {
                true => (f64::from(load.runnable) - lately).max(0.0),
                false => f64::from(load.runnable_own),
            };
            node.strangers = [strangers, node.strangers[0]];
            // The job's own work makes a link look slow, which must not keep further work at home.
            node.offer = Offer {
                link: offer.link.or_better(node.offer.link),
                ..*offer
            };
            self.all.insert(load.node, node);
        }
        let links = self.hosts().map(|host| self.all[&host].offer.link);
        self.best_link = links.reduce(Link::best_of);
        self.guests_of_neighbours = self.hosts().map(|host| self.neighbours(host)).sum();
    }

    /// Returns a number by which equal nodes are ordered.
    pub(crate) fn lot(&self, node: NodeId) -> u64 {
        // Multiplicative hashing, by the golden ratio.
        let mix = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15).swap_bytes();
        self.salt.map_or(node.0, |salt| mix(mix(salt) ^ node.0))
    }

    /// The nodes that have made an offer.
    pub(crate) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.all.keys().copied()
    }

    pub(crate) fn hosts(&self) -> impl Iterator<Item = NodeId> {
        self.ids().filter(|node| *node != self.home)
    }

    pub(crate) fn has_hosts(&self) -> bool {
        self.hosts().next().is_some()
    }

    /// Returns the nodes that have not failed lately.
    pub(crate) fn open(&self, now: Duration) -> impl Iterator<Item = NodeId> {
        self.ids().filter(move |id| self.all[id].not_before <= now)
    }

    /// Whether host `id` has not failed lately, and has room for the job's runtime.
    pub(crate) fn takes_guests(&self, id: NodeId, now: Duration) -> bool {
        self.all.get(&id).is_some_and(|node| {
            let (load, is_used) = (&node.offer.load, node.ours > 0.0 || !node.files.is_empty());
            node.not_before <= now && (is_used || load.guests < load.guests_max)
        })
    }

    pub(crate) fn load(&self, node: NodeId) -> Option<&Load> {
        Some(&self.all.get(&node)?.offer.load)
    }

    pub(crate) fn cores(&self, node: NodeId) -> f64 {
        self.load(node).map_or(1.0, |load| load.cores.into())
    }

    pub(crate) fn speed(&self, node: NodeId) -> f64 {
        self.load(node).map_or(1.0, |load| load.speed.into())
    }

    pub(crate) fn neighbours(&self, node: NodeId) -> f64 {
        (self.all.get(&node)).map_or(0.0, |node| node.offer.neighbours.into())
    }

    pub(crate) fn guests_of_neighbours(&self) -> f64 {
        self.guests_of_neighbours
    }

    /// Returns the runnable threads of other jobs and users on `node`.
    pub(crate) fn others(&self, node: NodeId) -> f64 {
        self.all.get(&node).map_or(0.0, Node::strangers) + self.neighbours(node)
    }

    /// The same, told apart into those that are at home on node `id`, and its guests. Strangers count by the `latest` offer alone,
    /// or else only if they have lasted.
    pub(crate) fn rivals(&self, id: NodeId, latest: bool) -> Rivals {
        self.all.get(&id).map_or(Rivals::default(), |node| {
            let (load, neighbours) = (&node.offer.load, f64::from(node.offer.neighbours));
            let strangers = if latest {
                node.strangers[0]
            } else {
                node.strangers()
            };
            let guests = match id == self.home {
                true => strangers.min(load.runnable_guests()),
                false => (strangers - f64::from(load.runnable_own)).max(0.0) + neighbours,
            };
            Rivals {
                owners: strangers + neighbours - guests,
                guests,
            }
        })
    }

    /// Returns the threads that have lately wanted a core of home.
    pub(crate) fn home_load(&self) -> f64 {
        self.load(self.home).map_or(0.0, |it| it.runnable.into()) + self.neighbours(self.home)
    }

    /// Returns the cores of `node` that are neither `taken` nor used by others; negative if threads wait for one.
    pub(crate) fn idle_cores(&self, node: NodeId, taken: &Counts) -> f64 {
        self.cores(node) - taken.on(node) - self.others(node)
    }

    /// Returns the cores of hosts that the `taken` slots get, beside the processes of others.
    pub(crate) fn taken_host_cores(&self, taken: &Counts) -> f64 {
        let share = |node| (self.cores(node) / (taken.on(node) + self.others(node))).min(1.0);
        self.hosts().map(|node| taken.on(node) * share(node)).sum()
    }

    /// Returns the bytes that `node` would have for new processes if so many were `freed`.
    pub(crate) fn spare_memory(&self, node: NodeId, freed: f64) -> f64 {
        self.load(node).map_or(0.0, |load| {
            let all = load.memory as f64 - load.memory_reserve();
            (load.memory_spare() + freed).clamp(0.0, all)
        })
    }

    /// Sets memory aside until the next offer; gives it back if `bytes` is negative.
    pub(crate) fn reserve(&mut self, node: NodeId, bytes: i64) {
        if let Some(Node { offer, .. }) = self.all.get_mut(&node) {
            offer.load.memory_free = offer.load.memory_free.saturating_sub_signed(bytes);
        }
    }

    /// The distance from home to `node`; `None` for home itself.
    pub(crate) fn distance(&self, node: NodeId) -> Option<Distance> {
        let host = self.all.get(&node).filter(|_| node != self.home)?;
        Some(Distance::new(host.offer.link))
    }

    pub(crate) fn best_route(&self) -> Option<Distance> {
        self.best_link.map(Distance::new)
    }

    /// Cores of home that one busy core of a host takes.
    fn serving(&self) -> f64 {
        let spent = self.served + self.helped + SERVED_AT_FIRST.0;
        (spent / (self.computed + SERVED_AT_FIRST.1)).min(SERVING_MAX)
    }

    /// Cores of home that so many `busy` cores of hosts take.
    pub(crate) fn serving_cores(&self, busy: f64) -> f64 {
        (busy * self.serving()).max(self.served_lately)
    }

    /// Whether far more cores have the files of `executable` than home can feed.
    pub(crate) fn has_enough_for(&self, executable: Executable) -> bool {
        let prepared = self.hosts().filter(|id| self.has_begun(*id, executable));
        let cores: f64 = prepared.map(|id| self.cores(id)).sum();
        cores * self.serving() >= FED_MAX * self.cores(self.home)
    }

    fn files(&self, node: NodeId, executable: Executable) -> Option<Files> {
        match node == self.home {
            true => Some(Files::Arrived),
            false => self.all.get(&node)?.files.get(&executable).copied(),
        }
    }

    pub(crate) fn has_files(&self, node: NodeId, executable: Executable) -> bool {
        self.files(node, executable) == Some(Files::Arrived)
    }

    /// Whether those files are on `node`, or on their way.
    pub(crate) fn has_begun(&self, node: NodeId, executable: Executable) -> bool {
        self.files(node, executable).is_some()
    }

    /// Returns since when they have been on their way.
    pub(crate) fn sending_since(&self, node: NodeId, executable: Executable) -> Option<Duration> {
        match self.files(node, executable)? {
            Files::SentSince(since) => Some(since),
            Files::Arrived => None,
        }
    }

    pub(crate) fn has_started_any(&self) -> bool {
        self.first_start.is_some()
    }

    /// Records that files are sent from `now` on. Returns `false` if they have been, or it is too early.
    pub(crate) fn begin_files(
        &mut self,
        node: NodeId,
        executable: Executable,
        now: Duration,
    ) -> bool {
        // The first host tells little about how many the job can use, so the others follow at a pace.
        let age = now.saturating_sub(*self.first_start.get_or_insert(now));
        let allowed = STARTING_SHARE * age.as_secs_f64() * self.cores(self.home);
        let may_start = self.starts * RUNTIME <= allowed;
        let is_due = |node: &&mut Node| {
            !node.files.contains_key(&executable) && (may_start || !node.files.is_empty())
        };
        let Some(node) = self.all.get_mut(&node).filter(is_due) else {
            return false;
        };
        self.starts += f64::from(node.files.is_empty());
        if node.files.len() >= PROGRAMS_MAX {
            node.files.retain(|_, files| *files != Files::Arrived);
        }
        node.files.insert(executable, Files::SentSince(now));
        true
    }

    pub(crate) fn end_files(&mut self, node: NodeId, executable: Executable) {
        if let Some(node) = self.all.get_mut(&node) {
            node.files.insert(executable, Files::Arrived);
        }
    }

    pub(crate) fn failed(&mut self, node: NodeId, now: Duration) {
        if let Some(node) = self.all.get_mut(&node) {
            node.files.clear();
            node.not_before = now + RETRY_HOST_AFTER;
        }
    }
}
