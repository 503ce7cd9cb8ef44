//! The init's copies of home's mounts. They give each file system a device number of its own, so that
//! `rm --one-file-system` stops where it would at home, and each mount its flags.

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, umount2};
use replica::{Mount, NodeId};
use serde::{Deserialize, Serialize};
use sys::process::Ids;

use super::root::{self, FUSE_FLAGS};
use crate::host::points::SHORTCUT;
use crate::shared::view::SHARED_MEMORY;
use crate::shared::{by_proc, local, locate};

const NO_TEXT: Option<&str> = None;

/// A mount that the container is to have.
#[derive(Serialize, Deserialize)]
pub(crate) struct Wanted {
    pub(crate) mount: Mount,
    pub(crate) path: std::ffi::OsString,
    pub(crate) is_directory: bool,
}

/// What the init tells the runtime while it [arranges](Mounts::arrange) them.
#[derive(Serialize, Deserialize)]
pub(crate) enum Progress {
    /// A new FUSE file system has this root. It comes with the files of
    /// [`Mounted`](crate::host::kernel::Mounted).
    Connected(Mount),
    /// The file system with this root has no mount any more.
    Disconnected(NodeId),
    /// `/dev/shm` is another directory. It comes with the [layers](crate::host::files::shared_memory) if it has any.
    Layered,
}

struct Attached {
    mount: Mount,
    path: PathBuf,
    is_directory: bool,
    place: File,
    /// The device at home that its FUSE file system stands for, and the root of that.
    device: u64,
    root: NodeId,
}

pub(crate) struct Mounts {
    /// `/dev/fuse` and `/proc`, with `O_PATH`.
    fuse: File,
    proc: File,
    /// The container's own `/dev/shm`, and the overlay that covers it.
    memory: File,
    overlay: Option<File>,
    ids: Ids,
    /// The container's root first.
    attached: Vec<Attached>,
}

impl Attached {
    fn is_at(&self, path: &Path) -> bool {
        std::fs::read_link(by_proc(&self.place)).is_ok_and(|present| present == path)
    }

    fn set_flags(&self) -> nix::Result<()> {
        let mut flags = FUSE_FLAGS | MsFlags::MS_REMOUNT | MsFlags::MS_BIND;
        flags.set(MsFlags::MS_RDONLY, self.mount.is_read_only);
        flags.set(MsFlags::MS_NOEXEC, self.mount.is_noexec);
        nix::mount::mount(NO_TEXT, &by_proc(&self.place), NO_TEXT, flags, NO_TEXT)
    }
}

impl Mounts {
    /// Begins with the container's root, which stands for this `device` of home. `fuse` is `/dev/fuse`.
    pub(crate) fn new(fuse: File, device: u64, ids: Ids) -> std::io::Result<Mounts> {
        let mount = Mount {
            node: NodeId::ROOT,
            device,
            is_read_only: false,
            is_noexec: false,
        };
        let root = Attached {
            mount,
            path: "/".into(),
            is_directory: true,
            place: locate("/")?,
            device,
            root: mount.node,
        };
        Ok(Mounts {
            fuse,
            proc: locate("/proc")?,
            memory: locate(SHARED_MEMORY)?,
            overlay: None,
            ids,
            attached: vec![root],
        })
    }

    /// Makes the mounts as they are `wanted`, and tells the `runtime` what it has to serve.
    pub(crate) fn arrange(&mut self, wanted: &[Wanted], runtime: &UnixStream) {
        let paths = foldhash::HashMap::from_iter(
            wanted.iter().map(|it| (it.mount.node, Path::new(&it.path))),
        );
        let mut roots = foldhash::HashSet::from_iter(self.attached.iter().map(|it| it.root));
        let is_replaced = |it: &Attached| {
            it.path == Path::new(SHARED_MEMORY) && !paths.contains_key(&it.mount.node)
        };
        if let Some(overlay) = self
            .overlay
            .take_if(|_| self.attached.iter().any(is_replaced))
        {
            // It fails only while the container ends.
            let _ = umount2(&by_proc(&overlay), MntFlags::MNT_DETACH);
            let _ = local::send(runtime, &Progress::Layered, &[]);
        }
        // The kernel has detached those whose names home has changed.
        self.attached.retain_mut(|attached| {
            let path = paths
                .get(&attached.mount.node)
                .filter(|path| attached.is_at(path));
            let stays = attached.mount.node == NodeId::ROOT || path.is_some();
            attached.path = path.map_or_else(|| attached.path.clone(), PathBuf::from);
            if !stays {
                // EINVAL: it is detached already.
                let _ = umount2(&by_proc(&attached.place), MntFlags::MNT_DETACH);
            }
            stays
        });
        self.attached
            .iter()
            .for_each(|attached| _ = roots.remove(&attached.root));
        // It fails only while the container ends.
        roots
            .into_iter()
            .for_each(|root| _ = local::send(runtime, &Progress::Disconnected(root), &[]));
        for wanted in wanted {
            // After a failure the mount above shows the same files. A job cannot reach what the init cannot.
            let _ = match self
                .attached
                .iter_mut()
                .find(|attached| attached.mount.node == wanted.mount.node)
            {
                Some(attached) if attached.mount == wanted.mount => Ok(()),
                Some(attached) => {
                    attached.mount = wanted.mount;
                    attached.set_flags().map_err(Into::into)
                }
                None => self.attach(wanted, runtime),
            };
        }
    }

