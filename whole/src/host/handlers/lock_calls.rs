//! The system calls about locks, of 64-bit and of 32-bit programs, and what each asks for.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;

use replica::{Family, Level};
use sys::seccomp::watch::{Action, Row, When};

use crate::host::calls::Call;
use crate::shared::record;

/// The numbers of these calls on i386. The filter holds back no native call with one of them.
const FLOCK_32: i64 = 143;
const FCNTL_32: [i64; 2] = [55, 221];
/// The commands of fcntl(2) that test for a lock, and that set one, at once or after waiting.
const TESTS: [i32; 2] = [libc::F_GETLK, libc::F_OFD_GETLK];
const SETS: [i32; 3] = [libc::F_SETLK, libc::F_OFD_SETLK, F_SETLK64];
const WAITS: [i32; 3] = [libc::F_SETLKW, libc::F_OFD_SETLKW, F_SETLKW64];
const F_SETLK64: i32 = 13;
const F_SETLKW64: i32 = 14;

/// What a call asks for.
pub(crate) struct Wanted {
    pub(crate) family: Family,
    pub(crate) level: Level,
    pub(crate) waits: bool,
}

/// Returns the rows of the filter, for native calls and for those of i386.
pub(crate) fn rows() -> [Vec<Row>; 2] {
    let flock = |nr| (nr, When::Always, Action::Notify);
    let fcntl = |nr, command: i32| (nr, When::Is(1, command as u32), Action::Notify);
    let changes = || SETS.into_iter().chain(WAITS);
    let native = (TESTS.into_iter().chain(changes())).map(|it| fcntl(libc::SYS_fcntl, it));
    let i386 = FCNTL_32.map(|nr| changes().map(move |command| fcntl(nr, command)));
    [
        native.chain([flock(libc::SYS_flock)]).collect(),
        (i386.into_iter().flatten().chain([flock(FLOCK_32)])).collect(),
    ]
}

fn is_flock(call: &Call<'_>) -> bool {
    [libc::SYS_flock, FLOCK_32].contains(&call.number())
}

pub(crate) fn is_about_lock(call: &Call<'_>) -> bool {
    is_flock(call) || call.number() == libc::SYS_fcntl || FCNTL_32.contains(&call.number())
}

/// Whether a call only asks who has a lock.
pub(crate) fn is_test(call: &Call<'_>) -> bool {
    !is_flock(call) && TESTS.contains(&(call.argument(1) as i32))
}

/// Returns what a call that is no test asks for. `None`: the kernel refuses it.
pub(crate) fn wanted(call: &Call<'_>) -> io::Result<Option<Wanted>> {
    let command = call.argument(1) as i32;
    if is_flock(call) {
        let level = match command & !libc::LOCK_NB {
            libc::LOCK_UN => Level::Free,
            libc::LOCK_SH => Level::Shared,
            libc::LOCK_EX => Level::Exclusive,
            _ => return Ok(None),
        };
        return Ok(Some(Wanted {
            family: Family::Flock,
            level,
            waits: command & libc::LOCK_NB == 0,
        }));
    }
    // The structures of all ABIs begin with the type.
    let mut kind = [0; 2];
    sys::vm::read_exact(call.thread(), call.argument(2), &mut kind)?;
    let is_writable = || {
        call.with_link(0, |link| {
            Ok(fs::symlink_metadata(link)?.mode() & libc::S_IWUSR != 0)
        })
    };
    let level = match record::level(i16::from_ne_bytes(kind)) {
        Some(Level::Free) => Level::Free,
        // SQLite's readers write into shared memory, which cannot cross.
        Some(_) if is_writable()? => Level::Exclusive,
        Some(Level::Shared) => Level::Shared,
        _ => return Ok(None),
    };
    Ok(Some(Wanted {
        family: Family::Record,
        level,
        waits: WAITS.contains(&command),
    }))
}
