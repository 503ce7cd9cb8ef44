//! Counts tokens for the programs that take none from the jobserver themselves. Pure.
//!
//! As under make, the first member of a group runs on the token of whoever has started it, and each further one needs its own.

use std::collections::{HashMap, VecDeque};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Group {
    /// The commands that the tool with this pid runs.
    CommandsOf(i32),
    /// The tools that run side by side within the command with this pid, or within none.
    ToolsIn(Option<i32>),
}

#[derive(Default)]
pub(super) struct Budget {
    running: HashMap<Group, usize>,
    groups: HashMap<i32, Vec<Group>>,
    waiting: VecDeque<(i32, Group)>,
}

impl Budget {
    /// Process `pid` runs as one of `group`, even if no token is free.
    pub(super) fn run(&mut self, pid: i32, group: Group) {
        let groups = self.groups.entry(pid).or_default();
        if !groups.contains(&group) {
            groups.push(group);
            *self.running.entry(group).or_default() += 1;
        }
    }

    /// Process `pid` waits until it is [admitted](Self::admit).
    pub(super) fn enqueue(&mut self, pid: i32, group: Group) {
        self.waiting.push_back((pid, group));
    }

    /// Process `pid` runs, if it has waited.
    pub(super) fn stop_waiting(&mut self, pid: i32) {
        let at = self.waiting.iter().position(|(other, _)| *other == pid);
        if let Some((_, group)) = at.and_then(|at| self.waiting.remove(at)) {
            self.run(pid, group);
        }
    }

    pub(super) fn ended(&mut self, pid: i32) {
        self.stop_waiting(pid);
        for group in self.groups.remove(&pid).unwrap_or_default() {
            if let Some(count @ 2..) = self.running.remove(&group) {
                self.running.insert(group, count - 1);
            }
        }
    }

    fn used(&self) -> usize {
        self.running.values().sum::<usize>() - self.running.len()
    }

    /// Returns the tokens with which nobody would wait, or a few more.
    pub(super) fn wanted(&self) -> usize {
        self.used() + self.waiting.len()
    }

    /// Lets those run that can with so many `tokens` in all, and returns them. The group with the fewest that run comes first.
    pub(super) fn admit(&mut self, tokens: usize) -> Vec<i32> {
        Vec::from_iter(std::iter::from_fn(|| {
            let (pid, group) = *self
                .waiting
                .iter()
                .min_by_key(|(_, group)| self.running.get(group))?;
            (!self.running.contains_key(&group) || self.used() < tokens).then(|| {
                self.stop_waiting(pid);
                pid
            })
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tool_runs_one_command_and_they_share_the_tokens() {
        let mut budget = Budget::default();
        for pid in [10, 11, 12, 20, 21, 22] {
            budget.enqueue(pid, Group::CommandsOf(pid / 10));
        }
        assert_eq!(budget.admit(0), [10, 20]);
        assert_eq!(budget.admit(2), [11, 21]);
        budget.stop_waiting(12);
        budget.ended(10);
        assert!(
            budget.admit(2).is_empty(),
            "its token pays for the one that could not wait"
        );
        budget.ended(11);
        assert_eq!(budget.admit(2), [22]);
        [12, 20, 21, 22]
            .into_iter()
            .for_each(|pid| budget.ended(pid));
        assert_eq!(budget.wanted(), 0);
    }
}
