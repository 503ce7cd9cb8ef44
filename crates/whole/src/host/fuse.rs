//! The kernel's requests for the container's root. It caches names, attributes, listings and pages until it is told otherwise, sends
//! no opens, and writes through.

use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use fuser::{
    BsdFileFlags, Errno, FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo,
    InitFlags, KernelConfig, LockOwner, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite,
    ReplyXattr, Request, TimeOrNow, WriteFlags,
};
use replica::{Effect, Kind, Name, NodeId, Place, Refusal, Replica, SetAttr, Stat, Time};
use sys::confinement::NOBODY;
use sys::process::Ids;

use super::chunks;
use super::files::Files;
use crate::{clock, threads};

const FOREVER: Duration = Duration::from_secs(1 << 30);
const THREADS_MAX: u32 = 32;
/// Most reads ahead and writes of mapped pages that are under way.
const BACKGROUND_MAX: u16 = 256;
const WRITE_BYTES_MAX: u32 = 1 << 20;
/// Programs write in pieces of this size, and each write is a request.
const BLOCK_BYTES: u32 = 64 << 10;
const WANTED: [InitFlags; 6] = [
    InitFlags::FUSE_NO_OPEN_SUPPORT,
    InitFlags::FUSE_NO_OPENDIR_SUPPORT,
    InitFlags::FUSE_EXPLICIT_INVAL_DATA,
    InitFlags::FUSE_CACHE_SYMLINKS,
    InitFlags::FUSE_PARALLEL_DIROPS,
    // Otherwise the kernel asks for `security.capability` before each write.
    InitFlags::FUSE_HANDLE_KILLPRIV_V2,
];
/// The offsets of `.` and `..` precede those of a listing.
const DOTS: u64 = 2;

/// The kernel's caches.
pub(super) struct Kernel(fuser::Notifier);

impl Kernel {
    /// It waits for calls that are under way, and so possibly for home.
    pub(super) fn invalidate(&self, stale: Vec<Effect>) {
        for effect in stale {
            // ENOENT: the kernel has nothing of it.
            let _ = match effect {
                Effect::StaleName(place) => self
                    .0
                    .inval_entry(INodeNo(place.dir.0), place.name.as_os_str()),
                Effect::StaleAttr(id) => self.0.inval_inode(INodeNo(id.0), -1, 0),
                Effect::StaleContent(id) => self.0.inval_inode(INodeNo(id.0), 0, 0),
                Effect::Unspool(_) => Ok(()),
            };
        }
    }
}

/// Starts the threads that answer on `device`. The user has these `ids` in the container.
pub(super) fn serve(files: &Arc<Files>, device: OwnedFd, ids: Ids) -> anyhow::Result<Kernel> {
    let mut config = fuser::Config::default();
    config.n_threads = Some(super::cores().clamp(2, THREADS_MAX) as usize);
    // The kernel admits only the user. It names that user by the id in the container.
    let session = fuser::Session::from_fd(
        Root {
            files: Arc::clone(files),
            ids,
        },
        device,
        fuser::SessionACL::All,
        config,
    )
    .context("serve the container's root")?;
    let kernel = Kernel(session.notifier());
    threads::spawn("fuse", move || {
        _ = session
            .run()
            .inspect_err(|error| eprintln!("serve the container's root: {error}"))
    })?;
    Ok(kernel)
}

struct Root {
    files: Arc<Files>,
    ids: Ids,
}

fn node(ino: INodeNo) -> NodeId {
    NodeId(ino.0)
}

fn place(dir: INodeNo, name: &OsStr) -> Result<Place, Refusal> {
    let name = Name::new(name.as_bytes()).ok_or(Refusal::Errno(libc::ENAMETOOLONG))?;
    Ok(Place {
        dir: node(dir),
        name,
    })
}

fn errno(refusal: Refusal) -> Errno {
    match refusal {
        Refusal::Errno(errno) => Errno::from_i32(errno),
        Refusal::Denied(_) => Errno::EACCES,
        Refusal::Miss(_) => Errno::EIO,
    }
}

