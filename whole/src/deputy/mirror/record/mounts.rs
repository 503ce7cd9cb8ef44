//! Home's mounts. One that has a server is asked nothing until a job touches it: that server may be silent.

use std::hash::{BuildHasher, RandomState};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use foldhash::{HashMap, HashSet};
use replica::{Kind, Name, NodeId, Place, Rules, Space, Time, Update, Volume};
use rustix::fs::{AtFlags, CWD, StatVfsMountFlags};
use rustix::io::{Errno, Result};
use sys::file_systems::{self, Class};
use sys::proc_text::mountinfo;

use super::status::Status;
use crate::deputy::mirror::Mirror;
use crate::shared::view::{SHARED_MEMORY, is_of_container};

/// Most mounts that a container gets, the shallowest first.
const MOUNTS_MAX: usize = 4096;
/// The beginnings of the types of file systems that ignore case, or make names up when they are asked for them.
const HIDING: [&str; 10] = [
    "autofs", "fuse", "vfat", "exfat", "ntfs", "cifs", "smb", "9p", "virtiofs", "afs",
];

pub(crate) struct Mounts {
    /// The directory that the replica takes for the root.
    top: PathBuf,
    table: Option<sys::mounts::Table>,
    /// The kernel's ids are used again, so each mounting gets a serial number.
    serials: HashMap<u64, u64>,
    by_serial: HashMap<u64, Mount>,
    last_serial: u64,
    /// Whether the table has changed since the replica's files were compared with it, and since it was announced.
    has_changed: bool,
    is_announced: bool,
    /// The latest job's `/dev/shm`. It may be another than this process has.
    pub(super) shared_memory: Option<OwnedFd>,
}

/// One mounting of a file system.
#[derive(Default)]
pub(crate) struct Mount {
    /// `None`: it is outside this process's root or namespace.
    line: Option<mountinfo::Mount>,
    unique_id: Option<u64>,
    pub(crate) volume: Volume,
    /// Tells its files from those of other mountings with the same device number.
    pub(crate) token: u64,
    /// Whether inotify reports all its changes.
    pub(crate) is_local: bool,
    pub(super) is_touched: bool,
    /// The first file of it that the replica has got.
    first: Option<NodeId>,
}

pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(0)
}

fn has_option(options: &str, wanted: &str) -> bool {
    options.split(',').any(|option| option == wanted)
}

fn unique_id(line: &mountinfo::Mount) -> Option<u64> {
    // Another mount may cover it.
    sys::mounts::id_at(&line.point).filter(|id| *id == line.id)?;
    sys::mounts::lasting_id(CWD, &line.point)
}

impl Mount {
    fn new(class: Class, line: Option<mountinfo::Mount>, unique_id: Option<u64>) -> Mount {
        let kind = line.as_ref().map_or("", |line| &line.kind);
        let is_local = class.is_local();
        let rules = match class {
            Class::Disk | Class::Memory => Rules::Local,
            Class::Overlay => Rules::Overlay,
            Class::Network => Rules::Network,
            Class::Image | Class::Other => Rules::Unknown,
        };
        // Images that were built alike have equal inode numbers and times, and so have layers.
        let is_disk = rules == Rules::Local
            && line
                .as_ref()
                .is_some_and(|line| !line.source.starts_with("/dev/loop"));
        Mount {
            volume: Volume {
                rules,
                is_in_memory: class == Class::Memory,
                has_unlisted_names: HIDING.iter().any(|start| kind.starts_with(start))
                    && kind != "fuse.sshfs",
                has_true_versions: class.has_true_times(),
                ..Volume::default()
            },
            token: if is_disk {
                0
            } else {
                unique_id.unwrap_or_else(random)
            },
            is_local,
            is_touched: is_local,
            line,
            unique_id,
            first: None,
        }
    }

    fn is_same(&self, line: &mountinfo::Mount, unique_id: Option<u64>) -> bool {
        let is_alike = |own: &mountinfo::Mount| {
            (own.device, &own.kind, &own.source) == (line.device, &line.kind, &line.source)
        };
        self.line.as_ref().is_some_and(is_alike)
            && self
                .unique_id
                .zip(unique_id)
                .is_none_or(|(own, its)| own == its)
    }
}

impl Mounts {
    pub(crate) fn new(top: &Path) -> Mounts {
        let mut mounts = Mounts {
            top: top.to_owned(),
            table: sys::mounts::Table::open().ok(),
            serials: HashMap::default(),
            by_serial: HashMap::default(),
            last_serial: 0,
            has_changed: false,
            is_announced: false,
            shared_memory: None,
        };
        mounts.reload();
        mounts.has_changed = false;
        mounts
    }

    pub(crate) fn get(&self, serial: u64) -> Result<&Mount> {
        self.by_serial.get(&serial).ok_or(Errno::STALE)
    }

    fn add(&mut self, id: u64, mount: Mount) -> u64 {
        self.last_serial += 1;
        self.serials.insert(id, self.last_serial);
        self.by_serial.insert(self.last_serial, mount);
        self.last_serial
    }

