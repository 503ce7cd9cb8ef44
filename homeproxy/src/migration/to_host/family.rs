//! Families: the processes that were forked from one run of a program, and so may have pages in common.

use image::page_runs::{bytes, common, without};
use image::precopy::resident_bytes;
use image::template::Written;
use node::supervisor_process;
use paging::template::{Index, sample};
use sys::proc_text;
use sys::proc_text::stat::{Field, Stat};

use crate::process::deputy::Deputy;
use crate::process::kin;

/// Pages that are compared to estimate what two processes have in common.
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

    /// Returns the member with which process `pid` probably has most in common. `None` if the family has only two members: as
    /// a rule one of them stays at home.
    fn relative(self, pid: i32) -> Option<i32> {
        let parent = kin::parent(pid);
        let children = [parent, pid].map(|of| supervisor_process::children(of.cast_unsigned()));
        let mut all = Vec::from_iter(children.concat().into_iter().map(u32::cast_signed));
        all.push(parent);
        all.retain(|other| *other != pid && Family::of(*other) == Some(self));
        if all.len() < 2 {
            return None;
        }
        // A member that has left has no memory here, and a parent may have dropped what it has passed on.
        let half = resident_bytes(pid) / 2;
        let rank = |other: &i32| (resident_bytes(*other).min(half), *other != parent);
        all.into_iter().max_by_key(rank)
    }

    /// Returns the memory that process `pid` has in common with a relative, if at least `bytes_min` of it, and a part of the
    /// process that is worth a template, are not `known` to its next host.
    pub(super) fn common_memory(
        self,
        pid: i32,
        known: Option<&Index>,
        bytes_min: u64,
    ) -> Option<Written> {
        let relative = self.relative(pid)?;
        let own = Written::by(pid).ok()?;
        let both = common(&own.pages, &Written::by(relative).ok()?.pages);
        let equal = |runs: &[_]| Index::of_process(relative, runs)?.equal_in_process(pid, runs);
        let sampled = sample(&both, SAMPLE_PAGES);
        let mut new = equal(&sampled).ok()?;
        if let Some(known) = known {
            new = without(&new, &known.equal_in_process(pid, &new).ok()?);
        }
        let new_bytes = bytes(&both).checked_div(bytes(&sampled))? * bytes(&new);
        if new_bytes < bytes_min.max(bytes(&own.pages) / PART_MIN) {
            return None;
        }
        // A relative that has left meanwhile equals nothing, but the sample has shown that it did.
        let pages = equal(&both).ok().filter(|all| bytes(all) >= new_bytes / 2);
        let pages = pages.unwrap_or(both);
        Some(Written { pages, ..own })
    }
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