fn system_time(time: Time) -> SystemTime {
    let seconds = Duration::from_secs(time.seconds.unsigned_abs());
    let whole = if time.seconds < 0 {
        UNIX_EPOCH.checked_sub(seconds)
    } else {
        UNIX_EPOCH.checked_add(seconds)
    };
    whole
        .and_then(|whole| whole.checked_add(Duration::from_nanos(time.nanos.into())))
        .unwrap_or(UNIX_EPOCH)
}

fn time(time: TimeOrNow, now: Time) -> Time {
    let TimeOrNow::SpecificTime(time) = time else {
        return now;
    };
    let nanos = time.duration_since(UNIX_EPOCH).map_or_else(
        |before| -(before.duration().as_nanos() as i128),
        |after| after.as_nanos() as i128,
    );
    Time {
        seconds: nanos.div_euclid(1_000_000_000) as i64,
        nanos: nanos.rem_euclid(1_000_000_000) as u32,
    }
}

fn file_type(kind: Kind) -> FileType {
    match kind {
        Kind::File => FileType::RegularFile,
        Kind::Directory => FileType::Directory,
        Kind::Symlink => FileType::Symlink,
        Kind::Fifo => FileType::NamedPipe,
        Kind::Socket => FileType::Socket,
        Kind::CharDevice => FileType::CharDevice,
        Kind::BlockDevice => FileType::BlockDevice,
    }
}

fn attributes(stat: &Stat, ids: Ids) -> FileAttr {
    // An id that the container lacks is shown as nobody's.
    let other = |own| if own == NOBODY { NOBODY - 1 } else { NOBODY };
    FileAttr {
        ino: INodeNo(stat.ino),
        size: stat.size,
        blocks: stat.blocks,
        atime: system_time(stat.atime),
        mtime: system_time(stat.mtime),
        ctime: system_time(stat.ctime),
        crtime: UNIX_EPOCH,
        kind: file_type(stat.kind),
        perm: stat.mode,
        nlink: stat.nlink,
        uid: if stat.has_own_user {
            ids.uid
        } else {
            other(ids.uid)
        },
        gid: if stat.has_own_group {
            ids.gid
        } else {
            other(ids.gid)
        },
        rdev: 0,
        blksize: BLOCK_BYTES,
        flags: 0,
    }
}

/// Returns the attributes for an entry, and for how long they hold. fuser takes their inode number for the file's id. So where the two
/// differ, the kernel has to ask again before it shows them.
fn of_entry(stat: &Stat, ids: Ids) -> (FileAttr, Duration) {
    let attr = FileAttr {
        ino: INodeNo(stat.node.0),
        ..attributes(stat, ids)
    };
    (
        attr,
        if stat.ino == stat.node.0 {
            FOREVER
        } else {
            Duration::ZERO
        },
    )
}

fn answer_empty(reply: ReplyEmpty, result: Result<(), i32>) {
    match result {
        Ok(()) => reply.ok(),
        Err(errno) => reply.error(Errno::from_i32(errno)),
    }
}

fn answer_xattr(reply: ReplyXattr, room: u32, value: Result<Vec<u8>, Refusal>) {
    match value {
        Ok(value) if room == 0 => reply.size(value.len() as u32),
        Ok(value) if value.len() <= room as usize => reply.data(&value),
        Ok(_) => reply.error(Errno::ERANGE),
        Err(refusal) => reply.error(errno(refusal)),
    }
}

/// Removes the bits that a change of a file's content removes, chmod(2).
fn drop_privileges(replica: &mut Replica, id: NodeId) -> Result<(), Refusal> {
    let mode = replica.attr(id)?.mode;
    let kept = mode & !if mode & 0o010 == 0 { 0o4000 } else { 0o6000 };
    match kept == mode {
        true => Ok(()),
        false => replica
            .set_attr(
                id,
                SetAttr {
                    mode: Some(kept),
                    ..SetAttr::default()
                },
                clock::now(),
            )
            .map(drop),
    }
}

