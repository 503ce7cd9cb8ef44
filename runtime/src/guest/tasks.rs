//! Work that a worker leaves for the tracer, at the next stop of a thread.

use std::fs::File;
use std::sync::{Arc, Mutex};

use image::process_state::own_filters::Filter;
use sys::thread::lock;

use super::TemporaryMask;
use crate::coherence::spaces::Change;

/// The kinds of work, in the order in which they are done.
#[derive(Debug)]
pub(crate) enum Task {
    /// Do this with a System V segment.
    Attach(Attachment),
    /// List the mappings of paged objects again.
    Remap(Change),
    /// The thread has taken a signal, whose details go to this address.
    GiveDetails(u64),
    /// Install this filter: the thread has called seccomp(2).
    Install(Filter),
    /// Install the filter for calls about high descriptors.
    Guard,
    /// Begin to watch what the process writes into shared objects.
    WatchWrites,
    /// Wait for a signal under this mask.
    Suspend(TemporaryMask),
}

/// The rest of shmat(2) or shmdt(2), or of the mmap(2) of a paged object.
#[derive(Debug)]
pub(crate) enum Attachment {
    /// Map this copy of a segment.
    Attach {
        segment: Arc<File>,
        /// 0: where the kernel wants.
        at: u64,
        prot: i32,
        /// MAP_FIXED or MAP_FIXED_NOREPLACE, or neither.
        fixed: i32,
    },
    /// Map this file with these arguments of mmap(2).
    Map(Arc<File>, [u64; 6]),
    /// Unmap these ranges, address and length.
    Detach(Vec<(u64, u64)>),
}

impl Task {
    fn rank(&self) -> u8 {
        match self {
            Task::Attach(_) => 0,
            Task::Remap(_) => 1,
            Task::GiveDetails(_) => 2,
            Task::Install(_) => 3,
            Task::Guard => 4,
            Task::WatchWrites => 5,
            Task::Suspend(_) => 6,
        }
    }

    /// Whether the task changes mappings, which is done even for a thread that stays stopped.
    pub(crate) fn is_mapping(&self) -> bool {
        matches!(self, Task::Attach(_) | Task::Remap(_))
    }
}

/// The tasks of one thread.
#[derive(Default)]
pub(crate) struct Tasks(Mutex<Vec<Task>>);

impl Tasks {
    /// Adds a task, in place of an earlier one of its kind.
    pub(crate) fn add(&self, task: Task) {
        let mut tasks = lock(&self.0);
        let replaced = tasks.extract_if(.., |old| old.rank() == task.rank()).next();
        let at = tasks.partition_point(|old| old.rank() < task.rank());
        tasks.insert(at, task);
        // A `Change` takes a lock when it is dropped.
        drop(tasks);
        drop(replaced);
    }

    /// Takes the tasks that are meant.
    pub(crate) fn take(&self, is_meant: impl Fn(&Task) -> bool) -> Vec<Task> {
        lock(&self.0)
            .extract_if(.., |task| is_meant(task))
            .collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_keep_their_order_and_the_last_of_a_kind_counts() {
        let tasks = Tasks::default();
        for task in [
            Task::WatchWrites,
            Task::GiveDetails(1),
            Task::Guard,
            Task::GiveDetails(2),
        ] {
            tasks.add(task);
        }
        let all = tasks.take(|_| true);
        assert!(matches!(
            all[..],
            [Task::GiveDetails(2), Task::Guard, Task::WatchWrites]
        ));
        assert!(tasks.is_empty());
    }
}
