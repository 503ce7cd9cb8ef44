//! Decides what leaves a node: once a step, for its guests and for its own processes.
//!
//! In this order: processes of a home that drains; guests of a node that drains; whatever must go
//! so that memory suffices (memory ushering); guests that forward too many calls; as many processes
//! as would be done sooner elsewhere. Each departure counts on its new node before the next process
//! is considered.

use std::time::Duration;

use rand::Rng;

use crate::candidates::{As, Origin, Query, Rules, Staying, fits, lasts, seconds, share};
use crate::cost::Scale;
use crate::explanation::{Action, Decision, Figures, Why};
use crate::link::Links;
use crate::load::{Known, Load, NodeId};
use crate::program::Need;
use crate::settings::Settings;
use crate::ushering::usher;

/// A process that runs on this node.
#[derive(Debug, Clone, Copy)]
pub struct Running<'a> {
    /// Identifies the process for the caller.
    pub process: u64,
    /// Home node of the process.
    pub home: NodeId,
    /// Expected need in all; memory and traffic as they are now, if that is more.
    pub need: Need,
    /// CPU time used on all nodes, in seconds at reference speed.
    pub used: f64,
    /// Its threads that want a core at the same time; at least 1. They are a load that moves with it.
    pub threads: f64,
    /// When the process arrived on this node; `None`: it began here and has never left.
    pub came: Option<Duration>,
    /// Number of its moves so far.
    pub moves: u32,
    /// Whether its job gives its processes [slots](crate::slots).
    pub is_placed: bool,
    /// The only node to which that job lets it move for speed.
    pub better: Option<NodeId>,
    /// For a guest: the load of its home, as reported over the connection of its job.
    pub home_load: Option<Known>,
    /// Restrictions by the user.
    pub rules: &'a Rules,
    /// Whether the process is already leaving.
    pub leaving: bool,
    /// Growth of its memory in bytes a second.
    pub growth: f64,
}

/// State of a node at the moment of a decision.
#[derive(Debug, Clone, Copy)]
pub struct Step<'a> {
    /// This node: runnable processes damped as [`local`](crate::load::Damped::local), the rest
    /// undamped.
    pub here: &'a Load,
    /// Processes that run here.
    pub processes: &'a [Running<'a>],
    /// Other nodes; what is in transit to them counts as arrived.
    pub known: &'a [Known],
    /// Links between homes and hosts.
    pub links: &'a dyn Links,
    /// Number of nodes in the cluster, known or not.
    pub nodes: usize,
    /// Nodes to which a process is in transit from here.
    pub in_flight: &'a [NodeId],
    /// Bytes in use here by processes that are in transit to other nodes.
    pub leaving: u64,
    /// Present time.
    pub now: Duration,
}

/// A process that is to move.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Order {
    /// The process.
    pub process: u64,
    /// New node, and the reason.
    pub decision: Decision,
    /// Seconds to be charged to home's [budget](crate::move_budget). A move that is necessary, or relieves home, costs nothing.
    pub charge: f64,
}

/// Most processes that leave in one step only to be done sooner.
const BALANCED_MAX: usize = 16;
/// Factor by which a guest must be done sooner at a home without a free core, to be fetched for its calls.
const BUSY_HOME_GAIN: f64 = 2.0;
/// A process that has been placed is moved for a better core only after so many seconds of CPU time, and this multiple of what
/// the move takes.
const SHORT_SECONDS: f64 = 0.5;
const MOVES_COMPUTED: f64 = 2.0;
/// Most triplings of the shortest stay: some four minutes.
const TRIPLINGS_MAX: u32 = 5;

