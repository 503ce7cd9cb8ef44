//! Random nests of tools whose commands wait for each other, while tokens come and go.

use std::ops::Range;

use super::{Budget, Group, Pid};
use crate::random::{Random, below};

#[derive(Debug, Clone, Copy, Default, PartialEq, PartialOrd)]
enum Stage {
    #[default]
    Unborn,
    Forked,
    Waiting,
    Running,
    Ended,
}

/// A command, which is a tool if it has commands itself. Its index is its pid.
#[derive(Debug, Clone, Default)]
struct Command {
    stage: Stage,
    tool: usize,
    /// It ends only when all these have started.
    meets: Range<usize>,
    commands: Range<usize>,
    floor: usize,
    told: usize,
}

/// Gives `tool` commands that meet in parties no larger than its floor, so that it ends natively.
fn grow(all: &mut Vec<Command>, tool: usize, depth: u32, random: &mut Random) {
    let (floor, first) = (1 + below(random, 4), all.len());
    for _ in 0..=below(random, 4) {
        let meets = all.len()..all.len() + 1 + below(random, floor);
        all.resize(
            meets.end,
            Command {
                tool,
                meets,
                ..Command::default()
            },
        );
    }
    all[tool].commands = first..all.len();
    (all[tool].floor, all[tool].told) = (floor, floor + below(random, 12));
    for command in first..all.len() {
        if depth > 0 && random.chance(0.3) {
            grow(all, command, depth - 1, random);
        }
    }
}

/// Returns how many commands that its tool has forked before `pid` still live.
fn older(all: &[Command], pid: usize) -> usize {
    let before = &all[all[all[pid].tool].commands.start..pid];
    before.iter().filter(|it| it.stage != Stage::Ended).count()
}

fn can_advance(all: &[Command], pid: usize) -> bool {
    let (own, tool) = (&all[pid], &all[all[pid].tool]);
    let have_reached = |pids: Range<usize>, stage| all[pids].iter().all(|it| it.stage >= stage);
    match own.stage {
        Stage::Unborn => {
            tool.stage == Stage::Running
                && have_reached(tool.commands.start..pid, Stage::Forked)
                && older(all, pid) < tool.told
        }
        Stage::Forked => true,
        Stage::Running => {
            have_reached(own.meets.clone(), Stage::Running)
                && have_reached(own.commands.clone(), Stage::Ended)
        }
        Stage::Waiting | Stage::Ended => false,
    }
}

fn tokens_in_use(all: &[Command]) -> usize {
    let running = |tool: &Command| {
        all[tool.commands.clone()]
            .iter()
            .filter(|it| it.stage == Stage::Running)
            .count()
    };
    all.iter().map(|tool| running(tool).saturating_sub(1)).sum()
}

#[test]
fn what_ends_natively_ends_and_only_floors_exceed_the_tokens() {
    for seed in 0..500 {
        let random = &mut Random::new(seed);
        let (mut all, mut budget, mut tokens) = (vec![Command::default()], Budget::default(), 0);
        grow(&mut all, 0, 2, random);
        all[0].stage = Stage::Running;
        while all[0].stage != Stage::Ended {
            let able = Vec::from_iter((0..all.len()).filter(|pid| can_advance(&all, *pid)));
            assert!(!able.is_empty(), "seed {seed} hangs");
            let pid = able[below(random, able.len())];
            let tool = all[pid].tool;
            all[pid].stage = match all[pid].stage {
                Stage::Unborn => {
                    budget.forked(pid as Pid, tool as Pid, all[tool].floor as u32);
                    Stage::Forked
                }
                Stage::Forked => {
                    budget.enqueue(pid as Pid, Group::CommandsOf(tool as Pid));
                    Stage::Waiting
                }
                _ => {
                    budget.ended(pid as Pid);
                    Stage::Ended
                }
            };
            if random.chance(0.05) {
                tokens = below(random, 2) * below(random, 12);
            }
            let admitted = Vec::from_iter(budget.admit(tokens).iter().map(|pid| *pid as usize));
            admitted
                .iter()
                .for_each(|pid| all[*pid].stage = Stage::Running);
            let is_added = |pid: usize| older(&all, pid) >= all[all[pid].tool].floor;
            let used = tokens_in_use(&all);
            assert!(
                used <= tokens || !admitted.into_iter().any(is_added),
                "seed {seed} floods"
            );
            for pid in (0..all.len()).filter(|pid| all[*pid].stage == Stage::Waiting) {
                assert!(
                    is_added(pid) && used >= tokens,
                    "seed {seed}: {pid} waits needlessly"
                );
            }
        }
        assert_eq!(
            budget.wanted() + budget.commands.len() + budget.forked_in.len(),
            0,
            "seed {seed}"
        );
    }
}
