//! Gossip of load vectors: what a node knows of the others, and what it reports to them.
//!
//! Each step a node sends the freshest W vectors it knows, its own first, to one random member. So
//! traffic per node does not depend on the cluster's size. Neither does the window, on which
//! decisions are based: a random sample of the cluster, a few steps old.

use std::collections::HashMap;
use std::time::Duration;

use rand::Rng;

use crate::load::{Known, Load, NodeId};
use crate::random::below;

/// Most vectors in a window, hence in a message: they fit one datagram of 64 KiB with room.
pub const WINDOW_MAX: usize = 256;

/// Greatest age of a vector that is used at all. Nodes that are silent for longer are unknown.
pub const AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Vectors of one node that were taken within this time of each other are ordered by number, since
/// their ages lack the time in the network; others by age, since a node that has started again may
/// count from a lower number.
const SEQ_COUNTS_FOR: Duration = Duration::from_secs(30);

/// Whether a vector is to replace another one of the same node.
fn is_newer(new: &Known, old: &Known) -> bool {
    match new.taken.abs_diff(old.taken) > SEQ_COUNTS_FOR {
        true => new.taken > old.taken,
        false => new.load.seq > old.load.seq,
    }
}

/// A vector as it travels: with its age, since clocks differ between nodes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Aged {
    /// The vector.
    pub load: Load,
    /// Age of the vector when it was sent.
    pub age: Duration,
}

/// Load vectors of other nodes, as one node knows them.
#[derive(Debug, Clone)]
pub struct Board {
    me: NodeId,
    width: usize,
    /// The freshest vectors of other nodes, freshest first, at most `width`.
    window: Vec<Known>,
    /// Everything known of others, window included; `None` if only the window is kept.
    all: Option<HashMap<NodeId, Known>>,
}

impl Board {
    /// A board of this node with windows of `width` vectors, the node's own included: 2 to
    /// [`WINDOW_MAX`], other values are brought into this range.
    ///
    /// With `keep_all`, vectors that have left the window are kept for [`Board::all`] (one a node);
    /// it changes nothing in what is sent or decided.
    pub fn new(me: NodeId, width: usize, keep_all: bool) -> Board {
        let width = width.clamp(2, WINDOW_MAX);
        Board {
            me,
            width,
            window: Vec::with_capacity(width),
            all: keep_all.then(HashMap::new),
        }
    }

    /// The freshest vectors of other nodes, freshest first.
    pub fn window(&self) -> &[Known] {
        &self.window
    }

    /// Everything known of other nodes, in no order: the window only, unless all are kept.
    pub fn all(&self) -> impl Iterator<Item = &Known> {
        let window = self.window.iter().filter(|_| self.all.is_none());
        self.all.iter().flat_map(HashMap::values).chain(window)
    }

    /// Writes the next gossip message into `message`: `own` at the front, then the freshest
    /// vectors.
    pub fn tell(&self, own: Load, now: Duration, message: &mut Vec<Aged>) {
        message.clear();
        message.push(Aged {
            load: own,
            age: Duration::ZERO,
        });
        message.extend(self.window.iter().take(self.width - 1).map(|known| Aged {
            load: known.load,
            age: known.age(now),
        }));
    }

    /// Takes in a message of another node. Vectors that are malformed, about this node, too old or
    /// not newer than the known ones are skipped; returns how many were new.
    ///
    /// At most [`WINDOW_MAX`] vectors of a message are read.
    pub fn hear(&mut self, message: &[Aged], now: Duration) -> usize {
        message
            .iter()
            .take(WINDOW_MAX)
            .filter(|aged| self.learn(aged.load, aged.age, now))
            .count()
    }

    /// Takes in one vector; true if it was new.
    pub fn learn(&mut self, load: Load, age: Duration, now: Duration) -> bool {
        if load.node == self.me || age > AGE_MAX || load.check().is_err() {
            return false;
        }
        let known = Known {
            load,
            taken: now.saturating_sub(age),
        };
        let place = self.window.iter().position(|k| k.load.node == load.node);
        if place.is_some_and(|at| !is_newer(&known, &self.window[at])) {
            return false;
        }
        if let Some(all) = &mut self.all {
            match all.get(&load.node) {
                Some(old) if !is_newer(&known, old) => return false,
                _ => all.insert(load.node, known),
            };
        }
        if let Some(at) = place {
            self.window.remove(at);
        }
        let at = self.window.partition_point(|k| k.taken >= known.taken);
        if at < self.width {
            self.window.truncate(self.width - 1);
            self.window.insert(at, known);
        }
        true
    }

    /// Corrects the known load of a node for an effect of this node that no vector shows yet: a
    /// process was sent there. The next vector of that node replaces the correction.
    pub fn adjust(&mut self, node: NodeId, change: impl Fn(&mut Load)) {
        if let Some(known) = self.window.iter_mut().find(|k| k.load.node == node) {
            change(&mut known.load);
        }
    }

