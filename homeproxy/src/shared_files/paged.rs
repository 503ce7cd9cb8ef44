//! The users of paged objects, which guests of several hosts share. [`crate::coherence`] moves the pages.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};

use image::Image;
use image::process_state::robust_futexes::SharedFutex;
use image::schema::{PAGED, is_paged};
use nix::sys::inotify::{InitFlags, Inotify};
use paging::shared_objects::Contents;
use protocol::messages::coherence::Description;
use reasons::Reason;
use sys::maps::MappedInode;
use sys::thread::{SMALL_STACK_BYTES, lock};

use super::object::{Location, Object, Origin, Reach, State};
use super::other_users::{Watch, unwatchable};
use super::{Mapper, SharedFiles, Wanted, link_to};
use crate::coherence::Coherence;
use crate::file_facts::writers::Identity;
use crate::hosts::Host;

/// The state of a paged object. Hosts discard the object when this is dropped.
pub(crate) struct Paged {
    coherence: Arc<Coherence>,
    number: u64,
    /// Whether anybody can read it when no guest has it mapped.
    pub(crate) is_kept: bool,
    /// Why its users have to come home.
    closed: Option<Reason>,
    /// Reports who opens it.
    pub(crate) watch: Option<Watch>,
    /// When a process at home was last seen to open it, as long as that may still write it.
    pub(crate) visited: Option<Instant>,
}

impl Paged {
    /// Brings its pages home for good, for the reason `why`.
    pub(crate) fn close(&mut self, why: &Reason) {
        self.closed.get_or_insert_with(|| why.clone());
        self.coherence.close(self.number);
    }
}

impl Drop for Paged {
    fn drop(&mut self) {
        self.coherence.remove(self.number, self.is_kept);
    }
}

/// How a paged object is used.
pub(crate) struct Use {
    /// Path that maps shows.
    pub(crate) path: String,
    /// Guests that have it mapped.
    pub(crate) by: BTreeSet<i32>,
    /// Why they have to come home.
    pub(crate) closed: Option<Reason>,
    /// Why they cannot continue.
    pub(crate) loss: Option<String>,
    /// How long they have waited for pages that go to and fro, since the last look.
    pub(crate) contention: Duration,
}

impl SharedFiles {
    /// Adds a paged object, with its first user. Returns its number.
    pub(crate) fn add_paged(
        &self,
        wanted: Wanted<'_>,
        (contents, origin): (Contents, Origin),
        is_written: bool,
        by: &Mapper<'_>,
    ) -> Result<u64, Reason> {
        let visits = self.visits()?;
        let watch = match wanted {
            Wanted::File(file) if origin.watch.is_some() => {
                Some(Watch::new(visits, &link_to(file))?)
            }
            _ => None,
        };
        let MappedInode { device, inode } = origin.identity.mapped();
        let description = Description {
            bytes: contents.bytes().map_err(Reason::failed)?,
            path: origin.path.clone(),
            device,
            inode,
            is_named: watch.is_some() || matches!(wanted, Wanted::Segment(_)),
            is_closed: false,
        };
        Ok(lock(&self.state).add(wanted, PAGED, |number| {
            self.coherence.add(number, contents.clone(), description);
            self.coherence.admit(number, by.host.number, &contents);
            let paged = Paged {
                coherence: Arc::clone(&self.coherence),
                number,
                is_kept: true,
                closed: None,
                visited: watch.as_ref().map(|_| Instant::now()),
                watch,
            };
            let mut object = Object::new(contents, is_written, origin, Location::Pages(paged));
            object.by.insert(by.pid);
            object.is_to_settle = true;
            object
        }))
    }