/// Decides what leaves in this step, in order of urgency.
pub fn leave(step: &Step<'_>, settings: &Settings, random: &mut impl Rng) -> Vec<Order> {
    let mut orders = Vec::new();
    let mut taken: Vec<NodeId> = step.in_flight.to_vec();
    let movable: Vec<&Running<'_>> = step
        .processes
        .iter()
        .filter(|p| !p.leaving && !p.rules.locked)
        .collect();
    for process in &movable {
        let home_load = process.home_load.as_ref();
        if process.home != step.here.node && home_load.is_some_and(|known| known.load.closed) {
            orders.push(home(step, process, Why::HomeDrains, settings));
        }
    }
    if !orders.is_empty() {
        return orders;
    }
    if step.here.closed {
        for process in &movable {
            if process.home != step.here.node {
                orders.push(drain(step, process, &mut taken, settings, random));
            }
        }
        return orders;
    }
    let short = usher(step, &movable, settings, random);
    if !short.is_empty() {
        return short;
    }
    for process in &movable {
        orders.extend(too_many_calls(step, process, &mut taken, settings));
    }
    if orders.is_empty() && step.here.runnable > 0.0 {
        orders.extend(balance(step, &movable, &taken, settings, random));
    }
    orders
}

/// Reason why this process stays in this step, or where it would go: for `mosps --why`.
pub fn explain(
    step: &Step<'_>,
    process: &Running<'_>,
    settings: &Settings,
    random: &mut impl Rng,
) -> Decision {
    consider(step, process, step.in_flight, settings, random)
}

impl Running<'_> {
    /// Whether the process has to stay a while yet. Stays grow with each move, so nothing goes to and fro for long.
    fn just_came(&self, now: Duration, settings: &Settings) -> bool {
        let stay = settings.residency * 3_u32.pow(self.moves.saturating_sub(1).min(TRIPLINGS_MAX));
        self.came.is_some_and(|came| now < came + stay)
    }

    fn may_gain_on(&self, node: NodeId) -> bool {
        !self.is_placed || self.better == Some(node)
    }

    /// Whether the process was placed on node `here`, and is too short for a move of so many `seconds`.
    fn is_short(&self, here: &Load, seconds: f64) -> bool {
        self.is_placed
            && self.used / f64::from(here.speed) < SHORT_SECONDS.max(MOVES_COMPUTED * seconds)
    }
}

impl Step<'_> {
    fn scale(&self) -> Scale {
        let known = self.known.iter().map(|k| &k.load);
        Scale::of(self.nodes, known.chain(std::iter::once(self.here)))
    }

    /// How many other nodes will send a process to the same target, if they know no more than this
    /// one: the number of nodes that are about as busy, for each node that is not.
    fn rivals(&self) -> f32 {
        let busy = self.here.normalised() / 2.0;
        let rivals = self.known.iter().filter(|k| k.load.normalised() >= busy);
        let rivals = rivals.count();
        rivals as f32 / (self.known.len() - rivals).max(1) as f32
    }

    /// Share of a core that each thread of this process gets here.
    fn share(&self, process: &Running<'_>, settings: &Settings) -> f64 {
        let whose = if process.home == self.here.node {
            As::OwnHere
        } else {
            As::GuestHere
        };
        share(self.here, whose, process.threads, settings)
    }

    /// Possible new nodes: those known from gossip, and the process's home, whose load is known
    /// better.
    pub(crate) fn places<'p>(
        &'p self,
        process: &'p Running<'p>,
    ) -> impl Iterator<Item = &'p Known> {
        let home = process.home_load.as_ref();
        let others = self
            .known
            .iter()
            .filter(move |k| home.is_none() || k.load.node != process.home);
        others.chain(home)
    }

    pub(crate) fn query<'q>(
        &'q self,
        process: &'q Running<'q>,
        in_flight: &'q [NodeId],
        settings: &'q Settings,
    ) -> Query<'q> {
        Query {
            need: &process.need,
            cpu: process.need.remaining(process.used) / process.threads,
            threads: process.threads,
            rules: process.rules,
            home: process.home,
            home_load: match &process.home_load {
                Some(home) => Some(&home.load),
                None => (process.home == self.here.node).then_some(self.here),
            },
            links: self.links,
            in_flight,
            origin: Origin::Node(self.here.node),
            now: self.now,
            settings,
            scale: self.scale(),
            growth: None,
        }
    }

    pub(crate) fn figures(&self, process: &Running<'_>, settings: &Settings) -> Figures {
        let cpu = process.need.remaining(process.used);
        let (share, query) = (
            self.share(process, settings),
            self.query(process, &[], settings),
        );
        let others = (f64::from(self.here.runnable) - process.threads).max(0.0);
        let used = self.here.memory_used().saturating_sub(process.need.memory);
        Figures {
            load: f64::from(self.here.runnable) / f64::from(self.here.cores),
            cpu,
            memory: process.need.memory,
            memory_free: self.here.memory_free,
            round_trips: process.need.traffic.round_trips,
            round_trip: query
                .route(self.here.node)
                .map_or(0.0, |route| route.round_trip()),
            here: seconds(query.cpu, share, query.waiting(self.here.node)),
            cost_here: query
                .scale
                .marginal(self.here, others, used, process.need.memory),
            ..Figures::default()
        }
    }
}

