//! The former methods of the journal, as forwards to [`Journal::record`].

use std::time::Instant;

use image::process_state::cpu_time::CpuTime;
use protocol::messages::control::Latencies;

use super::Journal;
use crate::accounting::event::Event;

/// No consumer reads the pid of these events.
const ANY: i32 = 0;

#[rustfmt::skip]
impl Journal {
    pub(crate) fn born(&self, pid: i32, parent: Option<i32>, node: u32) { self.record(pid, Event::Born { parent, node }) }
    pub(crate) fn placed(&self, pid: i32, node: u32, page_bytes: u64) { self.record(pid, Event::Placed { node, page_bytes }) }
    pub(crate) fn stays(&self, pid: i32, reason: &str) { self.record(pid, Event::Stays { reason }) }
    pub(crate) fn departs(&self, pid: i32, node: u32, page_bytes: u64, since: Instant) { self.record(pid, Event::Departs { node, page_bytes, since }) }
    pub(crate) fn passed_on(&self, pid: i32, node: u32, page_bytes: u64, since: Option<Instant>) { self.record(pid, Event::Departs { node, page_bytes, since: since.unwrap_or_else(Instant::now) }) }
    pub(crate) fn came_home(&self, pid: i32, reason: &str, page_bytes: u64, since: Option<Instant>) { self.record(pid, Event::CameHome { reason, page_bytes, since }) }
    pub(crate) fn refused(&self, pid: i32, reason: &str) { self.record(pid, Event::Refused { reason }) }
    pub(crate) fn count_move(&self) { self.record(ANY, Event::MoveAnnounced) }
    pub(crate) fn shipped(&self, pid: i32, bytes: u64) { self.record(pid, Event::Shipped { bytes }) }
    pub(crate) fn running(&self, pid: i32) { self.record(pid, Event::Running) }
    pub(crate) fn complete(&self, pid: i32) { self.record(pid, Event::Complete) }
    pub(crate) fn released(&self, pid: i32) { self.record(pid, Event::Released) }
    pub(crate) fn ended(&self, pid: i32, status: i32, is_last: bool) { self.record(pid, Event::Ended { status, is_last }) }
    pub(crate) fn called(&self, pid: i32, node: u32, forwarded: &[Latencies], native: &[(u32, u64)]) { self.record(pid, Event::Called { node, forwarded, native }) }
    pub(crate) fn computed(&self, node: u32, used: CpuTime) { self.record(ANY, Event::Computed { node, used }) }
    pub(crate) fn memory(&self, node: u32, limit: u64, used: u64) { self.record(ANY, Event::Memory { node, limit, used }) }
    pub(crate) fn used(&self, pid: i32, elsewhere: CpuTime) { self.sample_cpu_time(pid, elsewhere) }
}