    fn attach(&mut self, wanted: &Wanted, runtime: &UnixStream) -> anyhow::Result<()> {
        let (mount, path) = (wanted.mount, Path::new(&wanted.path));
        let bind =
            |from: &Path| nix::mount::mount(Some(from), path, NO_TEXT, MsFlags::MS_BIND, NO_TEXT);
        let above = self
            .attached
            .iter()
            .filter(|other| path.starts_with(&other.path) && !path.starts_with("/dev"));
        let above = above.max_by_key(|other| other.path.as_os_str().len());
        let above = above.filter(|above| above.device == mount.device || !wanted.is_directory);
        // Two mounts of one file system have to share a device number: programs tell by that whether two names are one
        // file.
        let beside = self
            .attached
            .iter()
            .find(|other| other.device == mount.device && other.is_directory);
        let (device, root) = match (above, beside) {
            (Some(above), _) => bind(path).map(|()| (above.device, above.root))?,
            (None, Some(beside)) => {
                bind(&by_proc(&beside.place).join(format!("{SHORTCUT}{}", mount.node.0)))?;
                (beside.device, beside.root)
            }
            (None, None) => {
                let channel = root::open_fuse(&by_proc(&self.fuse))?;
                root::mount_fuse(&channel, path, self.ids)?;
                local::send(
                    runtime,
                    &Progress::Connected(mount),
                    &[channel.as_fd(), locate(path)?.as_fd()],
                )?;
                (mount.device, mount.node)
            }
        };
        let (place, is_directory) = (locate(path)?, wanted.is_directory);
        let attached = Attached {
            mount,
            path: path.to_owned(),
            is_directory,
            place,
            device,
            root,
        };
        let flagged = attached.set_flags();
        if path == Path::new(SHARED_MEMORY) && !mount.is_read_only {
            // Before Linux 5.11 a user can mount no overlay. Then shared memory is only slower.
            self.overlay = self.cover(&attached, runtime).ok();
        }
        self.attached.push(attached);
        Ok(flagged?)
    }

    /// Mounts an overlay on home's `/dev/shm`, and returns it.
    fn cover(&self, lower: &Attached, runtime: &UnixStream) -> anyhow::Result<File> {
        let own = tempfile::tempdir_in(by_proc(&self.memory))?.keep();
        let [upper, work] = ["upper", "work"].map(|name| own.join(name));
        [&upper, &work]
            .into_iter()
            .try_for_each(std::fs::create_dir)?;
        std::fs::set_permissions(&upper, PermissionsExt::from_mode(0o1777))?;
        let [below, above, work] =
            [&by_proc(&lower.place), &upper, &work].map(|path| path.display().to_string());
        let options = format!("lowerdir={below},upperdir={above},workdir={work},userxattr");
        let mut flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        flags.set(MsFlags::MS_NOEXEC, lower.mount.is_noexec);
        nix::mount::mount(
            Some("shm"),
            SHARED_MEMORY,
            Some("overlay"),
            flags,
            Some(&*options),
        )?;
        local::send(
            runtime,
            &Progress::Layered,
            &[locate(upper)?.as_fd(), lower.place.as_fd()],
        )?;
        Ok(locate(SHARED_MEMORY)?)
    }

    /// Has the kernel look the overlay's names up again, since a layer has changed.
    pub(crate) fn refresh_overlay(&self) {
        if let Some(overlay) = &self.overlay
            && let Ok(found) = nix::sys::statvfs::fstatvfs(overlay)
        {
            let kept = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
            let flags =
                MsFlags::from_bits_truncate(found.flags().bits()) & kept | MsFlags::MS_REMOUNT;
            // A remount drops the unused names. It fails only while the container ends.
            let _ = nix::mount::mount(NO_TEXT, &by_proc(overlay), NO_TEXT, flags, NO_TEXT);
        }
    }

    /// Aborts all FUSE connections. No name on one of them is looked up for that.
    pub(crate) fn abort(&self) {
        // Nothing else could be done.
        let _ = nix::unistd::fchdir(&self.proc);
        for attached in self.attached.iter().rev() {
            let _ = umount2(
                &*format!("self/fd/{}", attached.place.as_raw_fd()),
                MntFlags::MNT_FORCE,
            );
        }
    }
}
