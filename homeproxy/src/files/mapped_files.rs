//! Files that guests have mapped, and those of their programs. They stay open as long as a guest
//! may have them mapped: a host can fetch them, and a process that migrates home finds them again,
//! even if they have no name any more.
//!
//! A host maps a copy, so the file must not change while a guest has it mapped. A read lease
//! reports that: a process that wants to write the file waits in the kernel until every guest that
//! may have it mapped has migrated home, where it maps the file itself. A file that is open for
//! writing is mapped at home from the start, unless its mapping is shared: then
//! [`shared_files`](crate::shared_files) may let the guest map it. Where no lease can be had
//! (files of other users, some file systems), the guests are recalled after the write: [`stale`].
//!
//! Home does not always know when a guest unmaps a file, and a host may describe files that no guest has
//! mapped. So the guests' own limits (open files, vm.max_map_count) do not bound how many files are
//! retained. They are counted: beyond [`FILES_MAX`] a file that is not retained already is mapped
//! at home. Files of programs are always retained ([`Mapped::offer`]): each process has those of
//! one program, within what the kernel allows it of mappings, until it ends or executes another. A
//! file is retained for processes of the job only, so the size of its entry is bounded by their
//! number.

mod stale;

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, Once, PoisonError};
use std::time::{Duration, Instant};

use image::Image;
use image::process_state::mapped_files::{self, Digests, FILE_BYTES_MAX, FileIdentity, Mappable};
use nix::fcntl::{FcntlArg, fcntl};
use node::privacy::Privacy;
use reasons::{HomeCall, Reason};
use sys::lease;
use sys::limits;
use sys::maps::{MappedInode, mapped_inode};
use sys::thread::lock;

use crate::file_facts::file_systems::is_local;
use crate::file_facts::memfds;
use crate::file_facts::writers::{self, Identity};
use crate::files::overwrites::{self, Watched, Watches};
use crate::hosts::timeout;
use crate::inbox::{Inbox, Order};
use crate::shared_files::{Mapper, SharedFiles, Wanted};

/// Most files that are retained for guests' mappings: as many as the kernel allows one process of
/// mappings by default (vm.max_map_count).
const FILES_MAX: u64 = 64 * 1024;
/// Part of this process's own limit of open files that mapped files may use: lanes need descriptors
/// too.
const FILES_PART: u64 = 4;
/// Longest time that a guest's call waits for processes that have to migrate home first.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval at which such a call checks whether it is to be interrupted.
const TICK: Duration = Duration::from_millis(5);

/// Reason why a file is not retained.
const FULL: &str = "too many other files are or were mapped";
/// Reason why a file is not copied.
const WRITTEN: &str = "a process has it open for writing";

/// Device and inode of a file.
type Inode = (u64, u64);

struct Kept {
    file: Arc<File>,
    /// Identity of the file, as hosts know it.
    identity: FileIdentity,
    leased: bool,
    /// Whether another process wants to write it.
    breaking: bool,
    /// What notices the writers that no lease holds back.
    watched: Option<Watched>,
    /// Whether it has been written since `identity` was computed.
    is_overwritten: bool,
    /// Processes that may have it mapped.
    by: BTreeSet<i32>,
}

impl Kept {
    fn new(file: Arc<File>, identity: &FileIdentity, leased: bool) -> Kept {
        Kept {
            file,
            identity: identity.clone(),
            leased,
            breaking: false,
            watched: None,
            is_overwritten: false,
            by: BTreeSet::new(),
        }
    }

    fn give_back(&self) {
        if self.leased
            && let Err(error) = lease::give_back(self.file.as_fd())
        {
            tracing::debug!("give a lease back: {error}");
        }
    }
}

/// All mapped files of a job.
pub(crate) struct Mapped {
    kept: Mutex<HashMap<Inode, Kept>>,
    changed: Condvar,
    /// Guests that have an old copy of an overwritten file. Locked before `kept`.
    stale: Mutex<BTreeSet<i32>>,
    watches: Arc<Watches>,
    /// The starts of the threads that notice overwritten files.
    threads: [Once; 2],
    /// Up to how many files guests may add.
    files_max: u64,
    /// Digests of files on this node.
    digests: Arc<Digests>,
    /// For processes that have to migrate home.
    inbox: Arc<Inbox>,
    /// Files that may change while guests have them mapped.
    pub(crate) shared: Arc<SharedFiles>,
}

