//! Which nodes have refused which instructions of a program. Pure.

use std::collections::{BTreeSet, HashMap};

use sys::refused_instruction::Code;

/// Most instructions of one program that are remembered: the next one ends it.
const INSTRUCTIONS_MAX: usize = 1024;

/// Most times that a process is to migrate for instructions without arriving anywhere.
const ATTEMPTS_MAX: u32 = 3;

/// Instructions of one program that processors have refused.
#[derive(Default)]
pub(in crate::tracer) struct RefusedInstructions {
    /// Nodes that refuse each of them; `None`: all do.
    pub(super) by: HashMap<Code, Option<BTreeSet<u32>>>,
    /// How often the process was to migrate for one since it has arrived where it is.
    pub(super) attempts: u32,
}

impl RefusedInstructions {
    /// Records that `node` has refused an instruction. Returns the first of the nodes `others` that may
    /// execute it.
    pub(super) fn next(&mut self, instruction: Code, node: u32, others: &[u32]) -> Option<u32> {
        if self.attempts >= ATTEMPTS_MAX
            || self.by.len() >= INSTRUCTIONS_MAX && !self.by.contains_key(&instruction)
        {
            return None;
        }
        let nodes = self.by.entry(instruction);
        let nodes = nodes.or_insert_with(|| Some(BTreeSet::new()));
        let refusing = nodes.as_mut()?;
        refusing.insert(node);
        let next = others.iter().find(|other| !refusing.contains(other));
        match next {
            Some(_) => self.attempts += 1,
            None => *nodes = None,
        }
        next.copied()
    }

    /// The nodes that lack instructions which others have.
    pub(super) fn nodes(&self) -> BTreeSet<u32> {
        self.by.values().flatten().flatten().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use node::api::job::HOME_NODE;

    use super::*;

    const HOST: u32 = 2;
    const THIRD: u32 = 3;

    #[test]
    fn an_instruction_is_tried_once_on_each_node() {
        let mut refused = RefusedInstructions::default();
        let new = [1; 15];
        assert_eq!(
            refused.next(new, HOST, &[HOME_NODE, THIRD]),
            Some(HOME_NODE)
        );
        assert_eq!(refused.next(new, HOME_NODE, &[HOST, THIRD]), Some(THIRD));
        assert_eq!(refused.nodes(), BTreeSet::from([HOME_NODE, HOST]));
        // No processor executes it: that says nothing about the nodes.
        assert_eq!(refused.next(new, THIRD, &[HOME_NODE]), None);
        assert_eq!(refused.nodes(), BTreeSet::new());
        assert_eq!(refused.next(new, HOME_NODE, &[HOST, THIRD]), None);
    }

    #[test]
    fn a_process_that_returns_for_a_call_may_go_again() {
        let mut refused = RefusedInstructions::default();
        for _ in 0..2 * ATTEMPTS_MAX {
            assert_eq!(refused.next([1; 15], HOME_NODE, &[HOST]), Some(HOST));
            refused.attempts = 0;
        }
    }

    #[test]
    fn one_that_cannot_leave_does_not_try_for_ever() {
        let mut refused = RefusedInstructions::default();
        let mut next = || refused.next([1; 15], HOME_NODE, &[HOST]);
        for _ in 0..ATTEMPTS_MAX {
            assert_eq!(next(), Some(HOST));
        }
        assert_eq!(next(), None);
    }
}
