//! Home's file system, as the [`vfs::Server`] sees it. Everything is watched before it is examined, and its directory
//! before it.

use std::collections::HashMap;
use std::ffi::{CStr, CString, OsStr, OsString};
use std::fs::{self, File};
use std::io::Seek;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use image::process_state::mapped_files::{self, Digests};
use nix::errno::Errno;
use nix::unistd::{AccessFlags, Whence, access, geteuid, lseek};
use node::privacy::{Exposure, Privacy};
use node::watches::{Events, Watch};
use sys::limits;
use vfs::attrs::{Attrs, MASK};
use vfs::listing::{Listing, may_be_hidden};
use vfs::messages::{
    Content, DATA_MAX, Delegation, DelegationId, Digest, Inode, KEPT_MAX, Kind, Need,
};
use vfs::server::{Change, FileSystem};

use super::Neighbours;
use super::mounts::Mounts;
use super::notifier::Notifier;
use crate::file_facts::file_systems;
use crate::file_facts::writers;

/// What has changed within this time will probably change again. Only a file whose writers have closed it is
/// delegated then, and only to a host that asks for it.
const SETTLED: Duration = Duration::from_secs(1);
/// The same for a file of another user than root, whose writers cannot be found.
const TRUSTED: Duration = Duration::from_secs(60);
/// Part of the home proxy's limit of open files that delegations may use.
const FILES_PART: u64 = 2;
/// Number of open files from which none stays open whose attributes alone are needed.
const UNASKED_FILES_MAX: usize = 512;
/// Longest data file that stays open, and the multiple of that which its disk must have free.
const LARGE_BYTES_MAX: u64 = 256 << 20;
const LARGE_ROOM: u64 = 4;
/// Most delegations for each watch: a path that names nothing needs none.
const PATHS_PER_WATCH: usize = 3;

const ENTRIES: Events = Events::IN_CREATE
    .union(Events::IN_DELETE)
    .union(Events::IN_MOVE);
/// Events after which only the attributes tell what has changed. utimensat(2) reports a single time stamp as a read or a
/// write. The ioctls of chattr(1) report nothing, but their descriptor is closed.
const TIMES: Events = Events::IN_ACCESS
    .union(Events::IN_MODIFY)
    .union(Events::IN_CLOSE_NOWRITE);
const ALWAYS: Events = Events::IN_ATTRIB
    .union(Events::IN_MOVE_SELF)
    .union(Events::IN_DELETE_SELF);

/// What it means that somebody opens a file. The kernel does not report what is written through a mapping.
enum OnOpen {
    /// Nothing: it is no regular file, or its writers cannot be found.
    Ignore,
    /// A lease tells whether that is a writer.
    Probe,
    /// The delegation ends.
    Recall,
}

struct Watched {
    path: CString,
    watch: Watch,
    /// The attributes that were last read, whether they are delegated or not. [`Files::judge`] compares the file with them.
    attrs: Attrs,
    on_open: OnOpen,
}

#[derive(Default)]
pub(crate) struct Files {
    notifier: Arc<Notifier>,
    digests: Arc<Digests>,
    neighbours: Arc<OnceLock<Neighbours>>,
    privacy: Arc<Privacy>,
    /// The modes of the watched directories. A change of one recalls all below it.
    directory_modes: HashMap<OsString, u32>,
    pub(crate) mounts: Mounts,
    /// Directories below which no path is delegated.
    pub(super) excluded: Vec<PathBuf>,
    watched: HashMap<DelegationId, Watched>,
    by_watch: HashMap<Watch, Vec<DelegationId>>,
    /// A guest may have these open before its deputy has, which has to get the very same file.
    open: HashMap<DelegationId, Arc<File>>,
    /// For each pipe, an epoll set that is ready when the pipe has no reader.
    pipes: HashMap<DelegationId, OwnedFd>,
    /// Number of delegations, and most watches and open files.
    count: usize,
    most: usize,
    files_max: usize,
}

/// Returns the attributes of what `path` leads to, without waiting for a server.
pub(crate) fn attrs_at(path: &CStr) -> Option<Attrs> {
    statx(path, libc::AT_STATX_DONT_SYNC).ok()
}

