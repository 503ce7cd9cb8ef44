//! The runtime reads and writes paged objects for a guest: the arguments and results of its calls, and futexes.
//! The kernel reports no fault for that, so each page is fetched first, and held meanwhile.

use std::os::unix::fs::FileExt;
use std::sync::{Arc, MutexGuard};

use image::schema::PAGE_BYTES;
use protocol::messages::coherence::{Access, Question, Spot};
use sys::thread::lock;
use sys::vm;

use super::spaces::Apart;
use super::{Asked, Coherence, State};
use crate::host_tid::HostTid;

/// Reason why a page cannot be had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Absent {
    /// It lies behind the end of its object.
    Behind,
    /// It is at home for good, where its guests are about to go; or the guest is recalled for another reason.
    Closed,
}

/// What follows from the value of a futex.
pub(crate) enum Then {
    /// The call has this result.
    Return(i64),
    /// Home is asked, before another host can have the page.
    Ask(Question),
}

impl Coherence {
    /// Waits until this host has the page at `spot`, which stays as long as the result lives. A restartable
    /// call passes `is_leaving`, which ends the wait when its process is recalled.
    fn hold(
        &self,
        spot: Spot,
        access: Access,
        is_leaving: Option<&dyn Fn() -> bool>,
    ) -> Result<MutexGuard<'_, State>, Absent> {
        let (mut state, page) = (lock(&self.state), spot.offset / PAGE_BYTES);
        loop {
            let object = state
                .objects
                .get(&spot.object)
                .filter(|object| page < object.pages);
            let object = object.ok_or(Absent::Behind)?;
            if object.held.access(page) >= Some(access) {
                return Ok(state);
            }
            if object.is_closed || is_leaving.is_some_and(|is_leaving| is_leaving()) {
                return Err(Absent::Closed);
            }
            if self.has_snapshots && is_leaving.is_none() {
                state
                    .lane
                    .send(&protocol::messages::coherence::FromHost::Blocked, &[]);
            }
            state.want(spot.object, page, access);
            state = self.await_message(state);
        }
    }

    /// Lets `decide` read a futex, and with [`Access::Write`] change it atomically. `is_leaving` is as in [`hold`](Self::hold).
    /// Home's answer to a [question](Then::Ask) calls `wake`.
    pub(crate) fn with_word(
        &self,
        (word, access): (Spot, Access),
        is_leaving: Option<&dyn Fn() -> bool>,
        wake: impl FnOnce() + Send + 'static,
        decide: impl FnOnce(&mut u32) -> Then,
    ) -> Result<Asked, Absent> {
        let mut state = self.hold(word, access, is_leaving)?;
        let page = word.offset / PAGE_BYTES;
        if access == Access::Write {
            state
                .spaces
                .values()
                .for_each(|space| space.protect(word.object, &(page..page + 1), true));
        }
        let file = &state.objects.get(&word.object).ok_or(Absent::Behind)?.file;
        let mut bytes = [0; 4];
        file.read_exact_at(&mut bytes, word.offset)
            .map_err(|_| Absent::Behind)?;
        let mut value = u32::from_ne_bytes(bytes);
        let then = decide(&mut value);
        if value.to_ne_bytes() != bytes {
            file.write_all_at(&value.to_ne_bytes(), word.offset)
                .map_err(|_| Absent::Behind)?;
        }
        Ok(match then {
            Then::Return(result) => Asked {
                id: 0,
                answer: Arc::new((result, Vec::new()).into()),
            },
            Then::Ask(question) => {
                let asked = state.ask(question, &[], wake);
                // The guest has had its turn with the page.
                if let Some(object) = state.objects.get_mut(&word.object) {
                    object.fresh.remove(&page);
                }
                self.give_revoked(&mut state);
                asked
            }
        })
    }
}

impl Apart {
    /// Reads from `address` of thread `outer`, where `spot` is mapped, within one page. Returns whether it could.
    pub(crate) fn read(
        &self,
        outer: HostTid,
        (address, spot): (u64, Spot),
        into: &mut [u8],
    ) -> bool {
        match self.coherence.hold(spot, Access::Read, None) {
            Ok(_held) => vm::read(outer.raw(), address, into).is_ok(),
            Err(Absent::Behind) => false,
            Err(Absent::Closed) => {
                let question = Question::Read(spot, into.len() as u16);
                let asked = lock(&self.coherence.state).ask(question, &[], || ());
                let data = asked.answer.wait().1.get(..into.len());
                data.map(|data| into.copy_from_slice(data)).is_some()
            }
        }
    }

    /// As [`read`](Self::read), but writes.
    pub(crate) fn write(&self, outer: HostTid, (address, spot): (u64, Spot), from: &[u8]) -> bool {
        match self.coherence.hold(spot, Access::Write, None) {
            Ok(held) => {
                let page = spot.offset / PAGE_BYTES;
                if let Some(space) = held.spaces.get(&self.id) {
                    space.protect(spot.object, &(page..page + 1), false);
                }
                vm::write(outer.raw(), address, from).is_ok()
            }
            Err(Absent::Behind) => false,
            Err(Absent::Closed) => {
                let asked = lock(&self.coherence.state).ask(Question::Write(spot), from, || ());
                asked.wait() == 0
            }
        }
    }
}
