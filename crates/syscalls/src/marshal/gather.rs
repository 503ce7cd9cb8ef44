//! Reads what the arguments of one call point at.
//!
//! What cannot be read or written is no error here: the call goes home with
//! a pointer to the [`HOLE`] instead, and the home kernel answers as it would
//! have answered the guest, in its own order of checks.

use super::outputs::{Flow, ValueResult};
use super::vectors::Vectors;
use super::{MarshalError, Marshalled, Place, Rule, TOO_LARGE};
use crate::errno::Errno;
use crate::memory::GuestMemory;
use crate::row::{Arg, Route, Row, Size};
use crate::splitting::{self, Pieces, pieces};
use crate::wire::{
    CALL_BYTES_MAX, EXEC_BYTES_MAX, HOLE, LONG_BYTES_MAX, USER_END, WHOLE_BYTES_MAX, read_u32,
    read_u64,
};

/// Longest path with its NUL, in bytes.
const PATH_BYTES_MAX: usize = 4096;
/// Most bytes that one call moves (`MAX_RW_COUNT`).
pub(super) const MOVED_BYTES_MAX: u64 = 0x7fff_f000;
/// `_LINUX_CAPABILITY_VERSION_1`, with one word for each set.
const CAPABILITY_VERSION_1: u32 = 0x1998_0330;
/// No pointer is that low: the kernel's default for `mmap_min_addr`.
const LOWEST_ADDRESS: u64 = 65536;

/// Calls besides the reading streams that consume or create something, which the kernel undoes if
/// the result cannot be stored. The error must be known at once: the targets of these calls are
/// checked first.
const UNDONE: &[u32] = &[
    22,  // pipe
    43,  // accept
    53,  // socketpair
    78,  // getdents
    217, // getdents64
    222, // timer_create
    232, // epoll_wait
    278, // vmsplice
    281, // epoll_pwait
    288, // accept4
    293, // pipe2
    299, // recvmmsg
    441, // epoll_pwait2
];

/// Calls that look where an address is to go only when they have given the data, which stay given.
const ADDRESS_LAST: &[u32] = &[
    45, // recvfrom
];

/// Whether the kernel writes a position back only after it has moved bytes.
fn writes_if_moved(nr: u32, args: &[u64; 6]) -> bool {
    match nr {
        // splice: with a count of 0 the kernel checks nothing, but at the end of a file it writes.
        275 => args[4] == 0,
        // copy_file_range
        326 => true,
        _ => false,
    }
}

/// State while one call is read.
pub(super) struct Gather<'a> {
    pub(super) call: &'a mut Marshalled,
    pub(super) mem: &'a dyn GuestMemory,
    pub(super) kinds: [Arg; 6],
    pieces: Pieces,
    /// Whether targets are checked before the call is made.
    pub(super) looks: bool,
    /// Bytes of the stream still to be skipped: they were moved by earlier pieces.
    pub(super) skip: u64,
    /// Whether earlier pieces were moved.
    pub(super) is_rest: bool,
    /// Bytes of the stream this call may still take.
    pub(super) room: u64,
    /// An `Out(At(i))`: its range, the argument i, and the capacity.
    pub(super) value_result: Option<ValueResult>,
}

/// Address sent home for a wild pointer.
pub(super) fn wild(at: u64) -> u64 {
    if at < USER_END { HOLE } else { at }
}

/// Whether the range ends before the user's addresses do (`access_ok`).
pub(super) fn in_user_space(at: u64, bytes: u64) -> bool {
    at.checked_add(bytes).is_some_and(|end| end <= USER_END)
}