pub(crate) fn attrs_of(file: &File) -> Option<Attrs> {
    sys::files::statx(Some(file.as_fd()), c"", libc::AT_EMPTY_PATH, MASK)
        .ok()
        .map(Attrs)
}

fn link_attrs(path: &CStr) -> std::io::Result<Attrs> {
    statx(path, libc::AT_SYMLINK_NOFOLLOW | libc::AT_STATX_DONT_SYNC)
}

fn statx(path: &CStr, flags: i32) -> std::io::Result<Attrs> {
    sys::files::statx(None, path, flags | libc::AT_NO_AUTOMOUNT, MASK).map(Attrs)
}

fn age(attrs: &Attrs) -> Duration {
    let (seconds, nanos) = attrs.changed();
    let changed = UNIX_EPOCH.checked_add(Duration::new(seconds.max(0) as u64, nanos));
    changed
        .and_then(|changed| changed.elapsed().ok())
        .unwrap_or_default()
}

/// Whether a lease can show that nobody writes the file.
fn is_own(attrs: &Attrs) -> bool {
    [0, attrs.uid()].contains(&geteuid().as_raw()) && !is_unmapped(attrs)
}

/// Whether another user's file at `path` is delegated without a lease. The job must not be able to write it, and other
/// writers than root must have left it alone for a while.
fn is_trusted(path: &CStr, attrs: &Attrs) -> bool {
    let writers = attrs.mode() & (libc::S_IWGRP | libc::S_IWOTH);
    let is_of_system = (attrs.uid() == 0 || is_unmapped(attrs))
        && (writers == 0 || writers == libc::S_IWGRP && attrs.gid() == 0);
    (writers == 0 || access(path, AccessFlags::W_OK) == Err(Errno::EACCES))
        && (is_of_system || age(attrs) >= TRUSTED)
}

/// Whether its owner is outside our user namespace, as root is for a rootless container.
fn is_unmapped(attrs: &Attrs) -> bool {
    static USERS: LazyLock<Vec<[u32; 3]>> = LazyLock::new(sys::confinement::users);
    let has_owner = |&[first, _, count]: &[u32; 3]| attrs.uid().wrapping_sub(first) < count;
    !USERS.is_empty() && !USERS.iter().any(has_owner)
}

fn c_path(canonical: &[u8]) -> Option<CString> {
    match canonical {
        [] => Some(c"/".into()),
        path => CString::new(path).ok(),
    }
}

