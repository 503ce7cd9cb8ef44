//! The CPUs of a host, and home's questions about them on the lane of [`procfs`](super::procfs).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Most CPUs of an x86-64 kernel.
pub const CPUS_MAX: u16 = 8192;
/// Most bytes of an answer.
pub const ANSWER_BYTES_MAX: u64 = 16 << 20;

/// CPUs by their numbers.
pub type CpuNumbers = BTreeSet<u16>;

/// What a host has for the guests of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostCpus {
    /// The CPUs on which they run.
    pub usable: CpuNumbers,
}

/// The payload of [`Kind::AskCpus`](crate::Kind::AskCpus). Threads have their ids at home. The bytes of the answer are JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CpuQuestion {
    /// The number of runnable threads of each of these processes: a list.
    Runnable(Vec<i32>),
}
