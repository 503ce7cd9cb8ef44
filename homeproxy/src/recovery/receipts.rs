//! Receipts: results of calls that cannot be undone, which a recovery puts into the snapshot.
//!
//! Home marshals the call that the snapshot shows, from the snapshot's memory. Only if that gives the very bytes that have
//! arrived does the call depend on no work that could be lost.

use std::cell::RefCell;
use std::os::unix::fs::FileExt;

use image::interrupted_calls::next_call::{self, NextCall};
use image::interrupted_calls::{self, Rest, Shortened, Unfinished};
use image::schema::{Backing, Mapping, PAGE_BYTES, Thread};
use syscalls::interruption::{Interruption, Wait};
use syscalls::marshal::Marshalled;
use syscalls::memory::GuestMemory;
use syscalls::row::Route;
use syscalls::wire::{CALL_BYTES_MAX, WireCall};

use super::Request;
use super::snapshot::Stored;
use super::subject::FindFile;

/// Bytes for a process's memory, by address.
pub(crate) type Patches = Vec<(u64, Vec<u8>)>;

/// A call that the snapshot shows.
pub(crate) struct Expected {
    next: NextCall,
    call: Marshalled,
    /// Part of a transfer that was done before the snapshot.
    done: u64,
}

/// What such a call has returned.
pub(super) struct Receipt {
    result: i64,
    /// What is left of a transfer that has returned short.
    rest: Option<Unfinished>,
    patches: Patches,
}

/// Whether all that a call changes in its process comes with its result, or stays in the deputy.
pub(super) fn can_have_one(call: &WireCall<'_>) -> bool {
    let route = syscalls::row(call.nr).map(|row| row.resolve(&call.args).route);
    matches!(route, Some(Route::Home | Route::Special | Route::Both)) && !call.is_internal()
}

impl Expected {
    pub(super) fn of(
        stored: &Stored,
        request: &Request<'_>,
        files: FindFile<'_>,
    ) -> Option<Expected> {
        let (thread, memory) = (stored.thread(request.tid)?, Memory::of(stored, files));
        let read = |at, into: &mut [u8]| memory.read(at, into).is_ok();
        let next = next_call::of(thread, &read)?;
        (next.nr == request.call.nr && can_have_one(request.call)).then_some(())?;
        let (mut args, mut done) = (next.args, 0);
        if let Some(unfinished) = thread.unfinished {
            if let Rest::Written(_) = unfinished.rest {
                let rest = interrupted_calls::shorten(&unfinished, &args, next.stack, 0, &read)?;
                memory.patches.borrow_mut().extend(rest.memory);
                (args, done) = (rest.args, rest.done);
            } else if let Some(Wait::Milliseconds(at)) = Interruption::of(next.nr).timeout {
                // The host asks for the rest of the time.
                args[usize::from(at)] = request.call.args[usize::from(at)];
            }
        }
        let (mut call, mut wire) = (Marshalled::new(), Vec::new());
        call.marshal(syscalls::row(next.nr)?, &args, &memory).ok()?;
        call.encode(&mut wire);
        (wire == request.wire).then_some(Expected { next, call, done })
    }

    /// `None`: the guest gets more than this `result` and `response`.
    pub(super) fn receipt(
        self,
        stored: &Stored,
        result: i64,
        response: &[u8],
        files: FindFile<'_>,
    ) -> Option<Receipt> {
        let memory = Memory::of(stored, files);
        let own = self.call.scatter(result, response, &memory).ok()?;
        // Otherwise its buffer is wild, or is shared memory.
        (own == result).then_some(())?;
        let result = Shortened::whole(self.done, own);
        let read = |at, into: &mut [u8]| memory.read(at, into).is_ok();
        let rest = interrupted_calls::of_transfer(self.next.nr, &self.next.args, result, &read);
        let has_more_pieces = self.call.was_cut() && own >= CALL_BYTES_MAX as i64;
        (rest.is_some() || !has_more_pieces).then(|| Receipt {
            result,
            rest: rest.filter(|_| own > 0),
            patches: memory.patches.take(),
        })
    }
}

impl Receipt {
    /// Has `thread` of the snapshot return from its call. Returns what the call has written.
    pub(super) fn apply(self, thread: &mut Thread) -> Patches {
        thread.unfinished = self.rest;
        if self.rest.is_none() {
            next_call::skip(thread, self.result);
        }
        self.patches
    }
}

/// The private memory of a snapshot. What is written to it is only collected.
struct Memory<'a> {
    stored: &'a Stored,
    files: FindFile<'a>,
    patches: RefCell<Patches>,
}

impl<'a> Memory<'a> {
    fn of(stored: &'a Stored, files: FindFile<'a>) -> Memory<'a> {
        Memory {
            stored,
            files,
            patches: RefCell::default(),
        }
    }

    fn mapping(&self, at: u64) -> Option<&Mapping> {
        let all = &self.stored.image.mappings;
        let next = all.get(all.partition_point(|mapping| mapping.end <= at));
        next.filter(|mapping| mapping.start <= at && mapping.prot != libc::PROT_NONE)
    }

    /// Reads within one page.
    fn read_page(&self, at: u64, into: &mut [u8]) -> Option<()> {
        let (image, mapping) = (&self.stored.image, self.mapping(at)?);
        let run = image.pages.partition_point(|run| run.end() <= at);
        into.fill(0);
        match mapping.backing {
            Backing::Shared { .. } | Backing::Vdso | Backing::Vvar => None,
            _ if image.pages.get(run).is_some_and(|run| run.start <= at) => {
                self.stored.read(at, into).ok()
            }
            Backing::Anonymous => Some(()),
            Backing::File { file, offset } => {
                let file = (self.files)(image.files.get(file as usize)?)?;
                let offset = offset.checked_add(at - mapping.start)?;
                file.read_at(into, offset).ok().map(drop)
            }
        }
    }
}

impl GuestMemory for Memory<'_> {
    fn read_some(&self, at: u64, into: &mut [u8]) -> usize {
        let mut done = 0;
        while let Some(address) = at.checked_add(done as u64).filter(|_| done < into.len()) {
            let end = into
                .len()
                .min(done + (PAGE_BYTES - address % PAGE_BYTES) as usize);
            if self.read_page(address, &mut into[done..end]).is_none() {
                break;
            }
            done = end;
        }
        for (start, bytes) in self.patches.borrow().iter() {
            let from = at.max(*start);
            let to = (at + done as u64).min(start.saturating_add(bytes.len() as u64));
            if from < to {
                into[(from - at) as usize..(to - at) as usize]
                    .copy_from_slice(&bytes[(from - start) as usize..(to - start) as usize]);
            }
        }
        done
    }

    fn write_some(&self, at: u64, from: &[u8]) -> usize {
        let bytes = self.writable(at, from.len() as u64) as usize;
        self.patches.borrow_mut().push((at, from[..bytes].to_vec()));
        bytes
    }

    fn writable(&self, at: u64, bytes: u64) -> u64 {
        let is_writable = |m: &&Mapping| m.prot & libc::PROT_WRITE != 0 && !m.shared;
        let mut end = at;
        while let Some(mapping) = self.mapping(end).filter(is_writable) {
            end = mapping.end;
        }
        bytes.min(end - at)
    }
}
