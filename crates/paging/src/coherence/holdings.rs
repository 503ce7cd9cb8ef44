//! The pages of one object that one host has.

use protocol::messages::coherence::{Access, Pages};
use rangemap::RangeSet;

use super::common;

/// The pages of one object that one host has. Home and the host each keep this record.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Holdings {
    read: RangeSet<u64>,
    written: RangeSet<u64>,
}

impl Holdings {
    /// Returns what the host may do with a page.
    pub fn access(&self, page: u64) -> Option<Access> {
        match self.written.contains(&page) {
            true => Some(Access::Write),
            false => self.read.contains(&page).then_some(Access::Read),
        }
    }

    /// Sets what the host may do with `pages`.
    pub fn set(&mut self, pages: &Pages, access: Option<Access>) {
        if pages.is_empty() {
            return;
        }
        self.read.remove(pages.clone());
        self.written.remove(pages.clone());
        match access {
            Some(Access::Read) => self.read.insert(pages.clone()),
            Some(Access::Write) => self.written.insert(pages.clone()),
            None => {}
        }
    }

    /// Returns the runs of pages `within` for which the host has exactly this access.
    pub fn runs<'a>(
        &'a self,
        within: &'a Pages,
        access: Access,
    ) -> impl Iterator<Item = Pages> + 'a {
        let set = match access {
            Access::Read => &self.read,
            Access::Write => &self.written,
        };
        let runs = set.overlapping(within).map(move |run| common(run, within));
        runs.filter(|run| !run.is_empty())
    }

    /// Whether the host has to give some of `pages` back before another one gets this access.
    pub fn prevent(&self, pages: &Pages, access: Access) -> bool {
        let has = |own| self.runs(pages, own).next().is_some();
        has(Access::Write) || access == Access::Write && has(Access::Read)
    }
}
