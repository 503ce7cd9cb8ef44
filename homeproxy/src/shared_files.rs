//! Files that guests have mapped shared while they can be written: named semaphores, counters,
//! `-shm` of SQLite; and System V segments.
//!
//! The guests of one host map its copy of the file, so that they share memory there. This is home's
//! end of that copy (`protocol::messages::shared_objects`). What guests have written is put into
//! the file before any of their calls that follows is executed; what was written at home is sent
//! before any result that follows. So neither side learns of a change before it can see the change.
//!
//! Only processes on one host may map a file this way, because a lock in it does not work between
//! nodes. If another process may do so, all guests that have it mapped migrate home:
//! [`writers`](crate::file_facts::writers) finds such processes when the file is mapped first, and when
//! somebody opens it later.
//!
//! When no descriptor of the file is left, as with a named semaphore, home takes a lease on it.
//! From then on nothing needs to be compared: who opens the file waits in the kernel until it is
//! current and, if that is no guest of the same host, until all guests are home.
//!
//! [`object`] has the files themselves, [`other_users`] who else uses them, [`calls`] what guests do to them by
//! calls, [`admission`] who may map them, [`outsiders`] which of them stay at home, [`attachers`] who maps them there,
//! [`segments`] what is different for segments. [`paged`] and [`paged_calls`] have what is different where guests of
//! several hosts share an object, [`rollback`] what a recovery takes back.

mod admission;
pub(crate) mod attachers;
mod calls;
mod object;
pub(crate) mod other_users;
mod outsiders;
pub(crate) mod paged;
mod paged_calls;
mod rollback;
mod segments;

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use image::process_state::shared_memory;
use image::schema::READ_ONLY;
use nix::sys::inotify::Inotify;
use paging::shared_objects::{COPY_BYTES_MAX, Contents};
use protocol::messages::shared_objects::FromHost;
use reasons::Reason;
use sys::futex;
use sys::thread::{Ranked, SMALL_STACK_BYTES, lock};

use crate::coherence::Coherence;
use crate::hosts::host::Host;
use crate::inbox::{Inbox, Order};
use crate::lock_order::{ADDING, TELLING};
use crate::process::deputies::Deputies;
use crate::user_message;
use object::{Object, Reach, State};

/// Most bytes of all that is shared: there are three copies of it.
const BYTES_MAX: u64 = COPY_BYTES_MAX as u64;
/// Most files that are shared at a time.
const FILES_MAX: usize = 4096;
/// Longest time that a guest's call waits for processes that have to migrate home first.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// A guest's thread that maps a file, or the leader of a process that leaves home with one.
pub(crate) struct Mapper<'a> {
    pub(crate) pid: i32,
    pub(crate) tid: i32,
    pub(crate) host: &'a Arc<Host>,
    /// The thread that is notified of broken leases.
    pub(crate) watcher: Option<i32>,
    /// Whether the guest can map paged objects. Those that it is the first to map are paged then.
    pub(crate) is_apart: bool,
}

impl Mapper<'_> {
    /// The one host whose guests may share a new object with this guest; `None`: any.
    fn only_host(&self) -> Option<&Arc<Host>> {
        (!self.is_apart).then_some(self.host)
    }
}

/// Memory that a guest wants to share with others on its host.
#[derive(Clone, Copy)]
pub(crate) enum Wanted<'a> {
    /// This file.
    File(&'a File),
    /// The System V segment with this identifier.
    Segment(i32),
}

impl Wanted<'_> {
    /// Opens it again: whatever a host sends is written by this way. A host can write it only if a guest
    /// there may: we may be allowed more than the guest is.
    fn open(&self, is_written: bool) -> Result<Contents, Reason> {
        match self {
            Wanted::File(file) => Ok(Contents::File(Arc::new(open_again(file, is_written)?))),
            Wanted::Segment(id) => segments::attach(*id, is_written),
        }
    }
}

