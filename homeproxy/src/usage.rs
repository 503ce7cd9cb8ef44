//! What a process uses, by its `/proc/PID/stat`.

use sys::PAGE_BYTES;
use sys::proc_text::stat::{Field, Stat};

/// USER_HZ, the same on all x86-64 kernels.
pub(crate) const TICKS_PER_SECOND: f64 = 100.0;

/// Resources of one process, as in `/proc/PID/stat`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Usage {
    /// Pid of its parent.
    pub(crate) parent: i32,
    /// CPU time in seconds.
    pub(crate) cpu: f64,
    /// Start time, in ticks since the kernel's start.
    pub(crate) began: u64,
    /// Resident memory in bytes.
    pub(crate) memory: u64,
    /// Nice value.
    pub(crate) nice: i32,
    /// Letter of its state.
    pub(crate) state: char,
    /// Number of its threads.
    pub(crate) threads: u64,
}

impl Usage {
    /// Reads the text of that file.
    pub(crate) fn of(stat: &str) -> Option<Usage> {
        let stat = Stat::of(stat);
        let ticks = |field| stat.get::<f64>(field);
        Some(Usage {
            parent: stat.get(Field::Parent)?,
            cpu: (ticks(Field::UserTicks)? + ticks(Field::SystemTicks)?) / TICKS_PER_SECOND,
            began: stat.get(Field::StartTicks)?,
            memory: stat
                .get::<u64>(Field::ResidentPages)?
                .saturating_mul(PAGE_BYTES),
            nice: stat.get(Field::Nice)?,
            state: stat.get(Field::State)?,
            threads: stat.get(Field::Threads)?,
        })
    }
}
