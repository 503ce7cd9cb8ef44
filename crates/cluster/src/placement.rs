//! Where the command of a job starts: decided by marginal opportunity cost. Its further processes get [slots](crate::slots).

use std::time::Duration;

use rand::Rng;

use crate::candidates::{As, Origin, Query, Rules, Staying, THRASHING, seconds, share};
use crate::cost::Scale;
use crate::explanation::{Decision, Figures, Why};
use crate::link::Links;
use crate::load::{Known, Load};
use crate::program::{Basis, Need};
use crate::settings::Settings;

/// Speed of a node, against that of home, from which it is worth trying any program there.
const MUCH_FASTER: f32 = 2.0;

/// State of a home node when one of its processes executes a program.
#[derive(Debug, Clone, Copy)]
pub struct Start<'a> {
    /// Expected need of the program.
    pub need: &'a Need,
    /// Restrictions by the user.
    pub rules: &'a Rules,
    /// The home node at this moment, not damped and without this program: a shell that starts
    /// sixteen at once must see them.
    pub home: &'a Load,
    /// Processes that wanted its cores lately ([`exported`](crate::load::Damped::exported)): a home
    /// that was busy a moment ago will be again.
    pub lately: f64,
    /// Other nodes.
    pub known: &'a [Known],
    /// Links to them.
    pub links: &'a dyn Links,
    /// Number of nodes in the cluster, known or not.
    pub nodes: usize,
    /// Present time.
    pub now: Duration,
}

