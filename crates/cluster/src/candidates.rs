//! Nodes that a process could go to: which are barred, how long the process would take there, what
//! it would cost others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::Rng;

use crate::cost::Scale;
use crate::distance::{self, Route};
use crate::explanation::{Action, Decision, Figures, Why};
use crate::link::Links;
use crate::load::{JOBS_VERSION, Known, Load, NodeId, shares};
use crate::program::{Basis, Need};
use crate::random::below;
use crate::settings::Settings;

/// A node without the memory for what runs there is slower by this factor: it swaps.
pub const THRASHING: f64 = 10.0;

/// Restrictions of a process by its user.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rules {
    /// The process stays where it is (`--lock`).
    pub locked: bool,
    /// The process runs at home only (`--home`).
    pub home: bool,
    /// Nodes on which the process may run besides its home; all if `None`.
    pub allowed: Option<Arc<[NodeId]>>,
}

impl Rules {
    pub(crate) fn allow(&self, node: NodeId) -> bool {
        self.allowed
            .as_ref()
            .is_none_or(|nodes| nodes.contains(&node))
    }
}

/// A process that looks for a node, and its restrictions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Query<'a> {
    pub(crate) need: &'a Need,
    /// Remaining CPU time of each of `threads`, in seconds at reference speed.
    pub(crate) cpu: f64,
    /// Threads that want a core at the same time; at least 1.
    pub(crate) threads: f64,
    pub(crate) rules: &'a Rules,
    pub(crate) home: NodeId,
    /// Load of its home, if that is known.
    pub(crate) home_load: Option<&'a Load>,
    pub(crate) links: &'a dyn Links,
    /// Nodes that are barred because a process is in transit to them.
    pub(crate) in_flight: &'a [NodeId],
    pub(crate) origin: Origin,
    pub(crate) now: Duration,
    pub(crate) settings: &'a Settings,
    pub(crate) scale: Scale,
    /// Growth of memory in bytes a second, if memory on the new node must last; `None`: the caller
    /// has checked it.
    pub(crate) growth: Option<f64>,
}

/// Where a process comes from.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Origin {
    /// It is a command that is about to start.
    Start,
    /// It runs on this node.
    Node(NodeId),
}

/// One node that the process could go to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate {
    pub(crate) node: NodeId,
    /// Seconds until the process is done there.
    pub(crate) seconds: f64,
    /// Part of `seconds` for getting there.
    pub(crate) moving: f64,
    /// Round-trip time between there and home in seconds.
    pub(crate) round_trip: f64,
    pub(crate) cost: f64,
}

impl Candidate {
    /// Returns the decision to go to this node, whose figures are added to `figures`.
    pub(crate) fn decision(&self, why: Why, figures: Figures) -> Decision {
        Decision {
            action: Action::Go(self.node),
            why,
            figures: Figures {
                there: self.seconds,
                moving: self.moving,
                round_trip: figures.round_trip.max(self.round_trip),
                cost_there: self.cost,
                ..figures
            },
        }
    }
}

/// Consequences of staying.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Staying {
    /// Seconds until the process is done.
    pub(crate) seconds: f64,
    /// Cost to other processes.
    pub(crate) cost: f64,
}

/// True if being done after `there` seconds instead of `here` is worth it. A program that starts has nothing to lose yet.
pub(crate) fn is_sooner(here: f64, there: f64, start: bool, settings: &Settings) -> bool {
    match start {
        true => there < here,
        false => there * (1.0 + settings.gain) < here && here - there >= settings.gain_seconds,
    }
}

/// Seconds for so much CPU time at this share of a core, with so many seconds of waiting for home in each of it.
pub(crate) fn seconds(cpu: f64, share: f64, waiting: f64) -> f64 {
    cpu * (1.0 / share + waiting)
}

/// Owner of a process on a node, and whether the node's load includes it already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum As {
    /// An own process of the node, not counted yet.
    Own,
    /// An own process of the node, counted.
    OwnHere,
    /// A guest, not counted yet.
    Guest,
    /// A guest, counted.
    GuestHere,
}

