//! The stream of facts about a job. The log, the statistics, the timeline and the report are all made from them.

use std::sync::Arc;
use std::time::Instant;

use image::process_state::cpu_time::Spent;
use protocol::messages::control::Latencies;
use reasons::Reason;
use serde::Serialize;

use crate::accounting::life::Activity;
use crate::accounting::timeline::Span;
use crate::accounting::waits::Wait;

/// What has happened to a process, or on its behalf.
#[derive(Clone, Copy)]
pub(crate) enum Fact<'a> {
    /// The process begins on `node`, as a copy of `parent`.
    Born { parent: Option<i32>, node: u32 },
    /// The process has executed a program, which goes to `node`.
    Placed { node: u32, page_bytes: u64 },
    /// The process has executed a program, which runs at home.
    Stays { reason: &'a Reason },
    /// The running process, stopped at `since`, goes to `node` from home or from another host.
    Departs {
        node: u32,
        page_bytes: u64,
        since: Instant,
    },
    /// The process, told to stop at `since`, continues at home.
    CameHome {
        reason: &'a Reason,
        page_bytes: u64,
        since: Option<Instant>,
    },
    /// The process was to move, and continues where it was.
    Refused { reason: &'a Reason },
    /// A move that `--verbose` names. The report counts only these.
    MoveAnnounced,
    /// A part of the image has been sent.
    Shipped { bytes: u64 },
    /// The process runs after a start or a move.
    Running,
    /// All of the memory is where the process runs.
    Complete,
    /// The job no longer traces the process. In the statistics it runs on.
    Released,
    /// The process has ended, with `status` as of wait(2). `is_last`: no other is left.
    Ended { status: i32, is_last: bool },
    /// The host on `node` has counted these calls.
    Called {
        node: u32,
        forwarded: &'a [Latencies],
        native: &'a [(u32, u64)],
    },
    /// A request of a host that waits for the answer.
    RoundTrip { call: &'static str },
    /// A thread has waited for home from `ago_us` before now.
    Waited { wait: &'a Wait, ago_us: u64 },
    /// The CPU time of a body on `node` that has ended or left.
    Computed { node: u32, used: Spent },
    /// The task that the process stands for has ended.
    TaskEnded(&'a node::api::task::Used),
    /// It has been dropped, after so much CPU time.
    TaskDropped(std::time::Duration),
    /// The program with this name cannot be a task.
    NoTask { name: &'a str, why: &'a str },
    /// The CPU time so far. Once the process has ended, less may be known than before.
    Used(CpuUse),
    /// The guests of the host on `node` cannot share memory with those of other hosts. The process does not matter.
    SharesNoPages { node: u32 },
    /// The host on `node` cannot make CPUID fault. The process does not matter.
    PatchesCpuid { node: u32 },
    /// A private node has `used` of its `limit` of memory, in bytes. The process does not matter.
    Memory { node: u32, limit: u64, used: u64 },
}

/// CPU time of a process, as home's kernel has counted it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CpuUse {
    /// User time, counted in ticks.
    pub(super) user_us: u64,
    /// User and system time, exactly.
    pub(super) all_us: u64,
}

/// A program as at its execve.
#[derive(Debug, Default, Serialize)]
pub(super) struct Program {
    pub(super) comm: String,
    pub(super) command: Vec<String>,
}

/// An event as its consumers get it. They read no clock and no file.
pub(super) struct Entry<'a> {
    pub(super) pid: i32,
    pub(super) event: Fact<'a>,
    /// The start of the job, and the time of the event.
    pub(super) started: Instant,
    pub(super) now: Instant,
    /// The program that the process has just executed, if any consumer needs it.
    pub(super) program: Option<Arc<Program>>,
    /// The activity of the process that this event ends.
    pub(super) closed: Option<Span<Activity>>,
}

impl Entry<'_> {
    /// Returns `time` in microseconds since the start of the job.
    pub(super) fn us_of(&self, time: Instant) -> u64 {
        time.saturating_duration_since(self.started).as_micros() as u64
    }

    pub(super) fn now_us(&self) -> u64 {
        self.us_of(self.now)
    }
}
