//! Why a process stays where it is, migrates home, or is refused. Pure.
//!
//! Code decides by the variant of a [`Reason`], or by its [`Outlook`]. Its sentence and its word are only for users.

mod table;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use table::Reason;

/// The word of all reasons that have none of their own.
pub const OTHER: &str = "other";

/// Whether another attempt can succeed although the program does nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outlook {
    /// It cannot. A call that works only at home fails.
    Lasting,
    /// It can, after something else has happened. A call that works only at home is repeated.
    Transient,
    /// As `Transient`, and it is worth making at once.
    Momentary,
}

impl Reason {
    /// Whether its outlook is [`Outlook::Lasting`].
    pub fn is_lasting(&self) -> bool {
        self.outlook() == Outlook::Lasting
    }

    /// Returns the reason of a step that has failed with `error`.
    pub fn failed(error: impl fmt::Display) -> Reason {
        Reason::Failed(error.to_string())
    }

    /// Returns this reason as a part of another one.
    pub fn cause(&self) -> Cause {
        Cause {
            text: self.to_string(),
            word: self.word().to_owned(),
            outlook: self.outlook(),
        }
    }
}

impl std::error::Error for Reason {}

/// A reason inside another one. It is flat, so a peer cannot nest reasons until our stack overflows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause {
    text: String,
    word: String,
    outlook: Outlook,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A system call that works only at home.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HomeCall {
    word: String,
    text: String,
    is_for_good: bool,
}

impl HomeCall {
    /// The call with this name.
    pub fn named(name: &str) -> HomeCall {
        HomeCall::described(name, name)
    }

    /// A use of a call, in words that follow "it called". `word` is mostly the name of the call.
    pub fn described(word: &str, text: impl Into<String>) -> HomeCall {
        HomeCall {
            word: word.to_owned(),
            text: text.into(),
            is_for_good: false,
        }
    }

    /// Marks a call whose lasting effect cannot be seen from outside, and does not migrate.
    #[must_use]
    pub fn for_good(self) -> HomeCall {
        HomeCall {
            is_for_good: true,
            ..self
        }
    }

    /// Whether the process stays at home until it executes another program.
    pub fn is_for_good(&self) -> bool {
        self.is_for_good
    }
}

impl fmt::Display for HomeCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_gives_its_name_as_the_word() {
        let reason = Reason::Called(HomeCall::described("mmap", "mmap of a file: it is stopped"));
        assert_eq!(reason.word(), "mmap");
        assert_eq!(
            reason.to_string(),
            "it called mmap of a file: it is stopped"
        );
    }

    #[test]
    fn what_a_file_is_called_changes_no_word() {
        let reason = Reason::MappedFile("/tmp/--lock".into(), "it is written".into());
        assert_eq!(reason.word(), "mapped-file");
    }

    #[test]
    fn the_reason_of_a_sharer_lasts_as_long_as_its_cause() {
        for cause in [Reason::Stopped, Reason::Is32Bit, Reason::GroupChanged] {
            assert_eq!(Reason::Sharer(7, cause.cause()).outlook(), cause.outlook());
        }
    }

    #[test]
    fn the_manual_explains_every_word() {
        let page = include_str!("../../../docs/reference/commands.md");
        for word in table::WORDS.iter().filter_map(|of| of.strip_prefix('"')) {
            let word = word.trim_end_matches('"');
            assert!(page.contains(&format!("`{word}`")), "{word}");
        }
    }
}