/// Speed on a node of each of a process's runnable `threads`, in reference cores.
pub(crate) fn share(node: &Load, whose: As, threads: f64, settings: &Settings) -> f64 {
    let (own, guests) = (f64::from(node.runnable_own), node.runnable_guests());
    let (own, guests) = match whose {
        As::Own => (own + threads, guests),
        As::OwnHere => (own.max(threads), guests),
        As::Guest => (own, guests + threads),
        As::GuestHere => (own, guests.max(threads)),
    };
    let shares = shares(f64::from(node.cores), own, guests, settings.own_priority);
    let of_core = match whose {
        As::Own | As::OwnHere => shares.own,
        As::Guest | As::GuestHere => shares.guest,
    };
    f64::from(node.speed) * of_core
}

/// True if processes wait for memory at the node, however much of it is free.
pub(crate) fn pressed(node: &Load, settings: &Settings) -> bool {
    f64::from(node.memory_pressure) > settings.memory_pressure
}

/// True if a guest's memory would leave the node its reserve.
pub(crate) fn fits(node: &Load, memory: u64, settings: &Settings) -> bool {
    let reserve = node.memory as f64 * settings.memory_reserve;
    node.memory_free as f64 >= memory as f64 + reserve && !pressed(node, settings)
}

/// True if memory there lasts for some time after a guest has arrived whose memory grows by
/// `growth` bytes a second.
pub(crate) fn lasts(node: &Load, memory: u64, growth: f64, settings: &Settings) -> bool {
    let reserve = node.memory as f64 * settings.memory_reserve;
    let free = node.memory_free as f64 - memory as f64 - reserve;
    free >= (f64::from(node.memory_growth) + growth) * settings.memory_lasts
}

