//! Families: the processes that were forked from one run of a program, and so may have pages in common.

use image::page_runs::{bytes, without};
use image::postcopy::source::Source;
use image::template::Written;
use node::supervisor_process;
use paging::template::{Index, sample};
use protocol::transport::compression;
use sys::proc_text;
use sys::proc_text::stat::{Field, Stat};

use crate::process::deputy::Deputy;
use crate::process::kin;

/// Pages that are compared to estimate what a host has of a process.
const SAMPLE_PAGES: u64 = 256;
/// A template is worth having if it spares a process at least this part of its memory.
pub(super) const PART_MIN: u64 = 16;

/// A family, by the addresses that its execve has chosen. Strangers may have the same: only equal pages are ever shared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Family([u64; 3]);

impl Family {
    /// Returns that of process `pid`, which may be a deputy.
    pub(super) fn of(pid: i32) -> Option<Family> {
        let text = proc_text::read(format!("/proc/{pid}/stat")).ok()?;
        let stat = Stat::of(&text);
        let [code, heap, stack] =
            [Field::StartCode, Field::StartBrk, Field::StartStack].map(|field| stat.get(field));
        Some(Family([code?, heap?, stack?]))
    }

    /// Whether process `pid` has two relatives or more. Of a family of two, one stays at home as a rule.
    fn is_large(self, pid: i32) -> bool {
        let parent = kin::parent(pid);
        let children = [parent, pid].map(|of| supervisor_process::children(of.cast_unsigned()));
        let all = children.concat().into_iter().map(u32::cast_signed);
        let is_relative = |other: &i32| *other != pid && Family::of(*other) == Some(self);
        all.chain([parent]).filter(is_relative).nth(1).is_some()
    }

    /// Returns the memory that process `pid` shares with its relatives, if at least `bytes_min` of it, and one `part` in so many of
    /// the process, are not `known` to its next host.
    pub(super) fn common_memory(
        self,
        pid: i32,
        known: Option<&Index>,
        (bytes_min, part): (u64, u64),
    ) -> Option<Written> {
        let own = self.is_large(pid).then(|| Written::by(pid).ok())??;
        let pages = own.inherited(pid).ok()?;
        let mut new_bytes = bytes(&pages);
        if let Some(known) = known {
            let sampled = sample(&pages, SAMPLE_PAGES);
            let new = without(&sampled, &known.equal_in_process(pid, &sampled).ok()?);
            new_bytes = new_bytes.checked_div(bytes(&sampled))? * bytes(&new);
        }
        (new_bytes >= bytes_min.max(bytes(&own.pages) / part)).then_some(Written { pages, ..own })
    }
}

/// Estimates the share of the memory of process `pid` that compression spares.
pub(crate) fn compressed_away(pid: i32) -> Option<f64> {
    let sampled = sample(&Written::by(pid).ok()?.pages, SAMPLE_PAGES / 4);
    let (mut source, mut contents) = (Source::new(pid, &sampled), Vec::new());
    while source.contents(&mut contents).ok()? {}
    compression::spared_share(&contents)
}

/// Returns the process on this machine that has the memory of process `pid`: itself, or its body on the near host.
pub(crate) fn memory_holder(pid: i32, deputy: Option<&Deputy>) -> Option<i32> {
    let Some(Deputy { host, .. }) = deputy else {
        return Some(pid);
    };
    let runtime = host.runtime.get().filter(|_| host.is_near())?;
    let bodies = supervisor_process::guests(*runtime).into_iter();
    bodies
        .map(u32::cast_signed)
        .find(|body| supervisor_process::home_pid(&proc_text::status(*body)) == Some(pid))
}
