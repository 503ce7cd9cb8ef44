//! Calls of guests while there are paged objects. A call that reads or writes such a file finds its pages at
//! home, and no result tells of a change at home while hosts have pages from before it.

use std::sync::atomic::Ordering;
use std::time::Instant;

use image::schema::is_paged;
use paging::shared_objects::Contents;
use protocol::messages::coherence::Access;
use reasons::Reason;
use sys::thread::lock;
use syscalls::wire::WireCall;

use super::SharedFiles;
use super::calls::data_descriptors;
use super::object::{Object, Reach};
use super::other_users::CHECKS;
use crate::coherence::Pinned;

impl SharedFiles {
    /// Brings the pages home that `call` of guest `pid` uses by descriptors. Those that it writes stay there as
    /// long as the result lives.
    pub(crate) fn pin_for(&self, call: &WireCall<'_>, pid: i32) -> Option<Pinned<'_>> {
        self.visits.get()?;
        self.hear_visits();
        let mut written = None;
        for index in data_descriptors(call.nr) {
            self.coherence.await_drained();
            match self.paged_behind(pid, call.args[*index] as i32) {
                Some(number) if written_descriptor(call.nr) == Some(*index) => {
                    written = Some(number)
                }
                Some(number) => drop(self.coherence.pin(number, Access::Read)),
                None => {}
            }
        }
        Some(self.coherence.pin(written?, Access::Write))
    }

    /// Returns the paged object behind a descriptor of guest `pid`.
    fn paged_behind(&self, pid: i32, fd: i32) -> Option<u64> {
        let is_open =
            |(number, object): (&u64, &Object)| is_paged(*number) && object.reach == Reach::Open;
        if !lock(&self.state).objects.iter().any(is_open) {
            return None;
        }
        let meta = std::fs::metadata(format!("/proc/{pid}/fd/{fd}")).ok()?;
        let (number, _) = lock(&self.state).find(&meta)?;
        is_paged(number).then_some(number)
    }

    /// Notes which paged objects were opened, unless a guest is opening a file.
    pub(crate) fn hear_visits(&self) {
        let Some(visits) = self.visits.get() else {
            return;
        };
        // Lock first: another lane must find either the event or its effect.
        let mut state = lock(&self.state);
        while let Ok(events) = visits.read_events() {
            let is_guest = self.opening.load(Ordering::SeqCst) > 0;
            for paged in state.objects.values_mut().filter_map(Object::paged) {
                let watch = paged.watch.as_ref().map(|watch| watch.number);
                if !is_guest && events.iter().any(|event| Some(event.wd) == watch) {
                    paged.visited = Some(Instant::now());
                }
            }
        }
    }

    /// Takes the pages from hosts that may have changed at home. Call this before a guest gets a result.
    pub(crate) fn revise_paged(&self) {
        if self.visits.get().is_none() {
            return;
        }
        let (mut changed, mut visited) = (Vec::new(), Vec::new());
        for (number, object) in lock(&self.state)
            .objects
            .iter_mut()
            .filter(|(number, _)| is_paged(**number))
        {
            let is_to_settle =
                std::mem::take(&mut object.is_to_settle) && object.reach != Reach::Gone;
            let may_differ = is_to_settle || object.reach == Reach::Open;
            if is_to_settle && object.reach == Reach::Open {
                object.settle();
            }
            let is_attached = match object.copy.contents() {
                Contents::Segment(segment) => segment.has_company().unwrap_or(true),
                Contents::File(_) => false,
            };
            let (is_gone, identity) = (object.reach == Reach::Gone, object.origin.identity);
            let Some(paged) = object.paged() else {
                continue;
            };
            paged.is_kept = !is_gone;
            if is_attached
                || paged.visited.is_some()
                || may_differ && self.coherence.is_outdated(*number)
            {
                changed.push(*number);
            }
            // A process that is leaving home with the object would be mistaken for an outside user.
            if paged
                .visited
                .take_if(|at| at.elapsed() >= CHECKS[1] && self.is_settled())
                .is_some()
            {
                visited.push((*number, identity, object.origin.path.clone()));
            }
        }
        for (number, identity, path) in visited {
            if let Some(pid) = identity.any_writer(|pid| self.is_guest(None, pid)) {
                self.recall_for_other_user(number, &Reason::OpenAtHome(pid, path));
            }
        }
        for number in changed {
            drop(self.coherence.pin(number, Access::Write));
        }
        self.coherence.await_drained();
    }
}

/// Returns which argument of a call is the descriptor of a file that it changes.
fn written_descriptor(nr: u32) -> Option<usize> {
    match i64::from(nr) {
        libc::SYS_write
        | libc::SYS_pwrite64
        | libc::SYS_writev
        | libc::SYS_pwritev
        | libc::SYS_pwritev2
        | libc::SYS_ftruncate
        | libc::SYS_fallocate
        | libc::SYS_sendfile => Some(0),
        libc::SYS_splice | libc::SYS_copy_file_range => Some(2),
        _ => None,
    }
}