/// All shared files of a job.
pub(crate) struct SharedFiles {
    /// Whether there has been any: spares other jobs all of this.
    is_used: AtomicBool,
    /// Whether the job has `--survive`.
    survives: bool,
    /// Has a second owner while processes at home have objects mapped and do not run: they become guests, or
    /// wait for guests. Until then they would be mistaken for other users of the file.
    pub(crate) settling: Arc<()>,
    /// Has a second owner while a guest is about to map an object.
    attaching: Arc<()>,
    /// Locked while a file is added, and while those are checked who open one.
    adding: Ranked<()>,
    /// Locked while a host is notified: its messages have the order of their numbers.
    telling: Ranked<()>,
    /// The thread that hears a host needs it, so it is never locked while a message is sent.
    state: Mutex<State>,
    released: Condvar,
    openers: Mutex<Option<Arc<Inotify>>>,
    /// Calls of guests under way that open or truncate a file by its name.
    opening: AtomicU32,
    /// Whether a thread checks who attaches segments.
    are_segments_watched: AtomicBool,
    /// Moves the pages of paged objects.
    pub(crate) coherence: Arc<Coherence>,
    /// Reports who opens these. It exists from the first one on, and is read around calls of guests.
    visits: OnceLock<Arc<Inotify>>,
    deputies: Arc<Deputies>,
    inbox: Arc<Inbox>,
    /// Recalls the delegations of files that have changed.
    recall_changed: Box<dyn Fn() + Send + Sync>,
}

impl SharedFiles {
    /// Creates an empty list.
    pub(crate) fn new(
        deputies: &Arc<Deputies>,
        inbox: &Arc<Inbox>,
        recall_changed: impl Fn() + Send + Sync + 'static,
        survives: bool,
    ) -> SharedFiles {
        SharedFiles {
            is_used: false.into(),
            survives,
            settling: Arc::default(),
            attaching: Arc::default(),
            adding: Ranked::new(&ADDING, ()),
            telling: Ranked::new(&TELLING, ()),
            state: Mutex::default(),
            released: Condvar::new(),
            openers: Mutex::default(),
            opening: 0.into(),
            are_segments_watched: false.into(),
            coherence: Arc::default(),
            visits: OnceLock::new(),
            deputies: Arc::clone(deputies),
            inbox: Arc::clone(inbox),
            recall_changed: Box::new(recall_changed),
        }
    }

    /// Whether the file with this metadata is shared now.
    pub(crate) fn has(&self, meta: &Metadata) -> bool {
        self.is_used() && lock(&self.state).find(meta).is_some()
    }

    /// Returns the guests that may write the file with this metadata through a mapping.
    pub(crate) fn writers_of(&self, meta: &Metadata) -> Vec<i32> {
        let state = lock(&self.state);
        let written = state.find(meta).filter(|(_, object)| object.is_written);
        written.map_or_else(Vec::new, |(_, object)| object.by.iter().copied().collect())
    }

    /// Returns the contents of an object of `host`, by its number in an image. To open them again would end its sharing.
    pub(crate) fn contents(&self, host: &Arc<Host>, number: u64) -> Option<Contents> {
        let state = lock(&self.state);
        let object = state.objects.get(&(number & !READ_ONLY));
        Some(object.filter(|of| of.is_at(host))?.copy.contents().clone())
    }

    /// Waits as long as `waits` holds, but for [`WAIT_MAX`] at most. The caller must not rely on the outcome.
    fn wait_while(&self, state: MutexGuard<'_, State>, waits: impl FnMut(&mut State) -> bool) {
        drop(self.released.wait_timeout_while(state, WAIT_MAX, waits));
    }

    /// Whether any file has ever been shared.
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    /// Sends `host` what was written at home since the last call. Returns the number of the last
    /// message about objects that it was sent: nobody there may learn of anything newer before it
    /// has received that.
    pub(crate) fn tell_changes(&self, host: &Arc<Host>) -> u64 {
        if !self.is_used() {
            return 0;
        }
        let turn = lock(&self.telling);
        let mut state = lock(&self.state);
        let (news, costly) = state.news(host);
        drop(state);
        if !news.is_empty() {
            // Guests see these writes at once, which may tell of changes of other files.
            (self.recall_changed)();
        }
        for (number, news) in news {
            host.tell_of_object(number, news);
        }
        let told = host.objects.told();
        drop(turn);
        for (number, why) in costly {
            self.recall(number, &why);
        }
        told
    }

    /// Records that a descriptor was closed or a name removed: files may be out of reach now.
    pub(crate) fn recheck_reach(&self) {
        if self.is_used() {
            for object in lock(&self.state).objects.values_mut() {
                object.is_to_settle = true;
            }
        }
    }