fn link_to(file: &File) -> Option<CString> {
    CString::new(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()
}

fn os(path: &CStr) -> &OsStr {
    OsStr::from_bytes(path.to_bytes())
}

fn open_with(path: &CStr, flags: i32) -> Option<File> {
    File::options()
        .read(true)
        .custom_flags(flags)
        .open(os(path))
        .ok()
}

fn regular(attrs: Attrs, content: Content) -> Kind {
    Kind::File {
        size: attrs.size(),
        content,
    }
}

impl Files {
    pub(super) fn new(
        notifier: &Arc<Notifier>,
        digests: &Arc<Digests>,
        neighbours: &Arc<OnceLock<Neighbours>>,
        privacy: &Arc<Privacy>,
    ) -> Files {
        Files {
            notifier: Arc::clone(notifier),
            digests: Arc::clone(digests),
            neighbours: Arc::clone(neighbours),
            privacy: Arc::clone(privacy),
            ..Files::default()
        }
    }

    /// Begins a term, in which the job may have so many watches.
    pub(super) fn begin(&mut self, watches_max: usize) {
        let files_max =
            limits::get(0, limits::RLIMIT_NOFILE).map_or(0, |limit| limit.soft / FILES_PART);
        (self.most, self.files_max) = (watches_max, watches_max.min(files_max as usize));
        self.mounts.invalidate();
    }

    /// Returns an open file, also after its recall.
    pub(crate) fn file(&self, id: DelegationId) -> Option<Arc<File>> {
        self.open.get(&id).cloned()
    }

    /// Whether delegation `id` is of the file with these attributes.
    pub(crate) fn is_same(&self, id: DelegationId, attrs: &Attrs) -> bool {
        self.watched
            .get(&id)
            .is_some_and(|watched| watched.attrs.identity() == attrs.identity())
    }

    /// The thread that hears of broken leases.
    fn watcher(&self) -> Option<i32> {
        self.neighbours.get()?.breaks.upgrade()?.watcher()
    }

    /// Whether guests share the file through mappings. Opening it would break home's own lease.
    fn is_shared(&self, path: &CStr) -> bool {
        let shared = self.neighbours.get().and_then(|of| of.shared.upgrade());
        shared.is_some_and(|shared| {
            shared.is_used() && fs::metadata(os(path)).is_ok_and(|meta| shared.has(&meta))
        })
    }

    /// Marks the regular `file` of delegation `id`, which has this canonical `path`, with its exposure. The modes take
    /// no system call if it is delegated by its path, since the directories above it are watched then.
    fn expose(&self, file: &mut Inode, id: DelegationId, path: &Path) {
        let mode_of = |directory: &Path| {
            let now = || link_attrs(&c_path(directory.as_os_str().as_bytes())?).ok();
            let known = self.directory_modes.get(directory.as_os_str()).copied();
            known.or_else(|| Some(now()?.mode())).unwrap_or(0)
        };
        let own = self.watched.get(&id).map_or(0, |of| of.attrs.mode());
        let above = path.ancestors().skip(1).map(mode_of);
        let exposure = self
            .privacy
            .exposure(path, std::iter::once(own).chain(above));
        file.is_private = exposure == Exposure::Private;
        file.is_prefetched = exposure == Exposure::Prefetched;
    }

    /// Watches a file, and then has `check` finish its examination.
    fn add(
        &mut self,
        (id, path): (DelegationId, CString),
        (events, on_open): (Events, OnOpen),
        file: Option<File>,
        check: impl FnOnce(&mut Files, &CStr) -> Option<(Attrs, Kind)>,
    ) -> Option<Inode> {
        (self.watched.len() < self.most && self.open.len() < self.files_max + self.files_max / 4)
            .then_some(())?;
        let watch = self.notifier.watch(&path, events | ALWAYS)?;
        self.by_watch.entry(watch).or_default().push(id);
        let Some((attrs, kind)) = check(self, &path) else {
            self.release_watch(watch, id);
            return None;
        };
        let is_executable =
            attrs.mode() & 0o111 != 0 && access(path.as_c_str(), AccessFlags::X_OK).is_ok();
        let is_open = file.is_some();
        self.open.extend(file.map(|file| (id, file.into())));
        if attrs.kind() == libc::S_IFDIR {
            self.directory_modes.insert(os(&path).into(), attrs.mode());
        }
        let watched = Watched {
            path,
            watch,
            attrs,
            on_open,
        };
        self.watched.insert(id, watched);
        Some(Inode {
            kind,
            is_executable,
            is_open,
            // Until its path shows otherwise.
            is_private: attrs.kind() == libc::S_IFREG,
            is_prefetched: false,
            attrs: None,
        })
    }

    fn release_watch(&mut self, watch: Watch, id: DelegationId) {
        let users = self.by_watch.entry(watch).or_default();
        users.retain(|user| *user != id);
        if users.is_empty() {
            self.by_watch.remove(&watch);
            self.notifier.unwatch(watch);
        }
    }

    /// Examines a regular file at `path`, which nobody may be writing. It stays open if it `is_kept`.
    fn add_regular(
        &mut self,
        id: DelegationId,
        path: CString,
        before: &Attrs,
        is_kept: impl FnOnce(&Files, &File) -> bool,
    ) -> Option<Inode> {
        let is_own = is_own(before);
        let is_overlay = self.mounts.get(before.mount())?.is_overlay;
        ((is_own || is_trusted(&path, before)) && !self.is_shared(&path)).then_some(())?;
        let (file, watcher) = (mapped_files::open(os(&path)).ok()?, self.watcher()?);
        let is_kept = is_kept(self, &file);
        let watch = match (is_own, is_kept) {
            (false, _) => (TIMES | Events::IN_CLOSE_WRITE, OnOpen::Ignore),
            (true, true) => (
                TIMES | Events::IN_CLOSE_WRITE | Events::IN_OPEN,
                OnOpen::Probe,
            ),
            (true, false) => (
                Events::IN_ACCESS | Events::IN_MODIFY | Events::IN_OPEN,
                OnOpen::Recall,
            ),
        };
        // The link that an open file was found by ends with the caller's descriptor.
        let path = if path.to_bytes().starts_with(b"/proc/") {
            link_to(&file)?
        } else {
            path
        };
        let mut inode = self.add((id, path), watch, None, |files, _| {
            (!is_own || writers::is_open_for_writing(&file, watcher) == Some(false))
                .then_some(())?;
            let attrs = attrs_of(&file).filter(|attrs| attrs.identity() == before.identity())?;
            if is_own && is_overlay {
                let inode = sys::maps::mapped_inode(file.as_fd()).ok()?.inode;
                (!files.mounts.has_hidden_writer(inode, age(&attrs))).then_some(())?;
            }
            Some((attrs, regular(attrs, Content::Unexamined)))
        })?;
        inode.is_open = is_kept;
        self.open.extend(is_kept.then(|| (id, file.into())));
        Some(inode)
    }

    /// Examines a regular file that a guest has open for reading, as `theirs`. `path`: its name, if it has one.
    pub(crate) fn examine_read(
        &mut self,
        id: DelegationId,
        theirs: &File,
        attrs: &Attrs,
        path: Option<&Path>,
    ) -> Option<Inode> {
        let mut inode = self.add_regular(id, link_to(theirs)?, attrs, |_, _| true)?;
        path.inspect(|path| self.expose(&mut inode, id, path));
        if attrs.size() > DATA_MAX {
            inode.kind = regular(self.watched.get(&id)?.attrs, self.content(id));
        }
        inode.attrs = self.watched.get(&id).map(|watched| watched.attrs);
        self.count += 1;
        Some(inode)
    }

    /// Watches a pipe that a guest writes. The epoll `set` is ready when the pipe has no reader.
    pub(crate) fn examine_pipe(&mut self, id: DelegationId, set: OwnedFd) -> Option<Inode> {
        (self.pipes.len() < self.files_max / 4).then_some(())?;
        self.notifier.watch_pipe(&set, id)?;
        self.pipes.insert(id, set);
        self.count += 1;
        Some(Inode {
            kind: Kind::Pipe,
            is_executable: false,
            is_open: false,
            is_private: false,
            is_prefetched: false,
            attrs: None,
        })
    }

    /// Whether a file may stay open after guests have closed it. Others get the space of a deleted one an RTT late, so a large one has
    /// to be a program or a library; or else hosts have its content, and the disk has room.
    fn may_keep(&self, canonical: &[u8], attrs: &Attrs, file: &File) -> bool {
        attrs.size() <= DATA_MAX
            || attrs.mode() & libc::S_IXUSR != 0 && attrs.size() <= KEPT_MAX
            || memchr::memmem::find(canonical, b".so").is_some()
            || attrs.size() <= LARGE_BYTES_MAX
                && self.digests.has(file)
                && file_systems::free_bytes(file) > Some(LARGE_ROOM * LARGE_BYTES_MAX)
    }

    fn current(&self, id: DelegationId) -> Option<Attrs> {
        match self.open.get(&id) {
            Some(file) => attrs_of(file),
            None => link_attrs(&self.watched.get(&id)?.path).ok(),
        }
    }

    /// Returns what the `events` of a file itself mean.
    fn judge(&mut self, id: DelegationId, events: Events) -> Option<Change> {
        let watched = self.watched.get(&id)?;
        let is_regular = watched.attrs.kind() == libc::S_IFREG;
        let harmless = TIMES | Events::IN_OPEN | Events::IN_ISDIR;
        let has_writer = || {
            Some(writers::is_open_for_writing(self.open.get(&id)?, self.watcher()?) != Some(false))
        };
        let is_opened = events.contains(Events::IN_OPEN);
        let has_changed = match &watched.on_open {
            _ if !harmless.contains(events) => true,
            _ if is_regular && events.contains(Events::IN_MODIFY) => true,
            OnOpen::Probe => is_opened && has_writer() != Some(false),
            OnOpen::Recall => is_opened,
            OnOpen::Ignore => false,
        };
        match self.current(id).filter(|_| !has_changed) {
            Some(now) if now == watched.attrs => None,
            Some(now) if !is_regular || now.changed() == watched.attrs.changed() => {
                Some(Change::Attrs(id))
            }
            _ => Some(Change::Inode(id)),
        }
    }
}

impl FileSystem for Files {
    fn examine(
        &mut self,
        id: DelegationId,
        canonical: &[u8],
        need: Need,
        is_guess: bool,
    ) -> Option<Delegation> {
        (self.notifier.is_on() && self.count < PATHS_PER_WATCH * self.most).then_some(())?;
        (!canonical.split(|byte| *byte == b'/').any(may_be_hidden)).then_some(())?;
        let path = c_path(canonical)?;
        let is_below = |directory: &PathBuf| Path::new(os(&path)).starts_with(directory);
        (!self.excluded.iter().any(is_below)).then_some(())?;
        self.mounts.is_local(&path).then_some(())?;
        let parent = || attrs_at(&c_path(vfs::path::split(canonical)?.0)?);
        let (before, is_absent) = match link_attrs(&path) {
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => (parent()?, true),
            found => (found.ok()?, false),
        };
        let mount = self.mounts.get(before.mount())?;
        if need == Need::Open && before.kind() == libc::S_IFREG {
            self.mounts.count_open(before.mount());
        }
        let (is_recent, is_busy) = (age(&before) < SETTLED, self.mounts.is_busy(before.mount()));
        let own = Events::IN_DONT_FOLLOW;
        let mut inode = match before.kind() {
            _ if is_absent => None,
            libc::S_IFDIR => {
                let file = is_busy
                    .then(|| open_with(&path, libc::O_DIRECTORY | libc::O_NOFOLLOW))
                    .flatten();
                let check = |_: &mut Files, path: &CStr| {
                    Some((link_attrs(path).ok()?, Kind::Directory(None)))
                };
                Some(self.add((id, path), (own | ENTRIES, OnOpen::Ignore), file, check)?)
            }
            libc::S_IFLNK if mount.follows_links => {
                // fs.protected_symlinks.
                (before.uid() == geteuid().as_raw() || parent()?.mode() & libc::S_ISVTX == 0)
                    .then_some(())?;
                let target = fs::read_link(os(&path)).ok()?.into_os_string().into_vec();
                let check = |_: &mut Files, _: &CStr| Some((before, Kind::Symlink(target)));
                Some(self.add((id, path), (own | TIMES, OnOpen::Ignore), None, check)?)
            }
            libc::S_IFREG if !is_recent || !is_guess && is_own(&before) => {
                let is_wanted =
                    is_busy && (need == Need::Open || self.open.len() < UNASKED_FILES_MAX);
                let is_kept = |files: &Files, file: &File| {
                    is_wanted && files.may_keep(canonical, &before, file)
                };
                Some(self.add_regular(id, path, &before, is_kept)?)
            }
            _ => return None,
        };
        if let Some(file) = inode.as_mut().filter(|inode| inode.is_private) {
            self.expose(file, id, OsStr::from_bytes(canonical).as_ref());
        }
        self.count += 1;
        Some(Delegation {
            id,
            path: Some(canonical.to_vec()),
            inode,
            is_recent,
        })
    }

    fn attrs(&mut self, id: DelegationId) -> Option<Attrs> {
        let mut attrs = self.current(id)?;
        if attrs.kind() == libc::S_IFDIR {
            (age(&attrs) >= SETTLED).then_some(())?;
            self.notifier
                .watch(&self.watched.get(&id)?.path, TIMES | Events::IN_DONT_FOLLOW)?;
            attrs = self.current(id).filter(|attrs| age(attrs) >= SETTLED)?;
        }
        let watched = self.watched.get_mut(&id)?;
        // A change of a regular file is for `judge` to find.
        (attrs.kind() != libc::S_IFREG || attrs.changed() == watched.attrs.changed())
            .then_some(())?;
        watched.attrs = attrs;
        Some(attrs)
    }

    fn is_settled(&self, id: DelegationId) -> bool {
        self.current(id).is_some_and(|attrs| age(&attrs) >= SETTLED)
    }

    fn list(&mut self, id: DelegationId, bytes_max: usize) -> Option<Listing> {
        let opened = self.file(id)?;
        let mut directory = &*opened;
        attrs_of(directory).filter(|attrs| attrs.size() <= 2 * bytes_max as u64)?;
        directory.rewind().ok()?;
        let (mut records, mut room) = (Vec::new(), vec![0; 32 << 10]);
        while records.len() <= bytes_max {
            match sys::files::read_directory(directory.as_fd(), &mut room).ok()? {
                0 => return Some(Listing(records)),
                bytes => records.extend_from_slice(&room[..bytes]),
            }
        }
        None
    }

    fn content(&mut self, id: DelegationId) -> Content {
        let file = self.file(id);
        let mut hash = || {
            let (attrs, file) = (self.watched.get(&id)?.attrs, file.as_ref()?);
            let mount = self.mounts.get(attrs.mount())?;
            let (hash, mapped) = self.digests.of_unwritten(file, DATA_MAX)?;
            Some(Digest {
                hash,
                device: mapped.device,
                inode: mapped.inode,
                may_execute: mount.may_execute,
                is_dense: lseek(file, 0, Whence::SeekHole) == Ok(attrs.size() as i64),
            })
        };
        hash().map_or(Content::Unhashed, Content::Hashed)
    }

    fn unwatch(&mut self, id: DelegationId) {
        self.count -= 1;
        self.pipes
            .remove(&id)
            .inspect(|set| self.notifier.unwatch_pipe(set));
        if let Some(watched) = self.watched.remove(&id) {
            self.directory_modes.remove(os(&watched.path));
            self.release_watch(watched.watch, id);
        }
    }

    fn close(&mut self, id: DelegationId) {
        self.open.remove(&id);
    }

    fn load(&self) -> f64 {
        let watches =
            self.watched.len().max(self.count / PATHS_PER_WATCH) as f64 / self.most.max(1) as f64;
        let files = self.open.len().min(self.watched.len()) as f64 / self.files_max.max(1) as f64;
        watches.max(files)
    }

    fn changes(&mut self) -> Vec<Change> {
        let reports = self.notifier.take();
        let mut masks = reports.events.iter().map(|event| event.mask);
        if reports.have_mounts_changed || masks.any(|mask| mask.contains(Events::IN_Q_OVERFLOW)) {
            self.mounts.invalidate();
            return vec![Change::All];
        }
        let mut changes = Vec::from_iter(reports.ready.into_iter().map(Change::Inode));
        for mount in self.mounts.take_newly_busy() {
            // They are to be examined anew, and kept open.
            let is_closed = |(id, of): &(&DelegationId, &Watched)| {
                of.attrs.mount() == mount && !self.open.contains_key(id)
            };
            changes.extend(
                self.watched
                    .iter()
                    .filter(is_closed)
                    .map(|(id, _)| Change::Inode(*id)),
            );
        }
        // Joined, so that a file is checked once.
        let mut own = HashMap::new();
        for event in reports.events {
            for &id in self.by_watch.get(&event.wd).into_iter().flatten() {
                match &event.name {
                    None => *own.entry(id).or_insert(event.mask) |= event.mask,
                    Some(name) if event.mask.intersects(ENTRIES) => {
                        changes.push(Change::Entry(id, name.as_bytes().into()))
                    }
                    // An entry whose attributes matter has a watch of its own.
                    Some(_) => {}
                }
            }
        }
        for (id, events) in own {
            changes.extend(self.judge(id, events));
        }
        changes
    }
}