/// Parameters of a mapping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wish {
    /// MAP_SHARED.
    pub(crate) shared: bool,
    /// PROT_WRITE.
    pub(crate) written: bool,
    /// Whether a copy of its present content is good enough, since the process cannot migrate home.
    pub(crate) anyway: bool,
    /// PROT_EXEC.
    pub(crate) executed: bool,
}

/// Whether a file can change while it is mapped.
enum Hold {
    /// Only after all guests that have it mapped are home.
    Leased,
    /// Unknown: there is no lease to have.
    Unknown,
    /// At any time: it is open for writing.
    Written,
}

impl Mapped {
    /// Creates an empty list, to which guests may add up to `files_max` files.
    pub(crate) fn at_most(
        files_max: u64,
        digests: &Arc<Digests>,
        inbox: &Arc<Inbox>,
        shared: &Arc<SharedFiles>,
    ) -> Mapped {
        Mapped {
            kept: Mutex::default(),
            changed: Condvar::new(),
            stale: Mutex::default(),
            watches: Arc::default(),
            threads: [Once::new(), Once::new()],
            files_max,
            digests: Arc::clone(digests),
            inbox: Arc::clone(inbox),
            shared: Arc::clone(shared),
        }
    }

    /// Creates an empty list, to which guests may add as many files as our own limits allow.
    pub(crate) fn within_limits(
        digests: &Arc<Digests>,
        inbox: &Arc<Inbox>,
        shared: &Arc<SharedFiles>,
    ) -> Mapped {
        let limit = limits::get(0, limits::RLIMIT_NOFILE).map_or(0, |limit| limit.soft);
        Mapped::at_most(FILES_MAX.min(limit / FILES_PART), digests, inbox, shared)
    }

    /// Whether there is no room for file `inode`.
    fn is_full(&self, kept: &HashMap<Inode, Kept>, inode: Inode) -> bool {
        kept.len() as u64 >= self.files_max && !kept.contains_key(&inode)
    }

    /// Decides what mmap(2) of `file`, an open file of a guest, is to do.
    ///
    /// # Errors
    /// The errno, as the kernel gives it.
    pub(crate) fn describe(
        self: &Arc<Self>,
        by: &Mapper<'_>,
        file: &File,
        wish: Wish,
        privacy: &Privacy,
    ) -> Result<Mappable, i32> {
        let shared = wish.shared;
        let errno = |error: io::Error| error.raw_os_error().unwrap_or(libc::ENODEV);
        let home = |what: &str| {
            let call = HomeCall::described("mmap", format!("mmap of {what}"));
            Ok(Mappable::AtHome(call))
        };
        let flags = fcntl(file, FcntlArg::F_GETFL).map_err(|errno| errno as i32)?;
        if flags & libc::O_PATH != 0 {
            return Err(libc::EBADF);
        }
        // EACCES: not open for reading, or shared, written, and not open for both. Mode 3 is open
        // for neither.
        let mode = flags & libc::O_ACCMODE;
        if !matches!(mode, libc::O_RDONLY | libc::O_RDWR)
            || shared && wish.written && mode != libc::O_RDWR
        {
            return Err(libc::EACCES);
        }
        let meta = file.metadata().map_err(errno)?;
        let kind = meta.mode() & libc::S_IFMT;
        if wish.executed && ![libc::S_IFCHR, libc::S_IFBLK, libc::S_IFSOCK].contains(&kind) {
            // EPERM: a file system from which nothing is executed.
            sys::executable::try_map(file.as_fd()).map_err(errno)?;
        }
        match kind {
            libc::S_IFREG if memfds::has_huge_pages(file) => return home("huge pages"),
            libc::S_IFREG => {}
            libc::S_IFCHR | libc::S_IFBLK => return home("a device"),
            // TCP maps what it receives, without a copy.
            libc::S_IFSOCK => return home("a socket"),
            _ => return Err(libc::ENODEV),
        }
        let is_read_only = mode == libc::O_RDONLY;
        if shared && (!is_read_only || self.shared.has(&meta)) {
            return Ok(self.share(by, Wanted::File(file), is_read_only));
        }
        // Open the file again: the guest's descriptor would stay open with its locks, and might be
        // one for writing, so that the file could not be executed.
        let link = format!("/proc/self/fd/{}", file.as_raw_fd());
        let Ok(own) = mapped_files::open(&link) else {
            return home("a file that cannot be opened again");
        };
        match self.hold(by.pid, Arc::new(own), wish.anyway, by.watcher) {
            Ok(identity) => Ok(Mappable::Copied {
                is_private: privacy.is_private_now(identity.path.as_ref()),
                identity,
            }),
            Err(WRITTEN) if shared => Ok(self.share(by, Wanted::File(file), is_read_only)),
            Err(why) => home(&format!("a file: {why}")),
        }
    }

