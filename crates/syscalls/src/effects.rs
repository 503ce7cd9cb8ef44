//! Two columns of the table: which rights a host needs to answer a call itself, and what the call does to descriptors
//! when home executes it.

use crate::command::{self, sockopt};
use crate::row::{Arg, Row};

/// What must be delegated to a host for it to answer a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// Each component of its path.
    Lookup,
    /// The content of its file.
    Read,
    /// Write credit.
    Write,
    /// The open file behind its descriptor.
    FdTable,
    /// Credentials and working directory.
    View,
}

/// What a call does to the descriptors of its process, and to the meaning of paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It may do anything with the open files that it names: lock them, share them, change their flags.
    Uses,
    /// It leaves them as they are.
    Inspects,
    /// It may change their content and offset.
    Transfers,
    /// It may take a record lock.
    Locks,
    /// It returns the descriptor of a file that it has opened by a path.
    Opens,
    /// It returns a new descriptor.
    Makes,
    /// It may make descriptors that are not its result.
    MakesSome,
    /// It closes the descriptor that it names.
    Closes,
    /// It may give any open file to another process.
    Shares,
    /// It may share, close or make any descriptor.
    Replaces,
    /// It may change a limit on the files of any process.
    SetsLimit,
    /// It changes credentials, root or working directory.
    ChangesView,
    /// After it, a delegation could show in a way that cannot be followed.
    HidesView,
}

impl Effect {
    /// Whether paths may mean something else afterwards.
    pub fn changes_view(self) -> bool {
        matches!(self, Effect::ChangesView | Effect::HidesView)
    }

    /// Whether it may change which descriptors are open, or which may be.
    pub fn changes_descriptors(self) -> bool {
        use Effect::*;
        matches!(
            self,
            Locks | Opens | Makes | MakesSome | Closes | Replaces | SetsLimit
        )
    }

    /// Whether it concerns open files that the call does not name.
    pub fn shares_all(self) -> bool {
        matches!(self, Effect::Shares | Effect::Replaces)
    }
}

const RLIMIT_FSIZE: u32 = 1;
const RLIMIT_NOFILE: u32 = 7;
const CLOSE_RANGE_UNSHARE: u32 = 2;

impl Row {
    /// Returns the effect of a call with these arguments.
    pub fn effect_of(&self, args: &[u64; 6]) -> Effect {
        let [first, second, third] = [0, 1, 2].map(|index| args[index] as u32);
        if let Some(effect) = command::command(self, args).and_then(|command| command.effect) {
            return effect;
        }
        let is_about_files = |resource| matches!(resource, RLIMIT_FSIZE | RLIMIT_NOFILE);
        match self.name {
            "getsockopt" if sockopt::makes_descriptor(args) => Effect::MakesSome,
            "prlimit64" if args[2] == 0 || !is_about_files(second) => Effect::Uses,
            "setrlimit" if !is_about_files(first) => Effect::Uses,
            "close_range" if third & CLOSE_RANGE_UNSHARE != 0 => Effect::HidesView,
            // The descriptor is only where the path begins.
            _ if self.effect == Effect::Uses && self.args.contains(&Arg::Path) => Effect::Inspects,
            _ => self.effect,
        }
    }

    /// Returns the descriptors whose open files the [`effect`](Self::effect_of) concerns.
    pub fn affected(&self, args: &[u64; 6]) -> Vec<i32> {
        match self.effect {
            Effect::Opens | Effect::ChangesView => Vec::new(),
            _ => self.descriptors(args).collect(),
        }
    }

    /// Returns the descriptors among the arguments of a call.
    pub fn descriptors(&self, args: &[u64; 6]) -> impl Iterator<Item = i32> {
        let all = self.args.iter().zip(args);
        all.filter_map(|(kind, fd)| (*kind == crate::Arg::Fd).then_some(*fd as i32))
    }
}
