//! The nodes of a job, and on which of them one more process finishes soonest.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::kinds::Usage;
use crate::candidates::{THRASHING, fits, pressed};
use crate::distance::{RUNTIME, Route};
use crate::link::Link;
use crate::load::{Load, NodeId};
use crate::program::{Executable, PROGRAMS_MAX};
use crate::settings::Settings;

/// Factors on the expected time: for a free slot where the process is, for a host that lacks its files, and for a node that has
/// a worker of its pool for each core.
const STAYS: f64 = 0.8;
const COLD: f64 = 1.1;
const POOL_FULL: f64 = 1.5;
/// CPU seconds of home, and of the guests that it has served with them, with which a job's counts begin.
const SERVED_AT_FIRST: (f64, f64) = (0.5, 4.0);
/// Share of its cores that serving must leave, for home to count as idle.
const IDLE_SHARE: f64 = 0.75;
/// Share of home's time for starting hosts.
const STARTING_SHARE: f64 = 0.5;
/// Multiple of the cores that home can feed from which no further host is prepared, except for a pool.
const FED_MAX: f64 = 3.0;
/// Time until a host that has failed is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// What a node offers a job.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Offer {
    /// Its cores, their speed, its memory, and who uses them.
    pub load: Load,
    /// The link from home.
    pub link: Link,
}

/// What the configuration of home allows.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Terms {
    /// Whether running processes may move.
    pub may_move: bool,
    /// [`Settings::leave_above`].
    pub leave_above: f64,
}

impl Default for Terms {
    fn default() -> Terms {
        Terms {
            may_move: true,
            leave_above: Settings::default().leave_above,
        }
    }
}

/// A number of processes or slots for each node.
#[derive(Debug, Clone, Default)]
pub(super) struct Counts(BTreeMap<NodeId, f64>);

impl Counts {
    pub(super) fn of(nodes: impl Iterator<Item = (NodeId, f64)>) -> Counts {
        let mut counts = Counts::default();
        nodes.for_each(|(node, count)| counts.add(node, count));
        counts
    }

    pub(super) fn add(&mut self, node: NodeId, count: f64) {
        *self.0.entry(node).or_default() += count;
    }

    /// Returns the same with `count` fewer on `node`.
    pub(super) fn without(&self, node: NodeId, count: f64) -> Counts {
        let mut counts = self.clone();
        counts.0.insert(node, (self.on(node) - count).max(0.0));
        counts
    }

    pub(super) fn all(&self) -> f64 {
        self.0.values().sum()
    }

    pub(super) fn on(&self, node: NodeId) -> f64 {
        self.0.get(&node).copied().unwrap_or_default()
    }
}

/// A process that needs a slot.
pub(super) struct Request<'a> {
    pub(super) executable: Executable,
    pub(super) usage: Usage,
    /// Its threads that compute.
    pub(super) threads: f64,
    /// Where it is.
    pub(super) here: NodeId,
    /// Whether it has its memory there already.
    pub(super) is_running: bool,
    /// The slots that the job's other processes hold.
    pub(super) taken: &'a Counts,
    /// The other workers of its pool, also those that sleep.
    pub(super) pool: &'a Counts,
}

impl Request<'_> {
    /// Returns the memory that the process adds to `node`. The first worker of a pool brings what all have in common.
    pub(super) fn memory_on(&self, node: NodeId) -> u64 {
        match self.pool.on(node) > 0.0 {
            true => self.usage.memory.saturating_sub(self.usage.inherited),
            false => self.usage.memory,
        }
    }
}

#[derive(Debug, Clone)]
struct Node {
    offer: Offer,
    /// Runnable processes of others, by the last two offers. The smaller number counts.
    others: [f64; 2],
    /// The job's own processes at the last offer.
    ours: f64,
    /// The executables whose files have been sent, and whether they have arrived.
    files: HashMap<Executable, bool>,
    not_before: Duration,
}

impl Node {
    fn others(&self) -> f64 {
        self.others[0].min(self.others[1])
    }

    fn fits(&self, request: &Request<'_>) -> bool {
        let load = &self.offer.load;
        fits(load, request.memory_on(load.node), &Settings::default())
    }
}