    fn reload(&mut self) {
        let (lines, mut former) = (mountinfo::own(), std::mem::take(&mut self.serials));
        let served = lines
            .iter()
            .filter(|line| !Class::named(&line.kind).is_local());
        let served = HashSet::from_iter(served.map(|line| line.point.clone()));
        for line in lines
            .into_iter()
            .filter(|line| !is_of_container(&line.point))
        {
            // The way there must not lead through a server.
            let is_in_reach = !line
                .point
                .ancestors()
                .skip(1)
                .any(|above| served.contains(above));
            let (id, unique_id) = (line.id, is_in_reach.then(|| unique_id(&line)).flatten());
            let same = former
                .get(&id)
                .and_then(|serial| Some((*serial, self.by_serial.get_mut(serial)?)));
            match same.filter(|(_, mount)| mount.is_same(&line, unique_id)) {
                Some((serial, mount)) => {
                    mount.line = Some(line);
                    self.serials.insert(id, serial);
                }
                None => {
                    _ = self.add(
                        id,
                        Mount::new(Class::named(&line.kind), Some(line), unique_id),
                    )
                }
            }
        }
        former.retain(|id, serial| {
            !self.serials.contains_key(id) && self.get(*serial).is_ok_and(|it| it.line.is_none())
        });
        self.serials.extend(former);
        let present = HashSet::from_iter(self.serials.values().copied());
        self.by_serial.retain(|serial, _| present.contains(serial));
        (self.has_changed, self.is_announced) = (true, false);
    }

    /// Returns whether mounts have changed since the last call.
    pub(crate) fn take_change(&mut self) -> bool {
        if self.table.as_ref().is_some_and(|table| table.take_change()) {
            self.reload();
        }
        std::mem::take(&mut self.has_changed)
    }

    /// Records that a file system has been unmounted. The next may have got all its numbers.
    pub(crate) fn note_unmounted(&mut self, serial: u64) {
        if self.by_serial.remove(&serial).is_some() {
            self.reload();
        }
    }

    pub(crate) fn status_of(&mut self, file: impl AsFd) -> Result<Status> {
        let status = Status::of(&file)?;
        Ok(self.identify(status, file.as_fd()))
    }

    /// Returns the status of a name in a directory of the mount with this `serial` number.
    pub(crate) fn status_at(
        &mut self,
        (dir, serial): (BorrowedFd<'_>, u64),
        name: &Name,
    ) -> Result<Status> {
        if self.get(serial)?.is_local {
            let status = self.identify(Status::at(dir, name, AtFlags::STATX_DONT_SYNC)?, dir);
            let mount = self.get(status.identity.mount)?;
            if mount.is_local || !mount.is_touched {
                return Ok(status);
            }
        }
        Ok(self.identify(Status::at(dir, name, AtFlags::empty())?, dir))
    }

    /// Replaces the kernel's id of the mount with its serial number. `near` is the file, or its directory.
    pub(crate) fn identify(&mut self, mut status: Status, near: BorrowedFd<'_>) -> Status {
        let id = status.identity.mount;
        if !self.serials.contains_key(&id) {
            self.reload();
        }
        let serial = self.serials.get(&id).copied().unwrap_or_else(|| {
            let class = file_systems::kind(near).map_or(Class::Other, Class::of);
            self.add(id, Mount::new(class, None, None))
        });
        status.identity.mount = serial;
        if self
            .get(serial)
            .is_ok_and(|mount| mount.volume.rules == Rules::Overlay)
        {
            // It changes when the file is copied up.
            status.identity.born = Time::default();
        }
        status
    }
}

impl Mirror {
    pub(crate) fn mount_of(&self, id: NodeId) -> Result<&Mount> {
        self.mounts.get(self.known(id)?.identity.mount)
    }

    fn mount_mut(&mut self, id: NodeId) -> Result<&mut Mount> {
        let serial = self.known(id)?.identity.mount;
        self.mounts.by_serial.get_mut(&serial).ok_or(Errno::STALE)
    }

    /// Tells the replica the mount of a file, unless it knows that.
    pub(super) fn introduce_mount(&mut self, id: NodeId) -> Result<()> {
        let mount = self.mount_mut(id)?;
        if mount.first.is_none() {
            mount.first = Some(id);
            self.describe_mount(id)
                .inspect_err(|_| _ = self.mount_mut(id).map(|mount| mount.first = None))?;
        }
        Ok(())
    }

    /// Records that a job uses the mount of a file.
    pub(crate) fn touch(&mut self, id: NodeId) -> Result<()> {
        let mount = self.mount_mut(id)?;
        if !std::mem::replace(&mut mount.is_touched, true) {
            let root = mount.first.unwrap_or(id);
            self.mounts.is_announced = false;
            // The root's true attributes come first: the replica shows them as soon as it has the size.
            (self.renew(root).and_then(|()| self.describe_mount(root)))
                .inspect_err(|_| _ = self.mount_mut(id).map(|mount| mount.is_touched = false))?;
        }
        Ok(())
    }

