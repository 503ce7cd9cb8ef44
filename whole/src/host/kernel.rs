//! The kernel's side of the container's files. Each of home's file systems gets a FUSE connection, and so a device
//! number. All connections show the one replica.

pub(super) mod inodes;

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};

use fuser::INodeNo;
use replica::{Effect, NodeId};
use rustix::fs::{AtFlags, FileType, StatxFlags};
use sys::thread::lock;

use inodes::{Inodes, Outdated};

/// A FUSE file system that the init has mounted, and that nobody serves yet.
pub(crate) struct Mounted {
    /// The file that it has for its root.
    pub(crate) root: NodeId,
    pub(crate) is_read_only: bool,
    /// Its descriptor of `/dev/fuse`.
    pub(crate) channel: OwnedFd,
    /// Its root, with `O_PATH`.
    pub(crate) place: OwnedFd,
}

/// A file of the replica.
pub(crate) struct Located {
    pub(crate) id: NodeId,
    pub(crate) kind: FileType,
    /// With `O_PATH`: closing another descriptor would wait for this process's own FUSE server.
    pub(crate) file: OwnedFd,
}

#[derive(Default)]
pub(crate) struct Kernel(Mutex<Vec<Arc<Connection>>>);

pub(super) struct Connection {
    root: NodeId,
    device: u64,
    notifier: fuser::Notifier,
    inodes: Arc<Inodes>,
    place: OwnedFd,
    /// Whether it has had a request. Until then the kernel has nothing of it, and no thread serves it.
    is_used: AtomicBool,
}

impl Connection {
    pub(super) fn note_request(&self) {
        self.is_used.store(true, Relaxed);
    }
}

impl Kernel {
    /// Adds the file system with this `root`, which is mounted at `place`.
    pub(super) fn add(
        &self,
        root: NodeId,
        place: OwnedFd,
        notifier: fuser::Notifier,
        inodes: &Arc<Inodes>,
    ) -> io::Result<Weak<Connection>> {
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let found = rustix::fs::statx(&place, c"", flags, StatxFlags::empty())?;
        let connection = Arc::new(Connection {
            root,
            device: rustix::fs::makedev(found.stx_dev_major, found.stx_dev_minor),
            notifier,
            inodes: Arc::clone(inodes),
            place,
            is_used: false.into(),
        });
        lock(&self.0).push(Arc::clone(&connection));
        Ok(Arc::downgrade(&connection))
    }

    /// Lets go of the file system with this `root`. It ends when no process uses it.
    pub(crate) fn disconnect(&self, root: NodeId) {
        let gone =
            Vec::from_iter(lock(&self.0).extract_if(.., |connection| connection.root == root));
        drop(gone);
    }

    fn used(&self) -> Vec<Arc<Connection>> {
        lock(&self.0)
            .iter()
            .filter(|connection| connection.is_used.load(Relaxed))
            .cloned()
            .collect()
    }

    /// Returns the root of the file system with this `device` number, if that shows the replica.
    fn root_of(&self, device: u64) -> Option<NodeId> {
        lock(&self.0)
            .iter()
            .find(|connection| connection.device == device)
            .map(|connection| connection.root)
    }

    /// Returns the container's root directory, with `O_PATH`.
    pub(crate) fn root(&self) -> io::Result<OwnedFd> {
        let all = lock(&self.0);
        let root = all
            .iter()
            .find(|connection| connection.root == NodeId::ROOT);
        root.ok_or(io::ErrorKind::NotFound)?.place.try_clone()
    }

    /// Finds out which of the replica's files this is.
    pub(crate) fn identify(&self, file: OwnedFd) -> io::Result<Option<Located>> {
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let status = rustix::fs::statx(&file, c"", flags, StatxFlags::TYPE)?;
        let device = rustix::fs::makedev(status.stx_dev_major, status.stx_dev_minor);
        let Some(root) = self.root_of(device) else {
            return Ok(None);
        };
        let id = NodeId(sys::files::fuse_node(file.as_fd())?);
        Ok(Some(Located {
            id: if id == NodeId::ROOT { root } else { id },
            kind: FileType::from_raw_mode(status.stx_mode.into()),
            file,
        }))
    }

    /// Returns the device numbers of all.
    pub(crate) fn devices(&self) -> Vec<u64> {
        lock(&self.0)
            .iter()
            .map(|connection| connection.device)
            .collect()
    }

    /// Invalidates the kernel's caches. It waits for calls that are under way, and so possibly for home.
    pub(crate) fn invalidate(&self, stale: &[Effect]) {
        let connections = if stale.is_empty() {
            Vec::new()
        } else {
            self.used()
        };
        for connection in connections {
            let (notifier, root) = (&connection.notifier, connection.root);
            let inodes = |id: &NodeId| {
                let as_root = (*id == root && root != NodeId::ROOT).then_some(INodeNo::ROOT);
                as_root
                    .into_iter()
                    .chain((*id != NodeId::ROOT || root == NodeId::ROOT).then_some(INodeNo(id.0)))
            };
            let outdate =
                |id, what| inodes(id).for_each(|it| connection.inodes.invalidate(it, what));
            // ENOENT: the kernel has nothing of it.
            for effect in stale {
                match effect {
                    Effect::StaleName(place) => inodes(&place.dir)
                        .for_each(|dir| _ = notifier.inval_entry(dir, place.name.as_os_str())),
                    Effect::StaleAttr(id) => outdate(id, Outdated::Attributes),
                    Effect::StaleContent(id) => outdate(id, Outdated::Content),
                    Effect::Unspool(_) => {}
                }
            }
        }
    }
}
