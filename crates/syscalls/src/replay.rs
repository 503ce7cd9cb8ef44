//! A column of the table: whether a call can be repeated or undone when its process continues from a snapshot. That each
//! call takes effect exactly once rests on it.

use crate::command::{self, sockopt};
use crate::row::Row;

/// What it takes to go back behind a call that home has made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replay {
    /// It can be neither repeated nor undone.
    Never,
    /// As `Never`, unless it returns 0: then it has found nothing to take.
    Takes,
    /// It has no effect at all.
    Looks,
    /// It may be made twice, or restoring an image undoes it.
    Repeats,
    /// As `Repeats`, but earlier output has to be written first: the call may wait for an answer to that, or replace the program.
    RepeatsAfterOutput,
    /// It changes only the open file behind its first argument.
    Uses,
    /// It closes that descriptor, even if it fails.
    Closes,
    /// It changes only that open file, and its content.
    Writes,
    /// It sets `FD_CLOEXEC` of that descriptor to its third argument.
    SetsCloexec,
    /// It returns another descriptor for that open file.
    Duplicates,
    /// It returns a descriptor of a new object that only its process has.
    Makes,
    /// It makes a pipe, whose ends only its process has.
    MakesPipe,
    /// It opens the path in this argument, with the flags in the next one. An earlier argument is the directory.
    Opens(u8),
    /// It sets the limit that this argument names. An earlier argument is the process.
    SetsLimit(u8),
}

const SYS_LSEEK: u32 = 8;
const SEEK_CUR: u32 = 1;

impl Row {
    /// Returns the column for a call with these arguments.
    pub fn replay_of(&self, args: &[u64; 6]) -> Replay {
        match self.nr {
            SYS_LSEEK if (args[1], args[2] as u32) == (0, SEEK_CUR) => Replay::Repeats,
            command::nr::GETSOCKOPT if sockopt::only_reads(args) => Replay::Repeats,
            // What the row says holds for all its commands.
            _ if self.replay != Replay::Never => self.replay,
            _ => command::command(self, args).map_or(self.replay, |command| command.replay),
        }
    }

    /// Whether a call has no effect at all, so that it may be made twice.
    pub fn only_looks(&self, args: &[u64; 6]) -> bool {
        self.replay_of(args) == Replay::Looks
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::X86_64;
    use crate::row::Arg;

    #[test]
    fn the_column_agrees_with_the_arguments() {
        for row in X86_64 {
            match row.replay {
                Replay::Uses | Replay::Closes | Replay::Writes | Replay::Duplicates => {
                    assert_eq!(row.arg(0), Arg::Fd, "{}", row.name)
                }
                Replay::Opens(path) => assert_eq!(row.arg(path.into()), Arg::Path, "{}", row.name),
                Replay::Looks => assert!(
                    !row.effect.changes_descriptors() && !row.effect.changes_view(),
                    "{}",
                    row.name
                ),
                _ => {}
            }
        }
    }

    #[test]
    fn a_command_has_a_column_of_its_own() {
        let of = |name: &str| {
            let command = command::commands().find(|command| command.name == name)?;
            Some(crate::row(command.nr)?.replay_of(&[command.code; 6]))
        };
        assert_eq!(of("F_GETFL"), Some(Replay::Looks));
        assert_eq!(of("F_DUPFD_CLOEXEC"), Some(Replay::Duplicates));
        assert_eq!(of("PR_GET_NAME"), Some(Replay::Repeats));
        assert_eq!(of("F_SETLK"), Some(Replay::Never));
    }
}