/// Decides where the program starts.
pub fn place(start: &Start<'_>, settings: &Settings, random: &mut impl Rng) -> Decision {
    let Start {
        need, rules, home, ..
    } = *start;
    let others = start.known.iter().map(|known| &known.load);
    let scale = Scale::of(start.nodes, others.chain([home]));
    let crowded = home.memory_free < need.memory;
    let mut here = seconds(need.cpu, share(home, As::Own, 1.0, settings), 0.0);
    if crowded {
        here *= THRASHING;
    }
    let runnable = start.lately.max(f64::from(home.runnable));
    let mut figures = Figures {
        load: runnable / f64::from(home.cores),
        cpu: need.cpu,
        memory: need.memory,
        memory_free: home.memory_free,
        round_trips: need.traffic.round_trips,
        here,
        cost_here: scale.marginal(home, runnable, home.memory_used(), need.memory),
        ..Figures::default()
    };
    if home.closed {
        return Decision::stay(Why::HomeDrains, figures);
    }
    if rules.locked {
        return Decision::stay(Why::Locked, figures);
    }
    if rules.home {
        return Decision::stay(Why::KeptHome, figures);
    }
    if !crowded && figures.load < settings.leave_above {
        return Decision::stay(Why::HomeIdle, figures);
    }
    // Most unknown programs are short and make many calls. A long one loses little by being sampled at home first.
    let is_open = |known: &&Known| {
        crowded || need.basis != Basis::Guess || known.load.speed >= MUCH_FASTER * home.speed
    };
    if !start.known.is_empty() && !start.known.iter().any(|known| is_open(&known)) {
        return Decision::stay(Why::Unknown, figures);
    }
    let query = Query {
        need,
        cpu: need.cpu,
        threads: 1.0,
        rules,
        home: home.node,
        home_load: Some(home),
        links: start.links,
        in_flight: &[],
        origin: Origin::Start,
        now: start.now,
        settings,
        scale,
        growth: None,
    };
    let staying = Staying {
        seconds: here,
        cost: if crowded {
            f64::INFINITY
        } else {
            figures.cost_here
        },
    };
    let found = query.best(
        start.known.iter().filter(is_open),
        Some(staying),
        &mut figures,
        random,
    );
    match found {
        Err(why) => Decision::stay(why, figures),
        Ok(best) if crowded => best.decision(Why::MemoryShort, figures),
        Ok(best) => best.decision(Why::Sooner, figures),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::explanation::Action;
    use crate::link::{Link, Traffic};
    use crate::load::tests::idle;
    use crate::load::{Features, NodeId};
    use crate::migration::tests::{MIB, NOW, known};
    use crate::random::Random;

    fn cc1() -> Need {
        Need {
            cpu: 5.0,
            memory: 100 * MIB,
            traffic: Traffic::of_round_trips(100.0),
            features: Features(1),
            ..Need::default()
        }
    }

    fn busy(node: u64, processes: f32) -> Load {
        Load {
            runnable: processes,
            runnable_own: processes,
            ..idle(node)
        }
    }

    fn decide(need: &Need, rules: &Rules, home: &Load, others: &[Load]) -> Decision {
        let known: Vec<Known> = others.iter().copied().map(known).collect();
        let start = Start {
            need,
            links: &Link::LOOPBACK,
            rules,
            home,
            lately: f64::from(home.runnable),
            known: &known,
            nodes: 1 + others.len(),
            now: NOW,
        };
        place(&start, &Settings::default(), &mut Random::new(1))
    }

    fn outcome(need: &Need, home: &Load, others: &[Load]) -> (Action, Why) {
        let decision = decide(need, &Rules::default(), home, others);
        (decision.action, decision.why)
    }

    #[test]
    fn a_long_program_leaves_a_busy_home_and_a_short_one_stays() {
        let (home, others) = (busy(1, 3.0), [idle(2)]);
        let go = (Action::Go(NodeId(2)), Why::Sooner);
        assert_eq!(outcome(&cc1(), &home, &others), go);
        let sh = Need {
            cpu: 0.003,
            ..cc1()
        };
        assert_eq!(outcome(&sh, &home, &others), (Action::Stay, Why::TooFar));
        assert_eq!(
            outcome(&cc1(), &idle(1), &others),
            (Action::Stay, Why::HomeIdle)
        );
    }

    #[test]
    fn a_program_that_forwards_all_the_time_stays() {
        let chatty = Need {
            traffic: Traffic::of_round_trips(100_000.0),
            ..cc1()
        };
        let decided = outcome(&chatty, &busy(1, 3.0), &[idle(2)]);
        assert_eq!(decided, (Action::Stay, Why::TooFar));
    }

    /// Decides for a program on a home whose only core has three others, with an idle node behind `link`.
    fn over(link: Link, need: &Need) -> Why {
        let start = Start {
            need,
            links: &link,
            rules: &Rules::default(),
            home: &busy(1, 3.0),
            lately: 3.0,
            known: &[known(idle(2))],
            nodes: 2,
            now: NOW,
        };
        place(&start, &Settings::default(), &mut Random::new(1)).why
    }

    #[test]
    fn a_compiler_crosses_a_lan_but_no_wan_and_a_compressor_crosses_both() {
        let compiler = Need {
            cpu: 0.2,
            traffic: Traffic::of_round_trips(800.0),
            ..cc1()
        };
        let compressor = Need {
            traffic: Traffic::of_round_trips(30.0),
            ..cc1()
        };
        let (lan, wan) = (Link::new(2.0, 1000.0), Link::new(20.0, 100.0));
        assert_eq!(over(lan, &compiler), Why::Sooner);
        assert_eq!(over(wan, &compiler), Why::TooFar);
        assert_eq!(over(wan, &compressor), Why::Sooner);
    }

    #[test]
    fn cold_caches_large_files_and_being_unknown_keep_a_short_program_at_home() {
        let (lan, wan) = (Link::new(1.0, 100.0), Link::new(20.0, 100.0));
        let need = |basis, files| Need {
            cpu: 0.45,
            traffic: Traffic::of_round_trips(50.0),
            basis,
            files,
            ..cc1()
        };
        assert_eq!(over(wan, &need(Basis::Estimate, 0)), Why::TooFar);
        assert_eq!(over(wan, &need(Basis::Measurement, 0)), Why::Sooner);
        assert_eq!(over(lan, &need(Basis::Measurement, 40 * MIB)), Why::TooFar);
        assert_eq!(over(lan, &need(Basis::Guess, 0)), Why::Unknown);
    }

    #[test]
    fn nodes_where_it_cannot_run_are_barred_with_the_reason() {
        let wrong: [(Why, Load); 5] = [
            (
                Why::Features,
                Load {
                    features: Features(2),
                    ..idle(2)
                },
            ),
            (
                Why::NoMemory,
                Load {
                    memory_free: 150 * MIB,
                    ..idle(2)
                },
            ),
            (
                Why::NoGuests,
                Load {
                    closed: true,
                    ..idle(2)
                },
            ),
            (
                Why::NoGuests,
                Load {
                    guests_max: 0,
                    ..idle(2)
                },
            ),
            (
                Why::Version,
                Load {
                    version: 99,
                    ..idle(2)
                },
            ),
        ];
        for (why, node) in wrong {
            let decided = outcome(&cc1(), &busy(1, 3.0), &[node]);
            assert_eq!(decided, (Action::Stay, why));
        }
        let none = outcome(&cc1(), &busy(1, 3.0), &[]);
        assert_eq!(none, (Action::Stay, Why::NothingKnown));
    }

    #[test]
    fn the_user_decides_first() {
        let (home, others) = (busy(1, 3.0), [idle(2), idle(3)]);
        let rules = Rules {
            allowed: Some([NodeId(3)].into()),
            ..Rules::default()
        };
        let decision = decide(&cc1(), &rules, &home, &others);
        assert_eq!(decision.action, Action::Go(NodeId(3)));
        for (rules, why) in [
            (
                Rules {
                    locked: true,
                    ..Rules::default()
                },
                Why::Locked,
            ),
            (
                Rules {
                    home: true,
                    ..Rules::default()
                },
                Why::KeptHome,
            ),
        ] {
            let decision = decide(&cc1(), &rules, &home, &others);
            assert_eq!((decision.action, decision.why), (Action::Stay, why));
        }
    }

    #[test]
    fn a_program_for_which_home_has_no_memory_goes_where_there_is() {
        let home = Load {
            memory_free: MIB,
            ..idle(1)
        };
        let decided = outcome(&cc1(), &home, &[idle(2)]);
        assert_eq!(decided, (Action::Go(NodeId(2)), Why::MemoryShort));
    }

    #[test]
    fn of_equals_all_are_chosen_and_the_faster_before_the_slower() {
        let home = busy(1, 5.0);
        let others: Vec<Known> = (2..6).map(idle).map(known).collect();
        let mut random = Random::new(5);
        let mut seen = std::collections::BTreeSet::new();
        let need = cc1();
        let rules = Rules::default();
        let start = Start {
            need: &need,
            links: &Link::LOOPBACK,
            rules: &rules,
            home: &home,
            lately: 5.0,
            known: &others,
            nodes: 5,
            now: NOW,
        };
        for _ in 0..100 {
            if let Action::Go(node) = place(&start, &Settings::default(), &mut random).action {
                seen.insert(node);
            }
        }
        assert_eq!(seen.len(), 4);
        let fast = Load {
            speed: 2.0,
            ..idle(7)
        };
        let decision = decide(&cc1(), &Rules::default(), &home, &[idle(2), fast, idle(3)]);
        assert_eq!(decision.action, Action::Go(NodeId(7)));
    }
}
