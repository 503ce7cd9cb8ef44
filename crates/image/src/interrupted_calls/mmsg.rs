//! Calls for many messages, sendmmsg(2) and recvmmsg(2), interrupted after some of them.

use nix::sys::socket::{getsockopt, sockopt};
use sys::errno::ERESTARTSYS;
use sys::vm;

use crate::interrupted_calls::iovec::{HEADER_BYTES, Read, Vectors};
use crate::interrupted_calls::socket_timeout::Socket;
use crate::interrupted_calls::{memory_of, word_at};

/// Most messages of one call (UIO_MAXIOV).
const MESSAGES_MAX: u64 = 1024;
/// Bytes of a `struct mmsghdr`, and the offset of the number of bytes sent.
pub(crate) const MESSAGE_BYTES: u64 = 64;
const SENT: u64 = 56;

/// Whether a call must continue after `done` messages, because only an interruption has ended it. The flags
/// MSG_DONTWAIT and MSG_WAITFORONE end recvmmsg for good, and so does a timeout of which nothing is left.
pub(crate) fn goes_on(nr: u32, args: &[u64; 6], done: u64, read: Read) -> bool {
    let has_more = done < (args[2] & 0xffff_ffff).min(MESSAGES_MAX);
    if i64::from(nr) == libc::SYS_sendmmsg {
        return has_more || Last::if_partial(nr, args, done, read).is_some();
    }
    let is_left = |at: u64| word_at(at, read).is_some_and(|time| time != 0);
    has_more
        && args[3] as i32 & (libc::MSG_WAITFORONE | libc::MSG_DONTWAIT) == 0
        && (args[4] == 0 || is_left(args[4]) || is_left(args[4].wrapping_add(8)))
}

/// Returns whether no error, but at most an interruption, has ended a recvmmsg of thread `tid` of this node after some
/// messages. Older kernels keep that as the socket's error for the next call, recvmmsg(2) BUGS, from where this takes it.
pub fn take_interruption(tid: i32, nr: u32, args: &[u64; 6]) -> bool {
    let error = || getsockopt(&Socket::of(tid, nr, args)?, sockopt::SocketError).ok();
    i64::from(nr) == libc::SYS_recvmmsg
        && error().is_some_and(|errno| [0, libc::EINTR, -ERESTARTSYS as i32].contains(&errno))
}

/// The last message of a sendmmsg on a stream, of which only a part was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Last {
    /// Address of its header, which has the layout of that of sendmsg(2).
    pub at: u64,
    /// Bytes that were sent.
    pub sent: u32,
}

impl Last {
    /// Returns message number `done` of a call, counted from 1, if it was sent in part.
    pub fn if_partial(nr: u32, args: &[u64; 6], done: u64, read: Read) -> Option<Last> {
        if i64::from(nr) != libc::SYS_sendmmsg {
            return None;
        }
        let at = args[1].wrapping_add(done.checked_sub(1)?.wrapping_mul(MESSAGE_BYTES));
        let last = Last {
            at,
            sent: sent_of(at, read)?,
        };
        (u64::from(last.sent) < last.pieces(read)?.bytes()).then_some(last)
    }

    /// Address of the number of bytes sent.
    pub fn count_at(self) -> u64 {
        self.at.wrapping_add(SENT)
    }

    fn pieces(self, read: Read) -> Option<Vectors> {
        Vectors::of(libc::SYS_sendmsg as u32, &[0, self.at, 0, 0, 0, 0], read)
    }

    /// Returns the message as its rest, and the memory that it needs, which ends at `below` or earlier.
    pub(crate) fn rest(self, below: u64, read: Read) -> Option<(PartMessage, (u64, Vec<u8>))> {
        let mut own = [0; HEADER_BYTES];
        read(self.at, &mut own).then_some(())?;
        let mut pieces = self.pieces(read)?;
        pieces.skip(self.sent.into());
        let memory = pieces.give(&mut [0; 6], below)?;
        let message = PartMessage {
            last: self,
            own,
            rest: *memory.1.first_chunk()?,
        };
        Some((message, memory))
    }
}

