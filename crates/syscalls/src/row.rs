//! Vocabulary of the table: routes, argument kinds and rows.

use crate::command::{self, Command};
use crate::effects::{Effect, Needs};
use crate::interruption::{Interruption, Partial, Wait};
use crate::replay::Replay;

/// Where a system call of a guest is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Route {
    /// By the body itself, at native speed: the filter lets it pass.
    ///
    /// A call of such a row that is notified all the same (a condition of its
    /// filter rule did not hold) goes to its handler, if it has one.
    Here,
    /// By the deputy, at home.
    Home,
    /// By both: the body's kernel and the deputy's must know.
    Both,
    /// By a handler of its own.
    Special,
    /// Nowhere but at home, natively: the process migrates home first.
    GoHome,
}

impl Route {
    /// All routes, in the order in which the coverage page lists them.
    pub const ALL: [Route; 5] = [
        Route::Here,
        Route::Home,
        Route::Both,
        Route::Special,
        Route::GoHome,
    ];

    /// The route's name as written in the design and in the coverage page.
    pub const fn name(self) -> &'static str {
        match self {
            Route::Here => "Here",
            Route::Home => "Home",
            Route::Both => "Both",
            Route::Special => "Special",
            Route::GoHome => "GoHome",
        }
    }
}

/// Number of bytes that an argument points at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// A fixed number of bytes.
    Bytes(u32),
    /// The number of bytes in argument i.
    Arg(u8),
    /// The number of bytes in argument i, after a head of n bytes.
    ArgPlus(u8, u32),
    /// Argument i elements of n bytes.
    Times(u8, u32),
    /// A bitmap of argument i bits, in words of 8 bytes (`fd_set`).
    Bits(u8),
    /// A set of NUMA nodes: a bitmap of one bit less than the value of argument i, in words of 8
    /// bytes (`nodemask`, mbind(2)).
    Nodes(u8),
    /// The number in the u32 that argument i points at; after the call only the number that it
    /// holds then (`socklen_t *`).
    At(u8),
    /// One of two numbers of bytes, by a flag.
    ByFlag {
        /// Index of the argument with the flags.
        arg: u8,
        /// The flag.
        flag: u32,
        /// Bytes if it is not set.
        without: u32,
        /// Bytes if it is set.
        with: u32,
    },
    /// Sets of capabilities, by the version in the header that argument i points at, capget(2).
    Capabilities(u8),
    /// `base` bytes, then `unit` times the u32 found at byte `at` of the thing
    /// itself (`struct file_handle`, `struct fiemap`).
    Counted {
        /// Offset of the count, in bytes from the start.
        at: u8,
        /// Bytes for each counted element.
        unit: u32,
        /// Bytes that are there in any case; covers the count.
        base: u32,
        /// Most that the kernel accepts: for more it reads the count alone, and refuses it.
        max: u32,
    },
    /// `base` bytes, then `unit` times the signed byte found at byte `at` of the thing itself; a
    /// negative one counts nothing (`struct ethtool_link_settings`).
    CountedByte {
        /// Offset of the count, in bytes from the start.
        at: u8,
        /// Bytes for each counted element.
        unit: u32,
        /// Bytes that are there in any case; covers the count.
        base: u32,
    },
}

/// A structure of 16 bytes made of a pointer, a count and perhaps more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nested {
    /// Offset of the pointer, in bytes from the start: 0 or 8.
    pub pointer: u8,
    /// Offset of the count, and its size: 2, 4 or 8 bytes.
    pub count: u8,
    /// Bytes of the count.
    pub count_bytes: u8,
    /// Bytes for each counted element.
    pub unit: u32,
}

impl Nested {
    /// `struct { const sigset_t *mask; size_t bytes; }` of `pselect6`.
    pub const MASK: Nested = Nested {
        pointer: 0,
        count: 8,
        count_bytes: 8,
        unit: 1,
    };
    /// `struct sock_fprog`, a classic BPF program.
    pub const PROGRAM: Nested = Nested {
        pointer: 8,
        count: 0,
        count_bytes: 2,
        unit: 8,
    };
    /// `struct xattr_args`.
    pub const XATTR: Nested = Nested {
        pointer: 0,
        count: 8,
        count_bytes: 4,
        unit: 1,
    };
    /// `struct ifconf`.
    pub const IFCONF: Nested = Nested {
        pointer: 8,
        count: 0,
        count_bytes: 4,
        unit: 1,
    };
}