/// Home, and the hosts that take the job's guests.
#[derive(Debug, Clone)]
pub(super) struct Nodes {
    pub(super) home: NodeId,
    pub(super) spares_home: bool,
    pub(super) terms: Terms,
    all: BTreeMap<NodeId, Node>,
    /// The best figures of any host's link.
    best_link: Option<Link>,
    /// CPU seconds that home has spent on serving, and that guests have computed.
    pub(super) served: f64,
    pub(super) computed: f64,
    /// The part of `served` from the last second, if the job was parallel then. Hosts that wait for home are not busy.
    pub(super) served_lately: f64,
    /// Hosts that have been started, and since when.
    starts: f64,
    first_start: Option<Duration>,
}

impl Nodes {
    pub(super) fn new(home: NodeId, spares_home: bool) -> Nodes {
        Nodes {
            home,
            spares_home,
            all: BTreeMap::new(),
            best_link: None,
            served: 0.0,
            served_lately: 0.0,
            terms: Terms::default(),
            computed: 0.0,
            starts: 0.0,
            first_start: None,
        }
    }

    /// Replaces the offers. Their loads include the job's own processes, of which there are `ours`.
    pub(super) fn offer(&mut self, offers: &[Offer], ours: &Counts) {
        let mut former = std::mem::take(&mut self.all);
        for offer in offers {
            let load = offer.load;
            let mut node = former.remove(&load.node).unwrap_or_else(|| Node {
                offer: *offer,
                others: [f64::INFINITY; 2],
                ours: 0.0,
                files: HashMap::new(),
                not_before: Duration::ZERO,
            });
            // Each guest may keep a thread at home busy.
            let ours = if load.node == self.home {
                ours.all()
            } else {
                ours.on(load.node)
            };
            let lately = ours.max(std::mem::replace(&mut node.ours, ours));
            let has_other_jobs =
                load.node == self.home || load.guests > u32::from(!node.files.is_empty());
            let others = match has_other_jobs {
                true => (f64::from(load.runnable) - lately).max(0.0),
                false => f64::from(load.runnable_own),
            };
            node.others = [others, node.others[0]];
            // The job's own work makes a link look slow, which must not keep further work at home.
            node.offer = Offer {
                load,
                link: offer.link.or_better(node.offer.link),
            };
            self.all.insert(load.node, node);
        }
        let links = self.hosts().map(|host| self.all[&host].offer.link);
        self.best_link = links.reduce(Link::best_of);
    }

    /// Returns the cores of all hosts, and how many of them are `taken`, or used by others.
    pub(super) fn host_cores(&self, taken: &Counts) -> (f64, f64) {
        let used = |node| {
            self.cores(node)
                .min(taken.on(node) + self.all[&node].others())
        };
        (
            self.hosts().map(|node| self.cores(node)).sum(),
            self.hosts().map(used).sum(),
        )
    }

    /// Returns the runnable processes of other jobs and users on `node`.
    pub(super) fn others(&self, node: NodeId) -> f64 {
        self.all.get(&node).map_or(0.0, Node::others)
    }

    /// Returns the cores of hosts that the `taken` slots get, beside the processes of others.
    pub(super) fn taken_host_cores(&self, taken: &Counts) -> f64 {
        let share =
            |node| (self.cores(node) / (taken.on(node) + self.all[&node].others())).min(1.0);
        self.hosts().map(|node| taken.on(node) * share(node)).sum()
    }

    /// Returns the threads that have lately wanted a core of home.
    pub(super) fn home_load(&self) -> f64 {
        self.all
            .get(&self.home)
            .map_or(0.0, |home| home.offer.load.runnable.into())
    }

    /// Returns the nodes that take processes.
    pub(super) fn open(&self, now: Duration) -> impl Iterator<Item = NodeId> {
        self.all
            .iter()
            .filter(move |(_, node)| node.not_before <= now)
            .map(|(id, _)| *id)
    }

    /// Returns the bytes that `node` would have for new processes if so many were `freed`.
    pub(super) fn spare_memory(&self, node: NodeId, freed: f64) -> f64 {
        let settings = Settings::default();
        let load = self
            .all
            .get(&node)
            .map(|node| &node.offer.load)
            .filter(|load| !pressed(load, &settings));
        load.map_or(0.0, |load| {
            let all = load.memory as f64;
            ((load.memory_free as f64 + freed).min(all) - all * settings.memory_reserve).max(0.0)
        })
    }

