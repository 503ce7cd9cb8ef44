use super::*;
use crate::link::{Link, Traffic};
use crate::load::Load;
use crate::load::tests::idle;
use crate::nodes::Offer;

const HOME: NodeId = NodeId(0);
const HOST: NodeId = NodeId(1);
const MIB: u64 = 1 << 20;
const LAN: Link = Link::new(0.3, 1000.0);
const WAN: Link = Link::new(20.0, 100.0);
const COMMAND: Stage = Stage::Command {
    files: 0,
    is_measured: true,
};

/// A process at home that computes for a minute, beside one of another job, and an idle host.
struct Case {
    loads: [Load; 2],
    link: Link,
    options: Options,
    stage: Stage,
    nature: Nature,
    usage: Usage,
    threads: f64,
    here: NodeId,
    barred: Vec<NodeId>,
}

fn busy(node: u64, cores: u16, runnable: f32) -> Load {
    Load {
        cores,
        runnable,
        runnable_own: runnable,
        ..idle(node)
    }
}

fn running(change: impl FnOnce(&mut Running)) -> Stage {
    let mut running = Running {
        has_slot: true,
        ..Running::default()
    };
    change(&mut running);
    Stage::Running(running)
}

fn needing(cpu: f64, round_trips: f64) -> Usage {
    Usage {
        cpu,
        memory: 100 * MIB,
        traffic: Traffic::of_round_trips(cpu * round_trips),
        ..Usage::default()
    }
}

/// Returns the decision after a `change` of that case. A move that does not pay is none.
fn decide(change: impl FnOnce(&mut Case)) -> (NodeId, Why) {
    let mut case = Case {
        loads: [busy(0, 1, 1.0), idle(1)],
        link: LAN,
        options: Options::default(),
        stage: running(|_| ()),
        nature: Nature::Computes,
        usage: needing(60.0, 10.0),
        threads: 1.0,
        here: HOME,
        barred: Vec::new(),
    };
    change(&mut case);
    let (mut nodes, none) = (Nodes::new(HOME, case.options), &Counts::default());
    nodes.offer(
        &case.loads.map(|load| Offer::new(load, case.link)),
        [none; 2],
        false,
    );
    let Case {
        stage,
        nature,
        usage,
        threads,
        here,
        ..
    } = case;
    let request = Request {
        stage,
        nature,
        executable: None,
        usage,
        threads,
        here,
        barred: &case.barred,
        taken: none,
        pool: none,
    };
    match choose(&request, &nodes, Duration::ZERO) {
        it if it.node != here
            && request.is_running()
            && paying([&it.figures].into_iter(), false) == 0 =>
        {
            (here, Why::Short)
        }
        it => (it.node, it.why),
    }
}

#[test]
fn each_rule_keeps_a_process_that_would_otherwise_leave() {
    assert_eq!(decide(|_| ()), (HOST, Why::Sooner));
    type Change = fn(&mut Case);
    let rules: [(Why, Change); 17] = [
        (Why::Stopped, |it| {
            it.stage = running(|it| it.obstacle = Some(Why::Stopped))
        }),
        (Why::Locked, |it| it.options.is_locked = true),
        (Why::KeptHome, |it| it.options.keeps_home = true),
        (Why::Drives, |it| it.nature = Nature::Driver),
        (Why::Helper, |it| it.nature = Nature::Helper),
        (Why::Asleep, |it| it.nature = Nature::Asleep),
        (Why::Unknown, |it| it.nature = Nature::Unknown),
        (Why::JustCame, |it| {
            it.stage = running(|it| it.has_just_come = true)
        }),
        (Why::BacksOff, |it| {
            it.stage = running(|it| it.backs_off = true)
        }),
        (Why::HasSlot, |it| {
            it.stage = running(|it| it.is_job_placing = true)
        }),
        (Why::HomeIdle, |it| {
            (it.stage, it.loads[0]) = (COMMAND, idle(0))
        }),
        (Why::NoGain, |it| it.loads[0] = idle(0)),
        (Why::NotAllowed, |it| it.barred = vec![HOST]),
        (Why::NoGuests, |it| {
            it.loads[1].guests = it.loads[1].guests_max
        }),
        (Why::NoMemory, |it| it.loads[1].memory_free = 100 * MIB),
        (Why::TooFar, |it| it.usage = needing(60.0, 10_000.0)),
        (Why::Short, |it| it.usage = needing(0.05, 10.0)),
    ];
    for (why, change) in rules {
        assert_eq!(decide(change), (HOME, why));
    }
}

#[test]
fn no_process_moves_for_speed_to_where_memory_soon_runs_out() {
    assert_eq!(
        decide(|it| it.loads[1].memory_growth = 1e9).1,
        Why::NoMemory
    );
    assert_eq!(
        decide(|it| it.stage = running(|it| it.growth = 1e9)).1,
        Why::NoMemory
    );
}