    /// Handles a message of `host`, in the order in which they were sent.
    pub(crate) fn hear(&self, host: &Arc<Host>, number: u64, news: &FromHost) {
        let may_close = matches!(news, FromHost::Unused { .. }) && self.may_close(host, number);
        let mut state = lock(&self.state);
        let object = state.objects.get_mut(&number);
        let (mut report, mut doomed) = (None, Vec::new());
        match (news, object.filter(|object| object.is_at(host))) {
            (FromHost::Written(changes), Some(object)) if !object.rollback.is_applied => {
                let noted = match self.survives && object.is_written && !object.by.is_empty() {
                    true => {
                        object
                            .rollback
                            .note(object.copy.contents(), object.copy.bytes(), changes)
                    }
                    false => Ok(()),
                };
                if let Err(error) = noted.and_then(|()| object.copy.take_over(changes, |_| false)) {
                    if matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT)) {
                        // Before the message is counted: a call that follows it must not be executed.
                        doomed.extend(object.by.iter().copied().filter(|pid| self.doom(*pid)));
                    }
                    if !std::mem::replace(&mut object.is_reported, true) {
                        let user = object.by.first().copied();
                        report = Some((user, object.origin.path.clone(), error));
                    }
                }
            }
            (FromHost::Touched, Some(object)) => {
                if let Some(Err(error)) = object.copy.file().map(|file| sys::scatter::touch(file)) {
                    tracing::debug!("touch {}: {error}", object.origin.path);
                }
            }
            (FromHost::Current, Some(object)) => object.open_up(),
            (FromHost::Unused { heard }, Some(object)) => {
                object.unused_at = Some(*heard);
                if object.is_unused() && (may_close || object.by.is_empty()) {
                    state.remove(number);
                }
            }
            _ => {}
        }
        // Count it under the lock: home's own messages say how many were heard before them.
        host.objects.heard.add(1);
        drop(state);
        match news {
            FromHost::Current => self.released.notify_all(),
            FromHost::Costly => self.recall(number, &Reason::SharingTooSlow),
            _ => {}
        }
        if let Some((pid, path, error)) = report {
            let text = format!(
                "cannot write {path}: {error}. What processes on node {} write into their mappings \
                 of it is lost",
                host.name
            );
            match pid {
                Some(pid) => drop(user_message::write(pid, &text)),
                None => tracing::error!("{text}"),
            }
        }
        for pid in doomed {
            let wait_status = libc::SIGBUS;
            self.inbox.order(Order::End { pid, wait_status });
        }
    }

    /// Lets no more calls of guest `pid` be executed, whose store has found no room. Returns whether that is new.
    fn doom(&self, pid: i32) -> bool {
        let deputy = self.deputies.deputy(pid);
        deputy.is_some_and(|deputy| !deputy.has_lost_store.swap(true, Ordering::SeqCst))
    }

    /// Whether no snapshot needs an object that guests have unmapped. Otherwise it is closed with their next one.
    fn may_close(&self, host: &Arc<Host>, number: u64) -> bool {
        let state = lock(&self.state);
        let object = state.objects.get(&number).filter(|o| o.is_at(host));
        let users = object.map(|object| object.by.clone()).unwrap_or_default();
        drop(state);
        let mut deputies = users.iter().filter_map(|pid| self.deputies.deputy(*pid));
        !self.survives || !deputies.any(|deputy| deputy.recovery().may_continue())
    }

    /// Returns the file of an object of `host`, to be mapped at home as its number in an image says. A
    /// segment is attached instead: any file takes its place.
    pub(crate) fn file(&self, host: &Arc<Host>, number: u64) -> Option<Arc<File>> {
        let state = lock(&self.state);
        let object = state.objects.get(&(number & !READ_ONLY));
        let is_paged = self.coherence.is_usable(number & !READ_ONLY, host.number);
        let object = object.filter(|object| is_paged || object.is_at(host))?;
        let Some(file) = object.copy.file() else {
            return File::open("/dev/null").ok().map(Arc::new);
        };
        // We would wait for the end of our own lease.
        match number & READ_ONLY != 0 && !object.is_leased() {
            true => shared_memory::read_only(file).ok(),
            false => Some(Arc::clone(file)),
        }
    }

    /// Lets process `child` have what `parent` has mapped.
    pub(crate) fn inherit(&self, parent: i32, child: i32) {
        if !self.is_used() {
            return;
        }
        for object in lock(&self.state).objects.values_mut() {
            if object.by.contains(&parent) {
                object.add_user(child);
            }
        }
    }

    /// Process `pid` has nothing mapped on a host any more: it has ended, executed a program, or is
    /// at home.
    pub(crate) fn release_of(&self, pid: i32) {
        self.release(pid, |_| true);
    }

    /// Process `pid` does not have the objects mapped any more whose numbers are meant.
    fn release(&self, pid: i32, is_meant: impl Fn(u64) -> bool) {
        if !self.is_used() {
            return;
        }
        let mut state = lock(&self.state);
        let mut detached = Vec::new();
        for (number, object) in &mut state.objects {
            if is_meant(*number) && object.by.remove(&pid) && object.by.is_empty() {
                object.open_up();
                let is_stale = std::mem::take(&mut object.rollback).is_applied
                    || object.host().is_some_and(|host| host.is_lost());
                if std::mem::take(&mut object.has_company) {
                    wake_sleepers(object.copy.contents());
                }
                // Others at home can count who has a segment attached.
                let is_segment = object.copy.file().is_none();
                let ends = is_stale || is_segment || object.is_unused() || object.paged().is_some();
                detached.extend(ends.then_some(*number));
            }
        }
        detached.into_iter().for_each(|number| state.remove(number));
        drop(state);
        self.released.notify_all();
    }

    /// Process `pid` is at home, and so is all that it has written: closes the files that no other
    /// guest has mapped. It may execute one of them next, which must not be open for writing then.
    pub(crate) fn withdraw(&self, pid: i32) {
        if !self.is_used() {
            return;
        }
        let mut state = lock(&self.state);
        let is_left = |object: &Object| object.by.len() == 1 && object.by.contains(&pid);
        let left = state.objects.iter().filter(|(_, object)| is_left(object));
        let left: Vec<u64> = left.map(|(number, _)| *number).collect();
        for number in left {
            let object = state.objects.get_mut(&number);
            if let Some(object) = object.filter(|object| object.has_company) {
                object.open_up();
                wake_sleepers(object.copy.contents());
            }
            state.remove(number);
        }
        drop(state);
        self.release_of(pid);
    }

    /// Forgets the copies on a host that is lost. Returns the names of files that may lack what guests
    /// there have written last. Under `--survive` an object stays until its users are recovered or have ended.
    pub(crate) fn host_lost(&self, host: &Arc<Host>) -> Vec<String> {
        let mut state = lock(&self.state);
        let objects = state.objects.values();
        let incomplete = objects
            .filter(|object| object.is_at(host) && object.may_lack_writes())
            .map(|object| object.origin.path.clone())
            .collect();
        let mut lost = Vec::new();
        for (number, object) in state.objects.iter_mut().filter(|(_, o)| o.is_at(host)) {
            if !self.survives || object.by.is_empty() {
                lost.push(*number);
            } else if object.reach != Reach::Leased && !object.has_company {
                // A call of a guest may wait for the host's answer.
                object.open_up();
            }
        }
        lost.into_iter().for_each(|number| state.remove(number));
        state.unused.retain(|(of, _)| !Arc::ptr_eq(of, host));
        drop(state);
        self.released.notify_all();
        incomplete
    }
}

