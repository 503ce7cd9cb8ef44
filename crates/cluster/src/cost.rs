//! The cost model: how long a process takes on a node, and how long it takes to get there.

use crate::choice::{Request, Stage};
use crate::distance;
use crate::explanation::Figures;
use crate::load::{NodeId, shares};
use crate::nodes::{Nodes, Rivals};
use crate::tuning::{
    COLD, IDLE_SHARE, OWN_PRIORITY, SERVING_MAX, SHARED, STAYS, THRASHING, TRIAL_SECONDS, WAY_BACK,
};

/// What a process can expect of one node. Times are seconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Estimate {
    pub(crate) node: NodeId,
    /// Time until it is done there, without a move.
    seconds: f64,
    /// The same if the network cost nothing.
    computing: f64,
    /// Factor on both for what the process costs others, and for what is not known.
    weight: f64,
    /// The preference for the node where it is.
    preference: f64,
    /// Time of the move there, and the part of that in which its memory fills the link.
    moving: f64,
    sending: f64,
    /// Threads for each core there.
    crowding: f64,
    /// Threads for each core of reference speed there, whatever their priority: the price of a core, which others pay.
    price: f64,
    /// Whether it would take its core from other jobs or users.
    displaces: bool,
    round_trip: f64,
    /// Tells equals apart, in another way for each job. Otherwise all would take the same node.
    lot: u64,
}

impl Estimate {
    fn weighted(&self) -> f64 {
        self.seconds * self.weight * self.preference
    }

    /// Whether the process is better off there than where it is `staying`, once it has moved.
    pub(crate) fn beats(&self, staying: &Estimate) -> bool {
        (self.weighted(), self.crowding) < (staying.weighted(), staying.crowding)
    }

    /// Whether others would lose more there than they gain where it is `staying`. Its priority at home must not decide that.
    pub(crate) fn is_dear(&self, staying: &Estimate) -> bool {
        self.displaces && self.price > staying.price
    }

    /// Whether only the network keeps it from that.
    pub(crate) fn is_too_far(&self, staying: &Estimate) -> bool {
        self.computing * self.weight < staying.weighted()
    }

    /// Whether it is the better one of two nodes to go to.
    pub(crate) fn precedes(&self, other: &Estimate) -> bool {
        let rank = |it: &Estimate| (it.weighted() + it.moving, it.crowding, it.lot);
        rank(self) <= rank(other)
    }

    /// Adds the figures of going there instead of `staying`.
    pub(crate) fn add_to(&self, figures: Figures, staying: Option<Estimate>) -> Figures {
        let staying = staying.filter(|it| it.seconds.is_finite());
        let weighted = |it: &Estimate| it.seconds * it.weight;
        Figures {
            there: self.seconds + self.moving,
            moving: self.moving,
            sending: self.sending,
            // A node that the process may not use is spared its CPU time.
            saved: staying.map_or(figures.cpu, |it| weighted(&it) - weighted(self)),
            round_trip: figures.round_trip.max(self.round_trip),
            ..figures
        }
    }
}

/// Returns the figures of a process that stays where it is.
pub(crate) fn figures(request: &Request<'_>, nodes: &Nodes) -> Figures {
    let (usage, staying) = (&request.usage, estimate(request.here, request, nodes));
    let demand = ours(request.here, request) + nodes.others(request.here) + request.threads;
    Figures {
        load: demand / nodes.cores(request.here),
        cpu: usage.cpu,
        memory: usage.memory,
        memory_free: nodes.load(request.here).map_or(0, |load| load.memory_free),
        round_trips: usage.traffic.round_trips / usage.cpu.max(distance::START),
        round_trip: staying.map_or(0.0, |it| it.round_trip),
        here: staying.map_or(0.0, |it| it.seconds),
        ..Figures::default()
    }
}

