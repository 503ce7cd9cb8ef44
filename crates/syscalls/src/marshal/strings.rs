//! Strings and arrays of strings: paths, and the arguments of execve.

use super::gather::Gather;
use super::{MarshalError, Place};
use crate::wire::read_u64;

/// Read first of a string: most paths are shorter.
const STRING_STEP_BYTES: usize = 256;
const PAGE_BYTES: usize = 4096;
/// Longest string execve takes, with its NUL (`MAX_ARG_STRLEN`).
const ARGUMENT_BYTES_MAX: usize = 128 << 10;
/// Pointers of an argument list that are read at a time.
const POINTERS_STEP: u64 = 64;

impl Gather<'_> {
    /// Appends a NUL-terminated string of at most `max` bytes with its NUL; a
    /// longer one is cut to `max` bytes and gets a NUL, hence one byte more.
    /// `None` if it cannot be read up to there.
    pub(super) fn read_string(
        &mut self,
        at: u64,
        max: usize,
    ) -> Result<Option<usize>, MarshalError> {
        let place = self.call.extend(0)?;
        let mut step = STRING_STEP_BYTES;
        loop {
            let have = self.call.input_bytes - place;
            if have == max {
                let end = self.call.extend(1)?;
                self.call.input[end] = 0;
                return Ok(Some(place));
            }
            // Stop at the end of the page: often nothing is mapped behind it, as for the environment.
            let in_page = PAGE_BYTES - (at as usize).wrapping_add(have) % PAGE_BYTES;
            let mut want = step.min(max - have).min(in_page);
            // Near the limit a short string may still fit.
            while want > 1 && !self.call.has_room(want as u64) {
                want /= 2;
            }
            let from = self.call.extend(want as u64)?;
            let into = &mut self.call.input[from..from + want];
            let got = self
                .mem
                .read_some(at.wrapping_add(have as u64), into)
                .min(want);
            if let Some(nul) = into[..got].iter().position(|byte| *byte == 0) {
                self.call.input_bytes = from + nul + 1;
                return Ok(Some(place));
            }
            if got < want {
                self.call.input_bytes = place;
                return Ok(None);
            }
            step = PAGE_BYTES.min(step * 4);
        }
    }

    /// A NULL-terminated array of strings.
    pub(super) fn strings(&mut self, index: usize, at: u64) -> Result<(), MarshalError> {
        let array = self.call.append(0)?;
        let mut count = 0;
        'array: loop {
            let chunk = self.read_some(at.wrapping_add(count as u64 * 8), POINTERS_STEP * 8)?;
            let got = (self.call.input_bytes - chunk) / 8;
            for index in 0..got {
                if read_u64(&self.call.input, chunk + index * 8) == Some(0) {
                    count += index;
                    break 'array;
                }
            }
            if (got as u64) < POINTERS_STEP {
                self.call.input_bytes = array;
                self.point(index, at, None);
                return Ok(());
            }
            count += got;
        }
        self.call.input_bytes = array + (count + 1) * 8;
        for field in (0..count).map(|i| array + i * 8) {
            let string = read_u64(&self.call.input, field).unwrap_or(0);
            let place = self.read_string(string, ARGUMENT_BYTES_MAX)?;
            self.relocate(field, string, place);
        }
        self.call.point(index, Place::Input(array));
        Ok(())
    }
}