impl Root {
    /// Answers a call that knows all that it needs.
    fn at_once<T>(
        &self,
        call: impl FnOnce(&mut Replica) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        self.files.call(call)
    }

    fn entry(
        &self,
        reply: ReplyEntry,
        call: impl FnMut(&mut Replica) -> Result<Option<Stat>, Refusal> + Send + 'static,
    ) {
        let ids = self.ids;
        self.files.serve(call, move |result| match result {
            Ok(stat) => {
                // The kernel remembers an entry with the id 0 as a missing name.
                let (attr, lasts) = of_entry(&stat.unwrap_or_default(), ids);
                reply.entry_with_ttls(&lasts, &FOREVER, &attr, Generation(0));
            }
            Err(errno) => reply.error(Errno::from_i32(errno)),
        });
    }

    fn make(
        &self,
        place: Result<Place, Refusal>,
        kind: Kind,
        mode: u32,
        target: Vec<u8>,
        reply: ReplyEntry,
    ) {
        self.files.make_room(0);
        self.entry(reply, move |replica| {
            replica
                .create(
                    &place.clone()?,
                    (kind, mode as u16 & 0o7777),
                    &target,
                    clock::now(),
                )
                .map(Some)
        });
    }

    fn change(
        &self,
        reply: ReplyEmpty,
        mut call: impl FnMut(&mut Replica, Time) -> Result<(), Refusal> + Send + 'static,
    ) {
        self.files.make_room(0);
        self.files.serve(
            move |replica| call(replica, clock::now()),
            |result| answer_empty(reply, result),
        );
    }

    fn answer_attr(&self, reply: ReplyAttr, stat: Result<Stat, Refusal>) {
        match stat {
            Ok(stat) => reply.attr(&FOREVER, &attributes(&stat, self.ids)),
            Err(refusal) => reply.error(errno(refusal)),
        }
    }
}

