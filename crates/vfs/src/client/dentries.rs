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
    /// The batch of updates that a process must have [seen](crate::messages::Granted::seen) to use it.
    since: u64,
    /// Hashes of the names in its listing, in lower case; `None` if one of them is not ASCII.
    names: Option<HashSet<u64>>,
}

#[derive(Default)]
pub(super) struct Dentries {
    held: HashMap<DelegationId, Held>,
    by_path: HashMap<Vec<u8>, DelegationId>,
    /// When home was last asked about a path.
    asked: HashMap<(Vec<u8>, Need), Duration>,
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
        let first = self.held.get(&id).map(|old| old.since);
        let since = first.unwrap_or(if delegation.is_recent { batch } else { 0 });
        self.by_path
            .extend(delegation.path.clone().map(|path| (path, id)));
        self.held.insert(
            id,
            Held {
                delegation,
                since,
                names,
            },
        );
    }

    pub(super) fn remove(&mut self, id: DelegationId) -> Option<Delegation> {
        let old = self.held.remove(&id)?.delegation;
        if let Some(path) = &old.path
            && self.by_path.get(path) == Some(&id)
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
        let id = *self.by_path.get(path)?;
        Some((id, self.inode(id)?))
    }

    /// Returns what a canonical path names, and the batch of updates that must have been seen to know that.
    pub(super) fn component(&self, path: &[u8]) -> Option<(Component, u64)> {
        let held = |path| self.held.get(self.by_path.get(path)?);
        if let Some(held) = held(path) {
            return Some((held.delegation.component(), held.since));
        }
        let (directory, name) = path::split(path)?;
        let is_listed = held(directory)?.names.as_ref()?.contains(&folded(name)?);
        (!is_listed && !may_be_hidden(name)).then_some((Component::Absent, 0))
    }

    pub(super) fn source(&self, id: DelegationId) -> Option<Source> {
        let Kind::File {
            size,
            content: Content::Hashed(digest),
        } = self.inode(id)?.kind
        else {
            return None;
        };
        Some(Source {
            id,
            path: self.get(id)?.path.clone().unwrap_or_default(),
            size,
            digest,
        })
    }

    /// Returns the length of a file that is worth keeping. Home hashes one above [`DATA_MAX`] when it is read again.
    pub(super) fn kept_bytes(&self, id: DelegationId) -> Option<u64> {
        let Kind::File { size, content } = self.inode(id)?.kind else {
            return None;
        };
        let gets_digest = matches!(content, Content::Hashed(_)) || size > DATA_MAX;
        (gets_digest && size <= KEPT_MAX).then_some(size)
    }

    pub(super) fn set_digest(&mut self, id: DelegationId, digest: Digest) {
        let inode = self
            .held
            .get_mut(&id)
            .and_then(|held| held.delegation.inode.as_mut());
        if let Some(Inode {
            kind: Kind::File { content, .. },
            ..
        }) = inode
        {
            *content = Content::Hashed(digest);
        }
    }

    /// Whether home may be asked about `path` now. If so, that is recorded.
    pub(super) fn may_ask(&mut self, path: Vec<u8>, need: Need, now: Duration) -> bool {
        let is_recent = |asked: &Duration| now.saturating_sub(*asked) < RETRY_AFTER;
        let key = (path, need);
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