/// Kind of an argument, which determines the data that travels with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arg {
    /// A number of up to 64 bits.
    Int,
    /// A number of which the kernel reads the lower 32 bits only. Programs leave garbage in the
    /// upper half.
    Int32,
    /// A file descriptor, of the deputy.
    Fd,
    /// An address that is passed as a number and never followed.
    Addr,
    /// A number that may be an address of unknown data. It goes home unchanged if it cannot be an
    /// address, else as an address at which nothing is mapped: a kernel that does not know the
    /// command either returns its error, one that follows the pointer faults.
    Unknown,
    /// NUL-terminated path. One of more than 4096 bytes with its NUL
    /// (`PATH_MAX`) is cut there, without the NUL, so that the home kernel finds
    /// that it is too long.
    Path,
    /// Any other NUL-terminated string, likewise; 4096 bytes are too long for
    /// every call that takes one.
    Str,
    /// Bytes the kernel reads.
    In(Size),
    /// As `In`, but only as much as is mapped, the rest zeros (the data of
    /// `mount`).
    InSome(Size),
    /// As `InSome`; the first n bytes are copied back whatever the result, where
    /// they can be written.
    InSomeHead(Size, u32),
    /// Bytes the kernel writes, all of them, when the call succeeds.
    Out(Size),
    /// Bytes the kernel may write some of: the others stay as they are, unless
    /// they cannot be read.
    OutSome(Size),
    /// Bytes the kernel reads and writes, or writes only sometimes.
    InOut(Size),
    /// As `InOut`, copied back also when the call fails.
    InOutAny(Size),
    /// As `InOutAny`, of which the kernel writes only the first n bytes.
    InOutAnyHead(Size, u32),
    /// A time span of this size which the kernel updates in place whatever the result; memory that
    /// cannot be written is no error (`ppoll`).
    Timeout(u32),
    /// Capacity and unit: only return value times unit bytes are copied back.
    /// The head of an `ArgPlus` capacity comes on top.
    OutRet(Size, u32),
    /// `struct iovec` array the kernel reads from; argument i is the count.
    IovIn(u8),
    /// As `IovIn`; the kernel keeps the memory itself, not what is in it.
    IovKept(u8),
    /// `struct iovec` array the kernel writes to; argument i is the count.
    IovOut(u8),
    /// `struct msghdr` of `sendmsg`.
    MsgIn,
    /// `struct msghdr` of `recvmsg`.
    MsgOut,
    /// `struct mmsghdr` array of `sendmmsg`; argument i is the count.
    MmsgIn(u8),
    /// `struct mmsghdr` array of `recvmmsg`; argument i is the count.
    MmsgOut(u8),
    /// A structure of 16 bytes that points at bytes the kernel reads.
    NestedIn(Nested),
    /// Like `NestedIn`, for bytes that the kernel writes: the number in the structure after the
    /// call; the count is copied back.
    NestedOut(Nested),
    /// Like `NestedIn`, for bytes that the kernel writes: the number that the call returns.
    NestedRet(Nested),
    /// `struct ifreq` that points at a structure the kernel reads and writes. Its first word is a
    /// command; the list has the size for each, and one that is not listed brings the process home.
    InterfaceData(&'static [(u32, Size)]),
    /// `struct sigevent` of `mq_notify`, which with `SIGEV_THREAD` points at a cookie.
    Notification,
    /// NULL-terminated array of strings (argv), for execve.
    Strv,
    /// Decided by another argument: see the command tables.
    ByCommand,
}

/// One system call.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// Number of the call.
    pub nr: u32,
    /// Name of the call, as in the kernel's table.
    pub name: &'static str,
    /// Where the call is executed.
    pub route: Route,
    /// Kinds of its arguments. Arguments beyond the list are numbers.
    pub args: &'static [Arg],
    /// Behaviour that is not honoured, in words a user can act on; empty means fully faithful.
    pub gap: &'static str,
    /// Its timeouts and partial results, which a migration must keep.
    pub interruption: Interruption,
    /// What a host needs to answer it itself; `None`: it never does.
    pub needs: Option<Needs>,
    /// What it does to descriptors, unless its arguments say more: [`Row::effect_of`].
    pub effect: Effect,
    /// Whether it can be repeated or undone, unless its arguments say more: [`Row::replay_of`].
    pub replay: Replay,
}

/// A row made definite for one call: the command tables have been consulted.
#[derive(Clone, Copy, Debug)]
pub struct Resolved {
    /// Where this call is executed.
    pub route: Route,
    /// Kinds of the six arguments; never `ByCommand`.
    pub args: [Arg; 6],
    /// Behaviour that is not honoured for this call.
    pub gap: &'static str,
    /// The command, when the call has commands and this one is known.
    pub command: Option<&'static Command>,
    /// Whether the command is unknown; size and direction are then those encoded in its number.
    pub guessed: bool,
}

impl Row {
    /// The row of a call that a host may answer with these rights.
    pub(crate) const fn needs(mut self, needs: Needs) -> Row {
        self.needs = Some(needs);
        self
    }

    /// The row of a call that has this effect.
    pub(crate) const fn does(mut self, effect: Effect) -> Row {
        self.effect = effect;
        self
    }

    /// The row of a call that can be repeated or undone in this way.
    pub(crate) const fn replays(mut self, replay: Replay) -> Row {
        self.replay = replay;
        self
    }

    /// The row of a call that has this timeout.
    pub(crate) const fn timed(mut self, timeout: Wait) -> Row {
        self.interruption.timeout = Some(timeout);
        self
    }

    /// The row of a call that may wait to receive from a socket in argument `fd`.
    pub(crate) const fn receives(mut self, fd: u8) -> Row {
        self.interruption.receives = Some(fd);
        self
    }

    /// The row of a call that may wait to send to a socket in argument `fd`.
    pub(crate) const fn sends(mut self, fd: u8) -> Row {
        self.interruption.sends = Some(fd);
        self
    }

    /// The row of a call that returns how much of these data it has transferred.
    pub(crate) const fn partial(mut self, partial: Partial) -> Row {
        self.interruption.partial = Some(partial);
        self
    }

    /// The argument kind at `index`; what the row does not name is a number.
    pub const fn arg(&self, index: usize) -> Arg {
        if index < self.args.len() {
            self.args[index]
        } else {
            Arg::Int
        }
    }

    /// Makes the row definite for a call with these arguments.
    pub fn resolve(&self, args: &[u64; 6]) -> Resolved {
        let mut kinds = [Arg::Int; 6];
        for (kind, given) in kinds.iter_mut().zip(self.args) {
            *kind = *given;
        }
        let plain = Resolved {
            route: self.route,
            args: kinds,
            gap: self.gap,
            command: None,
            guessed: false,
        };
        match self.args.iter().position(|a| *a == Arg::ByCommand) {
            None => plain,
            Some(at) => command::resolve(self, args, at, plain),
        }
    }
}
