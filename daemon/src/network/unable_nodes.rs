//! What other nodes lack for guests. Gossip only says that a node takes none, which its owner may also have configured.

use std::collections::{BTreeMap, HashMap};
use std::sync::Mutex;

use cluster::load::NodeId;
use node::api::job::shown;
use sys::thread::lock;

use super::peers;
use crate::Daemon;

/// Most characters that are kept of a node's answer.
const LETTERS_MAX: usize = 600;

/// The answer of each node that takes no guests; `None`: it lacks nothing, or has not answered.
#[derive(Default)]
pub(crate) struct UnableNodes(Mutex<HashMap<NodeId, Option<String>>>);

impl UnableNodes {
    /// Asks one such node that has not been asked.
    pub(crate) fn update(&self, daemon: &Daemon) {
        let view = lock(&daemon.view);
        let takes_none = |node: &NodeId| {
            view.loads
                .get(node)
                .is_some_and(|(load, _)| load.guests_max == 0)
        };
        let nodes = Vec::from_iter(view.alive.iter().copied().filter(takes_none));
        drop(view);
        let mut answers = lock(&self.0);
        answers.retain(|node, _| nodes.contains(node));
        let Some(node) = nodes.into_iter().find(|node| !answers.contains_key(node)) else {
            return;
        };
        drop(answers);
        let member = lock(&daemon.members).by_id(node).cloned();
        let why = member.and_then(|member| peers::who(daemon, &member).ok()?.0.unable);
        let why = why.map(|why| shown(&String::from_iter(why.chars().take(LETTERS_MAX))));
        lock(&self.0).insert(node, why);
    }

    /// Returns what each of the `allowed` nodes lacks; `None` allows all.
    pub(crate) fn by_name(
        &self,
        daemon: &Daemon,
        allowed: Option<&[NodeId]>,
    ) -> BTreeMap<String, String> {
        let answers = lock(&self.0).clone();
        answers
            .into_iter()
            .filter(|(node, _)| allowed.is_none_or(|allowed| allowed.contains(node)))
            .filter_map(|(node, why)| Some((daemon.name_of(node)?, why?)))
            .collect()
    }
}
