//! The kernel's requests for the container's files. It caches names, attributes, listings and pages until it is told
//! otherwise, sends no opens, and writes through.

mod attributes;
mod listing;
mod names;
mod writes;

use std::ffi::OsStr;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use anyhow::Context;
use fuser::{
    BsdFileFlags, Errno, FileHandle, INodeNo, InitFlags, KernelConfig, LockOwner, OpenFlags, Owner,
    RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry,
    ReplyOpen, ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr, Request, StatxAttr, StatxMask,
    TimeOrNow, WriteFlags,
};
use nix::poll::PollFlags;
use replica::{Kind, Name, NewMode, NodeId, Place, Refusal, Replica, SetAttr, Stat, Time};
use sys::process::Ids;

use super::fifos::Fifos;
use super::files::watchers::ECHO_TIME;
use super::files::{Files, chunks, stale};
use super::kernel::Mounted;
use super::kernel::inodes::{FOREVER, Inodes};
use crate::shared::{clock, threads};
use attributes::{answer_attr, attributes, file_type, of_entry, system_time, time};
use names::Made;

/// Threads that serve a connection. Little but reads ahead reaches a read-only one, and there may be dozens.
const THREADS_MIN: u32 = 2;
const THREADS_MAX: u32 = 32;
/// Most reads ahead and writes of mapped pages that are under way.
const BACKGROUND_MAX: u16 = 256;
const WRITE_BYTES_MAX: u32 = 1 << 20;
const WANTED: [InitFlags; 7] = [
    // A directory's default list takes the place of the umask.
    InitFlags::FUSE_DONT_MASK,
    InitFlags::FUSE_NO_OPEN_SUPPORT,
    InitFlags::FUSE_NO_OPENDIR_SUPPORT,
    InitFlags::FUSE_EXPLICIT_INVAL_DATA,
    InitFlags::FUSE_CACHE_SYMLINKS,
    InitFlags::FUSE_PARALLEL_DIROPS,
    // Otherwise the kernel asks for `security.capability` before each write.
    InitFlags::FUSE_HANDLE_KILLPRIV_V2,
];

/// What serves all connections of a container.
pub(super) struct Fuse {
    pub(super) files: Arc<Files>,
    pub(super) fifos: Arc<Fifos>,
    /// The user's ids in the container.
    pub(super) ids: Ids,
}

/// Answers the requests of one connection.
#[derive(Clone)]
struct Server {
    files: Arc<Files>,
    fifos: Arc<Fifos>,
    /// The file that the kernel knows as the root.
    root: NodeId,
    ids: Ids,
    inodes: Arc<Inodes>,
    /// The last thread that has been told to repeat a call, and the name of that.
    repeated: Arc<Mutex<Option<(u32, Place)>>>,
}

fn new_mode(mode: u32, umask: u32, is_exclusive: bool) -> NewMode {
    NewMode {
        is_exclusive,
        mode: mode as u16 & 0o7777,
        umask: umask as u16,
    }
}

