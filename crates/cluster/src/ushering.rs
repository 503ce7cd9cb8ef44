//! Memory ushering: what leaves a node before its memory runs out.
//!
//! A node looks ahead. Free memory, now and when all processes in transit have left, has to suffice
//! for the growth until the next check, until an order is given and until the memory has followed.
//! If it does not, the smallest set of processes leaves that makes room: guests before the node's
//! own, to nodes that are not in need themselves when they have them.
//!
//! The amount that a node frees, and the amount that must be free on a node that receives a
//! process, are larger than the one at which ushering begins: so nothing moves to and fro. If no
//! such node exists because all grow too fast, the process goes where memory lasts for at least
//! twice the time: two growing processes are better off apart, one alone gains nothing.

use crate::evictions::{Order, Plan, Resident, Step};
use crate::explanation::Why;
use crate::load::Known;
use crate::tuning::MEMORY_LOW;

/// Most processes for which a place is sought in one step: the next step continues.
const TRIES_MAX: usize = 64;

/// Decides what has to leave; nothing while memory suffices.
pub(crate) fn usher(step: &Step<'_>) -> Vec<Order> {
    let mut plan = Plan::default();
    let mut left = Vec::from_iter(step.processes.iter().filter(|it| it.usage.memory > 0));
    let all = left.iter().map(|it| it.usage.memory);
    if !is_due(step, all.fold(0, u64::saturating_add)) {
        return Vec::new();
    }
    for _ in 0..TRIES_MAX {
        if missing(step, &plan, None) <= 0.0 {
            break;
        }
        // Guests first. The smallest that suffices; if none does, the largest.
        let order = |it: &Resident<'_>| {
            let (enough, memory) = (missing(step, &plan, Some(it)) <= 0.0, it.usage.memory);
            let by_memory = if enough { memory } else { u64::MAX - memory };
            (it.home == step.here.node, !enough, by_memory, it.process)
        };
        let Some(at) = (0..left.len()).min_by_key(|at| order(left[*at])) else {
            break;
        };
        let process = left.swap_remove(at);
        if let Some(order) = to_room(step, process, &plan) {
            plan.add(process, order);
        }
    }
    // A smaller set has left sooner: there may still be time.
    match is_due(step, plan.memory) {
        true => plan.orders,
        false => Vec::new(),
    }
}

/// Whether too little would be free by the time that `memory` bytes have left, if they began only now and took no memory with them.
fn is_due(step: &Step<'_>, memory: u64) -> bool {
    let (here, goes) = (step.here, memory.saturating_add(step.leaving));
    let grown = f64::from(here.memory_growth) * step.foresight.ahead(goes);
    here.memory_usable() + (step.leaving as f64) < here.memory as f64 * MEMORY_LOW + grown
}

/// Bytes that are missing for the node's reserve to be free when all planned moves are done, and `more` as well.
fn missing(step: &Step<'_>, plan: &Plan, more: Option<&Resident<'_>>) -> f64 {
    let (memory, growth) = more.map_or((0, 0.0), |it| (it.usage.memory, it.growth));
    let goes = (plan.memory.saturating_add(memory)).saturating_add(step.leaving);
    // A departed process grows elsewhere, but its memory is still here until all has followed.
    let (all, reaction) = (f64::from(step.here.memory_growth), step.foresight.reaction);
    let others = (all - plan.growth - growth).max(0.0);
    let until_then = all * reaction + others * (step.foresight.ahead(goes) - reaction);
    until_then - step.here.memory_spare() - goes as f64
}

