//! Answers calls about descriptors that a process does not have: [`crate::files::absent`].

use std::collections::BTreeSet;

use sys::thread::lock;
use syscalls::row::Row;

use crate::files::absent::{asks_first_for_descriptor, numbers};
use crate::forwarding::own_calls::{CLOSE, LIST_DIRECTORY, OPEN_DIRECTORY};
use crate::forwarding::prefetch::Step;
use crate::forwarding::remote_call::{Verdict, Worker};
use crate::guest::Thread;
use crate::guest_memory::{Literal, Scratch};
use crate::supervisor::Supervisor;

const EBADF: i64 = -(libc::EBADF as i64);
/// Calls in a row about descriptors that are not open, after which the others are listed.
const MISSES_MIN: u32 = 4;
const DIRECTORY: &[u8] = b"/proc/self/fd\0";
/// Address in the internal calls at which the runtime's memory appears.
const LITERAL: u64 = 0x10000;
/// Bytes of the directory that are read at once.
const PART_BYTES: usize = 8192;

impl Supervisor {
    /// Answers a call about a descriptor that the process is known not to have.
    pub(crate) fn answer_absent(&self, thread: &Thread, nr: u32, args: &[u64; 6]) -> Option<i64> {
        if !asks_first_for_descriptor(nr) {
            return None;
        }
        // Nobody else uses the lane during a call of the thread, and the tracer must not wait.
        let link = thread.link.try_lock()?;
        let (open, step) = link.as_ref()?.absent.open.as_ref()?;
        let is_known = self.is_alone(thread) && *step == thread.process.step();
        (is_known && !open.contains(&(args[0] as i32))).then_some(EBADF)
    }
}

impl Worker {
    /// Learns from the result of a forwarded call, which the process has begun at step `before`.
    pub(crate) fn learn_absent(
        &mut self,
        thread: &Thread,
        row: &Row,
        args: &[u64; 6],
        result: i64,
        before: Step,
    ) {
        if !asks_first_for_descriptor(row.nr) || !self.supervisor.is_alone(thread) {
            return;
        }
        let now = thread.process.step();
        {
            let mut link = lock(&thread.link);
            let Some(absent) = link.as_mut().map(|link| &mut link.absent) else {
                return;
            };
            if let Some((open, step)) = &mut absent.open
                && *step == before
                && now.0 - before.0 <= 1
                && now.1 == before.1
            {
                // Nothing has happened but this call, which opens a descriptor at most.
                match i64::from(row.nr) {
                    libc::SYS_close => drop(open.remove(&(args[0] as i32))),
                    libc::SYS_fcntl => drop(i32::try_from(result).map(|fd| open.insert(fd))),
                    _ => {}
                }
                *step = now;
                return;
            }
            absent.open = None;
            absent.misses = if result == EBADF {
                absent.misses + 1
            } else {
                0
            };
            if absent.misses < MISSES_MIN || absent.is_hidden {
                return;
            }
            absent.misses = 0;
        }
        let open = self.list_open(thread);
        if let Some(link) = lock(&thread.link).as_mut() {
            link.absent.is_hidden = open.is_none();
            link.absent.open = open.map(|open| (open, thread.process.step()));
        }
    }

    /// Lists the open descriptors of the thread's process.
    fn list_open(&mut self, thread: &Thread) -> Option<BTreeSet<i32>> {
        let flags = (libc::O_DIRECTORY | libc::O_CLOEXEC) as u64;
        let path = Literal {
            at: LITERAL,
            bytes: DIRECTORY,
        };
        let args = [libc::AT_FDCWD as u64, LITERAL, flags, 0, 0, 0];
        let directory = match self.internal_call(thread, &OPEN_DIRECTORY, &args, &path) {
            Verdict::Answer(fd) if fd >= 0 => fd as u64,
            _ => return None,
        };
        let mut open = BTreeSet::new();
        let is_complete = loop {
            let room = Scratch::<PART_BYTES>::new(LITERAL, [0; PART_BYTES]);
            let args = [directory, LITERAL, PART_BYTES as u64, 0, 0, 0];
            match self.internal_call(thread, &LIST_DIRECTORY, &args, &room) {
                Verdict::Answer(0) => break true,
                Verdict::Answer(bytes) if bytes > 0 => {
                    open.extend(numbers(&room.bytes()[..(bytes as usize).min(PART_BYTES)]));
                }
                _ => break false,
            }
        };
        self.internal_call(thread, &CLOSE, &[directory, 0, 0, 0, 0, 0], &path);
        open.remove(&(directory as i32));
        is_complete.then_some(open)
    }
}