/// Fills `call`, which has been cleared, up to its finish.
pub(super) fn gather(
    call: &mut Marshalled,
    row: &Row,
    args: &[u64; 6],
    mem: &dyn GuestMemory,
    done_bytes: u64,
) -> Result<(), MarshalError> {
    let resolved = row.resolve(args);
    if resolved.route == Route::GoHome {
        return Err(MarshalError::GoHome(resolved.gap));
    }
    let is_exec = resolved.args.contains(&Arg::Strv);
    if is_exec {
        call.bytes_max = EXEC_BYTES_MAX;
    }
    let pieces = pieces(row.nr);
    let mut room = CALL_BYTES_MAX;
    if call.is_whole && pieces == Pieces::Write {
        (call.bytes_max, room) = (LONG_BYTES_MAX, WHOLE_BYTES_MAX);
    }
    let mut gather = Gather {
        call,
        mem,
        kinds: resolved.args,
        pieces,
        looks: pieces == Pieces::Read || UNDONE.contains(&row.nr),
        skip: done_bytes,
        is_rest: done_bytes > 0,
        room: (room as u64).min(MOVED_BYTES_MAX.saturating_sub(done_bytes)),
        value_result: None,
    };
    for (index, value) in args.iter().enumerate() {
        // Some drivers encode a size and yet take a number.
        let number = resolved.guessed && *value < LOWEST_ADDRESS;
        // The kernel knows whether NULL is an error here.
        if number || *value == 0 {
            continue;
        }
        match gather.argument(index, *value) {
            Err(error) if is_exec && error == TOO_LARGE => return Err(Errno::E2BIG.into()),
            other => other?,
        }
    }
    gather.finish_value_result();
    gather.order_outputs();
    if let Some(index) = splitting::position(row.nr)
        && args[index] as i64 >= 0
    {
        gather.call.args[index] = args[index].wrapping_add(done_bytes);
    }
    Ok(())
}

