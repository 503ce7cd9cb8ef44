//! Processes that cannot take the slots that they have got, and what they do instead.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use cluster::load::NodeId;
use image::process_state::shared_memory::sharers;
use image::{ImageError, capture};
use node::api::job::HOME_NODE;
use reasons::Reason;

use super::Placement;
use crate::accounting::cpu_time::Accounts;
use crate::accounting::idle_time::Cause;
use crate::accounting::journal::Journal;
use crate::accounting::obstacles::Obstacle;
use crate::accounting::obstacles::Obstacles;
use crate::tracer::Core;

const HOME: NodeId = NodeId(HOME_NODE as u64);

/// A worker and its node.
type Slot = (i32, NodeId);

/// Returns what keeps process `pid` at home, if that lasts. A lack of the node becomes an obstacle of the job instead.
pub(super) fn why_at_home(
    pid: i32,
    accounts: &Accounts,
    journal: &Journal,
    obstacles: &Obstacles,
) -> Option<Cause> {
    let why = match capture::may_leave(pid, accounts.counts(pid)) {
        Err(ImageError::Stays { reason, .. }) => reason,
        _ => journal.stay(pid)?.refused?,
    };
    if matches!(why, Reason::IsInit | Reason::Sharer(1, _)) {
        obstacles.add(Obstacle::ProcessOne);
        return None;
    }
    let name = sys::proc_text::read(format!("/proc/{pid}/comm")).ok()?;
    why.is_lasting()
        .then(|| Cause::Stays(name.trim_end().to_owned(), why.to_string()))
}

impl Placement {
    /// Returns the moves of a pool at home, changed so that its workers can keep sharing memory.
    pub(super) fn avoid_obstacles(&mut self, core: &Core, moves: Vec<Slot>) -> Vec<Slot> {
        let (Some(placer), Some(&(first, _))) = (&self.placer, moves.first()) else {
            return moves;
        };
        if core.deputy(first).is_some() {
            return moves;
        }
        let mut pool = self.pool_of(first);
        pool.retain(|pid| *pid != first);
        if sharers(first, &pool, |_| false).is_empty() {
            return moves;
        }
        let slot = |pid| {
            moves
                .iter()
                .copied()
                .find(|(of, _)| *of == pid)
                .unwrap_or((pid, HOME))
        };
        let plan = Vec::from_iter(placer.slots().workers(first).map(slot));
        let mut isolated = BTreeSet::new();
        for node in BTreeSet::from_iter(moves.iter().map(|(_, node)| *node).chain([HOME])) {
            let checked = match node {
                HOME => self.launcher.near_host().map(drop),
                _ => self
                    .hosts
                    .ready(node.0 as u32)
                    .map_or(Ok(()), |host| host.check_shares_pages()),
            };
            if let Some(obstacle) = checked.err().and_then(Obstacle::of_pool) {
                isolated.insert(node);
                self.obstacles.add(obstacle);
            }
        }
        if isolated.is_empty() {
            return moves;
        }
        self.hindered.extend(plan.iter().map(|(pid, _)| *pid));
        let mut moves = replan(&plan, &isolated);
        moves.retain(|(_, node)| *node != HOME);
        moves
    }
}

/// Changes the `plan` of a pool, given that `isolated` nodes can have only all of it. The pool gets the other nodes or the largest
/// single one, whichever has more slots.
fn replan(plan: &[Slot], isolated: &BTreeSet<NodeId>) -> Vec<Slot> {
    let nodes = || plan.iter().map(|(_, node)| *node);
    let apart = Vec::from_iter(nodes().filter(|node| !isolated.contains(node)));
    let alone = isolated
        .iter()
        .map(|one| Vec::from_iter(nodes().filter(|node| node == one)));
    // Among equals, staying at home costs least.
    let chosen = alone
        .chain([apart])
        .min_by_key(|slots| (Reverse(slots.len()), !slots.contains(&HOME)));
    let chosen = chosen.unwrap_or_default();
    // Each node gets its first further worker before any gets its second.
    let mut turns = Vec::from_iter(chosen.iter().enumerate().map(|(at, node)| {
        (
            chosen[..at]
                .iter()
                .filter(|earlier| *earlier == node)
                .count(),
            *node,
        )
    }));
    turns.sort_unstable();
    let mut turns = turns.iter().map(|(_, node)| *node).cycle();
    let place = |&(pid, node): &Slot| match chosen.contains(&node) {
        true => (pid, node),
        false => (pid, turns.next().unwrap_or(node)),
    };
    plan.iter().map(place).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_gets_the_most_slots_that_can_share_memory() {
        let nodes = |digits: &str| {
            Vec::from_iter(digits.bytes().map(|digit| NodeId((digit - b'0').into())))
        };
        for (plan, isolated, expected) in [
            ("112233", "1", "232233"),
            ("11111123", "1", "11111111"),
            ("112233", "23", "111111"),
            ("122233", "23", "222222"),
            ("112233", "3", "112212"),
            ("2233", "23", "2222"),
        ] {
            let slots = Vec::from_iter((0..).zip(nodes(plan)));
            let planned = replan(&slots, &nodes(isolated).into_iter().collect());
            assert_eq!(
                planned,
                Vec::from_iter((0..).zip(nodes(expected))),
                "{plan}"
            );
        }
    }
}
