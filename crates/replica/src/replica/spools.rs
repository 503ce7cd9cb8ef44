//! Spool files whose content home has. The host frees them, and may keep their content in its cache.

use super::{Effect, Replica};
use crate::attr::Version;
use crate::content::Content;
use crate::log::Entry;
use crate::messages::{Change, Seq};
use crate::name::NodeId;

impl Replica {
    /// Returns an entry after which all spool files are [clean](Self::clean_spools), unless they are written again.
    /// Home then has described each file anew: a directory above it may have become private.
    pub fn settle_spools(&mut self) -> Seq {
        for (id, node) in self.nodes.iter().filter(|(_, node)| node.attr.nlink > 0) {
            if node
                .edits
                .as_ref()
                .is_some_and(|edits| edits.content.spool.is_some())
            {
                self.log.push(Entry::Change(Change::Settle(*id)));
            }
        }
        self.head()
    }

    /// Returns the files whose spool files home has all of, the oldest first. Those that may be cached have a version.
    pub fn clean_spools(&self) -> Vec<(NodeId, Option<Version>)> {
        let clean = self.nodes.iter().filter_map(|(id, node)| {
            let edits = node.edits.as_ref().filter(|edits| edits.writes == 0)?;
            let is_clean =
                edits.content.spool.is_some() && node.attr.nlink > 0 && !self.has_failed(*id);
            let version = edits.settled.filter(|_| is_clean)?;
            let is_cached = !edits.is_private && self.volume(*id).ok()?.has_true_versions;
            Some((version.ctime, *id, is_cached.then_some(version)))
        });
        let mut clean = Vec::from_iter(clean);
        clean.sort_by_key(|(ctime, ..)| *ctime);
        clean
            .into_iter()
            .map(|(_, id, version)| (id, version))
            .collect()
    }

    /// Gives up one of the [`clean_spools`](Self::clean_spools): the file is read from home's version from now on.
    pub fn evict(&mut self, id: NodeId) {
        let edits = self.nodes.get_mut(&id).and_then(|node| node.edits.as_mut());
        if let Some(edits) = edits.filter(|edits| edits.writes == 0 && !self.failed.contains(&id))
            && let Some(version) = edits.settled
        {
            let former = std::mem::replace(&mut edits.content, Content::of(version));
            self.effects.extend(former.spool.map(Effect::Unspool));
        }
    }
}
