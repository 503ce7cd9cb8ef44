//! The model: a tree of names with every state that it has had, and the server's view of it.

use std::collections::{BTreeMap, HashMap};

use vfs::attrs::Attrs;
use vfs::listing::Listing;
use vfs::messages::{Content, Delegation, DelegationId, Inode, Kind};
use vfs::server::{Change, FileSystem};

/// Number of a file. Its attributes show that, and its length.
pub(crate) type Number = u64;

#[derive(Clone, PartialEq)]
pub(crate) enum Node {
    Directory(BTreeMap<String, Number>),
    File(Vec<u8>),
    Symlink(String),
}

/// All files by number, those without a name included. The root is 0.
#[derive(Clone)]
pub(crate) struct Tree(pub(crate) Vec<Node>);

impl Tree {
    /// Resolves an absolute path. Targets of links are absolute, and lead through no further link.
    pub(crate) fn find(&self, path: &str, follows: bool) -> Result<Number, i32> {
        let mut names = path.split('/').filter(|name| !name.is_empty()).peekable();
        let mut at = 0;
        while let Some(name) = names.next() {
            let Node::Directory(entries) = &self.0[at as usize] else {
                return Err(libc::ENOTDIR);
            };
            at = *entries.get(name).ok_or(libc::ENOENT)?;
            if let (Node::Symlink(target), true) =
                (&self.0[at as usize], follows || names.peek().is_some())
            {
                at = self.find(target, true)?;
            }
        }
        Ok(at)
    }

    pub(crate) fn content(&self, number: Number) -> Option<&[u8]> {
        if let Node::File(content) = &self.0[number as usize] {
            Some(content)
        } else {
            None
        }
    }

    pub(crate) fn attrs(&self, number: Number) -> Attrs {
        let mut attrs = Attrs::default();
        attrs.0[4] = number;
        attrs.0[5] = match &self.0[number as usize] {
            Node::Directory(entries) => entries.len() as u64,
            Node::File(content) => content.len() as u64,
            Node::Symlink(_) => 0,
        };
        attrs
    }
}

pub(crate) struct Disk {
    /// The last one is the present.
    pub(crate) states: Vec<Tree>,
    watched: BTreeMap<DelegationId, Number>,
    pub(crate) open: HashMap<DelegationId, Number>,
    changes: Vec<Change>,
}

impl Disk {
    pub(crate) fn new() -> Disk {
        let states = vec![Tree(vec![Node::Directory(BTreeMap::new())])];
        Disk {
            states,
            watched: BTreeMap::new(),
            open: HashMap::new(),
            changes: Vec::new(),
        }
    }

    pub(crate) fn now(&self) -> &Tree {
        self.states.last().unwrap()
    }

    fn change(
        &mut self,
        number: Number,
        report: impl Fn(DelegationId) -> Change,
        change: impl FnOnce(&mut Tree),
    ) {
        let mut next = self.now().clone();
        change(&mut next);
        self.states.push(next);
        let watchers = self
            .watched
            .iter()
            .filter(|(_, watched)| **watched == number);
        self.changes.extend(watchers.map(|(id, _)| report(*id)));
    }

    /// Makes, replaces or removes an entry.
    pub(crate) fn link(&mut self, path: &str, node: Option<Node>) {
        let (directory, name) = path.rsplit_once('/').unwrap();
        let Ok(parent) = self.now().find(directory, true) else {
            return;
        };
        self.change(
            parent,
            |id| Change::Entry(id, name.into()),
            |tree| {
                let number = tree.0.len() as Number;
                if let Node::Directory(entries) = &mut tree.0[parent as usize] {
                    entries.remove(name);
                    entries.extend(node.is_some().then(|| (name.to_owned(), number)));
                    tree.0.extend(node);
                }
            },
        );
    }

    pub(crate) fn rewrite(&mut self, number: Number, content: Vec<u8>) {
        if self.now().content(number).is_some() {
            self.change(number, Change::Inode, |tree| {
                tree.0[number as usize] = Node::File(content)
            });
        }
    }

    /// Watches and opens a file.
    pub(crate) fn add(&mut self, id: DelegationId, number: Number) -> Inode {
        let kind = match &self.now().0[number as usize] {
            Node::Directory(_) => Kind::Directory(None),
            Node::File(content) => Kind::File {
                size: content.len() as u64,
                content: Content::Unexamined,
            },
            Node::Symlink(target) => Kind::Symlink(target.clone().into()),
        };
        self.watched.insert(id, number);
        self.open.insert(id, number);
        Inode {
            is_executable: true,
            is_open: true,
            is_private: false,
            is_prefetched: matches!(kind, Kind::File { .. }),
            attrs: None,
            kind,
        }
    }
}

impl FileSystem for Disk {
    fn examine(
        &mut self,
        id: DelegationId,
        path: &[u8],
        _: vfs::messages::Need,
        _: bool,
    ) -> Option<Delegation> {
        let inode = match self.now().find(str::from_utf8(path).unwrap(), false) {
            Ok(number) => Some(self.add(id, number)),
            Err(libc::ENOENT) => None,
            Err(_) => return None,
        };
        Some(Delegation {
            id,
            path: Some(path.into()),
            inode,
            is_recent: false,
        })
    }

    fn attrs(&mut self, id: DelegationId) -> Option<Attrs> {
        Some(self.now().attrs(*self.watched.get(&id)?))
    }

    /// In two of three states.
    fn is_settled(&self, _: DelegationId) -> bool {
        !self.states.len().is_multiple_of(3)
    }

    fn list(&mut self, id: DelegationId, _: usize) -> Option<Listing> {
        let Node::Directory(entries) = &self.now().0[*self.watched.get(&id)? as usize] else {
            return None;
        };
        let mut listing = Listing::default();
        entries
            .keys()
            .zip(1..)
            .for_each(|(name, next)| listing.push(name.as_bytes(), next));
        Some(listing)
    }

    fn content(&mut self, _: DelegationId) -> Content {
        Content::Unhashed
    }

    fn unwatch(&mut self, id: DelegationId) {
        self.watched.remove(&id);
    }

    fn close(&mut self, id: DelegationId) {
        self.open.remove(&id);
    }

    /// Small, so that it fills up.
    fn load(&self) -> f64 {
        self.watched.len() as f64 / 14.0
    }

    fn changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }
}
