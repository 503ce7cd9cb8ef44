//! Where a new program starts: decided at exec, by marginal opportunity cost.

use std::time::Duration;

use rand::Rng;

use crate::candidates::{As, Origin, Query, Rules, Staying, THRASHING, seconds, share};
use crate::cost::Scale;
use crate::distance::{self, Route};
use crate::explanation::{Action, Decision, Figures, Why};
use crate::link::Links;
use crate::load::{Known, Load, NodeId};
use crate::migration::SHORT_SECONDS;
use crate::program::{Basis, Need};
use crate::settings::Settings;

/// Speed of a node, against that of home, from which it is worth trying any program there.
const MUCH_FASTER: f32 = 2.0;
/// Most memory that a program is expected to have when a wrong placement is noticed, in bytes.
const EARLY_MEMORY: u64 = 32 << 20;
/// Seconds by which a [parallel](Job::is_parallel) job counts as older when it invests in a host.
const PARALLEL_AGE: f64 = 20.0;

/// Assumed CPU time of an unknown program that has many peers, in seconds: that of a compiler.
const PEER_SECONDS: f64 = 0.2;

/// The job that a new program belongs to.
#[derive(Debug, Clone, Copy, Default)]
pub struct Job<'a> {
    /// Seconds for which the job has run. The longer that is, the longer it will run.
    pub age: f64,
    /// Its other processes that want a core at home.
    pub at_home: f64,
    /// Nodes on which its runtime has been started.
    pub hosts: &'a [NodeId],
    /// Those of them on which it has run this program.
    pub warm: &'a [NodeId],
    /// Nodes that lack only this share of the files that the program maps. Others lack all.
    pub lacking: &'a [(NodeId, f64)],
    /// Its user has said that it has work for all nodes, so preparing them pays.
    pub is_parallel: bool,
    /// Its other processes that compute with this executable, on any node.
    pub peers: u32,
}

impl Job<'_> {
    /// Seconds for making `node` ready for a program, as far as that program has to pay for them.
    pub(crate) fn preparing(
        &self,
        node: NodeId,
        route: &Route,
        need: &Need,
        settings: &Settings,
    ) -> f64 {
        if self.warm.contains(&node) {
            return 0.0;
        }
        let lacking = self.lacking.iter().find(|(known, _)| *known == node);
        let mut invested =
            route.copying(need.files as f64 * lacking.map_or(1.0, |(_, share)| *share));
        if !self.hosts.contains(&node) {
            invested += route.starting_runtime();
        }
        // Where caches fill too slowly, a program that needs them is fetched home. Once it has run on a host, home has its
        // history, and fills them in one go.
        let trial = match (route.cold_round_trips(), need.basis) {
            (Some(_), _) | (_, Basis::Measurement) => 0.0,
            // A short program ends where it was placed.
            (None, Basis::Estimate) if need.cpu < SHORT_SECONDS => settings.trial,
            (None, _) => {
                // Pages of files do not move.
                let memory = need.memory.saturating_sub(need.files).min(EARLY_MEMORY);
                settings.trial + distance::moving(memory, Some(*route), None)
            }
        };
        let age = |has_more_work| self.age + if has_more_work { PARALLEL_AGE } else { 0.0 };
        // The peers of a program work on during its trial. A later trial is more likely to be the last thing that the job does.
        let risked = settings.risk * age(self.is_parallel || self.peers > 0);
        let granted = risked.max(settings.investment * need.untried);
        (invested - settings.investment * age(self.is_parallel)).max(0.0)
            + (trial - granted).max(0.0)
    }

    /// Seconds by which a program may be done later elsewhere. While the job keeps home's cores busy without it, its
    /// others gain what it does not use there; only the last programs of a job delay its end.
    fn slack(&self, need: &Need, home: &Load, settings: &Settings) -> f64 {
        let rivals = self.at_home / f64::from(home.cores);
        match rivals >= 1.0 {
            true => (rivals * need.cpu / f64::from(home.speed)).min(settings.risk * self.age),
            false => 0.0,
        }
    }
}

/// State of a home node when one of its processes executes a program.
#[derive(Debug, Clone, Copy)]
pub struct Start<'a> {
    /// Expected need of the program.
    pub need: &'a Need,
    /// Its job.
    pub job: Job<'a>,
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