/// Returns what the process can expect of node `id`; `None` if that has made no offer.
pub(crate) fn estimate(id: NodeId, request: &Request<'_>, nodes: &Nodes) -> Option<Estimate> {
    let (load, distance, cores) = (nodes.load(id)?, nodes.distance(id), nodes.cores(id));
    let (usage, threads, is_here) = (&request.usage, request.threads, id == request.here);
    // A burst is no reason to leave. But it may be the first of several processes that others are sending.
    let rivals = nodes.rivals(id, !is_here && !matches!(request.stage, Stage::Program));
    let (ours, others, is_home) = (
        ours(id, request),
        rivals.owners + rivals.guests,
        id == nodes.home,
    );
    let left = match is_home {
        true => left_at_home(request, nodes),
        false => cores,
    };
    // A home that serves much comes after free hosts. Otherwise it would starve them, and then seem to have more time.
    let least = if left >= IDLE_SHARE * cores {
        0.0
    } else {
        cores
    };
    let crowding = crowding(ours + threads, left, rivals, is_home).max(least / left);
    let cpu = usage.cpu / threads * nodes.speed(nodes.home) / f64::from(load.speed);
    // While a guest waits for home, another one of its job has its core. The threads of others were all runnable.
    let beside_others = cpu * self::crowding(threads, cores, rivals, is_home).max(1.0);
    let waiting = distance.map_or(0.0, |distance| distance.waiting(&usage.traffic));
    let patience = match request.stage {
        Stage::Program => nodes.patience,
        _ => 0.0,
    };
    let seconds = (cpu * crowding)
        .max(beside_others + (waiting + starting(id, request, nodes) - patience).max(0.0))
        .max(transferring(id, request, nodes));

    // Measured loads have fractions.
    let is_full = (ours + others).round() > (cores - threads).max(0.0);
    let is_shared = match nodes.options.has_tasks {
        // A task waits for those of its own job.
        true => is_full && others.round() > 0.0,
        false => {
            is_full && matches!(request.stage, Stage::Running(_) | Stage::Program)
                || request.pool.on(id) >= cores
        }
    };
    let is_cold = |executable| !request.is_running() && !nodes.has_files(id, executable);
    let arrives = !is_here || !request.is_running();
    let factors = [
        (request.executable.is_some_and(is_cold), COLD),
        (is_shared, SHARED),
        (arrives && !has_memory(id, request, nodes), THRASHING),
    ];
    let applying = factors.iter().filter(|(applies, _)| *applies);
    // Workers that get their first slots are dealt out evenly.
    let has_slot = matches!(request.stage, Stage::Running(it) if it.has_slot);
    let (moving, sending) = moving(id, request, nodes);
    Some(Estimate {
        node: id,
        seconds,
        computing: cpu * crowding.max(1.0),
        weight: applying.map(|(_, factor)| factor).product(),
        preference: match is_here && (has_slot || ours < cores) {
            true => STAYS,
            false => 1.0,
        },
        moving,
        sending,
        crowding,
        price: (ours + others + threads) / left / f64::from(load.speed),
        // The programs of a build are short, and their number is limited by its slots.
        displaces: is_full && others.round() > 0.0 && !matches!(request.stage, Stage::Program),
        round_trip: distance.map_or(0.0, |distance| distance.round_trip()),
        lot: nodes.lot(id),
    })
}

/// Whether the process waits for home longer than it computes.
pub(crate) fn mostly_waits(request: &Request<'_>, nodes: &Nodes) -> bool {
    let distance = nodes.distance(request.here);
    distance.is_some_and(|distance| distance.waiting(&request.usage.traffic) > request.usage.cpu)
}

/// Whether the process fits on node `id`. If it would only move there for speed, that also has to last.
pub(crate) fn has_memory(id: NodeId, request: &Request<'_>, nodes: &Nodes) -> bool {
    let memory = request.memory_on(id);
    nodes.load(id).is_some_and(|load| match request.stage {
        Stage::Running(running) => load.fits(memory) && load.lasts(memory, running.growth),
        _ => load.fits(memory),
    })
}

/// Whether home's load is too low for anything to leave, and serving takes little of its time.
pub(crate) fn is_home_idle(request: &Request<'_>, nodes: &Nodes) -> bool {
    let (home, cores) = (nodes.home, nodes.cores(nodes.home));
    // A process with a slot is a part of that load. It may then leave for a faster core.
    let own = match request.stage {
        Stage::Running(it) if it.has_slot => request.threads,
        _ => request.threads - 1.0,
    };
    ours(home, request) + own + nodes.others(home) < nodes.terms.leave_above * cores
        && left_at_home(request, nodes) >= IDLE_SHARE * cores
        && !request.barred.contains(&home)
        && (request.is_running() || has_memory(home, request, nodes))
}