impl Gather<'_> {
    fn argument(&mut self, index: usize, value: u64) -> Result<(), MarshalError> {
        match self.kinds[index] {
            Arg::Int | Arg::Int32 | Arg::Fd | Arg::Addr | Arg::ByCommand => Ok(()),
            Arg::Unknown => {
                if value >= LOWEST_ADDRESS {
                    self.call.args[index] = wild(value);
                }
                Ok(())
            }
            Arg::Path | Arg::Str => {
                let place = self.read_string(value, PATH_BYTES_MAX)?;
                self.point(index, value, place);
                Ok(())
            }
            Arg::In(size) => self.input(index, value, size),
            Arg::InSome(size) => self.input_some(index, value, size),
            Arg::InSomeHead(size, head) => {
                self.input_some(index, value, size)?;
                match self.call.places[index] {
                    Some(place) => self
                        .call
                        .copy_back(place, head as usize, Rule::TIMEOUT, value),
                    None => Ok(()),
                }
            }
            Arg::Out(Size::At(length)) if ADDRESS_LAST.contains(&self.call.nr) => {
                self.address_last(index, value, length)
            }
            Arg::Out(size) => self.output(index, value, size),
            Arg::OutSome(size) => {
                self.both_ways(index, value, size, Rule::WHOLE)?;
                match self.call.places[index] {
                    Some(_) => Ok(()),
                    None => self.output(index, value, size),
                }
            }
            Arg::InOut(size) if writes_if_moved(self.call.nr, &self.call.args) => {
                self.both_ways(index, value, size, Rule::WHOLE.at_least(1))
            }
            Arg::InOut(size) => self.both_ways(index, value, size, Rule::WHOLE),
            Arg::InOutAny(size) => self.both_ways(index, value, size, Rule::ANY),
            Arg::InOutAnyHead(size, head) => {
                let ranges = self.call.ranges.len();
                self.both_ways(index, value, size, Rule::ANY)?;
                for range in &mut self.call.ranges[ranges..] {
                    range.bytes.set(range.bytes.get().min(head));
                }
                Ok(())
            }
            Arg::Timeout(bytes) => self.both_ways(index, value, Size::Bytes(bytes), Rule::TIMEOUT),
            Arg::OutRet(size, unit) => self.output_by_result(index, value, size, unit),
            Arg::IovIn(count) => self.vector_argument(index, value, count, Vectors::Stream),
            Arg::IovKept(count) => {
                self.call.kept = true;
                self.vector_argument(index, value, count, Vectors::Stream)
            }
            Arg::IovOut(count) => {
                let received = Vectors::Received(Rule::per_result(1, 0));
                self.vector_argument(index, value, count, received)
            }
            Arg::MsgIn => self.message(index, value, false),
            Arg::MsgOut => self.message(index, value, true),
            Arg::MmsgIn(count) => self.messages(index, value, count, false),
            Arg::MmsgOut(count) => self.messages(index, value, count, true),
            Arg::NestedIn(nested) => self.nested(index, value, nested, Flow::In),
            Arg::NestedOut(nested) => self.nested(index, value, nested, Flow::Counted),
            Arg::NestedRet(nested) => self.nested(index, value, nested, Flow::Result),
            Arg::InterfaceData(sizes) => self.interface_data(index, value, sizes),
            Arg::Notification => self.notification(index, value),
            Arg::Strv => self.strings(index, value),
        }
    }

    /// Makes argument `index` point to `place` in the input, or to the hole.
    pub(super) fn point(&mut self, index: usize, at: u64, place: Option<usize>) {
        match place {
            Some(place) => self.call.point(index, Place::Input(place)),
            None => self.call.args[index] = wild(at),
        }
    }

    /// Relocates the pointer at `input_offset`.
    pub(super) fn relocate(&mut self, input_offset: usize, at: u64, place: Option<usize>) {
        match place {
            Some(place) => self.call.relocate(input_offset, Place::Input(place)),
            None => self.put(input_offset, wild(at)),
        }
    }

    /// Writes a word of the input.
    pub(super) fn put(&mut self, input_offset: usize, word: u64) {
        self.call.input[input_offset..input_offset + 8].copy_from_slice(&word.to_le_bytes());
    }

    /// The number in argument `index`, as the kernel sees it; `None` if it is
    /// negative there, which the home kernel will refuse.
    pub(super) fn count(&self, index: u8) -> Option<u64> {
        let index = usize::from(index);
        let value = self.call.args[index];
        let (value, max) = match self.kinds[index] {
            Arg::Int32 => (value & 0xffff_ffff, i32::MAX as u64),
            _ => (value, i64::MAX as u64),
        };
        (value <= max).then_some(value)
    }

    /// Length of the data at `at`; `None` if the home kernel will find that it cannot be
    /// determined.
    pub(super) fn bytes(&self, size: Size, at: u64) -> Option<u64> {
        Some(match size {
            Size::Bytes(bytes) => u64::from(bytes),
            Size::Arg(index) => self.count(index)?,
            Size::ArgPlus(index, head) => self.count(index)?.saturating_add(u64::from(head)),
            Size::Times(index, unit) => self.count(index)?.saturating_mul(u64::from(unit)),
            Size::Bits(index) => self.count(index)?.div_ceil(64) * 8,
            Size::Nodes(index) => self.count(index)?.saturating_sub(1).div_ceil(64) * 8,
            Size::ByFlag {
                arg,
                flag,
                without,
                with,
            } => match self.call.args[usize::from(arg)] as u32 & flag {
                0 => without.into(),
                _ => with.into(),
            },
            Size::Capabilities(header) => {
                match self.read_u32(self.call.args[usize::from(header)]) {
                    Some(CAPABILITY_VERSION_1) => 12,
                    _ => 24,
                }
            }
            Size::At(index) => {
                let length_at = self.call.args[usize::from(index)];
                if length_at == 0 {
                    return Some(0);
                }
                let length = self.read_u32(length_at)?;
                (length <= i32::MAX as u32).then_some(u64::from(length))?
            }
            Size::Counted {
                at: offset,
                unit,
                base,
                max,
            } => {
                let count = self.read_u32(at.wrapping_add(u64::from(offset)))?;
                let counted = if count > max { 0 } else { count };
                let bytes = u64::from(base) + u64::from(counted) * u64::from(unit);
                bytes.max(u64::from(offset) + 4)
            }
            Size::CountedByte {
                at: offset,
                unit,
                base,
            } => {
                let mut count = [0];
                let count_at = at.wrapping_add(u64::from(offset));
                self.mem.read(count_at, &mut count).ok()?;
                let counted = u32::from(count[0].cast_signed().max(0).cast_unsigned());
                u64::from(base) + u64::from(counted * unit)
            }
        })
    }

    pub(super) fn read_u32(&self, at: u64) -> Option<u32> {
        let mut word = [0; 4];
        self.mem.read(at, &mut word).ok()?;
        Some(u32::from_le_bytes(word))
    }

    /// Appends `bytes` of guest memory to the input; `None` if they cannot all
    /// be read.
    pub(super) fn read(&mut self, at: u64, bytes: u64) -> Result<Option<usize>, MarshalError> {
        if !self.call.has_room(bytes) {
            // Only a wrong count can exceed the address space.
            let last = at.checked_add(bytes.saturating_sub(1));
            let is_there = last.is_some_and(|last| self.mem.read(last, &mut [0]).is_ok());
            return if is_there { Err(TOO_LARGE) } else { Ok(None) };
        }
        let (before, offset) = (self.call.input_bytes, self.call.append(bytes)?);
        let end = self.call.input_bytes;
        if self.mem.read(at, &mut self.call.input[offset..end]).is_ok() {
            return Ok(Some(offset));
        }
        self.call.input_bytes = before;
        Ok(None)
    }

    /// Appends up to `bytes` of guest memory, as far as they are mapped.
    pub(super) fn read_some(&mut self, at: u64, bytes: u64) -> Result<usize, MarshalError> {
        let offset = self.call.append(bytes)?;
        let end = self.call.input_bytes;
        let got = self.mem.read_some(at, &mut self.call.input[offset..end]);
        self.call.input_bytes = offset + got.min(end - offset);
        Ok(offset)
    }

    /// Part of a target that may be offered to the kernel.
    pub(super) fn writable(&self, at: u64, bytes: u64) -> u64 {
        if self.looks && bytes > 0 {
            self.mem.writable(at, bytes)
        } else {
            bytes
        }
    }

    /// Whether the argument is the stream of a call that may be cut.
    pub(super) fn is_stream(&self, index: usize) -> bool {
        index == 1 && self.pieces != Pieces::None
    }

    /// Number of bytes of the stream at `at`, from argument `count`; `None` if the kernel refuses
    /// the range, whatever is in it.
    pub(super) fn stream_bytes(&self, at: u64, count: u8) -> Option<u64> {
        let count = self.call.args[usize::from(count)];
        let moved = count.min(MOVED_BYTES_MAX);
        let checked = if splitting::is_socket(self.call.nr) {
            moved
        } else {
            count
        };
        in_user_space(at, checked).then_some(moved)
    }

    fn input(&mut self, index: usize, at: u64, size: Size) -> Result<(), MarshalError> {
        if let Size::Arg(count) = size
            && self.is_stream(index)
        {
            return self.stream(index, at, count);
        }
        let bytes = match size {
            // msgsnd checks the head first, and no kernel accepts a message that long.
            Size::ArgPlus(count, head)
                if self
                    .count(count)
                    .is_none_or(|bytes| bytes > i32::MAX as u64) =>
            {
                Some(u64::from(head))
            }
            size => self.bytes(size, at),
        };
        let place = match bytes {
            Some(bytes) => self.read(at, bytes)?,
            None => None,
        };
        self.point(index, at, place);
        Ok(())
    }

    /// A `struct sigevent`: its value, its signal, and how it is sent.
    fn notification(&mut self, index: usize, at: u64) -> Result<(), MarshalError> {
        const EVENT_BYTES: u64 = 64;
        const SIGEV_THREAD: u32 = 2;
        /// `NOTIFY_COOKIE_LEN`, which the kernel sends to a netlink socket.
        const COOKIE_BYTES: u64 = 32;
        let event = self.read(at, EVENT_BYTES)?;
        self.point(index, at, event);
        if let Some(event) = event
            && read_u32(&self.call.input, event + 12) == Some(SIGEV_THREAD)
        {
            let cookie = read_u64(&self.call.input, event).unwrap_or(0);
            let place = self.read(cookie, COOKIE_BYTES)?;
            self.relocate(event, cookie, place);
        }
        Ok(())
    }

    fn stream(&mut self, index: usize, at: u64, count: u8) -> Result<(), MarshalError> {
        let Some(bytes) = self.stream_bytes(at, count) else {
            self.call.args[index] = at.max(USER_END);
            return Ok(());
        };
        let rest = bytes.saturating_sub(self.skip);
        let take = rest.min(self.room);
        let place = self.read_some(at.wrapping_add(self.skip), take)?;
        let got = (self.call.input_bytes - place) as u64;
        // Part of a message must not go out as if it were one.
        if got < take && (got == 0 || splitting::is_socket(self.call.nr)) {
            self.call.args[index] = HOLE;
            return Ok(());
        }
        self.call.cut |= got < rest;
        self.call.args[usize::from(count)] = got;
        self.call.point(index, Place::Input(place));
        Ok(())
    }

    fn input_some(&mut self, index: usize, at: u64, size: Size) -> Result<(), MarshalError> {
        let Some(bytes) = self.bytes(size, at) else {
            self.point(index, at, None);
            return Ok(());
        };
        // No kernel reads more; a larger claim is no error.
        let bytes = bytes.min(CALL_BYTES_MAX as u64);
        let place = self.read_some(at, bytes)?;
        let got = self.call.input_bytes - place;
        if got == 0 && bytes > 0 {
            self.point(index, at, None);
            return Ok(());
        }
        self.call.input_bytes = place + bytes as usize;
        self.call.input[place + got..place + bytes as usize].fill(0);
        self.call.point(index, Place::Input(place));
        Ok(())
    }
}
