//! The calls that a host may answer itself, decoded from their arguments. Whatever is unusual, such as a bad pointer or
//! an unknown flag, is left to home.

use libc::{AT_EACCESS, AT_EMPTY_PATH, AT_FDCWD, AT_NO_AUTOMOUNT, AT_SYMLINK_NOFOLLOW};
use syscalls::effects::Needs;
use syscalls::{GuestMemory, Row, USER_END};

use crate::attrs::{self, Format};
use crate::path::PATH_MAX;

/// The kernel's `O_LARGEFILE`, which glibc defines as 0.
pub(crate) const O_LARGEFILE: i32 = 0o100000;
/// Flags with which a host opens a file itself.
pub const OPEN_FLAGS: i32 = libc::O_NOCTTY
    | libc::O_NONBLOCK
    | O_LARGEFILE
    | libc::O_CLOEXEC
    | libc::O_DIRECTORY
    | libc::O_NOFOLLOW;
/// Most bytes of one read or write: `MAX_RW_COUNT`.
const TRANSFER_MAX: u64 = 0x7fff_f000;

/// A call, without the address of its buffer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "fd, offset and their like need no words")]
pub enum Call {
    /// Resolves `path` from the directory `base`, or `AT_FDCWD`.
    Lookup {
        base: i32,
        path: Vec<u8>,
        follows: bool,
        query: Query,
    },
    /// Any other open(2), which home makes.
    OpenAtHome { flags: i32 },
    /// getcwd(2).
    Cwd { room: u64 },
    /// getuid(2), geteuid(2), getgid(2), getegid(2).
    Id(IdKind),
    /// read(2), pread(2).
    Read {
        fd: i32,
        offset: Option<u64>,
        bytes: u64,
    },
    /// write(2), pwrite(2).
    Write {
        fd: i32,
        offset: Option<u64>,
        bytes: u64,
    },
    /// Any other call about one descriptor.
    Descriptor(i32, Command),
}

/// Index into [`View::ids`](crate::messages::View::ids).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "they need no words")]
pub enum IdKind {
    User,
    Group,
}

/// What a lookup wants to know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Query {
    /// stat(2) and its like.
    Attrs(Format),
    /// access(2) with this mode.
    Access(i32),
    /// readlink(2) into so many bytes.
    Target(usize),
    /// open(2) for reading, with these flags.
    Open(i32),
    /// execve(2), which is answered only if the path leads nowhere.
    Execute,
}

/// What a call does with a descriptor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "named after their calls")]
pub enum Command {
    Attrs(Format),
    /// getdents64(2) into so many bytes.
    List(usize),
    Seek {
        offset: i64,
        whence: i32,
    },
    Close,
    Dup {
        target: Target,
        cloexec: bool,
    },
    GetCloexec,
    SetCloexec(bool),
    GetFlags,
    /// `TCGETS`, by which isatty(3) asks.
    IsTerminal,
    /// posix_fadvise(2) about a pattern of reads.
    Advise,
}

/// The number of a duplicate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The first free one from this on.
    From(i32),
    /// This one, which is closed first.
    Exactly(i32),
}

impl Call {
    /// Returns the call, and the address of its buffer.
    pub fn decode(row: &Row, args: &[u64; 6], memory: &dyn GuestMemory) -> Option<(Call, u64)> {
        let nr = i64::from(row.nr);
        let [fd, at, bytes, offset, ..] = *args;
        let transfer = || {
            let has_offset = matches!(nr, libc::SYS_pread64 | libc::SYS_pwrite64);
            let is_usual = (1..=TRANSFER_MAX).contains(&bytes)
                && at.checked_add(bytes)? <= USER_END
                && !(has_offset && offset >> 62 != 0);
            is_usual.then_some((fd as i32, has_offset.then_some(offset)))
        };
        match row.needs? {
            Needs::Lookup => lookup(nr, args, memory),
            Needs::Read => transfer().map(|(fd, offset)| (Call::Read { fd, offset, bytes }, at)),
            Needs::Write => transfer().map(|(fd, offset)| (Call::Write { fd, offset, bytes }, at)),
            Needs::FdTable => {
                let at = if nr == libc::SYS_ioctl { args[2] } else { at };
                Some((Call::Descriptor(fd as i32, command(nr, args)?), at))
            }
            Needs::View => Some(match nr {
                libc::SYS_getcwd => (Call::Cwd { room: args[1] }, args[0]),
                libc::SYS_getuid | libc::SYS_geteuid => (Call::Id(IdKind::User), 0),
                libc::SYS_getgid | libc::SYS_getegid => (Call::Id(IdKind::Group), 0),
                _ => return None,
            }),
        }
    }
}