/// Wakes processes that wait in shared memory for what guests have written. That is a system call for each
/// word: a thread of its own makes them. There must be no lease on a file: it is opened again.
fn wake_sleepers(contents: &Contents) {
    let again = match contents {
        Contents::File(file) => File::open(link_to(file)).map(|file| Contents::File(file.into())),
        segment => Ok(segment.clone()),
    };
    let wake = |contents: Contents| match (contents.bytes()?, contents) {
        // It is read whole.
        (BYTES_MAX.., _) => Err(io::Error::other(Reason::SharedFileGrown)),
        (_, Contents::File(file)) => futex::wake_in_file(&file),
        (_, Contents::Segment(segment)) => segment.wake_sleepers(),
    };
    let tell = |error| tracing::warn!("wake processes that wait in a file: {error}");
    let woken = again.and_then(|again| {
        sys::thread::spawn("sleepers", SMALL_STACK_BYTES, move || {
            wake(again).unwrap_or_else(tell);
        })
    });
    if let Err(error) = woken {
        tell(error);
    }
}

fn unshareable<T>(why: impl Into<String>) -> Result<T, Reason> {
    Err(Reason::Unshareable(why.into()))
}

fn link_to(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// Opens a file of a guest again.
fn open_again(file: &File, is_written: bool) -> Result<File, Reason> {
    File::options()
        .read(true)
        .write(is_written)
        .custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY)
        .open(link_to(file))
        .map_err(|error| Reason::Unshareable(format!("it cannot be opened again: {error}")))
}
#[cfg(test)]
mod tests {
    use std::fs;

    use protocol::messages::shared_objects::Changes;
    use sys::ready::Bell;

