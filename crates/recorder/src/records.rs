//! Events and calls as records. Each kind has a ring of its own, so that a busy program does not displace its last move.

use std::fmt::{self, Write};
use std::sync::atomic::AtomicU64;

use syscalls::errno::Errno;

use crate::ring::Ring;

/// Records of each kind that are kept.
const RECORDS_MAX: usize = 2048;
const TEXT_WORDS: usize = 15;
/// Longest text of an event.
const TEXT_BYTES_MAX: usize = TEXT_WORDS * 8;
const CALL_WORDS: usize = 2;
const ALL_EVENT_WORDS: usize = RECORDS_MAX * (1 + TEXT_WORDS);
/// Size of both rings.
pub(crate) const WORDS: usize = ALL_EVENT_WORDS + RECORDS_MAX * (1 + CALL_WORDS);

/// A step of a system call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// It has reached this process.
    Begins,
    /// It has this result, of which only an error is recorded.
    Ends(i64),
    /// The host's kernel is to execute it.
    Proceeds,
}

const BEGINS: i64 = 1;
const PROCEEDS: i64 = 2;

/// The text of an event, without strings and bytes.
pub(crate) struct Text {
    bytes: [u8; TEXT_BYTES_MAX],
    length: usize,
}

impl Text {
    pub(crate) fn of(text: fmt::Arguments<'_>) -> Text {
        let mut kept = Text {
            bytes: [0; TEXT_BYTES_MAX],
            length: 0,
        };
        // The error is its end, and spares formatting the rest.
        let _ = kept.write_fmt(text);
        kept
    }

    pub(crate) fn as_str(&self) -> &str {
        str::from_utf8(&self.bytes[..self.length]).unwrap_or_default()
    }
}

impl Write for Text {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for byte in text.bytes() {
            if matches!(byte, b'"' | b'[') || !byte.is_ascii() {
                return Err(fmt::Error);
            }
            *self.bytes.get_mut(self.length).ok_or(fmt::Error)? = byte;
            self.length += 1;
        }
        Ok(())
    }
}

/// The rings of one process.
pub(crate) struct Records<'a> {
    events: Ring<'a, TEXT_WORDS>,
    calls: Ring<'a, CALL_WORDS>,
}

impl<'a> Records<'a> {
    /// There must be [`WORDS`] of them.
    pub(crate) fn new(words: &'a [AtomicU64]) -> Self {
        let (events, calls) = words.split_at(ALL_EVENT_WORDS);
        Records {
            events: Ring::new(events),
            calls: Ring::new(calls),
        }
    }

    pub(crate) fn add_event(&self, time: u64, text: &Text) {
        let words = text.bytes.as_chunks().0;
        let record = std::array::from_fn(|index| u64::from_ne_bytes(words[index]));
        self.events.add(time, record);
    }

    pub(crate) fn add_call(&self, time: u64, tid: i32, nr: u32, step: Call) {
        let step = match step {
            Call::Begins => BEGINS,
            Call::Proceeds => PROCEEDS,
            Call::Ends(result) => result.min(0),
        };
        let who = u64::from(nr) << 32 | u64::from(tid.cast_unsigned());
        self.calls.add(time, [who, step.cast_unsigned()]);
    }

    pub(crate) fn events(&self) -> impl Iterator<Item = (u64, String)> {
        self.events.records().map(|(time, words)| {
            let bytes = words.map(u64::to_ne_bytes);
            let text = String::from_utf8_lossy(bytes.as_flattened());
            (time, text.trim_end_matches('\0').to_owned())
        })
    }

    pub(crate) fn calls(&self) -> impl Iterator<Item = (u64, String)> {
        self.calls.records().map(|(time, [who, step])| {
            let step = match step.cast_signed() {
                BEGINS => Call::Begins,
                PROCEEDS => Call::Proceeds,
                result => Call::Ends(result),
            };
            (time, call_text(who as i32, (who >> 32) as u32, step))
        })
    }
}

pub(crate) fn call_text(tid: i32, nr: u32, step: Call) -> String {
    let step = match step {
        Call::Begins => "begins".to_owned(),
        Call::Proceeds => "proceeds on the host".to_owned(),
        Call::Ends(0..) => "ends".to_owned(),
        Call::Ends(code) => match Errno::from_return(code).and_then(Errno::name) {
            Some(name) => format!("ends with {name}"),
            None => format!("ends with {code}"),
        },
    };
    format!("call {tid} {} {step}", call_name(nr))
}

pub(crate) fn call_name(nr: u32) -> String {
    syscalls::row(nr).map_or_else(|| nr.to_string(), |row| row.name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_and_bytes_are_not_recorded() {
        let text = |text: fmt::Arguments<'_>| Text::of(text).as_str().to_owned();
        assert_eq!(text(format_args!("{:?}", (1, "secret", 2))), "(1, ");
        assert_eq!(text(format_args!("{:?}", (1, b"secret"))), "(1, ");
        assert_eq!(text(format_args!("{:200}", 1)).len(), TEXT_BYTES_MAX);
    }

    #[test]
    fn of_a_result_only_the_error_is_recorded() {
        let words = Vec::from_iter((0..WORDS).map(|_| AtomicU64::new(0)));
        let records = Records::new(&words);
        let steps = [Call::Begins, Call::Ends(1), Call::Ends(-2), Call::Proceeds];
        for step in steps {
            records.add_call(1, 7, 0, step);
        }
        let expected = ["begins", "ends", "ends with ENOENT", "proceeds on the host"];
        assert_eq!(
            Vec::from_iter(records.calls()),
            expected.map(|step| (1, format!("call 7 read {step}")))
        );
    }
}
