//! Counts tokens for the programs that take none from the jobserver themselves. Pure.
//!
//! As under make, the first member of a group runs on the token of whoever has started it, and each further one needs its own.
//! But the oldest commands of a tool never wait, as many as it runs natively: its *floor*. They may be waiting for each other.

#[cfg(test)]
mod properties;

use std::collections::{HashMap, VecDeque};

use super::Pid;

/// Processes of which one needs no token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Group {
    /// The commands that the tool with this pid runs.
    CommandsOf(Pid),
    /// The tools that run side by side within the command with this pid, or within none.
    ToolsIn(Option<Pid>),
}

/// The living commands of a tool, in the order of their forks. They may reach their execve in another.
#[derive(Debug, Default)]
struct Commands {
    floor: usize,
    pids: Vec<Pid>,
}

/// The commands of a job that run, and those that wait.
#[derive(Debug, Default)]
pub struct Budget {
    running: HashMap<Group, usize>,
    groups: HashMap<Pid, Vec<Group>>,
    waiting: VecDeque<(Pid, Group)>,
    commands: HashMap<Group, Commands>,
    forked_in: HashMap<Pid, Group>,
}

impl Budget {
    /// Process `tool` starts a program. The children that it has by now take nothing from the floor of that.
    pub fn tool_starts(&mut self, tool: Pid) {
        self.commands.remove(&Group::CommandsOf(tool));
    }

    /// A `tool` with this `floor` has forked process `pid`.
    pub fn forked(&mut self, pid: Pid, tool: Pid, floor: u32) {
        let commands = self.commands.entry(Group::CommandsOf(tool)).or_default();
        commands.floor = floor.max(1) as usize;
        commands.pids.push(pid);
        self.forked_in.insert(pid, Group::CommandsOf(tool));
    }

    /// Whether command `pid` would not have been started yet without `-j`.
    pub fn is_above_floor(&self, pid: Pid) -> bool {
        let commands = self
            .forked_in
            .get(&pid)
            .and_then(|group| self.commands.get(group));
        commands
            .and_then(|all| all.pids.get(all.floor..))
            .is_some_and(|added| added.contains(&pid))
    }

    /// Process `pid` runs as one of `group`, even if no token is free.
    pub fn run(&mut self, pid: Pid, group: Group) {
        let groups = self.groups.entry(pid).or_default();
        if !groups.contains(&group) {
            groups.push(group);
            *self.running.entry(group).or_default() += 1;
        }
    }

    /// Process `pid` waits until it is [admitted](Self::admit).
    pub fn enqueue(&mut self, pid: Pid, group: Group) {
        self.waiting.push_back((pid, group));
    }

    /// Process `pid` runs, if it has waited.
    pub fn stop_waiting(&mut self, pid: Pid) {
        let at = self.waiting.iter().position(|(other, _)| *other == pid);
        if let Some((_, group)) = at.and_then(|at| self.waiting.remove(at)) {
            self.run(pid, group);
        }
    }

    /// Process `pid` has ended.
    pub fn ended(&mut self, pid: Pid) {
        if let Some(group) = self.forked_in.remove(&pid)
            && let Some(commands) = self.commands.get_mut(&group)
        {
            commands.pids.retain(|other| *other != pid);
            if commands.pids.is_empty() {
                self.commands.remove(&group);
            }
        }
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
    pub fn wanted(&self) -> usize {
        self.used() + self.waiting.len()
    }

    /// Lets those run that can with so many `tokens` in all, and returns them. The group with the fewest that run comes first.
    pub fn admit(&mut self, tokens: usize) -> Vec<Pid> {
        let mut admitted = Vec::from_iter(self.waiting.iter().map(|(pid, _)| *pid));
        admitted.retain(|pid| !self.is_above_floor(*pid));
        admitted.iter().for_each(|pid| self.stop_waiting(*pid));
        while self.used() < tokens
            && let Some(&(pid, _)) = self
                .waiting
                .iter()
                .min_by_key(|(_, group)| self.running.get(group))
        {
            self.stop_waiting(pid);
            admitted.push(pid);
        }
        admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tool_runs_one_command_and_they_share_the_tokens() {
        let mut budget = Budget::default();
        for pid in [10, 11, 12, 20, 21, 22] {
            budget.forked(pid, pid / 10, 1);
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
