//! Events for the moves that were neither granted nor ordered here: those of `migrate`, home for a system call, and back.

use std::collections::HashMap;

use cluster::load::NodeId;
use node::api::job;

use super::processes::{Looked, owner};
use crate::Daemon;

/// Most characters of a node's name, which a job may have chosen.
const NAME_LETTERS_MAX: usize = 64;

/// Finds those moves by comparing samples.
#[derive(Default)]
pub(crate) struct OtherMoves {
    /// The start time of each process, and the number of its moves at its last sample.
    last: HashMap<i32, (u64, u32)>,
    /// Where processes go by a grant, an eviction or the web page. Those moves have events of their own.
    ordered: HashMap<i32, NodeId>,
}

impl OtherMoves {
    /// Process `pid` goes to a node in that way; `None`: that has failed.
    pub(crate) fn set_ordered(&mut self, pid: i32, to: Option<NodeId>) {
        match to {
            Some(to) => self.ordered.insert(pid, to),
            None => self.ordered.remove(&pid),
        };
    }

    /// Records an event for each process that has moved since the last sample.
    pub(super) fn record(&mut self, daemon: &Daemon, looked: &HashMap<i32, Looked>) {
        // A job that has not answered this time still has its processes.
        let lives = |pid: &i32| looked.contains_key(pid) || owner(*pid).is_some();
        self.last.retain(|pid, _| lives(pid));
        self.ordered.retain(|pid, _| lives(pid));
        let uptime = daemon.began.elapsed().as_secs_f64();
        for (pid, process) in looked {
            if let Some(what) = self.see(*pid, process, uptime, |name| daemon.id_of(name)) {
                let what = job::shown(&format!("{}[{pid}] {what}", process.name));
                daemon.event_of(Some(owner(*pid).unwrap_or(0)), &what);
            }
        }
    }

    /// Takes in one sample, when the daemon has run for `uptime` seconds. Returns what is new about the moves.
    fn see(
        &mut self,
        pid: i32,
        process: &Looked,
        uptime: f64,
        id_of: impl Fn(&str) -> Option<NodeId>,
    ) -> Option<String> {
        let before = self.last.insert(pid, (process.began, process.moves));
        let last = process.last_move.as_ref()?;
        let count = match before.filter(|(began, _)| *began == process.began) {
            Some((_, moves)) => process.moves.saturating_sub(moves),
            None if process.age <= uptime => process.moves,
            // Earlier moves were events of the daemon before this one.
            None => u32::from(last.age <= uptime),
        };
        if count == 0 {
            return None;
        }
        let is_told = (self.ordered.remove(&pid)).is_some_and(|to| id_of(&last.to) == Some(to));
        let [from, to] = [&last.from, &last.to]
            .map(|name| String::from_iter(name.chars().take(NAME_LETTERS_MAX)));
        match (count, is_told) {
            (1, true) => None,
            (1, false) => Some(format!("moved {from} → {to}")),
            (_, true) => Some(format!("has made {count} moves since its last sample")),
            (_, false) => Some(format!(
                "moved {from} → {to}, the last of {count} moves since its last sample"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A process of 100 seconds whose last move, from b to a, was so long ago.
    fn process(moves: u32, age: f64) -> Looked {
        let (from, to) = ("b".to_owned(), "a".to_owned());
        Looked {
            age: 100.0,
            moves,
            last_move: Some(job::Move { from, to, age }),
            ..Looked::default()
        }
    }

    #[test]
    fn each_move_since_the_start_is_told_once() {
        let mut moves = OtherMoves::default();
        let mut see = |pid, process, ordered| {
            moves.set_ordered(pid, ordered);
            moves.see(pid, &process, 10.0, |_| Some(NodeId(1)))
        };
        assert_eq!(see(7, process(3, 50.0), None), None, "before the start");
        assert_eq!(see(8, process(3, 5.0), None).unwrap(), "moved b → a");
        assert_eq!(see(8, process(3, 6.0), None), None);
        assert_eq!(see(8, process(4, 0.0), Some(NodeId(1))), None);
        let there_and_back = see(7, process(5, 0.0), None).unwrap();
        assert!(there_and_back.starts_with("moved b → a, the last of 2 moves"));
    }
}
