//! What the runtime asks home's kernel about a guest and its descriptors, by internal calls.

use image::interrupted_calls::receive_all::Source;
use image::interrupted_calls::{low_water, memory_of};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes};

use crate::call::Verdict;
use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::guest_memory::{OWN, Scratch};
use crate::own_calls::{GET_CAPABILITIES, GET_OPTION, GET_TERMINAL, POLL, SEEK, STATUS};

/// `struct stat`.
#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct FileStatus {
    _device: u64,
    pub(crate) inode: u64,
    _links: u64,
    pub(crate) mode: u32,
    _owner: [u32; 3],
    /// The device that the file stands for.
    pub(crate) rdev: u64,
    _rest: [u64; 12],
}

const _: () = assert!(size_of::<FileStatus>() == size_of::<libc::stat>());

impl Worker {
    /// fstat(2) of a descriptor at home.
    pub(crate) fn status(&mut self, thread: &Thread, fd: u64) -> Result<FileStatus, Verdict> {
        let status = Scratch::new(FileStatus::new_zeroed());
        match self.internal_call(thread, &STATUS, &[fd, OWN, 0, 0, 0, 0], &status) {
            Verdict::Answer(0) => Ok(status.into_inner()),
            other => Err(other),
        }
    }

    /// Whether descriptor `fd` is a file with a position.
    pub(super) fn has_position(&mut self, thread: &Thread, fd: u64) -> bool {
        let args = [fd, 0, libc::SEEK_CUR as u64, 0, 0, 0];
        let position = self.internal_call(thread, &SEEK, &args, &thread.memory());
        matches!(position, Verdict::Answer(0..))
    }

    /// Returns an option of a socket at level SOL_SOCKET. If its value is shorter than two words, the rest is not defined.
    pub(super) fn socket_option(
        &mut self,
        thread: &Thread,
        fd: u64,
        name: i32,
    ) -> Option<[u64; 2]> {
        const VALUE_BYTES: u64 = 16;
        let memory = Scratch::new([0, 0, VALUE_BYTES]);
        let args = [
            fd,
            libc::SOL_SOCKET as u64,
            name as u64,
            OWN,
            OWN + VALUE_BYTES,
            0,
        ];
        let verdict = self.internal_call(thread, &GET_OPTION, &args, &memory);
        let [value @ .., _length] = memory.into_inner();
        matches!(verdict, Verdict::Answer(0)).then_some(value)
    }

    /// Whether the rest of a receive that came back short can be received.
    pub(super) fn can_receive_more(&mut self, thread: &Thread, nr: u32, args: &[u64; 6]) -> bool {
        let source = self.source(thread, args[0]);
        source.is_some_and(|source| source.goes_on(nr, args, &memory_of(thread.outer.raw())))
    }

    fn source(&mut self, thread: &Thread, fd: u64) -> Option<Source> {
        let mut number = |name| Some(self.socket_option(thread, fd, name)?[0] as i32);
        let (kind, domain) = (number(libc::SO_TYPE)?, number(libc::SO_DOMAIN)?);
        // `struct pollfd`: the descriptor, and then `events` and `revents`.
        let polled = Scratch::new([fd as i32, 0]);
        self.internal_call(thread, &POLL, &[OWN, 1, 0, 0, 0, 0], &polled);
        let [_events, events]: [i16; 2] = zerocopy::transmute!(polled.into_inner()[1]);
        Some(Source {
            is_stream: kind == libc::SOCK_STREAM,
            is_unix: domain == libc::AF_UNIX,
            has_failed: events & libc::POLLERR != 0,
        })
    }

    /// Returns the mark up to which a read continues that home has found cut short, if its descriptor has one.
    pub(super) fn low_water_mark(
        &mut self,
        thread: &Thread,
        nr: u32,
        args: &[u64; 6],
    ) -> Option<u64> {
        /// Offset of `VMIN` in `struct termios`.
        const MINIMUM_AT: usize = std::mem::offset_of!(libc::termios, c_cc) + libc::VMIN;
        low_water::asked(nr, args, &memory_of(thread.outer.raw()))?;
        if let Some([mark, _]) = self.socket_option(thread, args[0], libc::SO_RCVLOWAT) {
            // An error of the socket is for the next read.
            let goes_on = self.can_receive_more(thread, nr, args);
            return Some(if goes_on { (mark as u32).into() } else { 0 });
        }
        let terminal = Scratch::new([0u8; 36]);
        let args = [args[0], libc::TCGETS as _, OWN, 0, 0, 0];
        match self.internal_call(thread, &GET_TERMINAL, &args, &terminal) {
            Verdict::Answer(0) => Some(terminal.into_inner()[MINIMUM_AT].into()),
            _ => None,
        }
    }

    /// Returns the lower halves of the deputy's effective and permitted capabilities.
    pub(crate) fn capabilities(&mut self, thread: &Thread) -> Result<[u32; 2], Verdict> {
        /// _LINUX_CAPABILITY_VERSION_3 of capget(2).
        const VERSION: u32 = 0x2008_0522;
        let room = Scratch::new([VERSION, 0, 0, 0, 0, 0, 0, 0]);
        let args = [OWN, OWN + 8, 0, 0, 0, 0];
        let verdict = self.internal_call(thread, &GET_CAPABILITIES, &args, &room);
        let [_version, _pid, effective, permitted, ..] = room.into_inner();
        match verdict {
            Verdict::Answer(0) => Ok([effective, permitted]),
            other => Err(other),
        }
    }
}
