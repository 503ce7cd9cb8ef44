//! Decides whether a guest may map a file or a segment that can be written meanwhile.

use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use image::schema::is_paged;
use paging::shared_objects::Contents;
use protocol::messages::shared_objects::{FromHome, is_watchable};
use reasons::Reason;
use sys::thread::lock;

use super::object::{Location, Object, Origin, State};
use super::outsiders;
use super::{BYTES_MAX, FILES_MAX, Mapper, SharedFiles, Wanted, link_to, open_again, unshareable};
use crate::file_facts::file_systems::{has_room_for_holes, is_local};
use crate::file_facts::memfds;
use crate::file_facts::watchers;
use crate::file_facts::writers::Identity;
use crate::hosts::Host;

impl SharedFiles {
    /// Lets a guest map what is `wanted` together with others. Returns the number of the
    /// object. `is_written`: the guest may write it. `along`: processes that leave home with the guest.
    ///
    /// # Errors
    /// Reason why it can be mapped only at home.
    pub(crate) fn share(
        self: &Arc<Self>,
        wanted: Wanted<'_>,
        is_written: bool,
        by: &Mapper<'_>,
        along: &[i32],
    ) -> Result<u64, Reason> {
        let _adding = lock(&self.adding);
        if let Wanted::File(file) = wanted {
            memfds::check_sharing(file, is_written).map_err(Reason::Unshareable)?;
        }
        if is_written && let Err(why) = outsiders::check(wanted, by.pid) {
            let known = lock(&self.state).number_of(wanted);
            known.inspect(|number| self.recall(*number, &why));
            return Err(why);
        }
        let mut state = lock(&self.state);
        let known = state.number_of(wanted);
        if let Some(number) = known.filter(|number| is_paged(*number)) {
            return self.join_paged(state, (number, wanted), is_written, by);
        }
        if let Some(number) = known
            && let Some(object) = state.objects.get_mut(&number)
        {
            let is_current = object.is_at(by.host) && !object.rollback.is_applied;
            if is_current && !(by.is_apart && object.by.is_empty()) {
                if object.bytes() > BYTES_MAX {
                    return Err(Reason::SharedFileGrown);
                }
                if let Wanted::File(file) = wanted {
                    check_disk(file, is_written)?;
                }
                if is_written && !object.is_written {
                    object.copy.reopen(wanted.open(true)?);
                    object.is_written = true;
                }
                // Keep the object if its last user leaves before the host is notified.
                object.add_user(by.pid);
                object.shared_at = u64::MAX;
                drop(state);
                self.admit(number, by);
                return Ok(number);
            }
            if let Some(host) = object.host().filter(|_| !object.by.is_empty()) {
                let node = host.name.clone();
                drop(state);
                let why = Reason::MappedOn(node);
                self.recall(number, &why);
                return Err(why);
            }
            state.remove(number);
        }
        drop(state);
        // The file may have been a paged object a moment ago.
        self.coherence.await_drained();
        let (contents, origin) = match wanted {
            Wanted::File(file) => self.file_object(file, is_written, by, along)?,
            Wanted::Segment(id) => self.segment_object(id, is_written, by, along)?,
        };
        self.is_used.store(true, Ordering::SeqCst);
        if by.is_apart {
            return self.add_paged(wanted, (contents, origin), is_written, by);
        }
        let location = Location::Host(Arc::clone(by.host));
        let object = Object::new(contents, is_written, origin, location);
        let number = lock(&self.state).add(wanted, 0, |_| object);
        self.admit(number, by);
        Ok(number)
    }

    /// Waits until no guest has it mapped, but not for long.
    pub(crate) fn await_release(&self, wanted: Wanted<'_>) {
        // The guests of a paged object may stay away meanwhile: they have no pages any more.
        self.coherence.await_drained();
        let is_mapped = |state: &mut State| {
            let object = state
                .number_of(wanted)
                .filter(|number| !is_paged(*number))
                .map(|number| &state.objects[&number]);
            object.is_some_and(|object| !object.by.is_empty())
        };
        self.wait_while(lock(&self.state), is_mapped);
    }