impl fuser::Filesystem for Root {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // An older kernel is only slower.
        WANTED
            .into_iter()
            .for_each(|flag| _ = config.add_capabilities(flag));
        let _ = config.set_max_write(WRITE_BYTES_MAX);
        let _ = config.set_max_background(BACKGROUND_MAX);
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = name.to_owned();
        self.entry(reply, move |replica| {
            replica.lookup(node(parent), name.as_bytes())
        });
    }

    fn forget(&self, _: &Request, ino: INodeNo, count: u64) {
        self.files
            .with(|state| state.replica.forget(node(ino), count));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        self.answer_attr(reply, self.at_once(|replica| replica.stat(node(ino))));
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        mode: Option<u32>,
        uid: Option<u32>,
        gid: Option<u32>,
        size: Option<u64>,
        atime: Option<TimeOrNow>,
        mtime: Option<TimeOrNow>,
        _: Option<SystemTime>,
        _: Option<FileHandle>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<BsdFileFlags>,
        drops_privileges: bool,
        reply: ReplyAttr,
    ) {
        self.files.make_room(0);
        let changed = self.at_once(|replica| {
            let now = clock::now();
            let names_time = [atime, mtime]
                .iter()
                .any(|time| matches!(time, Some(TimeOrNow::SpecificTime(_))));
            let set = SetAttr {
                mode: mode.map(|mode| mode as u16 & 0o7777),
                size,
                atime: atime.map(|atime| time(atime, now)),
                mtime: mtime.map(|mtime| time(mtime, now)),
                // The kernel lets only the user's own ids through.
                needs_owner: names_time || uid.or(gid).is_some(),
            };
            if drops_privileges {
                drop_privileges(replica, node(ino))?;
            }
            replica.set_attr(node(ino), set, now)
        });
        self.answer_attr(reply, changed);
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        match self.at_once(|replica| Ok(replica.attr(node(ino))?.target.clone())) {
            Ok(target) => reply.data(&target),
            Err(refusal) => reply.error(errno(refusal)),
        }
    }

    fn mknod(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _: u32,
        _: u32,
        _: Owner,
        reply: ReplyEntry,
    ) {
        let kind = match mode & libc::S_IFMT {
            libc::S_IFREG => Kind::File,
            libc::S_IFIFO => Kind::Fifo,
            libc::S_IFSOCK => Kind::Socket,
            _ => return reply.error(Errno::EPERM),
        };
        self.make(place(parent, name), kind, mode, Vec::new(), reply);
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _: u32,
        _: Owner,
        reply: ReplyEntry,
    ) {
        self.make(
            place(parent, name),
            Kind::Directory,
            mode,
            Vec::new(),
            reply,
        );
    }

    fn symlink(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        _: Owner,
        reply: ReplyEntry,
    ) {
        self.make(
            place(parent, name),
            Kind::Symlink,
            0o777,
            target.as_os_str().as_bytes().to_vec(),
            reply,
        );
    }

    /// From now on the kernel sends mknod instead.
    fn create(
        &self,
        _: &Request,
        _: INodeNo,
        _: &OsStr,
        _: u32,
        _: u32,
        _: i32,
        _: bool,
        _: Owner,
        reply: ReplyCreate,
    ) {
        reply.error(Errno::ENOSYS);
    }

    fn tmpfile(
        &self,
        _: &Request,
        parent: INodeNo,
        mode: u32,
        _: u32,
        _: i32,
        _: bool,
        _: Owner,
        reply: ReplyCreate,
    ) {
        match self.at_once(|replica| {
            replica.create_unnamed(node(parent), mode as u16 & 0o7777, clock::now())
        }) {
            Ok(stat) => {
                // The kernel removes one link from it.
                let (attr, _) = of_entry(&Stat { nlink: 1, ..stat }, self.ids);
                reply.created_with_ttls(
                    &Duration::ZERO,
                    &FOREVER,
                    &attr,
                    Generation(0),
                    FileHandle(0),
                    FopenFlags::FOPEN_KEEP_CACHE,
                );
            }
            Err(refusal) => reply.error(errno(refusal)),
        }
    }

    fn link(&self, _: &Request, ino: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let place = place(parent, name);
        self.files.make_room(0);
        self.entry(reply, move |replica| {
            replica
                .link(node(ino), &place.clone()?, clock::now())
                .map(Some)
        });
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let place = place(parent, name);
        self.change(reply, move |replica, now| {
            replica.remove(&place.clone()?, false, now)
        });
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let place = place(parent, name);
        self.change(reply, move |replica, now| {
            replica.remove(&place.clone()?, true, now)
        });
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let (from, to) = (place(parent, name), place(new_parent, new_name));
        self.change(reply, move |replica, now| {
            replica.rename(&from.clone()?, &to.clone()?, flags.bits(), now)
        });
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.error(Errno::ENOSYS);
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        reply.error(Errno::ENOSYS);
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        chunks::read(
            &self.files,
            node(ino),
            offset..offset + u64::from(size),
            |result| match result {
                Ok(data) => reply.data(&data),
                Err(errno) => reply.error(Errno::from_i32(errno)),
            },
        );
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        how: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let is_append =
            flags.0 & libc::O_APPEND != 0 && !how.contains(WriteFlags::FUSE_WRITE_CACHE);
        if how.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID) {
            // EPERM: it is another user's, and home's kernel removes them.
            let _ = self.at_once(|replica| drop_privileges(replica, node(ino)));
        }
        match self
            .files
            .write(node(ino), (!is_append).then_some(offset), data)
        {
            Ok(()) => reply.written(data.len() as u32),
            Err(refusal) => reply.error(errno(refusal)),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let (id, end) = (node(ino), offset.saturating_add(length));
        self.change(reply, move |replica, now| {
            match mode & !libc::FALLOC_FL_KEEP_SIZE {
                0 => {}
                libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_ZERO_RANGE => {
                    replica.punch(id, offset..end, now)?
                }
                _ => return Err(Refusal::Errno(libc::EOPNOTSUPP)),
            }
            if mode & libc::FALLOC_FL_KEEP_SIZE == 0 && end > replica.attr(id)?.size {
                replica.set_attr(
                    id,
                    SetAttr {
                        size: Some(end),
                        ..SetAttr::default()
                    },
                    now,
                )?;
            }
            Ok(())
        });
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.files
            .sync(node(ino), Box::new(|_, result| answer_empty(reply, result)));
    }

    fn fsyncdir(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        only_data: bool,
        reply: ReplyEmpty,
    ) {
        self.fsync(request, ino, handle, only_data, reply);
    }

    fn readdir(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        // No entry is smaller than 32 bytes.
        let (dir, count) = (node(ino), reply.remaining_capacity() / 32);
        let list = move |replica: &mut Replica| {
            let parent = replica.place(dir).map_or(dir, |place| place.dir);
            let dots = [(1, None, dir), (2, None, parent)]
                .into_iter()
                .skip(offset as usize);
            let named = replica
                .list(dir, offset.saturating_sub(DOTS))?
                .map(|(position, name, id)| (position + DOTS, Some(name.clone()), id));
            let entries = dots
                .chain(named)
                .filter_map(|(offset, name, id)| Some((offset, name, replica.stat(id).ok()?)));
            Ok(Vec::from_iter(entries.take(count)))
        };
        self.files.serve(list, |result| match result {
            Ok(entries) => {
                entries.iter().any(|(offset, name, stat)| {
                    let name = name
                        .as_ref()
                        .map_or_else(|| OsStr::new(&".."[..*offset as usize]), Name::as_os_str);
                    reply.add(INodeNo(stat.ino), *offset, file_type(stat.kind), name)
                });
                reply.ok();
            }
            Err(errno) => reply.error(Errno::from_i32(errno)),
        });
    }

    fn statfs(&self, _: &Request, ino: INodeNo, reply: ReplyStatfs) {
        match self.at_once(|replica| replica.volume(node(ino))) {
            Ok(of) => reply.statfs(
                of.blocks,
                of.blocks_free,
                of.blocks_available,
                of.files,
                of.files_free,
                of.block_bytes,
                of.name_bytes_max,
                of.block_bytes,
            ),
            Err(refusal) => reply.error(errno(refusal)),
        }
    }

    fn getxattr(&self, _: &Request, ino: INodeNo, name: &OsStr, room: u32, reply: ReplyXattr) {
        let value = self.at_once(|replica| {
            let value = replica
                .attr(node(ino))?
                .xattrs
                .get(serde_bytes::Bytes::new(name.as_bytes()));
            value
                .map(|value| value.to_vec())
                .ok_or(Refusal::Errno(libc::ENODATA))
        });
        answer_xattr(reply, room, value);
    }

    fn listxattr(&self, _: &Request, ino: INodeNo, room: u32, reply: ReplyXattr) {
        let names = self.at_once(|replica| {
            Ok(replica
                .attr(node(ino))?
                .xattrs
                .keys()
                .flat_map(|name| name.iter().copied().chain([0]))
                .collect())
        });
        answer_xattr(reply, room, names);
    }

    fn setxattr(
        &self,
        _: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: i32,
        _: u32,
        reply: ReplyEmpty,
    ) {
        let (name, value) = (name.to_owned(), value.to_vec());
        self.change(reply, move |replica, now| {
            replica.set_xattr(node(ino), name.as_bytes(), Some(&value), flags, now)
        });
    }

    fn removexattr(&self, _: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = name.to_owned();
        self.change(reply, move |replica, now| {
            replica.set_xattr(node(ino), name.as_bytes(), None, 0, now)
        });
    }
}