/// Decides whether this process would be done sooner elsewhere.
fn consider(
    step: &Step<'_>,
    process: &Running<'_>,
    in_flight: &[NodeId],
    settings: &Settings,
    random: &mut impl Rng,
) -> Decision {
    let mut figures = step.figures(process, settings);
    let own = process.home == step.here.node;
    if process.rules.locked {
        return Decision::stay(Why::Locked, figures);
    }
    if own && process.rules.home {
        return Decision::stay(Why::KeptHome, figures);
    }
    if process.just_came(step.now, settings) {
        return Decision::stay(Why::JustCame, figures);
    }
    if process.is_placed && process.better.is_none() {
        return Decision::stay(Why::HasSlot, figures);
    }
    if own && figures.load < settings.leave_above {
        return Decision::stay(Why::HomeIdle, figures);
    }
    let staying = Staying {
        seconds: figures.here,
        cost: figures.cost_here,
    };
    let query = Query {
        growth: Some(process.growth),
        ..step.query(process, in_flight, settings)
    };
    let places = step
        .places(process)
        .filter(|known| process.may_gain_on(known.load.node));
    let found = query.best(places, Some(staying), &mut figures, random);
    match found {
        Err(why) => Decision::stay(why, figures),
        Ok(best) if process.is_short(step.here, best.moving) => Decision::stay(Why::Short, figures),
        Ok(best) => best.decision(Why::Sooner, figures),
    }
}

