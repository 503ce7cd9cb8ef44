//! Admission: for how much of what `-j` adds the nodes have cores and memory.
//!
//! A command waits before it begins, when it holds no lock and has set no timeout. Which programs it will run is unknown then, so
//! it is taken to need what the job's other commands have needed. Its programs are known at their execve: one that would start on a
//! full home waits again, by what its kind has used.

#[cfg(test)]
mod properties;

use std::time::Duration;

use super::process::Process;
use super::{Pid, Slots, spare_work};
use crate::nodes::Counts;
use crate::tuning::{ASSUMED_BYTES, PLACING_FOR, STARVED_AFTER};

impl Process {
    fn expected_memory(&self) -> u64 {
        self.usage.memory.max(self.reserved.unsigned_abs())
    }
}

impl Slots {
    /// Sets aside again, after an offer, what processes have yet to grow by.
    pub(super) fn renew_reservations(&mut self) {
        for process in self.processes.values_mut() {
            process.grown = [process.usage.memory, process.grown[0]];
            // One that sleeps has stopped growing.
            if process.active.is_none() {
                process.reserved = process
                    .reserved
                    .min(process.usage.memory.try_into().unwrap_or(i64::MAX));
            }
            self.nodes.reserve(
                process.node,
                process
                    .reserved
                    .saturating_sub_unsigned(process.grown[1])
                    .max(0),
            );
        }
    }

    /// Returns how many commands the nodes have room for, including those that run; `None` without offers. If the user has
    /// `given` a number, only memory limits it, and only as it was measured.
    pub fn room(&self, given: Option<u32>, now: Duration) -> Option<u32> {
        let nodes = &self.nodes;
        let works = |it: &&Process| it.command.is_some() && (it.reserved > 0 || it.computes());
        let workers = Vec::from_iter(self.processes.values().filter(works));
        let workers = workers.iter().copied();
        let living = workers
            .clone()
            .map(|it| it.expected_memory() as f64)
            .sum::<f64>()
            / workers.len().max(1) as f64;
        let ended = self
            .command_bytes
            .or(given.is_none().then_some(ASSUMED_BYTES));
        let need = living.max(ended.unwrap_or(0) as f64).max(1.0);
        let charged = |it: &Process| need.min(it.grown[1].max(it.reserved.unsigned_abs()) as f64);
        let held = Counts::of(workers.map(|it| (it.node, charged(it))));
        let (guests, busy) = (self.held(), self.busy());
        let room_on = |node| {
            let cores = nodes.cores(node) as u32;
            let waits = guests.on(node) / busy.on(node).max(f64::EPSILON) - 1.0;
            let slots = match node == nodes.home {
                true if nodes.options.spares_home && nodes.open(now).count() > 1 => 0,
                // The short programs between two tasks wait for home's cores. They must not take a host's turn.
                true if nodes.options.has_tasks && nodes.has_hosts() => given.unwrap_or(2 * cores),
                true => given.unwrap_or(cores),
                false => given.unwrap_or(cores + spare_work(cores, waits)),
            };
            slots.min((nodes.spare_memory(node, held.on(node)) / need) as u32)
        };
        let all = nodes.open(now).map(room_on).reduce(u32::saturating_add)?;
        Some(all.min(given.unwrap_or(all)))
    }

    /// Gives process `pid`, whose host is lost, a slot at home. Returns `false` instead if there is no room, and it `may_wait`.
    pub fn admit_lost(&mut self, pid: Pid, may_wait: bool, now: Duration) -> bool {
        let Some(memory) = self.processes.get(&pid).map(Process::expected_memory) else {
            return true;
        };
        let held = self.count_slots(Process::holds_slot);
        let is_admitted = self.admit_at_home(memory, &held, || may_wait, now);
        if is_admitted {
            self.give_slot(pid, self.nodes.home, memory, now);
            self.placing_until = now + PLACING_FOR;
        }
        is_admitted
    }

    /// Decides whether a process that needs a core and so much `memory` starts at home now, beside the slots that are `held`.
    pub(super) fn admit_at_home(
        &mut self,
        memory: u64,
        held: &Counts,
        may_wait: impl FnOnce() -> bool,
        now: Duration,
    ) -> bool {
        if !self.has_room_at_home(memory, held, now) {
            // One that may not wait is no sign that the others will get room.
            if !may_wait() {
                return true;
            }
            if now < *self.no_room_since.get_or_insert(now) + STARVED_AFTER {
                return false;
            }
        }
        self.no_room_since = None;
        true
    }

    fn has_room_at_home(&self, memory: u64, taken: &Counts, now: Duration) -> bool {
        let (nodes, home) = (&self.nodes, self.nodes.home);
        // Only from a crowded home do processes move on to another host.
        let is_host_free = nodes
            .open(now)
            .any(|node| node != home && taken.on(node) < nodes.cores(node));
        let can_move = is_host_free && !nodes.options.has_tasks;
        let slots = nodes.cores(home) * if can_move { 2.0 } else { 1.0 };
        taken.on(home) == 0.0
            || taken.on(home) < slots && nodes.spare_memory(home, 0.0) >= memory as f64
    }
}
