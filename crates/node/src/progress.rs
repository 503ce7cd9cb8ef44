//! Lines that tell the user what a job waits for.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use nix::sys::termios::{LocalFlags, tcgetattr};
use serde::{Deserialize, Serialize};

/// Length of a wait at which it is first shown, and the longest time between two of its lines.
const ON_TERMINAL: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));
const IN_LOG: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(60));

/// Where the user reads of waits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Audience {
    /// The user has asked for quiet.
    #[default]
    Nobody,
    /// Standard error is a terminal.
    Terminal,
    /// It is a pipe or a file.
    Log,
}

/// Decides when a wait is shown: each time that its length has doubled.
pub struct Pace {
    audience: Audience,
    shown_at: Duration,
}

impl Pace {
    /// Begins without a wait.
    pub fn new(audience: Audience) -> Pace {
        let shown_at = Duration::ZERO;
        Pace { audience, shown_at }
    }

    /// Takes in for how long the present wait has `lasted`; zero: there is none. Returns whether a line is due.
    pub fn advance(&mut self, lasted: Duration) -> bool {
        let (first_after, pause_max) = match self.audience {
            Audience::Nobody => return false,
            Audience::Terminal => ON_TERMINAL,
            Audience::Log => IN_LOG,
        };
        if lasted < self.shown_at {
            self.shown_at = Duration::ZERO;
        }
        let is_due = lasted >= self.shown_at + self.shown_at.clamp(first_after, pause_max);
        if is_due {
            self.shown_at = lasted;
        }
        is_due
    }
}

/// Returns a number of `bytes` for people.
pub fn size(bytes: u64) -> String {
    match bytes as f64 / 1e6 {
        megabytes @ 1000.0.. => format!("{:.1} GB", megabytes / 1e3),
        megabytes => format!("{megabytes:.1} MB"),
    }
}

/// Shows a `message` of a wait, but not on a terminal that a program draws on.
pub fn show(mut errors: &File, message: &str) {
    // The reader may be gone.
    let _ = match errors.is_terminal() {
        true if !takes_lines(errors) => Ok(()),
        true => insert(errors, message),
        false => errors.write_all(format!("mosexec: {message}\n").as_bytes()),
    };
}

/// Whether `file` is a terminal that scrolls lines, rather than one that a program draws on.
pub fn takes_lines(file: &File) -> bool {
    tcgetattr(file).is_ok_and(|modes| modes.local_flags.contains(LocalFlags::ICANON))
        && std::env::var_os("TERM").is_none_or(|name| name != "dumb")
}

/// Writes a message above the line of the cursor, which the program may not have finished. That takes one write, and leaves the
/// terminal in no other state.
///
/// # Errors
/// The terminal is gone.
pub fn insert(mut terminal: &File, message: &str) -> io::Result<()> {
    let columns = sys::room::columns(terminal).unwrap_or(80);
    let rows = rows(&format!("mosexec: {message}"), columns);
    // ECMA-48 and VT100: move down, save the cursor, move up, insert a line, reset the colours; then restore the cursor.
    let rows = rows
        .iter()
        .map(|row| format!("\x1bD\x1b7\x1b[A\x1b[L\x1b[m\r{row}\x1b8"));
    terminal.write_all(String::from_iter(rows).as_bytes())
}

/// Breaks a `text` between its words, so that a web address or a command can be copied. Only a word that fills a row is cut.
fn rows(text: &str, columns: usize) -> Vec<String> {
    let mut rows: Vec<Vec<char>> = Vec::new();
    for word in text.split(' ').map(|word| Vec::from_iter(word.chars())) {
        match rows
            .last_mut()
            .filter(|row| row.len() + word.len() < columns)
        {
            Some(row) => row.extend([' '].iter().chain(&word)),
            None => rows.extend(word.chunks(columns.max(1)).map(<[char]>::to_vec)),
        }
    }
    Vec::from_iter(rows.into_iter().map(String::from_iter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_keep_words_whole() {
        assert_eq!(
            rows("go to https://a/1 now", 11),
            ["go to", "https://a/1", "now"]
        );
        assert_eq!(rows("ä abcdefg h", 5), ["ä", "abcde", "fg h"]);
    }

    #[test]
    fn a_long_wait_is_shown_less_and_less_often() {
        let mut pace = Pace::new(Audience::Terminal);
        let shown = (0..100)
            .chain(0..3)
            .filter(|seconds| pace.advance(Duration::from_secs(*seconds)));
        assert_eq!(Vec::from_iter(shown), [2, 4, 8, 16, 32, 62, 92, 2]);
    }
}
