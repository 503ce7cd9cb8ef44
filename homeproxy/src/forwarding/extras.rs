//! Additions to a system call in its frame, which the deputy makes in the same batch: a descriptor
//! is closed before the call, its file is examined after it, then prefetched calls are made.

use std::time::Instant;

use protocol::Kind;
use protocol::messages::prefetch;
use protocol::messages::small_files::{Front, Look, Plain};
use smallvec::smallvec;
use sys::errno::ERESTARTNOINTR;
use sys::window::{CLOSED_MAX, Call, Slot};
use syscalls::wire::WireCall;

use crate::deputy::has_returned;
use crate::files::small_files;
use crate::forwarding::end::End;
use crate::forwarding::prefetch::{Batch, Guesses, Willing};
use crate::procfs;

/// Additions to a call; mostly none.
#[derive(Default)]
pub(crate) struct Extras<'a> {
    /// Descriptor that the guest has closed already, and the deputy has not.
    closes: Option<i32>,
    /// How much the host wants to know of the call's file.
    look: Look,
    guesses: Guesses<'a>,
    /// Whether the batch has examined that file.
    has_probed: bool,
}

impl<'a> Extras<'a> {
    /// Splits the payload of a frame of kind [`Kind::Calls`]. Returns the encoded call, and what
    /// comes with it.
    pub(crate) fn parse(
        payload: &'a [u8],
        willing: &mut Willing,
    ) -> Result<(&'a [u8], Extras<'a>), End> {
        let (front, calls) = Front::decode(payload)?;
        let calls = prefetch::calls(calls)?;
        let guesses = match willing.is() {
            true => Guesses::parse(&calls[1..])?,
            false => Guesses::default(),
        };
        let extras = Extras {
            closes: front.closes,
            look: front.look,
            guesses,
            has_probed: false,
        };
        Ok((calls[0], extras))
    }

    /// Whether a descriptor is still to be closed before the call.
    pub(crate) fn closes(&self) -> bool {
        self.closes.is_some()
    }

    /// Executes `made`, which is `call` in the slot's data at `base`, and all that comes with it,
    /// by `run`. Returns the call's result.
    pub(crate) fn execute(
        &mut self,
        (call, made): (&WireCall<'_>, Call),
        slot: &mut Slot,
        base: u64,
        willing: &mut Willing,
        run: impl FnOnce(&mut Slot, Batch) -> i64,
    ) -> i64 {
        let since = (!self.guesses.is_empty()).then(Instant::now);
        // Once, also if the call is made again.
        let closes = self.closes.take_if(|fd| *fd <= CLOSED_MAX);
        let mut batch: Batch = smallvec![closes.map_or(made, |fd| made.after_closing(fd))];
        batch.extend(procfs::probe(call, base));
        self.has_probed = small_files::probe(&mut batch, slot, base, self.look);
        let guesses_at = batch.len();
        self.guesses
            .place(call.space_bytes(), slot.data(), base, &mut batch);
        let result = run(slot, batch);
        if result == ERESTARTNOINTR {
            // The batch may never have begun: then the results behind the call are those of an
            // earlier one.
            if let Some(fd) = closes {
                close(slot, fd);
            }
        } else if has_returned(result) {
            self.guesses.made(slot, guesses_at);
        }
        if let Some(since) = since {
            willing.learn(since);
        }
        result
    }

    /// Closes the descriptor if the deputy has not done so with the call.
    pub(crate) fn close_rest(&self, slot: &mut Slot) {
        if let Some(fd) = self.closes {
            close(slot, fd);
        }
    }

    /// Appends the data that `call` has written, and the answers to all that came with it. Returns
    /// the kind of the frame.
    pub(crate) fn collect(
        &self,
        call: &WireCall<'_>,
        result: i64,
        slot: &mut Slot,
        out: &mut Vec<u8>,
    ) -> Kind {
        let has_found = self.has_probed && result >= 0;
        if !self.guesses.are_made() && !has_found {
            if !call.wants_own_mapping() {
                call.collect(result, slot.data(), out);
            }
            return Kind::Result;
        }
        prefetch::push_data(out, |out| call.collect(result, slot.data(), out));
        let plain = has_found.then(|| small_files::found(slot, self.look));
        Plain::push(plain.flatten(), out);
        self.guesses.collect(slot.data(), out);
        Kind::Results
    }
}

/// Has the deputy close a descriptor that the guest has closed already: the guest has no other
/// thread that could open another one of that number.
pub(crate) fn close(slot: &mut Slot, fd: i32) {
    while slot.call(Call::new(libc::SYS_close, &[fd as u64])) == ERESTARTNOINTR {}
}