fn sent_of(message: u64, read: Read) -> Option<u32> {
    let mut sent = [0; 4];
    read(message.wrapping_add(SENT), &mut sent).then(|| u32::from_ne_bytes(sent))
}

/// A message whose header describes only its rest, while that is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PartMessage {
    last: Last,
    /// The program's header.
    own: [u8; HEADER_BYTES],
    rest: [u8; HEADER_BYTES],
}

impl PartMessage {
    /// Replaces the header in thread `tid` of this node. Returns whether that succeeded.
    pub(crate) fn put(&self, tid: i32) -> bool {
        vm::write(tid, self.last.at, &self.rest).is_ok()
    }

    /// Restores the header, and adds the earlier part to the bytes sent. Takes the result of the call, and returns
    /// it without this message, which was counted before.
    pub(crate) fn put_back(&self, tid: i32, result: i64) -> i64 {
        // EFAULT: another thread has unmapped the messages.
        let _ = vm::write(tid, self.last.at, &self.own);
        if result <= 0 {
            return result;
        }
        if let Some(more) = sent_of(self.last.at, &memory_of(tid)) {
            let sent = self.last.sent.wrapping_add(more);
            let _ = vm::write(tid, self.last.count_at(), &sent.to_ne_bytes());
        }
        result - 1
    }
}

/// Changes the arguments of such a call to the rest after `done` messages.
pub fn skip(args: &mut [u64; 6], done: u64) {
    args[1] = args[1].wrapping_add(done * MESSAGE_BYTES);
    args[2] = (args[2] & 0xffff_ffff)
        .min(MESSAGES_MAX)
        .saturating_sub(done);
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARRAY: u64 = 0x1000;
    const PIECE: u64 = 0x9000;

    /// Memory with messages of one piece of 100 bytes each, of which `bytes` were sent.
    fn sent(bytes: u32) -> impl Fn(u64, &mut [u8]) -> bool {
        move |at, into| {
            let mut memory = vec![0; 0x9010];
            for message in 0..3 {
                let at = (ARRAY + message * MESSAGE_BYTES) as usize;
                memory[at + 16..at + 24].copy_from_slice(&PIECE.to_ne_bytes());
                memory[at + 24..at + 32].copy_from_slice(&1u64.to_ne_bytes());
                memory[at + 56..at + 60].copy_from_slice(&bytes.to_ne_bytes());
            }
            memory[PIECE as usize + 8..][..8].copy_from_slice(&100u64.to_ne_bytes());
            let range = at as usize..at as usize + into.len();
            memory
                .get(range)
                .map(|bytes| into.copy_from_slice(bytes))
                .is_some()
        }
    }

    #[test]
    fn goes_on_until_all_messages_are_sent_whole() {
        let nr = libc::SYS_sendmmsg as u32;
        let mut args = [3, ARRAY, 3, 0, 0, 0];
        assert!(goes_on(nr, &args, 2, &sent(100)));
        assert!(goes_on(nr, &args, 3, &sent(99)));
        assert!(!goes_on(nr, &args, 3, &sent(100)));
        let last = |args| Last::if_partial(nr, args, 2, &sent(99)).map(|last| (last.at, last.sent));
        assert_eq!(last(&[3, ARRAY, 3, 0, 0, 0]), Some((ARRAY + 64, 99)));
        assert_eq!(last(&[3, 0x8000_0000, 3, 0, 0, 0]), None);
        skip(&mut args, 2);
        assert_eq!(args[1..3], [ARRAY + 128, 1]);
    }

    #[test]
    fn waits_for_messages_that_are_wanted() {
        let waits = |flags: i32, timeout| {
            let args = [3, ARRAY, 5000, flags as u64, timeout, 0];
            goes_on(libc::SYS_recvmmsg as u32, &args, 1, &sent(0))
        };
        assert!(waits(0, 0));
        // The piece reads as 100 ns that are left.
        assert!(waits(0, PIECE));
        assert!(!waits(0, 0x2000));
        assert!(!waits(libc::MSG_WAITFORONE, 0));
        assert!(!waits(libc::MSG_DONTWAIT, 0));
    }
}