    /// Forgets a node that has left or died.
    pub fn forget(&mut self, node: NodeId) {
        self.window.retain(|k| k.load.node != node);
        let Some(all) = &mut self.all else { return };
        all.remove(&node);
        // The next freshest moves up, so the window is again the freshest of all.
        let mut outside: Vec<Known> = all
            .values()
            .filter(|k| self.window.iter().all(|w| w.load.node != k.load.node))
            .copied()
            .collect();
        outside.sort_by_key(|k| std::cmp::Reverse((k.taken, k.load.node)));
        let room = self.width.saturating_sub(self.window.len());
        self.window.extend(outside.into_iter().take(room));
        self.window.sort_by_key(|k| std::cmp::Reverse(k.taken));
    }
}

/// A random partner for this step's message: one of the members except `me`; `None` if there is no
/// other.
pub fn partner(members: &[NodeId], me: NodeId, random: &mut impl Rng) -> Option<NodeId> {
    // If a few random tries find only `me`, count the other members.
    for _ in 0..8 {
        let one = *members.get(below(random, members.len()))?;
        if one != me {
            return Some(one);
        }
    }
    let others: Vec<NodeId> = members.iter().copied().filter(|m| *m != me).collect();
    others.get(below(random, others.len())).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::tests::idle;
    use crate::random::Random;

    const SECOND: Duration = Duration::from_secs(1);

    fn vector(node: u64, seq: u64) -> Load {
        Load { seq, ..idle(node) }
    }

    fn window(board: &Board) -> Vec<(u64, u64)> {
        board
            .window()
            .iter()
            .map(|k| (k.load.node.0, k.load.seq))
            .collect()
    }

    #[test]
    fn the_newer_vector_of_a_node_stays_and_the_window_holds_the_freshest() {
        let mut board = Board::new(NodeId(0), 3, true);
        let now = 100 * SECOND;
        assert!(board.learn(vector(1, 5), 3 * SECOND, now));
        assert!(
            !board.learn(vector(1, 5), SECOND, now),
            "the same again is not fresher"
        );
        assert!(!board.learn(vector(1, 4), SECOND, now));
        assert!(!board.learn(vector(0, 9), SECOND, now), "about ourselves");
        assert!(board.learn(vector(2, 1), 2 * SECOND, now));
        assert!(board.learn(vector(3, 1), SECOND, now));
        assert!(board.learn(vector(4, 1), 9 * SECOND, now));
        assert_eq!(window(&board), [(3, 1), (2, 1), (1, 5)]);
        assert_eq!(board.all().count(), 4);
        board.forget(NodeId(2));
        assert_eq!(window(&board), [(3, 1), (1, 5), (4, 1)]);
    }

    /// As of one whose clock was set back.
    #[test]
    fn a_node_that_counts_from_a_lower_number_is_heard_again() {
        let mut board = Board::new(NodeId(0), 3, true);
        assert!(board.learn(vector(1, 1 << 60), Duration::ZERO, 100 * SECOND));
        assert!(!board.learn(vector(1, 5), Duration::ZERO, 110 * SECOND));
        assert!(board.learn(vector(1, 6), Duration::ZERO, 131 * SECOND));
        // Another node passes the old one on.
        assert!(!board.learn(vector(1, 1 << 60), 33 * SECOND, 133 * SECOND));
        assert_eq!(window(&board), [(1, 6)]);
    }

    #[test]
    fn a_message_has_the_own_vector_and_the_freshest_others_with_their_age() {
        let mut board = Board::new(NodeId(0), 2, false);
        board.learn(vector(1, 1), 3 * SECOND, 10 * SECOND);
        board.learn(vector(2, 1), SECOND, 10 * SECOND);
        let mut message = Vec::new();
        board.tell(vector(0, 7), 14 * SECOND, &mut message);
        let told: Vec<_> = message
            .iter()
            .map(|a| (a.load.node.0, a.age.as_secs()))
            .collect();
        assert_eq!(told, [(0, 0), (2, 5)]);
    }

    #[test]
    fn malformed_and_ancient_vectors_are_passed_over() {
        let mut board = Board::new(NodeId(0), 4, false);
        let mut bad = vector(1, 1);
        bad.speed = f32::NAN;
        let message = [
            Aged {
                load: bad,
                age: SECOND,
            },
            Aged {
                load: vector(2, 1),
                age: AGE_MAX + SECOND,
            },
            Aged {
                load: vector(3, 1),
                age: SECOND,
            },
        ];
        assert_eq!(board.hear(&message, SECOND), 1);
        assert_eq!(window(&board), [(3, 1)]);
    }

    #[test]
    fn the_partner_is_another_member_and_all_are_chosen() {
        let mut random = Random::new(3);
        let members: Vec<NodeId> = (0..5).map(NodeId).collect();
        let mut seen = [0u32; 5];
        for _ in 0..1000 {
            if let Some(NodeId(n)) = partner(&members, NodeId(2), &mut random) {
                seen[n as usize] += 1;
            }
        }
        assert_eq!(seen[2], 0);
        assert!(
            seen.iter()
                .enumerate()
                .all(|(i, n)| i == 2 || (150..350).contains(n)),
            "{seen:?}"
        );
        assert_eq!(partner(&[NodeId(2)], NodeId(2), &mut random), None);
        assert_eq!(partner(&[], NodeId(2), &mut random), None);
    }
}