    fn visits(&self) -> Result<Arc<Inotify>, Reason> {
        if let Some(visits) = self.visits.get() {
            return Ok(Arc::clone(visits));
        }
        let made = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK);
        let made = made.map_err(unwatchable)?;
        Ok(Arc::clone(self.visits.get_or_init(|| made.into())))
    }

    /// Adds a user to a paged object. One that cannot map it brings all users home.
    pub(crate) fn join_paged(
        &self,
        mut state: MutexGuard<'_, State>,
        (number, wanted): (u64, Wanted<'_>),
        is_written: bool,
        by: &Mapper<'_>,
    ) -> Result<u64, Reason> {
        let object = state.objects.get_mut(&number).ok_or(Reason::Gathering)?;
        if !by.is_apart || object.paged().is_some_and(|paged| paged.closed.is_some()) {
            let why = Reason::MappedAtHome(by.pid, object.origin.path.clone());
            drop(state);
            match wanted {
                Wanted::File(_) => self.recall_for_other_user(number, &why),
                // The process waits behind its shmat(2).
                Wanted::Segment(_) => self.recall(number, &why),
            }
            return Err(Reason::Gathering);
        }
        if is_written && !object.is_written {
            object.copy.reopen(wanted.open(true)?);
            object.is_written = true;
        }
        object.by.insert(by.pid);
        self.coherence
            .admit(number, by.host.number, object.copy.contents());
        Ok(number)
    }

    /// Lets a guest map `file`, which has the contents of anonymous shared memory. Returns the number of its
    /// paged object.
    ///
    /// # Errors
    /// Why it cannot be shared.
    pub(crate) fn share_memory(&self, file: &Arc<File>, by: &Mapper<'_>) -> Result<u64, Reason> {
        let (wanted, state) = (Wanted::File(file), lock(&self.state));
        if let Some(number) = state.number_of(wanted) {
            return self.join_paged(state, (number, wanted), true, by);
        }
        drop(state);
        self.check_room(0, by)?;
        let meta = file.metadata().map_err(Reason::failed)?;
        let origin = Origin {
            identity: Identity::of(file).map_err(Reason::failed)?,
            inode: Some((meta.dev(), meta.ino())),
            path: "/dev/zero (deleted)".to_owned(),
            watch: None,
            watcher: None,
        };
        self.is_used.store(true, Ordering::SeqCst);
        let number =
            self.add_paged(wanted, (Contents::File(Arc::clone(file)), origin), true, by)?;
        if let Some(object) = lock(&self.state).objects.get_mut(&number) {
            object.reach = Reach::Gone;
        }
        Ok(number)
    }

    /// Lets the process of `image`, which is untrusted input, take its paged objects to host `to`. Returns
    /// whether that is all of its shared memory, and may go there.
    pub(crate) fn pass_on(&self, image: &Image, from: &Host, to: &Host) -> bool {
        let mut state = lock(&self.state);
        let mut passes = |number| {
            let object = state.objects.get_mut(&number)?;
            object.paged().filter(|paged| paged.closed.is_none())?;
            let is_own =
                self.coherence.is_usable(number, from.number) && to.check_shares_pages().is_ok();
            is_own.then(|| {
                self.coherence
                    .admit(number, to.number, object.copy.contents())
            })
        };
        image.paged_objects().filter_map(&mut passes).count() == image.shared.len()
    }

    /// Guest `pid` on `host` has exactly the paged `objects` mapped, as that host says.
    pub(crate) fn set_mapped(&self, host: &Arc<Host>, pid: i32, objects: &[u64]) {
        let Some(deputy) = self.deputies.deputy_at(host, pid) else {
            return;
        };
        if !objects.is_empty() {
            deputy
                .recovery()
                .expose("its memory that other nodes share has changed");
        }
        for number in objects {
            if self.coherence.is_usable(*number, host.number)
                && let Some(object) = lock(&self.state).objects.get_mut(number)
            {
                object.by.insert(pid);
            }
        }
        self.release(pid, |number| is_paged(number) && !objects.contains(&number));
    }

    /// Releases those of the `futexes` that their threads, which have ended, still hold. A thread of its own waits for
    /// their pages.
    pub(crate) fn release_futexes(&self, futexes: Vec<SharedFutex>) {
        let state = lock(&self.state);
        let with_contents = |futex: SharedFutex| {
            let object = state
                .objects
                .get(&futex.object)
                .filter(|_| is_paged(futex.object))?;
            Some((futex, object.copy.contents().clone()))
        };
        let all = Vec::from_iter(futexes.into_iter().filter_map(with_contents));
        drop(state);
        if all.is_empty() {
            return;
        }
        let coherence = Arc::clone(&self.coherence);
        let tell = |error| tracing::warn!("release a robust futex: {error}");
        let release = move || {
            for (futex, contents) in all {
                coherence
                    .release_futex(futex, &contents)
                    .unwrap_or_else(tell);
            }
        };
        if let Err(error) = sys::thread::spawn("futexes", SMALL_STACK_BYTES, release) {
            tell(error);
        }
    }

    /// Whether guest `pid` has a paged object mapped.
    pub(crate) fn is_apart(&self, pid: i32) -> bool {
        let state = lock(&self.state);
        let mut objects = state.objects.iter();
        objects.any(|(number, object)| is_paged(*number) && object.by.contains(&pid))
    }

    /// Whether guests are still on their way home to the memory that maps shows so.
    pub(crate) fn is_gathering(&self, memory: MappedInode) -> bool {
        let mut state = lock(&self.state);
        let mut same = state
            .objects
            .values_mut()
            .filter(|object| object.origin.identity.mapped() == memory);
        same.any(|object| object.paged().is_some_and(|paged| paged.closed.is_some()))
    }

    /// Closes the paged objects of a process that is about to run at home. Returns the other users of those that
    /// were open.
    pub(crate) fn close_for(&self, image: &Image, why: &Reason) -> BTreeSet<i32> {
        let (mut state, mut others) = (lock(&self.state), BTreeSet::new());
        for number in image.paged_objects() {
            if let Some(object) = state.objects.get_mut(&number)
                && let Some(paged) = object.paged().filter(|paged| paged.closed.is_none())
            {
                paged.close(why);
                others.extend(object.by.iter().filter(|pid| **pid != image.pid));
            }
        }
        others
    }

    /// Returns how the paged objects are used.
    pub(crate) fn paged_uses(&self) -> Vec<Use> {
        let mut state = lock(&self.state);
        let uses = state.objects.iter_mut().filter_map(|(number, object)| {
            Some(Use {
                closed: object.paged()?.closed.clone(),
                path: object.origin.path.clone(),
                by: object.by.clone(),
                loss: self.coherence.loss(*number),
                contention: self.coherence.take_contention(*number),
            })
        });
        uses.collect()
    }
}