/// The slots of the job's other processes on node `id`.
fn ours(id: NodeId, request: &Request<'_>) -> f64 {
    request.taken.on(id).max(request.pool.on(id))
}

/// Returns the threads for each of so many `cores`, as the job's `threads` there feel it.
fn crowding(threads: f64, cores: f64, rivals: Rivals, is_home: bool) -> f64 {
    let Rivals { owners, guests } = rivals;
    match owners + guests + threads {
        all if all <= cores || cores == 0.0 => all / cores,
        _ if is_home => 1.0 / shares(cores, owners + threads, guests, OWN_PRIORITY).own,
        _ => 1.0 / shares(cores, owners, guests + threads, OWN_PRIORITY).guest,
    }
}

/// Cores that home has left when it has served the job's guests.
fn left_at_home(request: &Request<'_>, nodes: &Nodes) -> f64 {
    let cores = nodes.cores(nodes.home);
    if nodes.options.spares_home {
        return 0.0;
    }
    // A pool with a worker for each core of the cluster would wait for two that share one.
    let is_filled = |host| request.pool.on(host) >= nodes.cores(host);
    if nodes.hosts().all(is_filled) && request.pool.on(nodes.home) < cores {
        return cores;
    }
    let busy = |host| request.taken.on(host).min(nodes.cores(host));
    let busy: f64 = nodes.hosts().map(busy).sum();
    let serving = match request.is_running() {
        // What home has spent includes moves, which end. Otherwise each move would call for the next.
        true => busy * distance::serving(0.0, &request.usage.rate()).min(SERVING_MAX),
        false => nodes.serving_cores(busy),
    };
    (cores - serving).max(0.0)
}

/// Time that the data of a run on host `id` take at its share of the rate, if home's other guests move as much. Those of
/// that host share its link, and all share home's interface, which is taken to be as fast as the best link.
fn transferring(id: NodeId, request: &Request<'_>, nodes: &Nodes) -> f64 {
    let (Some(own), Some(best)) = (nodes.distance(id), nodes.best_route()) else {
        return 0.0;
    };
    let [alone, at_best] =
        [own, best].map(|distance| distance.transferring(&request.usage.traffic));
    let there = request.taken.on(id) + nodes.neighbours(id);
    let guests = request.taken.all() - request.taken.on(nodes.home) + nodes.guests_of_neighbours();
    (alone * (there + 1.0)).max(at_best * (guests + 1.0))
}

/// Time until a new program runs on node `id`.
fn starting(id: NodeId, request: &Request<'_>, nodes: &Nodes) -> f64 {
    nodes
        .distance(id)
        .map_or(0.0, |distance| match request.stage {
            Stage::Running(_) | Stage::Ordered(_) => 0.0,
            Stage::Program => distance.starting(),
            Stage::Command { files, is_measured } => {
                // Once a program has run on a host, home has its history, and fills the caches in one go.
                let is_trial = distance.fills_caches_slowly() && !is_measured;
                let trial = if is_trial { TRIAL_SECONDS } else { 0.0 };
                distance.starting()
                    + distance.starting_runtime()
                    + distance.copying(files as f64)
                    + trial
            }
        })
}

/// Returns the time that a running process takes to get to node `id`, and the part of that in which its memory fills the link.
fn moving(id: NodeId, request: &Request<'_>, nodes: &Nodes) -> (f64, f64) {
    if id == request.here || !request.is_running() {
        return (0.0, 0.0);
    }
    let distance = |node| match request.stage {
        Stage::Running(it) => Some(nodes.distance(node)?.compressing(it.compressed_away)),
        _ => nodes.distance(node),
    };
    let (memory, from, to) = (request.memory_on(id), distance(request.here), distance(id));
    let there = distance::moving(memory, from, to);
    let back = match request.stage {
        Stage::Running(it) if !it.is_measured && to.is_some() => {
            WAY_BACK * distance::moving(memory, to, None)
        }
        _ => 0.0,
    };
    (
        there + back + distance::comparing(request.usage.inherited),
        there - distance::moving(0, from, to),
    )
}
