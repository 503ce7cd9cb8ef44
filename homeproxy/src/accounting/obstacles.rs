//! What nodes lack that has kept a job from spreading. The job ends with a line for each, which has the remedy.

use std::collections::BTreeSet;
use std::sync::Mutex;

use node::lacks;
use reasons::Reason;
use sys::thread::lock;

/// Most obstacles that are named. Hosts mostly lack the same.
const NAMED_MAX: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Obstacle {
    /// Why no host may be started.
    NoHosts(String),
    ProcessOne,
    /// Why home cannot run guests, which the part of a pool that stays there would become.
    NoNearHost(String),
    /// The node with this name has no paged objects.
    NoSharedPages(String),
    /// A node's name, and why it has refused the job.
    Refused(String, String),
    /// The same for a node that the job has not asked.
    Unable(String, String),
}

impl Obstacle {
    /// Returns what keeps a node from having a part of a pool, if this `reason` names a lack.
    pub(crate) fn of_pool(reason: Reason) -> Option<Obstacle> {
        match reason {
            Reason::SharesNoPages(node) => Some(Obstacle::NoSharedPages(node)),
            Reason::NodeUnable(_, why) => Some(Obstacle::NoNearHost(why)),
            _ => None,
        }
    }

    fn explain(&self) -> String {
        match self {
            Obstacle::NoHosts(why) => {
                format!("no other node was used: {why}; raise it with ulimit")
            }
            Obstacle::ProcessOne => lacks::PROCESS_ONE.to_owned(),
            Obstacle::NoNearHost(why) => {
                format!("a pool could not use home together with other nodes: {why}")
            }
            Obstacle::NoSharedPages(node) => format!("node {node} {}", lacks::SHARED_PAGES),
            Obstacle::Refused(node, why) | Obstacle::Unable(node, why) => {
                format!("node {node} could not be used: {why}")
            }
        }
    }
}

#[derive(Default)]
pub(crate) struct Obstacles(Mutex<BTreeSet<Obstacle>>);

impl Obstacles {
    pub(crate) fn add(&self, obstacle: Obstacle) {
        /// A node may give another reason each time.
        const KEPT_MAX: usize = 256;
        let mut all = lock(&self.0);
        if all.len() < KEPT_MAX {
            all.insert(obstacle);
        }
    }

    /// Whether one of them is the reason why hosts that work were idle.
    pub(crate) fn explain_idle_hosts(&self) -> bool {
        let is_of_one_node =
            |one: &Obstacle| matches!(one, Obstacle::Refused(..) | Obstacle::Unable(..));
        !lock(&self.0).iter().all(is_of_one_node)
    }

    /// Returns the closing lines, once. A job that never `was_parallel` has missed no node that it has not asked.
    pub(crate) fn take_lines(&self, was_parallel: bool) -> Vec<String> {
        let mut all = std::mem::take(&mut *lock(&self.0));
        all.retain(|one| was_parallel || !matches!(one, Obstacle::Unable(..)));
        let named = all.iter().take(NAMED_MAX);
        let mut lines = Vec::from_iter(named.map(|one| node::api::job::shown(&one.explain())));
        lines.dedup();
        if all.len() > NAMED_MAX {
            lines.push("further nodes lack something: see `mosctl doctor`".to_owned());
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_parallel_job_misses_nodes_and_few_are_named() {
        let lines = |was_parallel| {
            let all = Obstacles::default();
            (0..9).for_each(|node| all.add(Obstacle::Unable(node.to_string(), "why\x1b".into())));
            assert!(!all.explain_idle_hosts());
            all.take_lines(was_parallel)
        };
        assert!(lines(false).is_empty());
        assert_eq!(lines(true).len(), NAMED_MAX + 1);
        assert_eq!(lines(true)[0], "node 0 could not be used: why?");
    }
}
