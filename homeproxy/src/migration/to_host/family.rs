//! Families: the processes that were forked from one run of a program, and so may have pages in common.

use image::page_runs::{bytes, common, united, without};
use image::postcopy::source::Source;
use image::schema::{PAGE_BYTES, PageRun};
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

    /// Returns some relatives of process `pid`: its parent first, and then the youngest, who are the last to leave.
    fn relatives(self, pid: i32) -> Vec<i32> {
        let parent = kin::parent(pid);
        let children = [parent, pid].map(|of| supervisor_process::children(of.cast_unsigned()));
        let all = children.concat().into_iter().map(u32::cast_signed);
        let is_relative = |other: &i32| *other != pid && Family::of(*other) == Some(self);
        all.chain([parent])
            .rev()
            .filter(is_relative)
            .take(2)
            .collect()
    }

    /// Returns the memory that process `pid` has in common with its relatives, if at least `bytes_min` of it, and one
    /// `part` in so many of the process, are not `known` to its next host.
    pub(super) fn common_memory(
        self,
        pid: i32,
        known: Option<&Index>,
        (bytes_min, part): (u64, u64),
    ) -> Option<Written> {
        // Of a family of two, one stays at home as a rule.
        let relatives = Some(self.relatives(pid)).filter(|all| all.len() > 1)?;
        let own = Written::by(pid).ok()?;
        let enough = bytes_min.max(bytes(&own.pages) / part);
        // Estimates the bytes of `pages` that the host lacks, and that are `wanted`.
        let new_bytes =
            |pages: &[PageRun], wanted: &dyn Fn(Vec<PageRun>) -> Option<Vec<PageRun>>| {
                let sampled = sample(pages, SAMPLE_PAGES);
                let old = known.map(|known| known.equal_in_process(pid, &sampled));
                let new = without(&sampled, &old.transpose().ok()?.unwrap_or_default());
                (bytes(pages) * (bytes(&wanted(new)?) / PAGE_BYTES))
                    .checked_div(bytes(&sampled) / PAGE_BYTES)
            };
        let inherited = own.inherited(pid).ok()?;
        // A process that has come home shares no page any more, but most are still equal.
        let unshared = without(&own.pages, &inherited);
        let copies_of = |relative: &i32| {
            let both = common(&unshared, &Written::by(*relative).ok()?.pages);
            let equal = |runs: Vec<PageRun>| {
                Index::of_process(*relative, &runs)
                    .ok()?
                    .equal_in_process(pid, &runs)
                    .ok()
            };
            (bytes(&both) >= enough && new_bytes(&both, &equal)? >= enough).then(|| equal(both))?
        };
        let copies = (bytes(&unshared) >= enough).then(|| relatives.iter().find_map(copies_of));
        let pages = match copies.flatten() {
            Some(copies) => united(&inherited, &copies),
            None => (new_bytes(&inherited, &Some)? >= enough).then_some(inherited)?,
        };
        Some(Written { pages, ..own })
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
