//! Room for what a call writes, and the rules by which it is copied back into the guest.

use super::gather::{Gather, in_user_space, wild};
use super::{MarshalError, Place, Rule};
use crate::errno::Errno;
use crate::row::{Arg, Nested, Size};
use crate::wire::{CALL_BYTES_MAX, USER_END, read_u64};

/// Most bytes of a structure that the kernel fills as far as it has something.
const CAPACITY_BYTES_MAX: u64 = 512 << 10;

/// Bytes of a `struct ifreq`.
const INTERFACE_REQUEST_BYTES: u64 = 40;
/// Bytes of the interface's name, the first member of a `struct ifreq`.
const INTERFACE_NAME_BYTES: usize = 16;
const UNKNOWN_REQUEST: MarshalError =
    MarshalError::GoHome("this request to a network interface has no known size");

/// Calls that write how long an address is before the address.
const LENGTH_FIRST: &[u32] = &[
    43,  // accept
    45,  // recvfrom
    51,  // getsockname
    52,  // getpeername
    288, // accept4
];

/// name_to_handle_at, which writes the mount's identifier before the handle.
const LAST_FIRST: u32 = 303;

/// Which way the bytes of a nested structure go, and what counts them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Flow {
    In,
    Counted,
    Result,
}

/// An output whose length another argument points at (`socklen_t *`).
#[derive(Clone, Copy)]
pub(super) struct ValueResult {
    /// Number of its range, if it has any bytes.
    range: Option<usize>,
    /// Index of the argument with the length.
    length_arg: usize,
    capacity: u32,
}