/// Processes that gain by leaving, the greatest gain first. Each counts on its new node before the
/// next is considered.
fn balance(
    step: &Step<'_>,
    movable: &[&Running<'_>],
    in_flight: &[NodeId],
    settings: &Settings,
    random: &mut impl Rng,
) -> Vec<Order> {
    let mut orders = Vec::new();
    let (mut here, mut known) = (*step.here, step.known.to_vec());
    let (mut left, mut in_flight) = (movable.to_vec(), in_flight.to_vec());
    let each = 1.0 + step.rivals();
    while orders.len() < BALANCED_MAX {
        let now = Step {
            here: &here,
            known: &known,
            ..*step
        };
        let Some((at, order)) = gains_most(&now, &left, &in_flight, settings, random) else {
            break;
        };
        let process = left.swap_remove(at);
        orders.push(order);
        let Action::Go(to) = order.decision.action else {
            break;
        };
        let threads = process.threads as f32;
        here.runnable = (here.runnable - threads).max(0.0);
        if process.home == here.node {
            here.runnable_own = (here.runnable_own - threads).max(0.0);
        }
        match known.iter_mut().find(|known| known.load.node == to) {
            Some(Known { load, .. }) => {
                load.runnable += each * threads;
                load.guests += 1;
                load.memory_free = load.memory_free.saturating_sub(process.need.memory);
                load.memory_growth += process.growth as f32;
            }
            // The load of its home is known to each guest separately.
            None => in_flight.push(to),
        }
    }
    orders
}

/// The process that gains most, if any gains: its place in the list, and the order.
fn gains_most(
    step: &Step<'_>,
    movable: &[&Running<'_>],
    in_flight: &[NodeId],
    settings: &Settings,
    random: &mut impl Rng,
) -> Option<(usize, Order)> {
    let mut best: Option<(usize, Order)> = None;
    for (at, process) in movable.iter().enumerate() {
        let decision = consider(step, process, in_flight, settings, random);
        let gain = |d: &Decision| d.figures.here / d.figures.there;
        if decision.action != Action::Stay
            && best.is_none_or(|(_, b)| gain(&b.decision) < gain(&decision))
        {
            let relieves_home = process.home == step.here.node && process.moves <= 1;
            let order = Order {
                process: process.process,
                decision,
                charge: if relieves_home {
                    0.0
                } else {
                    decision.figures.moving
                },
            };
            best = Some((at, order));
        }
    }
    best
}

/// An order to go to the best of these places, without comparing it with staying; `None` if the
/// process can go to none.
pub(crate) fn to_best<'k>(
    step: &Step<'_>,
    process: &Running<'_>,
    why: Why,
    places: impl Iterator<Item = &'k Known>,
    in_flight: &[NodeId],
    settings: &Settings,
    random: &mut impl Rng,
) -> Option<(NodeId, Order)> {
    let mut figures = step.figures(process, settings);
    let query = step.query(process, in_flight, settings);
    let best = query.best(places, None, &mut figures, random).ok()?;
    let order = Order {
        process: process.process,
        decision: best.decision(why, figures),
        charge: 0.0,
    };
    Some((best.node, order))
}

/// Sends a guest of a node that drains to a node with room, else home.
fn drain(
    step: &Step<'_>,
    guest: &Running<'_>,
    taken: &mut Vec<NodeId>,
    settings: &Settings,
    random: &mut impl Rng,
) -> Order {
    let (why, places) = (Why::Draining, step.places(guest));
    let Some((node, order)) = to_best(step, guest, why, places, taken, settings, random) else {
        return home(step, guest, why, settings);
    };
    taken.push(node);
    order
}

/// Sends a guest home that spends too much of its time on forwarding, unless it is done sooner here
/// all the same.
fn too_many_calls(
    step: &Step<'_>,
    process: &Running<'_>,
    taken: &mut Vec<NodeId>,
    settings: &Settings,
) -> Option<Order> {
    let home_load = process.home_load.as_ref()?;
    if process.home == step.here.node
|| !process.may_gain_on(process.home)
        || taken.contains(&process.home)
        // Its first stay is the shortest after any number of moves: it may have left home by mistake.
        || process.came.is_some_and(|came| step.now < came + settings.residency)
        || !fits(&home_load.load, process.need.memory, settings)
        || !lasts(
            &home_load.load,
            process.need.memory,
            process.growth,
            settings,
        )
    {
        return None;
    }
    let running = 1.0 / step.share(process, settings);
    let forwarding = step.query(process, &[], settings).waiting(step.here.node);
    if forwarding <= settings.forwarding * (running + forwarding) {
        return None;
    }
    let order = home(step, process, Why::Forwarding, settings);
    let there = step
        .query(process, taken, settings)
        .candidate(&home_load.load, None)
        .ok()?;
    // At a busy home it takes from others what it gains, and what it gets done here is lost.
    let is_busy = home_load.load.runnable >= home_load.load.cores as f32;
    if there.seconds * if is_busy { BUSY_HOME_GAIN } else { 1.0 } >= order.decision.figures.here {
        return None;
    }
    taken.push(process.home);
    // Undoing a wrong placement takes nothing from anybody at an idle home.
    let charge = if is_busy || process.moves > 1 {
        there.moving
    } else {
        0.0
    };
    Some(Order { charge, ..order })
}

fn home(step: &Step<'_>, guest: &Running<'_>, why: Why, settings: &Settings) -> Order {
    Order {
        process: guest.process,
        decision: Decision {
            action: Action::Go(guest.home),
            why,
            figures: Figures {
                moving: step.query(guest, &[], settings).moving(guest.home),
                ..step.figures(guest, settings)
            },
        },
        charge: 0.0,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::link::{Link, Traffic};
    use crate::load::Features;
    use crate::load::tests::idle;
    use crate::program::Basis;
    use crate::random::Random;

    pub(crate) const MIB: u64 = 1 << 20;
    pub(crate) const NOW: Duration = Duration::from_secs(100);
    const ME: NodeId = NodeId(1);

    pub(crate) fn running(process: u64, home: u64, rules: &Rules) -> Running<'_> {
        Running {
            process,
            home: NodeId(home),
            need: Need {
                cpu: 60.0,
                memory: 100 * MIB,
                traffic: Traffic::of_round_trips(10.0),
                features: Features(1),
                ..Need::default()
            },
            used: 1.0,
            threads: 1.0,
            came: Some(Duration::ZERO),
            moves: 1,
            is_placed: false,
            better: Some(NodeId(2)),
            home_load: (home != ME.0).then(|| known(idle(home))),
            rules,
            leaving: false,
            growth: 0.0,
        }
    }

    pub(crate) fn known(load: Load) -> Known {
        Known { load, taken: NOW }
    }

    fn here(runnable: f32, own: f32) -> Load {
        Load {
            runnable,
            runnable_own: own,
            ..idle(ME.0)
        }
    }

    pub(crate) fn step<'a>(
        here: &'a Load,
        processes: &'a [Running<'a>],
        known: &'a [Known],
    ) -> Step<'a> {
        Step {
            here,
            processes,
            known,
            links: &Link::LOOPBACK,
            nodes: 3,
            in_flight: &[],
            leaving: 0,
            now: NOW,
        }
    }

    fn decide(
        here: &Load,
        processes: &[Running<'_>],
        known: &[Known],
        in_flight: &[NodeId],
    ) -> Vec<(u64, Action, Why)> {
        let step = Step {
            in_flight,
            ..step(here, processes, known)
        };
        leave(&step, &Settings::default(), &mut Random::new(1))
            .iter()
            .map(|o| (o.process, o.decision.action, o.decision.why))
            .collect()
    }

    #[test]
    fn one_of_two_goes_to_the_idle_node_and_a_lone_one_stays() {
        let rules = Rules::default();
        let two = [running(10, 1, &rules), running(11, 1, &rules)];
        let idle2 = [known(idle(2))];
        let orders = decide(&here(2.0, 2.0), &two, &idle2, &[]);
        assert_eq!(orders.len(), 1, "the other stays");
        assert_eq!(
            (orders[0].1, orders[0].2),
            (Action::Go(NodeId(2)), Why::Sooner)
        );
        assert!(decide(&here(1.0, 1.0), &two[..1], &idle2, &[]).is_empty());
        assert!(
            decide(&here(2.0, 2.0), &two, &idle2, &[NodeId(2)]).is_empty(),
            "one in flight to that node"
        );
    }

    #[test]
    fn a_process_does_not_flee_from_its_own_threads() {
        let rules = Rules::default();
        let mut process = running(10, 1, &rules);
        process.threads = 16.0;
        let goes = |runnable, cores| {
            let here = Load {
                cores: 8,
                ..here(runnable, runnable)
            };
            let there = known(Load { cores, ..idle(2) });
            !decide(&here, &[process], &[there], &[]).is_empty()
        };
        assert!(!goes(16.0, 2) && !goes(16.0, 8) && !goes(32.0, 2));
        assert!(goes(16.0, 16) && goes(32.0, 8));
    }

    #[test]
    fn half_of_them_go_at_once_and_fewer_if_others_send_there_too() {
        let rules = Rules::default();
        let all: Vec<Running<'_>> = (0..16).map(|n| running(n, 1, &rules)).collect();
        let busy = |node| Load {
            node: NodeId(node),
            ..here(16.0, 16.0)
        };
        let alone = decide(&busy(1), &all, &[known(idle(2))], &[]).len();
        assert!((6..=8).contains(&alone), "{alone}");
        let nodes = [known(idle(2)), known(busy(3)), known(busy(4))];
        let one_of_three = decide(&busy(1), &all, &nodes, &[]).len();
        assert!((2..=4).contains(&one_of_three), "{one_of_three}");
    }

    #[test]
    fn none_goes_to_be_done_sooner_where_memory_soon_runs_out() {
        let rules = Rules::default();
        let mut two = [running(10, 1, &rules), running(11, 1, &rules)];
        let mut there = idle(2);
        there.memory_free = 1000 * MIB;
        let goes = |two: &[Running<'_>], there| {
            !decide(&here(2.0, 2.0), two, &[known(there)], &[]).is_empty()
        };
        assert!(goes(&two, there));
        there.memory_growth = (50 * MIB) as f32;
        assert!(!goes(&two, there));
        there.memory_growth = 0.0;
        two.iter_mut().for_each(|p| p.growth = (50 * MIB) as f64);
        assert!(!goes(&two, there));
    }

    #[test]
    fn locked_new_and_nearly_finished_processes_stay() {
        let locked = Rules {
            locked: true,
            ..Rules::default()
        };
        let rules = Rules::default();
        let just_came = Running {
            came: Some(NOW),
            ..running(11, 1, &rules)
        };
        let mut nearly_done = running(12, 1, &rules);
        nearly_done.need.cpu = 0.05;
        nearly_done.used = 0.03;
        let three = [running(10, 1, &locked), just_came, nearly_done];
        assert!(decide(&here(3.0, 3.0), &three, &[known(idle(2))], &[]).is_empty());
        let (here, known) = (here(3.0, 3.0), [known(idle(2))]);
        let step = Step {
            nodes: 2,
            ..step(&here, &three, &known)
        };
        let why = |p| explain(&step, p, &Settings::default(), &mut Random::new(1)).why;
        assert_eq!(
            three.iter().map(why).collect::<Vec<_>>(),
            [Why::Locked, Why::JustCame, Why::NoGain]
        );
    }

    #[test]
    fn a_short_program_stays_where_it_was_placed() {
        let rules = Rules::default();
        let moves = |is_placed, basis, used| {
            let mut process = Running {
                is_placed,
                used,
                ..running(10, 1, &rules)
            };
            process.need = Need {
                cpu: 0.3,
                memory: MIB,
                basis,
                ..process.need
            };
            !decide(&here(8.0, 8.0), &[process], &[known(idle(2))], &[]).is_empty()
        };
        assert!(!moves(true, Basis::Measurement, 0.1));
        assert!(moves(false, Basis::Measurement, 0.1));
        assert!(!moves(true, Basis::Guess, 0.1));
        assert!(moves(true, Basis::Measurement, 1.0));
    }

    #[test]
    fn a_guest_that_forwards_too_much_goes_home_unless_home_is_worse() {
        let rules = Rules::default();
        let mut chatty = running(10, 9, &rules);
        chatty.need.traffic.round_trips = 50_000.0;
        let orders = decide(&here(1.0, 0.0), &[chatty], &[], &[]);
        assert_eq!(orders, [(10, Action::Go(NodeId(9)), Why::Forwarding)]);
        chatty.home_load = Some(known(Load {
            runnable: 20.0,
            runnable_own: 20.0,
            ..idle(9)
        }));
        chatty.need.traffic.round_trips = 15_000.0;
        assert!(decide(&here(1.0, 0.0), &[chatty], &[], &[]).is_empty());
    }

    #[test]
    fn a_home_without_a_free_core_fetches_a_guest_only_for_a_twofold_gain() {
        let rules = Rules::default();
        let is_fetched = |runnable, round_trips| {
            let mut guest = running(10, 9, &rules);
            guest.need.traffic.round_trips = round_trips;
            guest.home_load = Some(known(Load {
                cores: 8,
                runnable,
                runnable_own: runnable,
                ..idle(9)
            }));
            let orders = decide(&here(1.0, 0.0), &[guest], &[], &[]);
            orders.iter().any(|(_, _, why)| *why == Why::Forwarding)
        };
        // It waits for as long as it computes, or three times as long.
        let once = 1.0
            / crate::distance::Route::new(Link::LOOPBACK).waiting(&Traffic::of_round_trips(1.0));
        assert!(is_fetched(7.0, 1.1 * once));
        assert!(!is_fetched(8.0, 1.1 * once));
        assert!(is_fetched(8.0, 3.0 * once));
    }

    /// Whether a process leaves a node with two runnable ones; the other node, or its home, is idle behind `link`.
    fn leaves_over(link: Link, process: Running<'_>) -> bool {
        let (here, processes, known) = (here(2.0, 2.0), [process], [known(idle(9))]);
        let step = Step {
            links: &link,
            nodes: 2,
            ..step(&here, &processes, &known)
        };
        !leave(&step, &Settings::default(), &mut Random::new(1)).is_empty()
    }

    #[test]
    fn on_a_link_that_has_become_slow_a_guest_comes_home_only_if_that_is_sooner() {
        let (rules, slow) = (Rules::default(), Link::new(100.0, 10.0));
        let mut guest = running(10, 9, &rules);
        assert!(leaves_over(slow, guest));
        guest.need.memory = 1000 * MIB;
        assert!(!leaves_over(slow, guest), "its memory takes too long");
        (guest.need.memory, guest.need.cpu) = (100 * MIB, 1.1);
        assert!(!leaves_over(slow, guest), "it is nearly done");
    }

    #[test]
    fn a_long_move_is_not_staked_on_a_guess() {
        let rules = Rules::default();
        let leaves = |mib, used| {
            let mut process = running(10, 1, &rules);
            process.need.basis = crate::program::Basis::Guess;
            process.need.traffic = Traffic::default();
            (process.need.memory, process.used) = (mib * MIB, used);
            leaves_over(Link::new(20.0, 100.0), process)
        };
        assert!(!leaves(72, 6.0));
        assert!(leaves(72, 10.0) && leaves(12, 1.2));
    }

    #[test]
    fn the_way_back_counts_and_each_move_prolongs_the_next_stay() {
        let (rules, link) = (Rules::default(), Link::new(1.0, 1000.0));
        let own = running(10, 1, &rules);
        assert!(leaves_over(link, own));
        assert!(!leaves_over(
            Link {
                inbound: 2e5,
                ..link
            },
            own
        ));
        let came = Some(NOW - Duration::from_secs(5));
        assert!(leaves_over(
            link,
            Running {
                came,
                moves: 2,
                ..own
            }
        ));
        assert!(!leaves_over(
            link,
            Running {
                came,
                moves: 4,
                ..own
            }
        ));
    }

    #[test]
    fn processes_of_a_home_that_drains_are_called_home() {
        let (rules, locked) = (
            Rules::default(),
            Rules {
                locked: true,
                ..Rules::default()
            },
        );
        let mut of_closed = running(10, 9, &rules);
        of_closed.home_load = Some(known(Load {
            closed: true,
            ..idle(9)
        }));
        let mut kept = running(11, 9, &locked);
        kept.home_load = of_closed.home_load;
        let processes = [of_closed, kept, running(12, 8, &rules)];
        let orders = decide(&here(1.0, 0.0), &processes, &[], &[]);
        let went: Vec<_> = orders.iter().map(|o| (o.0, o.2)).collect();
        assert_eq!(went, [(10, Why::HomeDrains)]);
    }

    #[test]
    fn a_node_that_drains_sends_all_guests_away_and_keeps_its_own() {
        let rules = Rules::default();
        let mut closed = here(3.0, 1.0);
        closed.closed = true;
        let three = [
            running(10, 9, &rules),
            running(11, 8, &rules),
            running(12, 1, &rules),
        ];
        let orders = decide(&closed, &three, &[], &[]);
        let went: Vec<u64> = orders.iter().map(|o| o.0).collect();
        assert_eq!(went, [10, 11]);
        assert!(orders.iter().all(|o| o.2 == Why::Draining));
    }
}