fn command(nr: i64, &[_, first, second, third, ..]: &[u64; 6]) -> Option<Command> {
    const FIONCLEX: i32 = 0x5450;
    const FIOCLEX: i32 = 0x5451;
    const TCGETS: i32 = 0x5401;
    let dup = |target: fn(i32) -> Target, number: u64, cloexec| {
        let target = target(i32::try_from(number).ok()?);
        Some(Command::Dup { target, cloexec })
    };
    Some(match (nr, first as i32) {
        (libc::SYS_fstat, _) => Command::Attrs(Format::Stat),
        (libc::SYS_getdents64, _) => Command::List(i32::try_from(second).ok()? as usize),
        (libc::SYS_lseek, _) => Command::Seek {
            offset: first as i64,
            whence: second as i32,
        },
        (libc::SYS_close, _) => Command::Close,
        (libc::SYS_dup, _) => dup(Target::From, 0, false)?,
        (libc::SYS_dup2, _) => dup(Target::Exactly, first, false)?,
        (libc::SYS_dup3, _) if second as i32 & !libc::O_CLOEXEC == 0 => {
            dup(Target::Exactly, first, second as i32 != 0)?
        }
        (libc::SYS_fcntl, libc::F_DUPFD) => dup(Target::From, second, false)?,
        (libc::SYS_fcntl, libc::F_DUPFD_CLOEXEC) => dup(Target::From, second, true)?,
        (libc::SYS_fcntl, libc::F_GETFD) => Command::GetCloexec,
        (libc::SYS_fcntl, libc::F_SETFD) => Command::SetCloexec(second & 1 != 0),
        (libc::SYS_fcntl, libc::F_GETFL) => Command::GetFlags,
        (libc::SYS_ioctl, FIONCLEX) => Command::SetCloexec(false),
        (libc::SYS_ioctl, FIOCLEX) => Command::SetCloexec(true),
        (libc::SYS_ioctl, TCGETS) => Command::IsTerminal,
        (libc::SYS_fadvise64, _) if second as i64 >= 0 && third as u32 <= 2 => Command::Advise,
        _ => return None,
    })
}

fn lookup(nr: i64, args: &[u64; 6], memory: &dyn GuestMemory) -> Option<(Call, u64)> {
    let (base, [path, first, second, third]) = match nr {
        libc::SYS_open
        | libc::SYS_stat
        | libc::SYS_lstat
        | libc::SYS_access
        | libc::SYS_readlink
        | libc::SYS_execve => (AT_FDCWD, [args[0], args[1], args[2], 0]),
        _ => (args[0] as i32, [args[1], args[2], args[3], args[4]]),
    };
    let stat = Query::Attrs(Format::Stat);
    let of_stat = AT_SYMLINK_NOFOLLOW | AT_EMPTY_PATH | AT_NO_AUTOMOUNT;
    let (query, at, flags, known) = match nr {
        libc::SYS_stat => (stat, first, 0, 0),
        libc::SYS_lstat => (stat, first, AT_SYMLINK_NOFOLLOW, of_stat),
        libc::SYS_newfstatat => (stat, first, second as i32, of_stat),
        libc::SYS_statx if second as u32 & !attrs::MASK == 0 => {
            let query = Query::Attrs(Format::Statx(second as u32));
            (query, third, first as i32, of_stat)
        }
        libc::SYS_access | libc::SYS_faccessat => (Query::Access(first as i32), 0, 0, 0),
        libc::SYS_faccessat2 => (Query::Access(first as i32), 0, second as i32, AT_EACCESS),
        libc::SYS_readlink | libc::SYS_readlinkat if second as i32 > 0 => {
            let query = Query::Target(second as i32 as usize);
            (query, first, AT_SYMLINK_NOFOLLOW, AT_SYMLINK_NOFOLLOW)
        }
        libc::SYS_open | libc::SYS_openat => match first as i32 {
            flags if flags & !OPEN_FLAGS != 0 => return Some((Call::OpenAtHome { flags }, 0)),
            flags if flags & libc::O_NOFOLLOW == 0 => (Query::Open(flags), 0, 0, 0),
            flags => (
                Query::Open(flags),
                0,
                AT_SYMLINK_NOFOLLOW,
                AT_SYMLINK_NOFOLLOW,
            ),
        },
        libc::SYS_execve => (Query::Execute, 0, 0, 0),
        _ => return None,
    };
    let is_valid = flags & !known == 0 && !matches!(query, Query::Access(..0 | 8..));
    let path = text(memory, path).filter(|_| is_valid)?;
    let call = match (query, path.is_empty()) {
        (Query::Attrs(format), true) if flags & AT_EMPTY_PATH != 0 && base >= 0 => {
            Call::Descriptor(base, Command::Attrs(format))
        }
        (_, true) => return None,
        _ => Call::Lookup {
            base,
            path,
            follows: flags & AT_SYMLINK_NOFOLLOW == 0,
            query,
        },
    };
    Some((call, at))
}

/// Reads a path. Most are short.
fn text(memory: &dyn GuestMemory, at: u64) -> Option<Vec<u8>> {
    [256, PATH_MAX].into_iter().find_map(|room| {
        let mut text = vec![0; room];
        let read = memory.read_some(at, &mut text);
        text.truncate(text[..read].iter().position(|byte| *byte == 0)?);
        Some(text)
    })
}
