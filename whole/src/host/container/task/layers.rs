//! The overlays of a task. Each has a tree of the replica as its lower layer, and an upper layer in memory.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use nix::sys::statvfs::fstatvfs;

use crate::host::container::root;
use crate::shared::{by_proc, locate};

/// The device and the inode number of a file.
pub(super) type Id = (u64, u64);

pub(super) struct Layers {
    /// The covered directories, each with the replica's. The first is the root, which has no overlay.
    covers: Vec<(PathBuf, File)>,
    /// The file system of the upper layers.
    memory: File,
    /// Whether an overlay can mark directories in that file system: since Linux 6.6.
    pub(super) has_marks: bool,
}

pub(super) fn id(meta: &Metadata) -> Id {
    (meta.dev(), meta.ino())
}

impl Layers {
    /// Mounts the `/proc` of this process's namespace, and hides the upper layers below that.
    pub(super) fn new() -> io::Result<Layers> {
        let flags = root::like("/proc");
        root::mount_new("tmpfs", "/proc", MsFlags::empty(), "size=1024g,nr_inodes=0")?;
        let memory = File::open("/proc")?;
        root::mount_new("proc", "/proc", flags, "")?;
        let mark =
            rustix::fs::fsetxattr(&memory, "user.mark", b"", rustix::fs::XattrFlags::empty());
        Ok(Layers {
            covers: vec![("/".into(), locate("/")?)],
            memory,
            has_marks: mark.is_ok(),
        })
    }

    pub(super) fn written_bytes(&self) -> io::Result<u64> {
        let room = fstatvfs(&self.memory)?;
        Ok((room.blocks() - room.blocks_free()) * room.block_size())
    }

    /// Returns the path that leads past the overlay with the index `cover`.
    pub(super) fn lower(&self, cover: usize, path: &Path) -> PathBuf {
        let (top, directory) = &self.covers[cover];
        match path.strip_prefix(top) {
            Ok(rest) if cover > 0 => by_proc(directory).join(".").join(rest),
            _ => path.to_owned(),
        }
    }

    fn layer(&self, name: &str, cover: usize) -> PathBuf {
        by_proc(&self.memory).join(format!("{name}{cover}"))
    }

    /// Returns the attributes of a file, with an [`Id`] that all its names share until the file is copied up.
    ///
    /// The overlay's own number for a copied file depends on the name, and on what the kernel has cached.
    pub(super) fn status(&self, path: &Path) -> io::Result<Metadata> {
        let shown = fs::symlink_metadata(path)?;
        let mut covers = self.covers.iter().enumerate().rev();
        let upper = covers.find_map(|(cover, (top, _))| {
            Some(
                self.layer("upper", cover)
                    .join(path.strip_prefix(top).ok()?),
            )
        });
        let copy = upper.filter(|_| !shown.is_dir()).map(fs::symlink_metadata);
        Ok(copy.and_then(Result::ok).unwrap_or(shown))
    }

    /// Mounts an overlay on the directory `path`, and returns its index.
    pub(super) fn cover(
        &mut self,
        path: &Path,
        lower: File,
        meta: &Metadata,
        is_noexec: bool,
    ) -> io::Result<usize> {
        let cover = self.covers.len();
        let [upper, work] = ["upper", "work"].map(|name| self.layer(name, cover));
        fs::create_dir(&upper).and_then(|()| fs::create_dir(&work))?;
        fs::set_permissions(&upper, meta.permissions())?;
        File::open(&upper)?.set_modified(meta.modified()?)?;
        let [below, upper, work] =
            [by_proc(&lower), upper, work].map(|it| it.display().to_string());
        let options = format!("lowerdir={below},upperdir={upper},workdir={work},userxattr,xino=on");
        let mut flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        flags.set(MsFlags::MS_NOEXEC, is_noexec);
        mount(Some("task"), path, Some("overlay"), flags, Some(&*options))?;
        self.covers.push((path.to_owned(), lower));
        Ok(cover)
    }
}