    use super::object::Location;
    use super::*;
    use crate::hosts::nodes::Nodes;

    fn shared_files() -> Arc<SharedFiles> {
        let inbox = Arc::new(Inbox::new(Bell::new().unwrap()));
        let deputies = Arc::new(Deputies::new());
        Arc::new(SharedFiles::new(&deputies, &inbox, || (), true))
    }

    /// Returns a file that guests may write.
    fn own_file() -> tempfile::NamedTempFile {
        tempfile::NamedTempFile::with_prefix_in("psm_", "/dev/shm").unwrap()
    }

    fn host(number: u64) -> Arc<Host> {
        Arc::new(Host::new(2, &Nodes::Private(3), number).unwrap())
    }

    fn mapper(host: &Arc<Host>) -> Mapper<'_> {
        let pid = std::process::id() as i32;
        Mapper {
            pid,
            tid: pid,
            host,
            watcher: None,
            is_apart: false,
        }
    }

    #[test]
    fn a_host_writes_a_file_only_if_a_guest_may() {
        let (files, host, other) = (shared_files(), host(1), host(2));
        let both = own_file();
        fs::write(both.path(), "abcd").unwrap();
        let reader = File::open(both.path()).unwrap();
        let written = FromHost::Written(Changes::between(0, b"abcd", b"Xbcd").unwrap());
        for (file, is_written, expected) in
            [(&reader, false, "abcd"), (both.as_file(), true, "Xbcd")]
        {
            let number = files
                .share(Wanted::File(file), is_written, &mapper(&host), &[])
                .unwrap();
            files.tell_changes(&host);
            files.hear(&host, number, &written);
            assert_eq!(fs::read_to_string(both.path()).unwrap(), expected);
            assert!(files.file(&host, number).is_some());
            assert!(files.file(&other, number).is_none());
        }
    }

    #[test]
    fn only_all_users_of_a_file_take_their_writes_back() {
        let (files, host) = (shared_files(), host(1));
        let file = own_file();
        fs::write(file.path(), "abcd").unwrap();
        let (wanted, first) = (Wanted::File(file.as_file()), mapper(&host));
        let number = files.share(wanted, true, &first, &[]).unwrap();
        files.tell_changes(&host);
        files.inherit(first.pid, -1);
        let written = FromHost::Written(Changes::between(0, b"abcd", b"Xbcd").unwrap());
        files.hear(&host, number, &written);
        files.release_of(-1);
        assert!(!files.belong_to(&[first.pid]) && files.roll_back(&[first.pid]).is_err());
        assert_eq!(fs::read_to_string(file.path()).unwrap(), "Xbcd");
        files.host_lost(&host);
        files.roll_back(&[first.pid, -1]).unwrap();
        files.hear(&host, number, &written);
        assert_eq!(fs::read_to_string(file.path()).unwrap(), "abcd");
        files.release_of(first.pid);
        assert!(files.file(&host, number).is_none());
    }

    #[test]
    fn a_file_that_grows_beyond_all_memory_is_not_read_whole() {
        let (files, host) = (shared_files(), host(1));
        let file = own_file();
        let mapper = mapper(&host);
        file.as_file().set_len(4096).unwrap();
        files
            .share(Wanted::File(file.as_file()), true, &mapper, &[])
            .unwrap();
        files.tell_changes(&host);
        file.as_file().set_len(1 << 40).unwrap();
        files.tell_changes(&host);
        let refused = files.share(Wanted::File(file.as_file()), true, &mapper, &[]);
        assert_eq!(refused, Err(Reason::SharedFileGrown));
        files.release_of(mapper.pid);
    }

    #[test]
    fn a_host_learns_the_contents_only_after_the_file_itself() {
        let (files, host) = (shared_files(), host(1));
        let file = own_file();
        fs::write(file.path(), "abcd").unwrap();
        let (wanted, mapper) = (Wanted::File(file.as_file()), mapper(&host));
        let object = files.file_object(file.as_file(), true, &mapper, &[]);
        let (contents, origin) = object.unwrap();
        let object = Object::new(contents, true, origin, Location::Host(Arc::clone(&host)));
        let number = lock(&files.state).add(wanted, 0, |_| object);
        files.is_used.store(true, Ordering::SeqCst);
        assert_eq!(
            files.tell_changes(&host),
            0,
            "another thread's call comes first"
        );
        files.admit(number, &mapper);
        assert_eq!(files.tell_changes(&host), 2);
    }
}
