//! Memory that forked processes share. Each shows all of it as resident, although the node has it once.

use std::collections::HashMap;
use std::time::Instant;

use sys::proc_text;

/// Time between two measurements, relative to the time that they take: the kernel walks all pages for them.
pub const MEASURING_PAUSE: u32 = 50;

/// Returns how many bytes process `pid` shares copy-on-write.
pub fn inherited_bytes(pid: i32) -> Option<u64> {
    anonymous_but(pid, "Private_Dirty:")
}

/// Returns the anonymous memory of a process without a figure of its `smaps_rollup`, in bytes.
fn anonymous_but(pid: i32, name: &str) -> Option<u64> {
    let text = proc_text::read(format!("/proc/{pid}/smaps_rollup")).ok()?;
    let size = |name| proc_text::size_field(&text, name);
    Some(size("Anonymous:")?.saturating_sub(size(name)?))
}

/// For each process, the resident bytes that are the share of others, and until when that figure is used.
#[derive(Debug, Default)]
pub(super) struct Overlap(HashMap<u32, (u64, Instant)>);

impl Overlap {
    /// Returns by how much the sum of the resident memory of these processes exceeds what they use.
    pub(super) fn measure(&mut self, pids: &[u32]) -> u64 {
        let measure = |pid: u32| {
            let began = Instant::now();
            let bytes = anonymous_but(pid.cast_signed(), "Pss_Anon:").unwrap_or(0);
            (
                bytes,
                began + began.elapsed() * MEASURING_PAUSE * pids.len() as u32,
            )
        };
        let (known, now) = (std::mem::take(&mut self.0), Instant::now());
        for pid in pids {
            let fresh = known.get(pid).copied().filter(|(_, until)| *until > now);
            self.0.insert(*pid, fresh.unwrap_or_else(|| measure(*pid)));
        }
        self.0.values().map(|(bytes, _)| bytes).sum()
    }
}
