//! The chunks that misses have bought, until they are fetched.

use std::collections::VecDeque;

use foldhash::HashSet;

use crate::tree::{File, Id, Tree};
use crate::{CHUNK_BYTES, Chunk, FILE_BYTES};

/// Most plans that wait. The oldest is least likely to be of use.
const PLANS_MAX: usize = 64;

/// What one miss buys.
pub(crate) struct Plan {
    /// In the order of their promise, each with its file's version.
    chunks: VecDeque<(Chunk, u64)>,
    /// The bytes that are left, and most that one file may take.
    budget: u64,
    file_bytes_max: u64,
}

#[derive(Default)]
pub(crate) struct Plans {
    /// The latest last.
    waiting: VecDeque<Plan>,
    /// The chunks that are in a plan, or have been fetched: their files' versions, and their indices.
    planned: HashSet<(u64, u64)>,
}

impl Plan {
    /// An empty one, for a `budget` of bytes.
    pub(crate) fn new(budget: u64) -> Plan {
        Plan {
            chunks: VecDeque::new(),
            budget,
            file_bytes_max: budget / 4,
        }
    }

    /// Returns the files whose beginning it has.
    pub(crate) fn files(&self) -> impl Iterator<Item = Id> {
        (self.chunks.iter()).filter_map(|((id, index), _)| (*index == 0).then_some(*id))
    }

    pub(crate) fn has_room(&self) -> bool {
        self.budget > 0
    }

    /// Whether it has room for a file of this `size`.
    pub(crate) fn takes(&self, size: u64) -> bool {
        self.has_room() && size <= self.file_bytes_max
    }
}

impl Plans {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Adds a file to a `plan`, unless it is planned already, must not be guessed, or does not fit.
    pub(crate) fn buy(&mut self, plan: &mut Plan, tree: &dyn Tree, id: Id) {
        let is_wanted = |file: &File| {
            file.may_be_guessed
                && plan.takes(file.size)
                && !self.planned.contains(&(file.version, 0))
        };
        if let Some(file) = tree.file(id).filter(is_wanted) {
            self.extend(
                plan,
                (id, file),
                0..file.size.div_ceil(CHUNK_BYTES),
                usize::MAX,
            );
            plan.budget = plan.budget.saturating_sub(file.size + FILE_BYTES);
        }
    }

    /// Adds the first `count` of these chunks of a file that are not planned yet to a `plan`.
    pub(crate) fn extend(
        &mut self,
        plan: &mut Plan,
        (id, file): (Id, File),
        indices: impl Iterator<Item = u64>,
        count: usize,
    ) {
        let new = indices.filter(|index| self.planned.insert((file.version, *index)));
        plan.chunks
            .extend(new.take(count).map(|index| ((id, index), file.version)));
    }

    /// Records that a chunk is fetched without a plan.
    pub(crate) fn exclude(&mut self, file: File, index: u64) {
        self.planned.insert((file.version, index));
    }

    pub(crate) fn add(&mut self, plan: Plan) {
        self.waiting
            .extend(Some(plan).filter(|plan| !plan.chunks.is_empty()));
        let dropped = self
            .waiting
            .drain(..self.waiting.len().saturating_sub(PLANS_MAX));
        for ((_, index), version) in dropped.flat_map(|plan| plan.chunks) {
            self.planned.remove(&(version, index));
        }
    }

    /// Takes the most promising chunk.
    pub(crate) fn take(&mut self) -> Option<Chunk> {
        let next = self.waiting.back_mut()?.chunks.pop_front();
        self.waiting.pop_back_if(|plan| plan.chunks.is_empty());
        next.map(|(chunk, _)| chunk)
    }
}