impl Query<'_> {
    /// Reason why the process cannot go to this node, if there is one.
    fn bar(&self, known: &Known) -> Option<Why> {
        let Known { load, .. } = known;
        let at_home = load.node == self.home;
        let memory = self.need.memory;
        let runs_out = |growth| !lasts(load, memory, growth, self.settings);
        if known.age(self.now) > self.settings.vector_age {
            Some(Why::NothingKnown)
        } else if load.version != JOBS_VERSION {
            Some(Why::Version)
        } else if !at_home && (self.rules.home || !self.rules.allow(load.node)) {
            Some(Why::NotAllowed)
        } else if self.need.features.missing_in(load.features).0 != 0 {
            Some(Why::Features)
        } else if !at_home && (load.closed || load.guests >= load.guests_max) {
            Some(Why::NoGuests)
        } else if !fits(load, memory, self.settings) || self.growth.is_some_and(runs_out) {
            Some(Why::NoMemory)
        } else if self.in_flight.contains(&load.node) {
            Some(Why::OneInFlight)
        } else {
            None
        }
    }

    /// The route between `node` and home; `None` for home itself.
    pub(crate) fn route(&self, node: NodeId) -> Option<Route> {
        let link = (node != self.home).then(|| self.links.between(self.home, node))?;
        Some(
            self.home_load
                .map_or(Route::new(link), |home| Route::to(home, link)),
        )
    }

    /// Seconds that the process waits for home on `node`, in each second of CPU time.
    pub(crate) fn waiting(&self, node: NodeId) -> f64 {
        self.route(node)
            .map_or(0.0, |route| route.waiting(&self.need.traffic))
    }

    /// Seconds that it takes to get the process to `node`.
    pub(crate) fn moving(&self, node: NodeId) -> f64 {
        let (to, memory) = (self.route(node), self.need.memory);
        match self.origin {
            Origin::Start => to.map_or(0.0, |route| {
                // Where caches fill too slowly, a program that needs them is fetched home. Once it has run on a host, home has
                // its history, and fills them in one go.
                let is_trial =
                    route.cold_round_trips().is_none() && self.need.basis != Basis::Measurement;
                let trial = if is_trial { self.settings.trial } else { 0.0 };
                route.starting_runtime()
                    + route.copying(self.need.files as f64)
                    + route.starting()
                    + trial
            }),
            Origin::Node(from) => {
                let may_return = to.is_some() && self.need.basis != Basis::Measurement;
                let back = self.settings.way_back * distance::moving(memory, to, None);
                let there = distance::moving(memory, self.route(from), to);
                // A process whose lifetime is a guess may end at once, and its job then waits for the whole move.
                let is_bet = to.is_some() && self.need.basis == Basis::Guess;
                let staked = (there - self.settings.stake).max(0.0);
                there + if may_return { back } else { 0.0 } + if is_bet { staked } else { 0.0 }
            }
        }
    }

    /// The node as a place for the process, or the reason against it.
    pub(crate) fn candidate(
        &self,
        load: &Load,
        staying: Option<Staying>,
    ) -> Result<Candidate, Why> {
        let whose = if load.node == self.home {
            As::Own
        } else {
            As::Guest
        };
        let (share, moving) = (
            share(load, whose, self.threads, self.settings),
            self.moving(load.node),
        );
        let seconds = moving + seconds(self.cpu, share, self.waiting(load.node));
        let start = matches!(self.origin, Origin::Start);
        let loses = |there, s: Staying| !is_sooner(s.seconds, there, start, self.settings);
        if let Some(staying) = staying.filter(|staying| loses(seconds, *staying)) {
            let is_busy = loses(self.cpu / share, staying) || load.node == self.home;
            return Err(if is_busy { Why::NoGain } else { Why::TooFar });
        }
        let cost = self.scale.marginal(
            load,
            f64::from(load.runnable),
            load.memory_used(),
            self.need.memory,
        );
        if staying.is_some_and(|s| cost >= s.cost) {
            return Err(Why::DearThere);
        }
        Ok(Candidate {
            node: load.node,
            seconds,
            moving,
            round_trip: self
                .route(load.node)
                .map_or(0.0, |route| route.round_trip()),
            cost,
        })
    }

    /// The best of the known nodes: among those where the process is done soonest, or nearly, the
    /// one with the smallest opportunity cost, random among near-equals. If the process can stay,
    /// only nodes count where it is done sooner and costs less. Otherwise the reason why there is
    /// none. Counts into `figures`.
    pub(crate) fn best<'k>(
        &self,
        known: impl Iterator<Item = &'k Known>,
        staying: Option<Staying>,
        figures: &mut Figures,
        random: &mut impl Rng,
    ) -> Result<Candidate, Why> {
        let mut candidates: Vec<Candidate> = Vec::new();
        let mut refused: BTreeMap<Why, u32> = BTreeMap::new();
        for known in known {
            figures.nodes += 1;
            let outcome = match self.bar(known) {
                Some(why) => {
                    figures.barred += 1;
                    Err(why)
                }
                None => self.candidate(&known.load, staying),
            };
            match outcome {
                Ok(candidate) => candidates.push(candidate),
                Err(why) => *refused.entry(why).or_default() += 1,
            }
        }
        // Among the nodes where the process is done soonest, or nearly, take the one where it costs
        // others least.
        let soonest = candidates
            .iter()
            .map(|c| c.seconds)
            .fold(f64::INFINITY, f64::min);
        candidates.retain(|c| c.seconds <= soonest * (1.0 + self.settings.near_soonest));
        let smallest = candidates
            .iter()
            .map(|c| c.cost)
            .fold(f64::INFINITY, f64::min);
        candidates.retain(|c| c.cost <= smallest * (1.0 + self.settings.near_equal));
        let chosen = candidates.get(below(random, candidates.len())).copied();
        chosen.ok_or_else(|| {
            // The most frequent reason; of equally frequent ones always the same.
            refused
                .into_iter()
                .max_by_key(|(_, count)| *count)
                .map_or(Why::NothingKnown, |(why, _)| why)
        })
    }
}
