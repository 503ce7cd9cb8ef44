//! The delegations that a host holds, by path and by number.

use std::hash::BuildHasher;
use std::time::Duration;

use foldhash::quality::FixedState;
use foldhash::{HashMap, HashSet};

use super::Source;
use crate::listing::may_be_hidden;
use crate::messages::{
    Content, DATA_MAX, Delegation, DelegationId, Digest, Inode, KEPT_MAX, Kind, Need,
};
use crate::path::{self, Component};

/// Time before home is asked again for a path that it has refused or recalled.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Number of recorded requests from which old ones are dropped.
const ASKED_MAX: usize = 4096;

struct Held {
    delegation: Delegation,
    /// Hashes of the names in its listing, in lower case; `None` if one of them is not ASCII.
    names: Option<HashSet<u64>>,
}

/// All that a resolution needs of a delegation, so that each component costs one lookup.
struct Dentry {
    id: DelegationId,
    component: Component,
    /// The batch of updates that a process must have [seen](crate::messages::Granted::seen) to use it.
    since: u64,
}

#[derive(Default)]
pub(super) struct Dentries {
    held: HashMap<DelegationId, Held>,
    by_path: HashMap<Vec<u8>, Dentry>,
    /// When home was last asked about a path, and whether that was held then. A directory on the way to a file comes without its
    /// attributes, which is no refusal of those.
    asked: HashMap<(Vec<u8>, Need, bool), Duration>,
}

/// Hashes a name so that it is the same on file systems that ignore case.
fn folded(name: &[u8]) -> Option<u64> {
    name.is_ascii()
        .then(|| FixedState::default().hash_one(name.to_ascii_lowercase()))
}

impl Dentries {
    pub(super) fn insert(&mut self, delegation: Delegation, batch: u64) {
        let id = delegation.id;
        let names = match delegation.inode.as_ref().map(|inode| &inode.kind) {
            Some(Kind::Directory(Some(listing))) => listing.names().map(folded).collect(),
            _ => None,
        };
        if let Some(path) = &delegation.path {
            let since = match self.by_path.get(path) {
                Some(first) if first.id == id => first.since,
                _ if delegation.is_recent => batch,
                _ => 0,
            };
            let component = delegation.component();
            self.by_path.insert(
                path.clone(),
                Dentry {
                    id,
                    component,
                    since,
                },
            );
        }
        self.held.insert(id, Held { delegation, names });
    }

    pub(super) fn remove(&mut self, id: DelegationId) -> Option<Delegation> {
        let old = self.held.remove(&id)?.delegation;
        if let Some(path) = &old.path
            && self.by_path.get(path).is_some_and(|dentry| dentry.id == id)
        {
            self.by_path.remove(path);
        }
        Some(old)
    }

    pub(super) fn get(&self, id: DelegationId) -> Option<&Delegation> {
        self.held.get(&id).map(|held| &held.delegation)
    }

    pub(super) fn inode(&self, id: DelegationId) -> Option<&Inode> {
        self.get(id)?.inode.as_ref()
    }

    pub(super) fn at(&self, path: &[u8]) -> Option<(DelegationId, &Inode)> {
        let id = self.by_path.get(path)?.id;
        Some((id, self.inode(id)?))
    }

    /// Returns what a canonical path names, and the batch of updates that must have been seen to know that.
    pub(super) fn component(&self, path: &[u8]) -> Option<(Component, u64)> {
        if let Some(dentry) = self.by_path.get(path) {
            return Some((dentry.component.clone(), dentry.since));
        }
        let (directory, name) = path::split(path)?;
        let directory = self.held.get(&self.by_path.get(directory)?.id)?;
        let is_listed = directory.names.as_ref()?.contains(&folded(name)?);
        let is_absent = !is_listed && !may_be_hidden(name);
        is_absent.then_some((Component::Absent, 0))
    }

    pub(super) fn source(&self, id: DelegationId) -> Option<Source> {
        let inode = self.inode(id)?;
        let Kind::File {
            size,
            content: Content::Hashed(digest),
        } = inode.kind
        else {
            return None;
        };
        Some(Source {
            id,
            path: self.get(id)?.path.clone().unwrap_or_default(),
            size,
            digest,
            is_private: inode.is_private,
        })
    }

    /// Returns the length of a file that is worth keeping. Home hashes one above [`DATA_MAX`] when it is read again.
    pub(super) fn kept_bytes(&self, id: DelegationId) -> Option<u64> {
        let inode = self.inode(id).filter(|inode| !inode.is_private)?;
        let Kind::File { size, content } = inode.kind else {
            return None;
        };
        let gets_digest = matches!(content, Content::Hashed(_)) || size > DATA_MAX;
        (gets_digest && size <= KEPT_MAX && !self.get(id)?.is_recent).then_some(size)
    }

    pub(super) fn set_digest(&mut self, id: DelegationId, digest: Digest) {
        if let Some(held) = self.held.get_mut(&id)
            && let Some(inode) = &mut held.delegation.inode
            && let Kind::File { content, .. } = &mut inode.kind
        {
            *content = Content::Hashed(digest);
        }
    }

    /// Records that home is asked about `path` now. Returns `false` if it is too soon for that.
    pub(super) fn try_ask(&mut self, path: Vec<u8>, need: Need, now: Duration) -> bool {
        let is_recent = |asked: &Duration| now.saturating_sub(*asked) < RETRY_AFTER;
        let is_held = self.by_path.contains_key(&path);
        let key = (path, need, is_held);
        if self.asked.get(&key).is_some_and(is_recent) {
            return false;
        }
        if self.asked.len() >= ASKED_MAX {
            self.asked.clear();
        }
        self.asked.insert(key, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listing::Listing;

    #[test]
    fn a_listing_proves_only_those_names_absent_that_no_file_system_hides() {
        let (mut dentries, mut listing) = (Dentries::default(), Listing::default());
        listing.push(b"Listed", 1);
        let inode = Inode {
            kind: Kind::Directory(Some(listing.into())),
            is_executable: true,
            is_open: false,
            is_private: false,
            is_prefetched: false,
            attrs: None,
        };
        let directory = Delegation {
            id: DelegationId::default(),
            path: Some(b"/pool".to_vec()),
            inode: Some(inode),
            is_recent: false,
        };
        dentries.insert(directory, 0);
        let is_absent = |path: &str| dentries.component(path.as_bytes()).is_some();
        let paths = ["/pool/other", "/pool/listed", "/pool/.zfs", "/pool/ü"];
        assert_eq!(paths.map(is_absent), [true, false, false, false]);
    }
}