    pub(super) fn has_hosts(&self) -> bool {
        self.hosts().next().is_some()
    }

    fn hosts(&self) -> impl Iterator<Item = NodeId> {
        self.all.keys().copied().filter(|node| *node != self.home)
    }

    pub(super) fn cores(&self, node: NodeId) -> f64 {
        self.all
            .get(&node)
            .map_or(1.0, |node| node.offer.load.cores.into())
    }

    /// The route from home to `node`; `None` for home itself.
    pub(super) fn route(&self, node: NodeId) -> Option<Route> {
        let host = self.all.get(&node).filter(|_| node != self.home)?;
        Some(Route::new(host.offer.link))
    }

    pub(super) fn has_files(&self, node: NodeId, executable: Executable) -> bool {
        node == self.home
            || self
                .all
                .get(&node)
                .is_some_and(|node| node.files.get(&executable) == Some(&true))
    }

    /// Records that files are sent from `now` on. Returns `false` if they have been, or it is too early.
    pub(super) fn begin_files(
        &mut self,
        node: NodeId,
        executable: Executable,
        now: Duration,
    ) -> bool {
        // The first host tells little about how many the job can use, so the others follow at a pace.
        let age = now
            .saturating_sub(*self.first_start.get_or_insert(now))
            .as_secs_f64();
        let may_start = self.starts * RUNTIME <= STARTING_SHARE * age * self.cores(self.home);
        let is_due = |node: &&mut Node| {
            !node.files.contains_key(&executable) && (may_start || !node.files.is_empty())
        };
        let Some(node) = self.all.get_mut(&node).filter(is_due) else {
            return false;
        };
        self.starts += f64::from(node.files.is_empty());
        if node.files.len() >= PROGRAMS_MAX {
            node.files.retain(|_, have_arrived| !*have_arrived);
        }
        node.files.insert(executable, false);
        true
    }

    pub(super) fn end_files(&mut self, node: NodeId, executable: Executable) {
        if let Some(node) = self.all.get_mut(&node) {
            node.files.insert(executable, true);
        }
    }

    pub(super) fn failed(&mut self, node: NodeId, now: Duration) {
        if let Some(node) = self.all.get_mut(&node) {
            node.files.clear();
            node.not_before = now + RETRY_AFTER;
        }
    }

    /// Sets memory aside until the next offer; gives it back if `bytes` is negative.
    pub(super) fn reserve(&mut self, node: NodeId, bytes: i64) {
        if let Some(Node { offer, .. }) = self.all.get_mut(&node) {
            offer.load.memory_free = offer.load.memory_free.saturating_sub_signed(bytes);
        }
    }

    /// Cores of home that one busy core of a host takes. A program that [computes](Usage::computes) takes at most half of one.
    fn serving(&self) -> f64 {
        ((self.served + SERVED_AT_FIRST.0) / (self.computed + SERVED_AT_FIRST.1)).min(0.5)
    }

    /// Cores that home has left when it has served the job's guests.
    fn left_at_home(&self, request: &Request<'_>) -> f64 {
        if self.spares_home {
            return 0.0;
        }
        // A pool with a worker for each core of the cluster would wait for two that share one.
        if self
            .hosts()
            .all(|host| request.pool.on(host) >= self.cores(host))
            && request.pool.on(self.home) < self.cores(self.home)
        {
            return self.cores(self.home);
        }
        let busy: f64 = self
            .hosts()
            .map(|host| request.taken.on(host).min(self.cores(host)))
            .sum();
        (self.cores(self.home) - (busy * self.serving()).max(self.served_lately)).max(0.0)
    }

    /// Whether home's load is too low for anything to leave, and serving takes little of its time.
    fn is_home_idle(&self, request: &Request<'_>) -> bool {
        let (cores, ours) = (
            self.cores(self.home),
            request.taken.on(self.home).max(request.pool.on(self.home)),
        );
        let is_idle = |home: &Node| {
            ours + (request.threads - 1.0) + home.others() < self.terms.leave_above * cores
                && home.fits(request)
        };
        self.all.get(&self.home).is_some_and(is_idle)
            && self.left_at_home(request) >= IDLE_SHARE * cores
    }