impl Start<'_> {
    /// Returns the number of cores elsewhere that the job would starve if this program ran at home: they need the core that
    /// it would take. `None`: home has a core to spare for it, or serving the program would cost about as much as running it.
    fn starved_cores(&self) -> Option<f64> {
        let seconds = match self.need.basis {
            Basis::Guess => PEER_SECONDS,
            _ => self.need.seconds_on(self.home),
        };
        let each = distance::serving(seconds, self.need.traffic.round_trips * self.need.cpu);
        let hosts = self.known.iter().map(|known| &known.load);
        let offered: f64 = hosts
            .filter(|load| !load.closed && self.rules.allow(load.node))
            .map(|load| f64::from(load.cores))
            .sum();
        let fed = offered.min(self.job.peers.into());
        let reserved = (fed * each).round();
        let is_scarce =
            reserved >= 1.0 && self.job.at_home + reserved >= f64::from(self.home.cores);
        (is_scarce && each < 0.5).then_some(fed)
    }
}

/// Decides where the program starts. If the chosen node refuses, give the board the load that it
/// answered with, and decide again.
pub fn place(start: &Start<'_>, settings: &Settings, random: &mut impl Rng) -> Decision {
    let Start {
        need, rules, home, ..
    } = *start;
    let scale = Scale::of(
        start.nodes,
        start
            .known
            .iter()
            .map(|k| &k.load)
            .chain(std::iter::once(home)),
    );
    let crowded = home.memory_free < need.memory;
    let mut here = seconds(need.cpu, share(home, As::Own, 1.0, settings), 0.0);
    if crowded {
        here *= THRASHING;
    }
    let mut figures = Figures {
        load: start.lately.max(f64::from(home.runnable)) / f64::from(home.cores),
        cpu: need.cpu,
        memory: need.memory,
        memory_free: home.memory_free,
        round_trips: need.traffic.round_trips,
        here,
        cost_here: scale.marginal(
            home,
            start.lately.max(f64::from(home.runnable)),
            home.memory_used(),
            need.memory,
        ),
        ..Figures::default()
    };
    let stay = |why, figures| Decision {
        action: Action::Stay,
        why,
        figures,
    };
    if home.closed {
        return stay(Why::HomeDrains, figures);
    }
    if rules.locked {
        return stay(Why::Locked, figures);
    }
    if rules.home {
        return stay(Why::KeptHome, figures);
    }
    let starved = start.starved_cores();
    if !crowded && starved.is_none() && figures.load < settings.leave_above {
        return stay(Why::HomeIdle, figures);
    }
    // Most unknown programs are short and make many calls. A long one loses little by being sampled at home first.
    let is_surplus =
        starved.is_some() || start.job.peers > 0 && start.job.at_home >= f64::from(home.cores);
    let is_open = |known: &&Known| {
        // Behind a WAN a wrong guess costs more than the program can gain, unless its user has promised more work.
        let is_near = || {
            Route::new(start.links.between(home.node, known.load.node))
                .cold_round_trips()
                .is_some()
        };
        crowded
            || need.basis != Basis::Guess
            || is_surplus && (start.job.is_parallel || is_near())
            || known.load.speed >= MUCH_FASTER * home.speed
    };
    if !start.known.is_empty() && !start.known.iter().any(|known| is_open(&known)) {
        return stay(Why::Unknown, figures);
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
        origin: Origin::Start(&start.job),
        now: start.now,
        settings,
        scale,
        growth: None,
    };
    let staying = Staying {
        seconds: here,
        slack: start.job.slack(need, home, settings)
            + starved.unwrap_or(0.0) * need.seconds_on(home),
        cost: if crowded || starved.is_some() {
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
        Err(why) => stay(why, figures),
        Ok(best) => Decision {
            action: Action::Go(best.node),
            why: match starved {
                _ if crowded => Why::MemoryShort,
                Some(_) => Why::HomeServes,
                None => Why::Sooner,
            },
            figures: best.added_to(figures),
        },
    }
}

/// For a program that stays at home: returns a node on which its next runs would start if the job's runtime and the
/// program's files were there. Sending those makes no program wait, so it only has to be worth home's CPU time.
pub fn prefetch(start: &Start<'_>, settings: &Settings, random: &mut impl Rng) -> Option<NodeId> {
    let job = start.job;
    (distance::prefetching(start.need.files) <= settings.investment * job.age).then_some(())?;
    let warm = &Vec::from_iter(start.known.iter().map(|known| known.load.node));
    let prepared = Start {
        job: Job { warm, ..job },
        ..*start
    };
    let Action::Go(node) = place(&prepared, settings, random).action else {
        return None;
    };
    let is_prepared = job.hosts.contains(&node) && job.lacking.contains(&(node, 0.0));
    (!is_prepared && !job.warm.contains(&node)).then_some(node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::{Link, Traffic};
    use crate::load::Features;
    use crate::load::tests::idle;
    use crate::random::Random;

    const MIB: u64 = 1 << 20;
    const NOW: Duration = Duration::from_secs(100);

    fn cc1() -> Need {
        Need {
            cpu: 5.0,
            memory: 100 * MIB,
            traffic: Traffic::of_round_trips(100.0),
            features: Features(1),
            ..Need::default()
        }
    }

    fn known(load: Load) -> Known {
        Known { load, taken: NOW }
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
            job: Job::default(),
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

    /// Decides for a program with so many `peers`, on an idle home with `cores` and seven hosts that have two guests each.
    fn in_a_rack(need: &Need, peers: u32, cores: u16) -> Why {
        let host = |node| Load {
            runnable: 2.0,
            ..idle(node)
        };
        let start = Start {
            need,
            job: Job {
                peers,
                ..Job::default()
            },
            links: &Link::LOOPBACK,
            rules: &Rules::default(),
            home: &Load { cores, ..idle(1) },
            lately: 0.0,
            known: &Vec::from_iter((2..=8).map(host).map(known)),
            nodes: 8,
            now: NOW,
        };
        place(&start, &Settings::default(), &mut Random::new(1)).why
    }

    #[test]
    fn a_home_that_feeds_many_cores_computes_nothing_itself() {
        let [tiny, short, long] = [0.02, 0.2, 5.0].map(|cpu| Need { cpu, ..cc1() });
        let new = Need {
            basis: Basis::Guess,
            ..long
        };
        assert_eq!(in_a_rack(&short, 14, 1), Why::HomeServes);
        assert_eq!(in_a_rack(&new, 14, 1), Why::HomeServes);
        assert_eq!(in_a_rack(&short, 3, 1), Why::HomeIdle);
        assert_eq!(in_a_rack(&short, 14, 4), Why::HomeIdle);
        assert_eq!(in_a_rack(&long, 14, 1), Why::HomeIdle);
        assert_eq!(in_a_rack(&tiny, 14, 1), Why::HomeIdle);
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

    /// Decides for a program whose job has `at_home` others on home's only core, with an idle node behind `link`.
    fn over(link: Link, need: &Need, job: Job<'_>) -> Why {
        both(link, need, job).0
    }

    /// The same, with the node to which its files are prefetched.
    fn both(link: Link, need: &Need, job: Job<'_>) -> (Why, Option<NodeId>) {
        let start = Start {
            need,
            job,
            links: &link,
            rules: &Rules::default(),
            home: &busy(1, job.at_home as f32),
            lately: job.at_home,
            known: &[known(idle(2))],
            nodes: 2,
            now: NOW,
        };
        let (settings, random) = (&Settings::default(), &mut Random::new(1));
        (
            place(&start, settings, random).why,
            prefetch(&start, settings, random),
        )
    }

    fn aged(age: f64) -> Job<'static> {
        Job {
            age,
            at_home: 3.0,
            ..Job::default()
        }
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
        assert_eq!(over(lan, &compiler, aged(0.0)), Why::Sooner);
        assert_eq!(over(wan, &compiler, aged(1000.0)), Why::TooFar);
        assert_eq!(over(wan, &compressor, aged(0.0)), Why::Sooner);
    }

    #[test]
    fn a_parallel_job_sends_new_programs_away_once_home_is_full() {
        let (lan, new) = (
            Link::new(2.0, 1000.0),
            Need {
                basis: Basis::Guess,
                ..cc1()
            },
        );
        let parallel = |has_peers: bool| Job {
            is_parallel: true,
            peers: has_peers.into(),
            ..aged(0.0)
        };
        assert_eq!(over(lan, &new, parallel(false)), Why::Unknown);
        assert_eq!(over(lan, &new, parallel(true)), Why::Sooner);
        let large = Need {
            cpu: 0.5,
            files: 400 * MIB,
            ..cc1()
        };
        assert_eq!(over(lan, &large, aged(0.0)), Why::TooFar);
        assert_eq!(over(lan, &large, parallel(true)), Why::Sooner);
        assert_eq!(
            over(Link::new(2.0, 100.0), &large, parallel(true)),
            Why::TooFar
        );
    }

    #[test]
    fn cold_caches_behind_a_wan_keep_a_short_program_at_home() {
        let (wan, node) = (Link::new(20.0, 100.0), &[NodeId(2)]);
        let compiler = Need {
            cpu: 0.45,
            memory: 40 * MIB,
            traffic: Traffic::of_round_trips(130.0),
            ..cc1()
        };
        assert_eq!(over(wan, &compiler, aged(2.0)), Why::TooFar);
        assert_eq!(over(wan, &compiler, aged(15.0)), Why::Sooner);
        assert_eq!(
            over(
                wan,
                &compiler,
                Job {
                    hosts: node,
                    warm: node,
                    ..aged(2.0)
                }
            ),
            Why::Sooner
        );
    }

    #[test]
    fn files_that_a_host_lacks_are_copied_only_for_a_job_that_lasts() {
        let (link, need) = (
            Link::new(1.0, 100.0),
            Need {
                cpu: 0.2,
                files: 40 * MIB,
                ..cc1()
            },
        );
        assert_eq!(over(link, &need, aged(1.0)), Why::TooFar);
        assert_eq!(over(link, &need, aged(20.0)), Why::Sooner);
        let lacking = &[(NodeId(2), 0.0)];
        assert_eq!(
            over(
                link,
                &need,
                Job {
                    lacking,
                    ..aged(1.0)
                }
            ),
            Why::Sooner
        );
    }

    #[test]
    fn a_build_reaches_a_host_behind_a_wan_by_a_prefetch_and_one_trial() {
        let (wan, node) = (Link::new(20.0, 100.0), NodeId(2));
        let mut need = Need {
            cpu: 0.2,
            traffic: Traffic::of_round_trips(50.0),
            memory: 70 * MIB,
            files: 45 * MIB,
            ..cc1()
        };
        assert_eq!(both(wan, &need, aged(0.1)), (Why::TooFar, None));
        assert_eq!(both(wan, &need, aged(1.0)), (Why::TooFar, Some(node)));
        let prepared = Job {
            hosts: &[node],
            lacking: &[(node, 0.0)],
            ..aged(1.0)
        };
        assert_eq!(both(wan, &need, prepared), (Why::TooFar, None));
        let with_peers = Job {
            peers: 3,
            ..prepared
        };
        assert_eq!(over(wan, &need, with_peers), Why::Sooner);
        need.untried = 6.0;
        assert_eq!(over(wan, &need, prepared), Why::Sooner);
        (need.untried, need.basis) = (0.0, Basis::Measurement);
        assert_eq!(over(wan, &need, prepared), Why::Sooner);
        // Nothing is sent for a program that would lose there anyway.
        need.traffic = Traffic::of_round_trips(800.0);
        assert_eq!(both(wan, &need, aged(60.0)), (Why::TooFar, None));
    }

    #[test]
    fn only_an_old_job_risks_a_later_end_and_none_an_unknown_program() {
        let link = Link::new(2.0, 1000.0);
        let unknown = Need {
            basis: Basis::Guess,
            ..cc1()
        };
        let later = Need {
            cpu: 0.2,
            traffic: Traffic::of_round_trips(1800.0),
            ..cc1()
        };
        assert_eq!(over(link, &unknown, aged(60.0)), Why::Unknown);
        assert_eq!(over(link, &later, aged(0.1)), Why::TooFar);
        assert_eq!(over(link, &later, aged(60.0)), Why::Sooner);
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
            job: Job::default(),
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