    /// Prepares a file that is not shared yet.
    pub(crate) fn file_object(
        self: &Arc<Self>,
        file: &File,
        is_written: bool,
        by: &Mapper<'_>,
        along: &[i32],
    ) -> Result<(Contents, Origin), Reason> {
        let meta = file.metadata().map_err(Reason::failed)?;
        if !is_local(file) {
            return unshareable("other machines may write it, or its file system is not known");
        }
        if may_be_written_by_others(&meta) {
            return unshareable("other users may write it");
        }
        self.check_room(meta.len(), by)?;
        check_disk(file, is_written)?;
        let path = std::fs::read_link(link_to(file)).unwrap_or_default();
        let is_watchable = is_written && is_watchable(&path.to_string_lossy());
        if let Some(other) = is_watchable.then(|| watchers::of_close(&path)).flatten() {
            return unshareable(format!("process {other} watches for it to be closed"));
        }
        let own = open_again(file, is_written)?;
        let identity = Identity::of(&own).map_err(Reason::failed)?;
        // Watch before the check: whoever opens it in between is noticed.
        let watch = match meta.nlink() {
            0 if !identity.is_memfd() => None,
            _ => Some(self.watch(&link_to(file))?),
        };
        let is_guest =
            |pid| pid == by.pid || along.contains(&pid) || self.is_guest(by.only_host(), pid);
        if let Some(other) = identity.writer(is_guest) {
            return unshareable(format!("process {other} has it open, too"));
        }
        let path = path.to_string_lossy().into_owned();
        let origin = Origin {
            identity,
            inode: Some((meta.dev(), meta.ino())),
            path,
            watch,
            // A lease does not tell who has a memfd open: lease::take_whole.
            watcher: by.watcher.filter(|_| !identity.is_memfd()),
        };
        let contents = Contents::File(Arc::new(own));
        Ok((contents, origin))
    }

    /// Checks that so many bytes more can be shared.
    pub(crate) fn check_room(&self, bytes: u64, by: &Mapper<'_>) -> Result<(), Reason> {
        let state = lock(&self.state);
        if state.objects.len() >= FILES_MAX {
            return unshareable("too many other files are shared");
        }
        match by.is_apart || state.bytes().saturating_add(bytes) <= BYTES_MAX {
            true => Ok(()),
            false => unshareable(format!(
                "with others it is larger than {} MiB",
                BYTES_MAX >> 20
            )),
        }
    }

    /// Whether process `pid` runs on `host`, or with `None` on any host.
    pub(crate) fn is_guest(&self, host: Option<&Arc<Host>>, pid: i32) -> bool {
        match host {
            Some(host) => self.deputies.deputy_at(host, pid).is_some(),
            None => self.deputies.thread(pid).is_some(),
        }
    }

    /// Notifies the host that a guest is about to map an object.
    pub(crate) fn admit(&self, number: u64, by: &Mapper<'_>) {
        let _turn = lock(&self.telling);
        let mut state = lock(&self.state);
        let Some(object) = state.objects.get_mut(&number) else {
            return;
        };
        object.add_user(by.pid);
        // Processes at home may have written the file since.
        object.open_up();
        object.is_to_settle = true;
        object.shared_at = by.host.objects.told() + 1;
        let of_maps = object.origin.identity.mapped();
        let news = FromHome::Share {
            tid: by.tid,
            path: object.origin.path.clone(),
            device: of_maps.device,
            inode: of_maps.inode,
        };
        drop(state);
        by.host.tell_of_object(number, news);
    }
}

/// Checks that every store into `file` would find room. Only at home does the very store get SIGBUS that finds none.
fn check_disk(file: &File, is_written: bool) -> Result<(), Reason> {
    match is_written && !has_room_for_holes(file, &file.metadata().map_err(Reason::failed)?) {
        true => unshareable("its disk has no room for all of it"),
        false => Ok(()),
    }
}

/// Whether processes may write a file that we cannot see because they belong to other users.
fn may_be_written_by_others(meta: &Metadata) -> bool {
    let (user, group) = (nix::unistd::geteuid(), nix::unistd::getegid());
    let is_other_group = meta.gid() != group.as_raw();
    let others = if is_other_group { 0o022 } else { 0o002 };
    !user.is_root() && meta.mode() & others != 0
}