    /// Tells the replica the present state of the mount of a file.
    pub(crate) fn describe_mount(&mut self, id: NodeId) -> Result<()> {
        let mount = self.mount_of(id)?;
        let (mut volume, any) = (mount.volume, mount.first.unwrap_or(id));
        if mount.is_touched {
            let found = rustix::fs::fstatvfs(self.locate(any).or_else(|_| self.locate(id))?)?;
            let blocks = if self.rights.has_reserve() {
                found.f_bfree
            } else {
                found.f_bavail
            };
            volume.is_read_only = found.f_flag.contains(StatVfsMountFlags::RDONLY);
            volume.space = Some(Space {
                block_bytes: found.f_frsize as u32,
                blocks: found.f_blocks,
                blocks_free: found.f_bfree,
                blocks_available: found.f_bavail,
                files: found.f_files,
                files_free: found.f_ffree,
                name_bytes_max: found.f_namemax as u32,
                // Servers of other kinds make their figures up.
                room: (found.f_blocks > 0 && volume.rules != Rules::Unknown)
                    .then(|| blocks.saturating_mul(found.f_frsize)),
            });
        }
        self.updates
            .push(Update::Volume(self.known(id)?.identity.mount, volume));
        Ok(())
    }

    /// The same for all mounts that the replica knows.
    pub(crate) fn describe_mounts(&mut self) {
        let known = Vec::from_iter(
            self.mounts
                .by_serial
                .values()
                .filter_map(|mount| mount.first),
        );
        // ESTALE: the replica has been told that the file is gone.
        known.into_iter().for_each(|id| _ = self.describe_mount(id));
    }

    /// Takes the `/dev/shm` of a job that is about to start.
    pub(crate) fn set_shared_memory(&mut self, directory: OwnedFd) {
        let inode = |fd: &OwnedFd| Status::of(fd).ok().map(|status| status.identity.inode());
        if self.grants.is_none()
            && self.mounts.shared_memory.as_ref().and_then(inode) != inode(&directory)
        {
            (self.mounts.shared_memory, self.mounts.is_announced) = (Some(directory), false);
        }
    }

    /// Returns the directory that stands for `/dev/shm`, if this is its name.
    pub(crate) fn shared_memory_at(&self, place: &Place) -> Option<&OwnedFd> {
        let is_it = self.devices == Some(place.dir) && place.name.as_bytes() == b"shm";
        self.mounts.shared_memory.as_ref().filter(|_| is_it)
    }

    /// Tells the replica all mounts that the user can reach, if they have changed.
    pub(crate) fn announce_mounts(&mut self) {
        if std::mem::replace(&mut self.mounts.is_announced, true) {
            return;
        }
        let lines = self
            .mounts
            .by_serial
            .iter()
            .filter_map(|(serial, mount)| Some((*serial, mount.line.clone()?)));
        let lines = lines
            .filter(|(_, line)| line.kind != "autofs" && line.point != Path::new(SHARED_MEMORY));
        let mut lines = Vec::from_iter(lines);
        lines.sort_by(|(_, one), (_, other)| {
            (one.point.components().count(), &one.point)
                .cmp(&(other.point.components().count(), &other.point))
        });
        let mut all = Vec::new();
        if self.mounts.shared_memory.is_some()
            && let Some(node) = self.reach(SHARED_MEMORY.as_ref())
        {
            all.extend(self.as_mount(node));
        }
        for (serial, line) in lines {
            let node = self.reach(&line.point).filter(|_| all.len() < MOUNTS_MAX);
            let node = node.filter(|id| {
                self.known(*id)
                    .is_ok_and(|known| known.identity.mount == serial)
            });
            all.extend(node.and_then(|node| self.as_mount(node)));
        }
        all.sort_by_key(|mount| self.path(mount.node).components().count());
        self.describe_mounts();
        self.updates.push(Update::Mounts(all));
    }

    fn as_mount(&self, node: NodeId) -> Option<replica::Mount> {
        let line = self.mount_of(node).ok()?.line.as_ref();
        let has = |wanted| {
            line.is_some_and(|it| {
                has_option(&it.options, wanted) || has_option(&it.super_options, wanted)
            })
        };
        let (device, _) = self.known(node).ok()?.identity.inode();
        Some(replica::Mount {
            node,
            device,
            is_read_only: has("ro"),
            is_noexec: has("noexec"),
        })
    }

    /// Tells the replica the names on the way to a mount `point`. Returns the root of what is mounted there.
    fn reach(&mut self, point: &Path) -> Option<NodeId> {
        let mut names = point.strip_prefix(&self.mounts.top).ok()?.iter();
        names.try_fold(NodeId::ROOT, |dir, name| {
            let is_open = self.known(dir).ok()?.identity.kind == Kind::Directory
                && self.mount_of(dir).ok()?.is_touched;
            let name = Name::new(name.as_encoded_bytes()).filter(|_| is_open)?;
            self.watch(dir)
                .and_then(|()| self.observe(&Place { dir, name }))
                .ok()?
        })
    }
}