/// An order to go where there is room; `None` if no known node has any.
fn to_room(step: &Step<'_>, process: &Resident<'_>, plan: &Plan) -> Option<Order> {
    let spare = |known: &Known| known.load.memory_spare() - process.usage.memory as f64;
    let growth = |known: &Known| f64::from(known.load.memory_growth) + process.growth;
    // For twice as long as a move takes. Otherwise it would soon send the process away again, or another one, perhaps back.
    let has_room = |known: &Known| {
        let coming = (process.usage.memory).saturating_add(plan.bytes_for(known.load.node));
        let ahead = step.foresight.ahead(coming) + known.age(step.now).as_secs_f64();
        spare(known) >= 2.0 * growth(known) * ahead
    };
    let lasts_longer = |known: &Known| {
        let here = step.here.memory_usable() / f64::from(step.here.memory_growth);
        spare(known) >= 0.0 && spare(known) / growth(known) >= 2.0 * here
    };
    // One at a time: the state of the target after the move is not known yet.
    let is_first = plan.orders.is_empty() && step.leaving == 0;
    let relief = || is_first.then(|| step.send(process, Why::MemoryShort, plan, lasts_longer))?;
    (step.send(process, Why::MemoryShort, plan, has_room)).or_else(relief)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::evictions::evict;
    use crate::evictions::tests::{MIB, known, resident, step};
    use crate::load::tests::idle;
    use crate::load::{Load, NodeId};

    fn orders(step: &Step<'_>) -> Vec<(u64, NodeId)> {
        Vec::from_iter(evict(step).iter().map(|it| (it.process, it.decision.node)))
    }

    /// A node with `all` and `free` memory in MiB.
    fn node(node: u64, all: u64, free: u64) -> Load {
        Load {
            memory: all * MIB,
            memory_free: free * MIB,
            ..idle(node)
        }
    }

    fn process(number: u64, home: u64, mib: u64) -> Resident<'static> {
        let mut process = resident(number, home);
        process.usage.memory = mib * MIB;
        process
    }

    #[test]
    fn guests_leave_first_and_as_few_as_suffice() {
        let full = node(1, 1000, 10);
        let guest = process(10, 9, 40);
        let own = process(11, 1, 300);
        let room = [known(node(2, 1000, 900)), known(node(3, 1000, 900))];
        let both = [own, guest];
        let gone: Vec<u64> = orders(&step(&full, &both, &room))
            .iter()
            .map(|o| o.0)
            .collect();
        assert_eq!(gone, [10, 11]);
        let suffices = [own, process(10, 9, 80), process(12, 9, 500)];
        let gone: Vec<u64> = orders(&step(&full, &suffices, &room))
            .iter()
            .map(|o| o.0)
            .collect();
        assert_eq!(gone, [10], "the smallest that suffices");
        let nowhere = [known(node(2, 1000, 100))];
        assert!(orders(&step(&full, &[own], &nowhere)).is_empty());
        let plenty = node(1, 1000, 100);
        assert!(orders(&step(&plenty, &both, &room)).is_empty());
    }

    #[test]
    fn departing_memory_counts_as_free() {
        let full = node(1, 1000, 10);
        let both = [process(10, 1, 100), process(11, 1, 200)];
        let room = [known(node(2, 1000, 900))];
        let mut now = step(&full, &both, &room);
        assert_eq!(orders(&now), [(10, NodeId(2))]);
        now.leaving = 100 * MIB;
        assert!(orders(&now).is_empty());
    }

    #[test]
    fn a_node_that_fills_is_left_before_it_is_full() {
        let mut filling = node(1, 1000, 300);
        let mut both = [process(10, 1, 300), process(11, 1, 400)];
        let room = [known(node(2, 4000, 4000))];
        assert!(orders(&step(&filling, &both, &room)).is_empty());
        filling.memory_growth = (140 * MIB) as f32;
        both[0].growth = (140 * MIB) as f64;
        assert_eq!(orders(&step(&filling, &both, &room)).len(), 1);
        // The process would fill that node too, and no later.
        let as_small = [known(node(2, 1000, 500))];
        assert!(orders(&step(&filling, &both[..1], &as_small)).is_empty());
        // Two growing processes are better off apart.
        both[1].growth = (140 * MIB) as f64;
        filling.memory_growth = (280 * MIB) as f32;
        filling.memory_free = 250 * MIB;
        let apart = [known(node(2, 1000, 700))];
        assert_eq!(orders(&step(&filling, &both, &apart)), [(10, NodeId(2))]);
    }

    #[test]
    fn pressure_alone_is_a_reason_and_such_a_node_gets_nothing() {
        let mut pressed = node(1, 1000, 400);
        pressed.memory_pressure = 0.3;
        let own = [process(10, 1, 50), process(11, 1, 90), process(12, 1, 400)];
        let room = [known(node(2, 1000, 900))];
        assert_eq!(orders(&step(&pressed, &own, &room)), [(11, NodeId(2))]);
        let as_well = [known(Load {
            node: NodeId(2),
            ..pressed
        })];
        assert!(orders(&step(&pressed, &own, &as_well)).is_empty());
    }

    #[test]
    fn several_go_to_one_node_while_its_room_lasts() {
        let full = node(1, 1000, 0);
        let many: Vec<Resident<'_>> = (0..6).map(|n| process(n, 1, 30)).collect();
        let two = [known(node(2, 1000, 150)), known(node(3, 1000, 115))];
        let gone = orders(&step(&full, &many, &two));
        let to = |node| gone.iter().filter(|o| o.1 == NodeId(node)).count();
        assert_eq!((to(2), to(3)), (2, 1), "{gone:?}");
    }

    #[test]
    fn a_process_that_may_use_no_host_stays() {
        let kept = [Resident {
            allowed: Some(&[]),
            ..process(10, 1, 300)
        }];
        assert!(
            orders(&step(
                &node(1, 1000, 0),
                &kept,
                &[known(node(2, 1000, 900))]
            ))
            .is_empty()
        );
    }

    #[test]
    fn pressure_is_no_reason_while_most_memory_is_free() {
        let (pressed, own) = (
            Load {
                memory_pressure: 0.14,
                ..node(1, 23_000, 22_000)
            },
            [process(10, 1, 90)],
        );
        assert!(orders(&step(&pressed, &own, &[known(node(2, 1000, 900))])).is_empty());
    }

    #[test]
    fn a_node_under_pressure_gets_only_what_leaves_its_memory_ample() {
        let (full, own) = (node(1, 1000, 10), [process(10, 1, 90)]);
        let sent_to = |free| orders(&step(&full, &own, &[known(of(2, (2000, free, 0, 0)))])).len();
        assert_eq!([1050, 1100].map(sent_to), [0, 1]);
    }

    /// A random node: MiB in all and free, MiB a second by which it grows.
    fn any_node() -> impl Strategy<Value = (u64, u64, u64, u8)> {
        (100u64..4000, 0u64..4000, 0u64..100, 0u8..8)
    }

    fn of(number: u64, (all, free, growth, pressure): (u64, u64, u64, u8)) -> Load {
        Load {
            memory_growth: (growth * MIB) as f32,
            memory_pressure: if pressure == 0 { 0.5 } else { 0.0 },
            ..node(number, all, free.min(all))
        }
    }

    proptest! {
        /// In any cluster: no process is moved twice; a target keeps its reserve when all that it
        /// gets has arrived; and either the target is in no need then and does not send away at
        /// once what it has got, or its memory lasts longer than that of the node which they leave.
        #[test]
        fn no_target_gets_into_need(
            full in any_node(),
            others in proptest::collection::vec(any_node(), 1..6),
            sizes in proptest::collection::vec((1u64..1000, 0u64..50, any::<bool>()), 1..12),
            leaving in 0u64..500,
        ) {
            let full = of(1, full);
            let others: Vec<Known> =
                others.iter().zip(2..).map(|(o, number)| known(of(number, *o))).collect();
            let processes: Vec<Resident<'_>> = sizes.iter().zip(10..).map(|((mib, growth, own), number)| {
                let mut p = process(number, if *own { 1 } else { 99 }, *mib);
                p.growth = (growth * MIB) as f64;
                p.home_load = (!own).then(|| known(of(99, (100, 0, 0, 1))));
                p
            }).collect();
            let mut now = step(&full, &processes, &others);
            now.leaving = leaving * MIB;
            let gone = orders(&now);
            let mut asked: Vec<u64> = gone.iter().map(|o| o.0).collect();
            asked.sort_unstable();
            asked.dedup();
            prop_assert_eq!(asked.len(), gone.len());
            for known in &others {
                let come: Vec<&Resident<'_>> = processes.iter()
                    .filter(|p| gone.contains(&(p.process, known.load.node)))
                    .collect();
                if come.is_empty() {
                    continue;
                }
                prop_assert!(known.load.memory_usable() > 0.0);
                let memory: u64 = come.iter().map(|p| p.usage.memory).sum();
                let mut then = known.load;
                let reserve = then.memory_reserve();
                prop_assert!(then.memory_free as f64 >= memory as f64 + reserve);
                then.memory_free -= memory;
                then.memory_growth += come.iter().map(|p| p.growth).sum::<f64>() as f32;
                let there: Vec<Resident<'_>> = come.iter().map(|p| **p).collect();
                let back = [self::known(Load { memory_free: full.memory, ..full })];
                let lasts = |load: &Load| load.memory_free as f64 / f64::from(load.memory_growth);
                let is_relief = full.memory_usable() == 0.0 || lasts(&then) >= 2.0 * lasts(&full);
                let goes_back = !orders(&step(&then, &there, &back)).is_empty();
                prop_assert!(is_relief || !goes_back, "it would go back");
            }
        }
    }
}