#[test]
fn a_process_does_not_flee_from_its_own_threads() {
    let goes = |others, cores| {
        let (node, _) =
            decide(|it| (it.threads, it.loads) = (16.0, [busy(0, 8, others), busy(1, cores, 0.0)]));
        node == HOST
    };
    assert!(!goes(0.0, 2) && !goes(0.0, 8) && !goes(16.0, 2));
    assert!(goes(0.0, 16) && goes(16.0, 8));
}

#[test]
fn a_guest_returns_for_its_calls_unless_home_is_worse_or_its_memory_takes_too_long() {
    let guest = |runnable, usage| {
        decide(|it| {
            (it.here, it.link, it.loads[0], it.usage) = (HOST, WAN, busy(0, 8, runnable), usage)
        })
    };
    // It waits for a little longer than it computes, or three times as long.
    let [once, thrice] = [55.0, 150.0].map(|round_trips| needing(60.0, round_trips));
    assert_eq!(guest(7.0, once), (HOME, Why::Forwarding));
    assert_eq!(guest(8.0, once).0, HOST);
    assert_eq!(guest(8.0, thrice), (HOME, Why::Forwarding));
    assert_eq!(guest(80.0, thrice).0, HOST);
    assert_eq!(
        guest(
            0.0,
            Usage {
                memory: 2000 * MIB,
                ..once
            }
        ),
        (HOST, Why::Short)
    );
}

#[test]
fn a_compiler_crosses_a_lan_but_no_wan_and_a_compressor_crosses_both() {
    let node = |link, usage| decide(|it| (it.stage, it.link, it.usage) = (COMMAND, link, usage)).0;
    let (compiler, compressor) = (needing(0.5, 300.0), needing(30.0, 5.0));
    assert_eq!([node(LAN, compiler), node(WAN, compiler)], [HOST, HOME]);
    assert_eq!([node(LAN, compressor), node(WAN, compressor)], [HOST, HOST]);
    assert_eq!(node(LAN, needing(0.005, 0.0)), HOME);
}

#[test]
fn cold_caches_and_large_files_keep_a_short_command_at_home() {
    let node = |files, is_measured| {
        decide(|it| {
            (it.stage, it.link, it.usage) = (
                Stage::Command { files, is_measured },
                WAN,
                needing(1.0, 1.0),
            )
        })
        .0
    };
    assert_eq!(
        [node(0, true), node(0, false), node(50 * MIB, true)],
        [HOST, HOME, HOME]
    );
}

#[test]
fn a_program_for_which_home_has_no_memory_goes_where_there_is() {
    let full = Load {
        memory_free: 0,
        ..idle(0)
    };
    assert_eq!(
        decide(|it| (it.stage, it.loads[0]) = (COMMAND, full)),
        (HOST, Why::MemoryShort)
    );
}

#[test]
fn the_circumstances_of_an_execve_come_before_slots() {
    let nodes = Nodes::new(
        HOME,
        Options {
            places: true,
            ..Options::default()
        },
    );
    let guest = Birth {
        host: Some(HOST),
        ..Birth::default()
    };
    for (birth, expected) in [
        (guest, None),
        (
            Birth {
                drives: true,
                ..guest
            },
            Some((HOME, Why::Drives)),
        ),
        (
            Birth {
                drives: true,
                is_stranded: true,
                ..guest
            },
            Some((HOST, Why::Inherited)),
        ),
        (
            Birth {
                has_filters: true,
                ..guest
            },
            Some((HOST, Why::Inherited)),
        ),
        (
            Birth {
                is_command: true,
                ..Birth::default()
            },
            Some((HOME, Why::JobNode)),
        ),
    ] {
        assert_eq!(prescribe(&birth, &nodes), expected, "{birth:?}");
    }
}

#[test]
fn a_guest_does_not_go_home_to_push_other_guests_aside() {
    let hosting = |node, runnable| Load {
        runnable,
        guests: 2,
        ..busy(node, 1, 0.0)
    };
    // At home it would have two thirds of the core, by its priority, and here it has half.
    let crowded = |it: &mut Case| {
        (it.here, it.loads) = (HOST, [hosting(0, 2.0), hosting(1, 1.0)]);
        it.loads[0].speed = 1.4;
    };
    assert_eq!(decide(crowded), (HOST, Why::NoGain));
    let waiting = |it: &mut Case| {
        crowded(it);
        it.usage = needing(60.0, 100_000.0);
    };
    assert_eq!(decide(waiting), (HOME, Why::Forwarding));
}

#[test]
fn a_burst_at_home_before_the_first_offer_drives_nothing_away() {
    let burst = Load {
        runnable_own: 0.0,
        ..busy(0, 1, 2.0)
    };
    assert_eq!(decide(|case| case.loads[0] = burst).0, HOME);
    assert_eq!(decide(|case| case.loads[0] = busy(0, 1, 2.0)).0, HOST);
}