    /// Lets a guest map memory that can change meanwhile, if only guests on its host may write it
    /// through mappings.
    pub(crate) fn share(
        &self,
        by: &Mapper<'_>,
        wanted: Wanted<'_>,
        is_read_only: bool,
    ) -> Mappable {
        let _attaching = self.shared.watch_attachers();
        match self.shared.share(wanted, !is_read_only, by, &[]) {
            Ok(object) => Mappable::Shared {
                object,
                is_read_only,
            },
            Err(why) => {
                // Guests on another node have to be home before this one maps it there.
                self.shared.await_release(wanted);
                Mappable::AtHome(match wanted {
                    Wanted::File(_) => HomeCall::described(
                        "mmap",
                        format!("mmap of a file, shared and writable: {why}"),
                    ),
                    Wanted::Segment(_) => HomeCall::described("shmat", format!("shmat: {why}")),
                })
            }
        }
    }

    /// Retains `file` for process `pid`; `anyway`: even if it is being written. Returns its
    /// identity for hosts.
    ///
    /// # Errors
    /// Reason why the file cannot be mapped on a host, for the user.
    fn hold(
        self: &Arc<Self>,
        pid: i32,
        file: Arc<File>,
        anyway: bool,
        watcher: Option<i32>,
    ) -> Result<FileIdentity, &'static str> {
        let meta = file.metadata().map_err(|_| "it is gone")?;
        let inode = (meta.dev(), meta.ino());
        // The open may have found what another machine has written.
        self.compare(inode, overwrites::stamp(&file));
        let mut kept = lock(&self.kept);
        if self.is_full(&kept, inode) {
            return Err(FULL);
        }
        let known = kept.get(&inode);
        let hold = match known {
            _ if memfds::can_change(&file) => Hold::Written,
            Some(known) if known.breaking => Hold::Written,
            Some(known) if known.leased => Hold::Leased,
            _ => watcher.map_or(Hold::Unknown, |watcher| take(&file, watcher)),
        };
        if let Hold::Written = hold
            && !anyway
        {
            return Err(WRITTEN);
        }
        let leased = known.filter(|known| known.leased);
        let unchanged = leased
            .filter(|k| !k.breaking && !k.is_overwritten)
            .map(|k| k.identity.clone());
        let file = leased.map_or(file, |known| Arc::clone(&known.file));
        drop(kept);
        // Before the file is read. A large one has no copy.
        let is_leased = matches!(hold, Hold::Leased);
        let needs_watch = meta.len() <= FILE_BYTES_MAX
            && (matches!(hold, Hold::Unknown) || is_leased && !is_local(&file));
        let watched = needs_watch
            .then(|| self.watches.add(&file, is_leased))
            .flatten();
        if needs_watch && watched.is_none() && !anyway {
            return Err("it cannot be watched, since inotify's limits are reached");
        }
        // Compute the digest without the lock: that reads the whole file.
        let identity = match unchanged {
            Some(identity) => identity.with_path_of(&file),
            None => {
                FileIdentity::of_unwritten(&file, &self.digests, &|| lease::is_whole(file.as_fd()))
            }
        };
        let identity = identity.map_err(|_| "it changes, or cannot be read")?;
        let mut stale = lock(&self.stale);
        kept = lock(&self.kept);
        if self.is_full(&kept, inode) {
            // Closing the descriptor ends the lease.
            return Err(FULL);
        }
        let new = || Kept::new(Arc::clone(&file), &identity, is_leased);
        let entry = kept.entry(inode).or_insert_with(new);
        if entry.breaking && !anyway {
            return Err("a process is opening it for writing");
        }
        if entry.watched.is_some() && entry.identity.digest != identity.digest {
            // Its times are too coarse to show that.
            self.mark(&mut stale, entry);
        }
        if !entry.leased {
            (entry.file, entry.leased) = (Arc::clone(&file), is_leased);
        }
        entry.identity.clone_from(&identity);
        entry.is_overwritten = false;
        entry.by.insert(pid);
        if watched.is_some() {
            entry.watched = watched;
            drop((kept, stale));
            // The report of a write since the file was read has found no entry.
            self.compare(inode, overwrites::stamp(&file));
            self.keep_watching();
        }
        Ok(identity)
    }

    /// Retains the files of a program that process `pid` has just executed.
    ///
    /// # Errors
    /// One has been removed or replaced since. Neither a host nor home could restore the process then.
    pub(crate) fn offer(&self, pid: i32, image: &Image) -> Result<(), Reason> {
        for identity in &image.files {
            let changed = || Reason::MappedFileChanged(identity.path.clone());
            let file = mapped_files::open(&identity.path).map_err(|_| changed())?;
            let meta = file.metadata().map_err(|_| changed())?;
            let is_mapped = || mapped_inode(file.as_fd()).is_ok_and(|of| of == identity.mapped());
            if meta.ino() != identity.inode && !is_mapped() {
                return Err(changed());
            }
            let mut kept = lock(&self.kept);
            let entry = kept
                .entry((meta.dev(), meta.ino()))
                .or_insert_with(|| Kept::new(Arc::new(file), identity, false));
            entry.identity.clone_from(identity);
            entry.by.insert(pid);
        }
        Ok(())
    }

    /// Retains a file of a running process that is about to migrate.
    ///
    /// # Errors
    /// In words, why the process has to stay.
    pub(crate) fn hold_open(
        self: &Arc<Self>,
        pid: i32,
        file: File,
        watcher: Option<i32>,
    ) -> io::Result<()> {
        self.hold(pid, Arc::new(file), false, watcher)
            .map(drop)
            .map_err(io::Error::other)
    }

    /// Retains `file` for process `pid`, which has mapped it as content with `digest` without asking. `None`: it has changed,
    /// or may change at any time.
    pub(crate) fn hold_again(
        self: &Arc<Self>,
        pid: i32,
        file: &File,
        digest: &[u8; 32],
        watcher: Option<i32>,
    ) -> Option<()> {
        let meta = file.metadata().ok()?;
        if let Some(kept) = lock(&self.kept).get_mut(&(meta.dev(), meta.ino()))
            && (kept.leased || kept.watched.is_some())
            && !kept.is_overwritten
            && !kept.breaking
            && kept.identity.digest == *digest
        {
            kept.by.insert(pid);
            return Some(());
        }
        let own = mapped_files::open(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()?;
        let held = self.hold(pid, Arc::new(own), false, watcher).ok()?;
        (held.digest == *digest).then_some(())
    }

    /// Retains the files of process `parent` for its child, which has the same mappings.
    pub(crate) fn inherit(&self, parent: i32, child: i32) {
        self.shared.inherit(parent, child);
        let mut stale = lock(&self.stale);
        if stale.contains(&parent) {
            stale.insert(child);
        }
        for kept in lock(&self.kept).values_mut() {
            if kept.by.contains(&parent) {
                kept.by.insert(child);
            }
        }
    }

    /// Releases all files of process `pid`: it has ended, executed a program, or is at home.
    pub(crate) fn release_of(&self, pid: i32) {
        self.shared.release_of(pid);
        self.release(pid, |_| true);
        self.forget_stale(pid);
    }

    /// Releases a file that process `pid` has unmapped.
    pub(crate) fn unmap(&self, pid: i32, file: MappedInode) {
        self.release(pid, |kept| kept.identity.mapped() == file);
    }

    /// Releases the files of process `pid` that another process waits to write: `pid` cannot
    /// migrate home.
    pub(crate) fn give_up(&self, pid: i32) {
        self.shared.give_up(pid);
        for kept in lock(&self.kept).values_mut() {
            // A large file has no copy, so the process needs this very file when it returns.
            if kept.breaking && kept.identity.is_large() && kept.by.contains(&pid) {
                kept.give_back();
                (kept.leased, kept.breaking) = (false, false);
            }
        }
        self.release(pid, |kept| kept.breaking);
    }

    fn release(&self, pid: i32, is_meant: impl Fn(&Kept) -> bool) {
        let mut all = lock(&self.kept);
        // Each process of the job comes here twice, and a notice is a system call.
        if all.is_empty() {
            return;
        }
        all.retain(|_, kept| {
            if is_meant(kept) {
                kept.by.remove(&pid);
            }
            let is_needed = !kept.by.is_empty();
            if !is_needed {
                kept.give_back();
            }
            is_needed
        });
        drop(all);
        self.changed.notify_all();
    }

    /// Recalls the processes that have the file behind our descriptor `fd` mapped, since another
    /// process wants to write it (`None`: the kernel did not say which).
    pub(crate) fn broken(&self, fd: Option<RawFd>) {
        self.shared.broken(fd);
        self.call_home(|kept| fd.is_none_or(|fd| kept.file.as_raw_fd() == fd));
    }

    /// Recalls every process that may have a matching file mapped.
    fn call_home(&self, is_meant: impl Fn(&Kept) -> bool) {
        let mut pids = BTreeSet::new();
        for kept in lock(&self.kept).values_mut().filter(|kept| kept.leased) {
            if is_meant(kept) {
                kept.breaking = true;
                pids.extend(&kept.by);
            }
        }
        for pid in pids {
            let why = Reason::MappedFileWritten;
            self.inbox.order(Order::FileChanges { pid, why });
        }
    }

    /// Waits until no process waits to write a file, or `interrupt` is the number of `request`.
    /// Returns whether there was anything to wait for.
    pub(crate) fn await_writers(&self, interrupt: &AtomicU64, request: u64) -> bool {
        // The signal that reports a broken lease may not have arrived yet.
        self.call_home(|kept| !kept.breaking && !lease::is_whole(kept.file.as_fd()));
        let waits = |kept: &mut HashMap<Inode, Kept>| kept.values().any(|kept| kept.breaking);
        let mut kept = lock(&self.kept);
        if !waits(&mut kept) {
            return false;
        }
        let since = Instant::now();
        while waits(&mut kept)
            && interrupt.load(Ordering::SeqCst) != request
            && !timeout::left(since, WAIT_MAX).is_zero()
        {
            let woken = self.changed.wait_timeout(kept, TICK);
            kept = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
        true
    }

    /// Returns all files that process `pid` may have mapped.
    pub(crate) fn of(&self, pid: i32) -> Vec<(FileIdentity, Arc<File>)> {
        let kept = lock(&self.kept);
        let own = kept.values().filter(|kept| kept.by.contains(&pid));
        own.map(|kept| (kept.identity.clone(), Arc::clone(&kept.file)))
            .collect()
    }

    /// Returns a file with this content, if process `pid` may have it mapped.
    pub(crate) fn by_digest(&self, pid: i32, digest: &[u8; 32]) -> Option<Arc<File>> {
        let kept = lock(&self.kept);
        let is_meant = |kept: &&Kept| kept.identity.digest == *digest && kept.by.contains(&pid);
        let found = kept.values().find(is_meant)?;
        Some(Arc::clone(&found.file))
    }

    /// Returns the file that was mapped; one that was copied only if it has not changed, or no lease could
    /// prevent that.
    pub(crate) fn find(&self, wanted: &FileIdentity) -> Option<Arc<File>> {
        let kept = lock(&self.kept);
        if wanted.is_large() {
            let found = kept.get(&mapped_files::inode_of_large(&wanted.digest))?;
            return Some(Arc::clone(&found.file));
        }
        let is_meant = |kept: &&Kept| {
            (kept.identity.digest == wanted.digest || kept.watched.is_some())
                && kept.identity.mapped() == wanted.mapped()
        };
        let found = kept.values().find(is_meant)?;
        let file = Arc::clone(&found.file);
        if found.watched.is_some() {
            return Some(file);
        }
        drop(kept);
        let found = self.digests.of(&file);
        let same = found.is_ok_and(|(digest, _)| digest == wanted.digest);
        same.then_some(file)
    }
}

fn take(file: &File, watcher: i32) -> Hold {
    match lease::take(file.as_fd(), watcher) {
        Ok(()) if writers::has_hidden_writer(file) => {
            // Closing the descriptor ends the lease, too.
            let _ = lease::give_back(file.as_fd());
            Hold::Written
        }
        Ok(()) => Hold::Leased,
        Err(error) if error.raw_os_error() == Some(libc::EAGAIN) && is_written(file) => {
            Hold::Written
        }
        Err(_) => Hold::Unknown,
    }
}

/// Whether a writer is the reason why a lease on `file` was refused. NFS and SMB also refuse it for
/// every file that their server has not delegated to this machine.
fn is_written(file: &File) -> bool {
    // A program maps hundreds of libraries, and the search for a writer reads all of /proc.
    let has_writer = || Identity::of(file).map_or(true, |file| file.writer(|_| false).is_some());
    is_local(file) || !overwrites::is_library(file) && has_writer()
}