    /// Seconds for which a run waits for home on `node`.
    pub(super) fn waiting(&self, node: NodeId, usage: &Usage) -> f64 {
        self.route(node)
            .map_or(0.0, |route| route.waiting(&usage.traffic))
    }

    /// Seconds that the data of a run on host `id` take at its share of the rate, if the job's other guests move as much. Those of
    /// that host share its link, and all share home's interface, which is taken to be as fast as the best link.
    fn transferring(&self, id: NodeId, request: &Request<'_>) -> f64 {
        let (Some(own), Some(best)) = (self.route(id), self.best_link.map(Route::new)) else {
            return 0.0;
        };
        let [alone, at_best] = [own, best].map(|route| route.transferring(&request.usage.traffic));
        let guests = request.taken.all() - request.taken.on(self.home);
        (alone * (request.taken.on(id) + 1.0)).max(at_best * (guests + 1.0))
    }

    /// Returns the weighted time that the process takes on node `id`, and the processes for each core there. It `starts` there,
    /// or else has run before.
    pub(super) fn time_on(
        &self,
        id: NodeId,
        request: &Request<'_>,
        starts: bool,
    ) -> Option<(f64, f64)> {
        let (home, node, usage) = (
            self.all.get(&self.home)?,
            self.all.get(&id)?,
            &request.usage,
        );
        let (load, cores) = (&node.offer.load, self.cores(id));
        let left = if id == self.home {
            self.left_at_home(request)
        } else {
            cores
        };
        let ours = request.taken.on(id).max(request.pool.on(id));
        // A home that serves much comes after free hosts. Otherwise it would starve them, and then seem to have more time.
        let least = if left >= IDLE_SHARE * cores {
            0.0
        } else {
            cores
        };
        let crowding = (ours + node.others() + request.threads).max(least) / left;
        let cpu = usage.cpu / request.threads * f64::from(home.offer.load.speed / load.speed);
        let starting = self
            .route(id)
            .filter(|_| starts)
            .map_or(0.0, |route| route.starting());
        let factors = [
            (id == request.here && ours < cores, STAYS),
            (
                starts && id != request.here && !self.has_files(id, request.executable),
                COLD,
            ),
            (request.pool.on(id) >= cores, POOL_FULL),
            (!node.fits(request), THRASHING),
        ];
        let factor: f64 = factors
            .iter()
            .filter(|(applies, _)| *applies)
            .map(|(_, factor)| factor)
            .product();
        // While a guest waits for home, another one has its core.
        let seconds = (cpu * crowding)
            .max(cpu + starting + self.waiting(id, usage))
            .max(self.transferring(id, request));
        Some((factor * seconds, crowding))
    }

    /// Returns the node on which the process finishes soonest. Among equals it is the emptiest.
    pub(super) fn choose(&self, request: &Request<'_>, now: Duration) -> NodeId {
        if request.here == self.home && self.is_home_idle(request) {
            return self.home;
        }
        let is_prepared = |node: &Node| node.files.contains_key(&request.executable);
        // Preparing far more cores than home can feed would only cost its time.
        let prepared = self.all.values().filter(|node| is_prepared(node));
        let cores: f64 = prepared.map(|node| f64::from(node.offer.load.cores)).sum();
        let has_enough =
            request.pool.0.is_empty() && cores * self.serving() >= FED_MAX * self.cores(self.home);
        let is_open = |(id, node): &(&NodeId, &Node)| {
            **id == self.home
                || node.not_before <= now
                    && (is_prepared(node) || !has_enough)
                    && node.fits(request)
        };
        // A home without memory is only the last resort.
        let is_any_free = self
            .all
            .iter()
            .filter(is_open)
            .any(|(_, node)| node.fits(request));
        let times = self
            .all
            .iter()
            .filter(is_open)
            .filter(|(id, node)| {
                !is_any_free || node.fits(request) || **id == request.here && request.is_running
            })
            .filter_map(|(id, _)| Some((self.time_on(*id, request, true)?, *id)));
        let best = times.min_by(|(a, _), (b, _)| a.0.total_cmp(&b.0).then(a.1.total_cmp(&b.1)));
        best.map_or(request.here, |(_, id)| id)
    }
}
