//! Two columns of the table: which rights a host needs to answer a call itself, and what the call does to descriptors
//! when home executes it.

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
    /// A recent answer to the same call.
    Snapshot,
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

/// Commands of ioctl(2) that leave descriptors as they are: `TCGETS`, `TIOCGPGRP`, `TIOCGWINSZ`.
const INSPECTING_IOCTLS: [u32; 3] = [0x5401, 0x540f, 0x5413];
/// `FIONREAD`, which depends on the offset, `FIONCLEX` and `FIOCLEX`.
const TRANSFERRING_IOCTLS: [u32; 3] = [0x541b, 0x5450, 0x5451];
/// Commands of prctl(2) that take capabilities from the next program: `PR_CAPBSET_DROP`, `PR_SET_SECUREBITS` and
/// `PR_CAP_AMBIENT`.
const DROP_CAPABILITIES: [u32; 3] = [24, 28, 47];
/// `RLIMIT_FSIZE` and `RLIMIT_NOFILE`.
const FILE_LIMITS: [u32; 2] = [1, 7];
const SO_PEERPIDFD: u32 = 77;
const SOL_SCTP: u32 = 132;

impl Row {
    /// Returns the effect of a call with these arguments.
    pub fn effect_of(&self, args: &[u64; 6]) -> Effect {
        let [first, second, third] = [0, 1, 2].map(|index| args[index] as u32);
        match (self.name, second) {
            // F_DUPFD, F_DUPFD_CLOEXEC; F_GETFD, F_GETFL; F_SETFD; F_SETLK, F_SETLKW.
            ("fcntl", 0 | 1030) => Effect::Makes,
            ("fcntl", 1 | 3) => Effect::Inspects,
            ("fcntl", 2) => Effect::Transfers,
            ("fcntl", 6 | 7) => Effect::Locks,
            ("ioctl", command) if INSPECTING_IOCTLS.contains(&command) => Effect::Inspects,
            ("ioctl", command) if TRANSFERRING_IOCTLS.contains(&command) => Effect::Transfers,
            ("getsockopt", level) if level == SOL_SCTP || third == SO_PEERPIDFD => {
                Effect::MakesSome
            }
            ("prctl", _) if DROP_CAPABILITIES.contains(&first) => Effect::HidesView,
            ("prlimit64", resource) if args[2] == 0 || !FILE_LIMITS.contains(&resource) => {
                Effect::Uses
            }
            ("setrlimit", _) if !FILE_LIMITS.contains(&first) => Effect::Uses,
            // CLOSE_RANGE_UNSHARE.
            ("close_range", _) if third & 2 != 0 => Effect::HidesView,
            // The descriptor is only where the path begins.
            _ if self.effect == Effect::Uses && self.args.contains(&Arg::Path) => Effect::Inspects,
            _ => self.effect,
        }
    }

    /// Returns the descriptors whose open files the [`effect`](Self::effect_of) concerns.
    pub fn affected(&self, args: &[u64; 6]) -> Vec<i32> {
        match self.effect {
            Effect::Opens | Effect::ChangesView => Vec::new(),
            _ => crate::descriptor_use::named(self, args).collect(),
        }
    }

    /// Whether the result of a call can tell that another process has got to some point.
    pub fn may_inform(&self, args: &[u64; 6]) -> bool {
        let is_about_itself = match self.name {
            "fcntl" | "ioctl" => self.effect_of(args) == Effect::Inspects,
            "close" | "rt_sigaction" | "uname" | "sched_getaffinity" => true,
            _ => matches!(self.needs, Some(Needs::View | Needs::Snapshot)),
        };
        !is_about_itself
    }

    /// Whether a call has no effect at all, so that it may be made twice.
    pub fn only_looks(&self, args: &[u64; 6]) -> bool {
        const LOOKS: [&str; 12] = [
            "stat",
            "fstat",
            "lstat",
            "newfstatat",
            "statx",
            "access",
            "faccessat",
            "faccessat2",
            "readlink",
            "readlinkat",
            "getrlimit",
            "sysinfo",
        ];
        self.needs == Some(Needs::View) && !self.effect.changes_view()
            || LOOKS.contains(&self.name)
            || matches!(self.name, "fcntl" | "ioctl") && self.effect_of(args) == Effect::Inspects
    }
}