impl Gather<'_> {
    pub(super) fn output(&mut self, index: usize, at: u64, size: Size) -> Result<(), MarshalError> {
        let Some(mut bytes) = self.bytes(size, at) else {
            self.point(index, at, None);
            return Ok(());
        };
        let mut rule = Rule::WHOLE;
        let mut needed = bytes;
        if let Size::At(_) = size {
            bytes = bytes.min(CALL_BYTES_MAX as u64);
            rule = Rule::counted(0);
            // The part that will be used is unknown.
            needed = bytes.min(1);
        }
        if self.writable(at, bytes) < needed {
            self.point(index, at, None);
            return Ok(());
        }
        let place = self.call.reserve(bytes)?;
        self.call.point(index, place);
        let range = (bytes > 0).then_some(self.call.ranges.len());
        if bytes > 0 {
            self.call.copy_back(place, bytes as usize, rule, at)?;
        }
        if let Size::At(length) = size {
            self.value_result = Some(ValueResult {
                range,
                length_arg: usize::from(length),
                capacity: bytes as u32,
            });
        }
        Ok(())
    }

    /// Room for an address that is returned last. An error in it must not keep the data from the
    /// guest: the call goes home without the address if its length is wrong, and with a replacement
    /// for it if only the place is wrong, where the answer is written then.
    pub(super) fn address_last(
        &mut self,
        index: usize,
        at: u64,
        length: u8,
    ) -> Result<(), MarshalError> {
        let length_at = self.call.args[usize::from(length)];
        self.call.late = match self.read_u32(length_at) {
            None => Some(Errno::EFAULT),
            Some(length) if length > i32::MAX as u32 => Some(Errno::EINVAL),
            Some(_) => None,
        };
        if self.call.late.is_some() {
            self.call.args[index] = 0;
            return Ok(());
        }
        // The data has been checked, and nothing else would be undone.
        self.looks = false;
        self.output(index, at, Size::At(length))
    }

    /// Ties the range of an `Out(At(i))` to the place of argument i, which is
    /// known only once that one has been read.
    pub(super) fn finish_value_result(&mut self) {
        let Some(result) = self.value_result else {
            return;
        };
        let Some(Place::Input(offset)) = self.call.places[result.length_arg] else {
            return;
        };
        if let Some(range) = result.range {
            self.call.ranges[range].of.set(offset as u32);
            let length = result.capacity.to_le_bytes();
            self.call.input[offset..offset + 4].copy_from_slice(&length);
            let is_length = |place: &Place| matches!(place, Place::Input(at) if *at == offset);
            let at = self.call.range_places.iter().position(is_length);
            if let Some(at) = at.filter(|at| *at > range && LENGTH_FIRST.contains(&self.call.nr)) {
                self.call.ranges[range..=at].rotate_right(1);
                self.call.range_places[range..=at].rotate_right(1);
                self.call.guests[range..=at].rotate_right(1);
            }
        }
    }

    /// Reverses the outputs of a call that writes its last argument first: a wild pointer ends the writing.
    pub(super) fn order_outputs(&mut self) {
        if self.call.nr == LAST_FIRST {
            self.call.ranges.reverse();
            self.call.range_places.reverse();
            self.call.guests.reverse();
        }
    }

    pub(super) fn both_ways(
        &mut self,
        index: usize,
        at: u64,
        size: Size,
        rule: Rule,
    ) -> Result<(), MarshalError> {
        let place = match self.bytes(size, at) {
            // Also for an empty array: poll checks that the address is in user space.
            Some(bytes) if in_user_space(at, bytes) && self.writable(at, bytes) >= bytes => {
                self.read(at, bytes)?
            }
            _ => None,
        };
        self.point(index, at, place);
        let Some(place) = place else {
            return Ok(());
        };
        let bytes = self.call.input_bytes - place;
        if bytes > 0 {
            self.call.copy_back(Place::Input(place), bytes, rule, at)?;
        }
        Ok(())
    }

    pub(super) fn output_by_result(
        &mut self,
        index: usize,
        at: u64,
        size: Size,
        unit: u32,
    ) -> Result<(), MarshalError> {
        let is_stream = self.is_stream(index);
        let asked = match size {
            Size::Arg(count) if is_stream => self.stream_bytes(at, count),
            // A capacity (`size_t`): no kernel minds one that is too large.
            Size::Arg(count) if self.kinds[usize::from(count)] == Arg::Int => {
                Some(self.call.args[usize::from(count)].min(i64::MAX as u64))
            }
            _ => self.bytes(size, at),
        };
        let Some(asked) = asked else {
            self.call.args[index] = if is_stream {
                at.max(USER_END)
            } else {
                wild(at)
            };
            return Ok(());
        };
        let skip = if is_stream { self.skip } else { 0 };
        let at = at.wrapping_add(skip);
        let rest = asked.saturating_sub(skip);
        // Fewer elements than asked for is what such calls may always return.
        let (count, each, head) = match size {
            Size::Arg(count) => (Some(count), 1, 0),
            Size::ArgPlus(count, head) => (Some(count), 1, u64::from(head)),
            Size::Times(count, each) => (Some(count), u64::from(each), 0),
            _ => (None, 1, 0),
        };
        let take = if count.is_some() {
            rest.min(self.room)
        } else {
            rest
        };
        let take = take - take % each;
        let fits = self.writable(at, take);
        let bytes = fits - fits % each;
        if bytes <= head && rest > head {
            self.call.args[index] = wild(at);
            return Ok(());
        }
        if let Some(count) = count
            && bytes != asked
        {
            self.call.args[usize::from(count)] = (bytes - head) / each;
            self.call.cut |= is_stream && bytes < rest;
        }
        let place = self.call.reserve(bytes)?;
        self.call.point(index, place);
        if bytes > 0 {
            let rule = Rule::per_result(unit, head as u32);
            self.call.copy_back(place, bytes as usize, rule, at)?;
        }
        Ok(())
    }

    pub(super) fn nested(
        &mut self,
        index: usize,
        at: u64,
        nested: Nested,
        flow: Flow,
    ) -> Result<(), MarshalError> {
        let head = self.read(at, 16)?;
        self.point(index, at, head);
        let Some(head) = head else {
            return Ok(());
        };
        let pointer = head + usize::from(nested.pointer);
        let count = head + usize::from(nested.count);
        let target = read_u64(&self.call.input, pointer).unwrap_or(0);
        let mut word = [0; 8];
        let width = usize::from(nested.count_bytes);
        word[..width].copy_from_slice(&self.call.input[count..count + width]);
        let mut bytes = u64::from_le_bytes(word).saturating_mul(u64::from(nested.unit));
        if flow == Flow::Counted {
            // A capacity: a negative one has no room, and one that is too large is never filled.
            if bytes > i32::MAX as u64 {
                bytes = 0;
            } else if bytes > CAPACITY_BYTES_MAX {
                bytes = CAPACITY_BYTES_MAX;
                self.call.input[count..count + 4]
                    .copy_from_slice(&(CAPACITY_BYTES_MAX as u32).to_le_bytes());
            }
            let guest_at = at.wrapping_add(u64::from(nested.count));
            self.call
                .copy_back(Place::Input(count), width, Rule::WHOLE, guest_at)?;
        }
        if target == 0 {
            return Ok(());
        }
        let rule = match flow {
            Flow::In => {
                let place = self.read(target, bytes)?;
                self.relocate(pointer, target, place);
                return Ok(());
            }
            Flow::Counted => Rule::counted(count),
            Flow::Result => Rule::per_result(1, 0),
        };
        let place = self.call.reserve(bytes)?;
        self.call.relocate(pointer, place);
        if bytes > 0 {
            self.call.copy_back(place, bytes as usize, rule, target)?;
        }
        Ok(())
    }

    /// A `struct ifreq` and the structure it points at, of which `sizes` has the size for each
    /// command. The request itself comes back as it was.
    pub(super) fn interface_data(
        &mut self,
        index: usize,
        at: u64,
        sizes: &[(u32, Size)],
    ) -> Result<(), MarshalError> {
        let head = self.read(at, INTERFACE_REQUEST_BYTES)?;
        self.point(index, at, head);
        let Some(head) = head else {
            return Ok(());
        };
        let pointer = head + INTERFACE_NAME_BYTES;
        let target = read_u64(&self.call.input, pointer).unwrap_or(0);
        let place = match self.read_u32(target) {
            // The kernel reads the command first, and finds that it cannot.
            None => None,
            Some(command) => {
                let size = sizes.iter().find(|(of, _)| *of == command);
                let (_, size) = size.ok_or(UNKNOWN_REQUEST)?;
                match self.bytes(*size, target) {
                    Some(bytes) => self.read(target, bytes)?,
                    None => None,
                }
            }
        };
        self.relocate(pointer, target, place);
        if let Some(place) = place {
            let bytes = self.call.input_bytes - place;
            self.call
                .copy_back(Place::Input(place), bytes, Rule::WHOLE, target)?;
        }
        Ok(())
    }
}
