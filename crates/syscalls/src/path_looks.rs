//! Calls whose result depends only on a path, and on who asks.

use crate::memory::GuestMemory;
use crate::read_only::opens_to_read;
use crate::row::Row;

/// The working directory, where a call takes a descriptor of a directory.
pub const AT_FDCWD: i32 = -100;
const AT_SYMLINK_NOFOLLOW: u32 = 0x100;
const AT_EACCESS: u32 = 0x200;
const AT_EMPTY_PATH: u32 = 0x1000;

/// Calls after which the same path may give a thread another result.
pub const CHANGE_VIEW: [&str; 14] = [
    "chdir",
    "fchdir",
    "chroot",
    "pivot_root",
    "setuid",
    "setgid",
    "setreuid",
    "setregid",
    "setresuid",
    "setresgid",
    "setfsuid",
    "setfsgid",
    "setgroups",
    "capset",
];
/// The same, in ways that cannot be seen from outside.
const HIDE_VIEW: [&str; 4] = [
    "landlock_restrict_self",
    "lsm_set_self_attr",
    "setns",
    "unshare",
];

/// Commands of prctl(2) that take capabilities from the next program: `PR_CAPBSET_DROP`, `PR_SET_SECUREBITS` and
/// `PR_CAP_AMBIENT`.
const DROP_CAPABILITIES: [u32; 3] = [24, 28, 47];

/// Whether the same path may give a thread another result after a call, in ways that cannot be followed.
pub fn hides_view(row: &Row, args: &[u64; 6]) -> bool {
    HIDE_VIEW.contains(&row.name)
        || row.name == "prctl" && DROP_CAPABILITIES.contains(&(args[0] as u32))
}

/// Returns the address for the status, if a call asks for that of the descriptor in its first argument.
pub fn status_place(row: &Row, args: &[u64; 6], memory: &dyn GuestMemory) -> Option<u64> {
    let mut first = [1];
    match row.name {
        "fstat" => Some(args[1]),
        "newfstatat" if args[3] as u32 == AT_EMPTY_PATH => {
            (memory.read(args[1], &mut first).is_ok() && first == [0]).then_some(args[2])
        }
        _ => None,
    }
}

/// What a call wants to know of its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wants {
    /// stat(2), into this address.
    Stat(u64),
    /// lstat(2), into this address.
    LinkStat(u64),
    /// access(2) with this mode.
    Access(usize),
    /// readlink(2), into this address, at most so many bytes.
    Link(u64, usize),
    /// open(2) for reading, with these flags.
    Open(i32),
    /// Something else, which fails if the path leads nowhere.
    Presence,
}

/// A look at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathLook {
    /// Descriptor of the directory where a relative path begins.
    pub directory: i32,
    /// Address of the path.
    pub path: u64,
    /// What the call wants to know.
    pub wants: Wants,
}

/// Describes a call, if it is such a look with usual arguments.
pub fn of(row: &Row, args: &[u64; 6]) -> Option<PathLook> {
    let (directory, [path, first, second]) = match row.name {
        "stat" | "lstat" | "access" | "readlink" | "execve" => {
            (AT_FDCWD, [args[0], args[1], args[2]])
        }
        _ => (args[0] as i32, [args[1], args[2], args[3]]),
    };
    let wants = match (row.name, second as u32) {
        ("stat", _) | ("newfstatat", 0) => Wants::Stat(first),
        ("lstat", _) | ("newfstatat", AT_SYMLINK_NOFOLLOW) => Wants::LinkStat(first),
        ("access" | "faccessat", _) | ("faccessat2", 0 | AT_EACCESS) if (first as u32) < 8 => {
            Wants::Access(first as u32 as usize)
        }
        ("readlink" | "readlinkat", bytes @ 1..0x8000_0000) => Wants::Link(first, bytes as usize),
        ("openat", _) if opens_to_read(row.nr, args) => Wants::Open(first as i32),
        ("execve", _) => Wants::Presence,
        _ => return None,
    };
    Some(PathLook {
        directory,
        path,
        wants,
    })
}