fn errno(refusal: Refusal) -> Errno {
    match refusal {
        Refusal::Errno(errno) => Errno::from_i32(errno),
        Refusal::Denied(_) => Errno::EACCES,
        Refusal::Miss(_) | Refusal::Await(_) => Errno::EIO,
    }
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

impl Fuse {
    /// Starts to serve a file system.
    pub(super) fn connect(&self, mounted: Mounted) -> anyhow::Result<()> {
        let mut config = fuser::Config::default();
        let threads = match mounted.is_read_only {
            true => THREADS_MIN,
            false => node::resources::cpus::workers().clamp(THREADS_MIN, THREADS_MAX),
        };
        config.n_threads = Some(threads as usize);
        let inodes = Arc::new(Inodes::new(mounted.channel.try_clone()?.into()));
        let server = Server {
            files: Arc::clone(&self.files),
            fifos: Arc::clone(&self.fifos),
            root: mounted.root,
            ids: self.ids,
            inodes: Arc::clone(&inodes),
            repeated: Arc::default(),
        };
        // The kernel admits only the user. It names that user by the id in the container.
        let session =
            fuser::Session::from_fd(server, mounted.channel, fuser::SessionACL::All, config)
                .context("serve the container's files")?;
        let kernel = &self.files.kernel;
        let connection = kernel.add(mounted.root, mounted.place, session.notifier(), &inodes)?;
        Ok(threads::spawn("fuse", move || {
            while threads::poll([Some((inodes.as_fd(), PollFlags::POLLIN))], None)[0].is_empty() {}
            connection.upgrade().inspect(|it| it.note_request());
            if let Err(error) = session.run() {
                sys::say!("serve the container's files: {error}");
            }
        })?)
    }
}

impl Server {
    fn node(&self, ino: INodeNo) -> NodeId {
        if ino == INodeNo::ROOT {
            self.root
        } else {
            NodeId(ino.0)
        }
    }

    fn place(&self, dir: INodeNo, name: &OsStr) -> Result<Place, Refusal> {
        let name = Name::new(name.as_bytes()).ok_or(Refusal::Errno(libc::ENAMETOOLONG))?;
        Ok(Place {
            dir: self.node(dir),
            name,
        })
    }

    fn change(
        &self,
        request: &Request,
        reply: ReplyEmpty,
        mut call: impl FnMut(&mut Replica, Time) -> Result<(), Refusal> + Send + 'static,
    ) {
        let author = self.files.actors.author(request.pid());
        self.files.make_room(0);
        self.files.serve(
            move |replica| replica.by(author, |replica| call(replica, clock::now())),
            |result| answer_empty(reply, result),
        );
    }

    fn attr(
        &self,
        reply: ReplyAttr,
        call: impl FnMut(&mut Replica) -> Result<Stat, Refusal> + Send + 'static,
    ) {
        let ids = self.ids;
        self.files
            .serve(call, move |stat| answer_attr(reply, stat, ids, FOREVER));
    }

    /// Gives the attributes of a file to `done`, with the time for which they hold.
    fn examine(
        &self,
        ino: INodeNo,
        done: impl FnOnce(Result<Stat, i32>, Duration) + Send + 'static,
    ) {
        let (id, files) = (self.node(ino), Arc::clone(&self.files));
        if let Some(stat) = files.points.stat(id) {
            return done(Ok(stat), FOREVER);
        }
        stale::pass_fence(&self.files, id, move |is_open| {
            let lasts = if is_open { FOREVER } else { Duration::ZERO };
            files.serve(
                move |replica| replica.examine(id),
                move |stat| done(stat, lasts),
            );
        });
    }
}

impl fuser::Filesystem for Server {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // An older kernel is only slower.
        WANTED
            .into_iter()
            .for_each(|flag| _ = config.add_capabilities(flag));
        let _ = config.set_max_write(WRITE_BYTES_MAX);
        let _ = config.set_max_background(BACKGROUND_MAX);
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.look_up(request, (parent, name), reply);
    }

    fn forget(&self, _: &Request, ino: INodeNo, count: u64) {
        self.inodes.forget(ino, count);
        self.files
            .with(|state| state.replica.forget(self.node(ino), count));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let ids = self.ids;
        self.examine(ino, move |stat, lasts| answer_attr(reply, stat, ids, lasts));
    }

    fn statx(
        &self,
        _: &Request,
        ino: INodeNo,
        _: Option<FileHandle>,
        _: u32,
        _: StatxMask,
        reply: ReplyStatx,
    ) {
        let ids = self.ids;
        self.examine(ino, move |stat, lasts| match stat {
            Ok(stat) => {
                let btime = stat.born.map(system_time);
                reply.statx(
                    &lasts,
                    &StatxAttr {
                        btime,
                        ..attributes(&stat, ids).into()
                    },
                )
            }
            Err(errno) => reply.error(Errno::from_i32(errno)),
        });
    }

    fn setattr(
        &self,
        request: &Request,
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
        let id = self.node(ino);
        if request.pid() == names::RUNTIME
            && mtime.is_some_and(|it| time(it, Time::default()) == ECHO_TIME)
        {
            return self.attr(reply, move |replica| replica.examine(id));
        }
        let author = self.files.actors.author(request.pid());
        self.files.make_room(0);
        self.attr(reply, move |replica| {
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
                replica.drop_privileges(id, now)?;
            }
            replica.by(author, |replica| replica.set_attr(id, set, now))
        });
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        let id = self.node(ino);
        let text = |replica: &mut Replica| match replica.pid_file(id) {
            Some(link) => Ok(link.bytes.clone()),
            None => Ok(replica.attr(id)?.target.to_vec()),
        };
        match self.files.call(text) {
            Ok(target) => reply.data(&target),
            Err(refusal) => reply.error(errno(refusal)),
        }
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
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
        self.make(
            request,
            (parent, name),
            (kind, new_mode(mode, umask, true), Vec::new()),
            Made::Entry(reply),
        );
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        _: Owner,
        reply: ReplyEntry,
    ) {
        let is_exclusive = !self.files.processes.makes_parents(request.pid());
        self.make(
            request,
            (parent, name),
            (
                Kind::Directory,
                new_mode(mode, umask, is_exclusive),
                Vec::new(),
            ),
            Made::Entry(reply),
        );
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        _: Owner,
        reply: ReplyEntry,
    ) {
        self.make(
            request,
            (parent, name),
            (
                Kind::Symlink,
                new_mode(0o777, 0, true),
                target.as_os_str().as_bytes().to_vec(),
            ),
            Made::Entry(reply),
        );
    }

    /// Unlike mknod, this request shows `O_EXCL`.
    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        flags: i32,
        _: bool,
        _: Owner,
        reply: ReplyCreate,
    ) {
        let mode = new_mode(mode, umask, flags & libc::O_EXCL != 0);
        self.make(
            request,
            (parent, name),
            (Kind::File, mode, Vec::new()),
            Made::Open(reply),
        );
    }

    fn tmpfile(
        &self,
        _: &Request,
        parent: INodeNo,
        mode: u32,
        umask: u32,
        _: i32,
        _: bool,
        _: Owner,
        reply: ReplyCreate,
    ) {
        match self.files.call(|replica| {
            replica.create_unnamed(
                self.node(parent),
                new_mode(mode, umask, false),
                clock::now(),
            )
        }) {
            Ok(stat) => {
                // The kernel removes one link from it.
                let (attr, _) = of_entry(&Stat { nlink: 1, ..stat }, self.ids);
                self.inodes.refer(attr.ino);
                Made::Open(reply).send(&attr, Duration::ZERO, FOREVER);
            }
            Err(refusal) => reply.error(errno(refusal)),
        }
    }

    fn link(
        &self,
        request: &Request,
        ino: INodeNo,
        parent: INodeNo,
        name: &OsStr,
        reply: ReplyEntry,
    ) {
        self.add_link(request, ino, (parent, name), reply);
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.remove(request, (parent, name), false, reply);
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.remove(request, (parent, name), true, reply);
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        self.move_name(
            request,
            [(parent, name), (new_parent, new_name)],
            flags.bits(),
            reply,
        );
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
        if let Some(file) = sys::thread::lock(&self.files.state)
            .replica
            .pid_file(self.node(ino))
        {
            let rest = file.bytes.get(offset as usize..).unwrap_or_default();
            return reply.data(&rest[..rest.len().min(size as usize)]);
        }
        chunks::read(
            &self.files,
            self.node(ino),
            offset..offset + u64::from(size),
            |result| match result {
                Ok(data) => reply.data(&data),
                Err(errno) => reply.error(Errno::from_i32(errno)),
            },
        );
    }

    fn write(
        &self,
        request: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        how: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        self.take_write(
            (request.pid(), self.node(ino)),
            offset,
            data,
            (how, flags),
            reply,
        );
    }

    fn fallocate(
        &self,
        request: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let (id, end) = (self.node(ino), offset.saturating_add(length));
        self.change(request, reply, move |replica, now| {
            replica.allocate(id, offset..end, mode, now)
        });
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.files.sync(
            self.node(ino),
            Box::new(|_, result| answer_empty(reply, result)),
        );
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
        let (dir, count) = (self.node(ino), reply.remaining_capacity() / 32);
        let files = Arc::clone(&self.files);
        let list = move |replica: &mut Replica| {
            listing::entries((replica, &files.points), dir, offset, count)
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
        self.files.measure(self.node(ino), |space| match space {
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
            Err(errno) => reply.error(Errno::from_i32(errno)),
        });
    }

    fn getxattr(&self, _: &Request, ino: INodeNo, name: &OsStr, room: u32, reply: ReplyXattr) {
        if self.files.points.stat(self.node(ino)).is_some() {
            return reply.error(Errno::ENODATA);
        }
        let value = self.files.call(|replica| {
            let value = replica
                .attr(self.node(ino))?
                .xattrs
                .get(serde_bytes::Bytes::new(name.as_bytes()));
            value
                .map(|value| value.to_vec())
                .ok_or(Refusal::Errno(libc::ENODATA))
        });
        answer_xattr(reply, room, value);
    }

    fn listxattr(&self, _: &Request, ino: INodeNo, room: u32, reply: ReplyXattr) {
        if self.files.points.stat(self.node(ino)).is_some() {
            return answer_xattr(reply, room, Ok(Vec::new()));
        }
        let names = self.files.call(|replica| {
            Ok(replica
                .attr(self.node(ino))?
                .xattrs
                .keys()
                .flat_map(|name| name.iter().copied().chain([0]))
                .collect())
        });
        answer_xattr(reply, room, names);
    }

    fn setxattr(
        &self,
        request: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: i32,
        _: u32,
        reply: ReplyEmpty,
    ) {
        let (id, name, value) = (self.node(ino), name.to_owned(), value.to_vec());
        self.change(request, reply, move |replica, now| {
            replica.set_xattr(id, name.as_bytes(), Some(&value), flags, now)
        });
    }

    fn removexattr(&self, request: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (id, name) = (self.node(ino), name.to_owned());
        self.change(request, reply, move |replica, now| {
            replica.set_xattr(id, name.as_bytes(), None, 0, now)
        });
    }
}
