//! What the first run of a program has seen, so that a [second one](super::reruns) sees the same.
//!
//! Only what precedes an effect counts: whoever has noticed that may have changed the files since, and relies on the program
//! having read them before. Clocks, random numbers and the kernel's own files in `/proc`, `/sys` and `/dev` differ in any two runs.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::time::{ClockId, clock_gettime};
use syscalls::row::Arg;
use syscalls::wire::WireCall;
use vfs::observations::{Found, Observation, PATH_BYTES_MAX, PROGRAM_MAX};

use super::effects::{self, Effect};
use super::outputs::{identity, link};

/// Resolution of the times of a file system that keeps no fractions of a second: that of FAT.
const COARSE_SECONDS: i64 = 2;

/// What a program can ask of an inherited descriptor, and its own output changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Position {
    Offset,
    Length,
}

/// What one forwarded call has shown.
pub(super) enum Seen {
    Path(Observation),
    Position(i32, Position, u64),
    /// Something that cannot be checked later, such as whether a pipe has data.
    Fleeting,
}

/// The observations of one run.
#[derive(Default)]
pub(super) struct Observed {
    /// Those before its last effect, each with whether a change could have left the file's ctime as it was.
    relied_on: Vec<(Arc<Observation>, bool)>,
    /// Those since.
    recent: Vec<Arc<Observation>>,
    /// Those of forwarded calls. The host reports each of its own only once.
    forwarded: HashSet<Arc<Observation>>,
    /// One of the recent ones is missing.
    is_incomplete: bool,
    /// The answers about inherited descriptors, in order.
    positions: BTreeMap<(i32, Position), VecDeque<u64>>,
    count: usize,
}

impl Observed {
    fn has_room_for(&mut self, more: usize) -> bool {
        self.count = self.count.saturating_add(more);
        self.is_incomplete |= self.count > PROGRAM_MAX;
        !self.is_incomplete
    }

    /// Adds what the host has answered. `None`: that is not known.
    pub(super) fn add_reported(&mut self, all: Option<Vec<Arc<Observation>>>) {
        match all {
            Some(all) if self.has_room_for(all.len()) => self.recent.extend(all),
            _ => self.is_incomplete = true,
        }
    }

    pub(super) fn add(&mut self, seen: Seen) {
        match seen {
            Seen::Path(one) if self.forwarded.contains(&one) => {}
            Seen::Path(one) if one.path.len() <= PATH_BYTES_MAX && self.has_room_for(1) => {
                let one = Arc::new(one);
                self.forwarded.insert(Arc::clone(&one));
                self.recent.push(one);
            }
            Seen::Position(fd, what, value) if self.has_room_for(1) => {
                let answers = self.positions.entry((fd, what)).or_default();
                answers.push_back(value);
            }
            _ => self.is_incomplete = true,
        }
    }

    /// Records that an effect is about to show. Returns whether all that precedes it can be checked later.
    pub(super) fn precede_effect(&mut self) -> bool {
        if !self.recent.is_empty() {
            // The clock from which files get their times.
            let Ok(now) = clock_gettime(ClockId::CLOCK_REALTIME_COARSE) else {
                return false;
            };
            let now = (now.tv_sec(), now.tv_nsec() as u32);
            for one in self.recent.drain(..) {
                let is_racy = is_racy(one.found, now);
                self.relied_on.push((one, is_racy));
            }
        }
        !self.is_incomplete
    }

    /// Takes the next answer that the first run has had about descriptor `fd`.
    pub(super) fn next_position(&mut self, fd: i32, what: Position) -> Option<u64> {
        self.positions.get_mut(&(fd, what))?.pop_front()
    }

    /// Takes what a second run has to find unchanged.
    pub(super) fn inputs(&self) -> Inputs {
        Inputs(self.relied_on.clone())
    }
}

/// Whether a file that changes `now` could keep the ctime with which it was `found`.
fn is_racy(found: Found, now: (i64, u32)) -> bool {
    let Found::Content { changed, .. } = found else {
        return false;
    };
    let is_near = changed.0.abs_diff(now.0) <= COARSE_SECONDS.unsigned_abs();
    is_near && (changed >= now || changed.1 == 0)
}

/// The observations on which the effects of a run rest.
pub(super) struct Inputs(Vec<(Arc<Observation>, bool)>);

impl Inputs {
    /// Checks that all are as they were, but for the program's `own` files.
    ///
    /// # Errors
    /// Which has changed, for the user.
    pub(super) fn check(&self, own: &[(u64, u64)]) -> Result<(), String> {
        for (one, is_racy) in &self.0 {
            let path = Path::new(OsStr::from_bytes(&one.path));
            let is_same = match (stat(path, one.follows), one.found) {
                (Some(meta), _) if own.contains(&identity(&meta)) => true,
                (None, Found::Nothing) | (Some(_), Found::Something) => true,
                (Some(meta), Found::Inode(inode)) => meta.ino() == inode,
                (Some(meta), found) => !is_racy && content(&meta) == found,
                (None, _) => false,
            };
            if !is_same {
                return Err(format!("{} has changed", path.display()));
            }
        }
        Ok(())
    }
}

fn stat(path: &Path, follows: bool) -> Option<Metadata> {
    match follows {
        true => fs::metadata(path).ok(),
        false => fs::symlink_metadata(path).ok(),
    }
}

fn content(meta: &Metadata) -> Found {
    Found::Content {
        inode: meta.ino(),
        changed: (meta.ctime(), meta.ctime_nsec() as u32),
    }
}

/// Describes what `path` names now, to a program that examines or `opens` it.
fn observe(path: PathBuf, follows: bool, opens: bool) -> Seen {
    let found = match stat(&path, follows) {
        None => Found::Nothing,
        Some(meta) if meta.is_file() || meta.is_symlink() || meta.is_dir() && opens => {
            content(&meta)
        }
        Some(meta) => Found::Inode(meta.ino()),
    };
    Seen::Path(Observation {
        path: path.into_os_string().into_vec(),
        follows,
        found,
    })
}

pub(super) fn is_kernels(path: &Path) -> bool {
    ["/proc", "/sys", "/dev"]
        .iter()
        .any(|top| path.starts_with(top))
        && !path.starts_with("/dev/shm")
}

/// Returns what a forwarded call of process `pid` with this `result` has shown. `is_inherited` tells its descriptors apart.
pub(super) fn of_call(
    pid: i32,
    call: &WireCall<'_>,
    result: i64,
    is_inherited: impl Fn(i32) -> bool,
) -> Option<Seen> {
    let (row, args) = (syscalls::row(call.nr)?, call.args);
    let path_at = row.args.iter().position(|arg| *arg == Arg::Path);
    if let Some(index) = path_at
        && let Some(path) = call.path(index)
    {
        let base = if index == 0 {
            libc::AT_FDCWD
        } else {
            args[0] as i32
        };
        return of_lookup(pid, call, (base, path), result);
    }
    match i64::from(call.nr) {
        libc::SYS_poll | libc::SYS_ppoll => {
            // Each `struct pollfd` has a descriptor, and then the events to wait for.
            let bytes = (args[1] as u32 as usize) * size_of::<libc::pollfd>();
            let waits = |[a, b, c, d, events @ .., _, _]: &[u8; 8]| {
                *events != [0, 0] && is_inherited(i32::from_ne_bytes([*a, *b, *c, *d]))
            };
            let is_fleeting = call.input(0, bytes)?.as_chunks().0.iter().any(waits);
            is_fleeting.then_some(Seen::Fleeting)
        }
        libc::SYS_select | libc::SYS_pselect6 => (args[0] as i32 > 0).then_some(Seen::Fleeting),
        libc::SYS_epoll_ctl => {
            (result == 0 && is_inherited(args[2] as i32)).then_some(Seen::Fleeting)
        }
        nr => {
            let fd = row.descriptors(&args).next()?;
            if result < 0 || !is_inherited(fd) {
                return None;
            }
            of_inherited(pid, nr, fd, result)
        }
    }
}

fn of_lookup(
    pid: i32,
    call: &WireCall<'_>,
    (base, path): (i32, &Path),
    result: i64,
) -> Option<Seen> {
    let effect = effects::of(call);
    if result >= 0 && matches!(effect, Effect::OpensOutput { .. }) {
        return None;
    }
    let opened = (result >= 0 && effect == Effect::OpensInput).then_some(result as i32);
    let path = match base {
        _ if path.is_absolute() => Ok(path.to_owned()),
        libc::AT_FDCWD => fs::read_link(format!("/proc/{pid}/cwd")).map(|start| start.join(path)),
        fd => fs::read_link(link(pid, fd)).map(|start| start.join(path)),
    };
    let Ok(path) = path else {
        return Some(Seen::Fleeting);
    };
    if !is_kernels(&path) {
        return Some(observe(path, effects::follows_link(call), opened.is_some()));
    }
    // `/dev/stdin` and its like lead to other files, and `fdinfo` shows offsets.
    let target = fs::read_link(link(pid, opened?)).ok()?;
    match is_kernels(&target) {
        true => target
            .iter()
            .any(|name| name == "fdinfo")
            .then_some(Seen::Fleeting),
        false => Some(observe(target, true, true)),
    }
}

/// Returns what call `nr` has shown of the inherited descriptor `fd`.
fn of_inherited(pid: i32, nr: i64, fd: i32, result: i64) -> Option<Seen> {
    let regular = || fs::metadata(link(pid, fd)).ok().filter(Metadata::is_file);
    match nr {
        libc::SYS_lseek => Some(Seen::Position(fd, Position::Offset, result.cast_unsigned())),
        libc::SYS_fstat | libc::SYS_newfstatat | libc::SYS_statx if (1..=2).contains(&fd) => {
            Some(Seen::Position(fd, Position::Length, regular()?.len()))
        }
        libc::SYS_fstat
        | libc::SYS_newfstatat
        | libc::SYS_statx
        | libc::SYS_pread64
        | libc::SYS_preadv
        | libc::SYS_preadv2 => regular().map(|_| observe(link(pid, fd), true, true)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ctime_proves_nothing_until_its_clock_has_ticked() {
        let racy = |changed| is_racy(Found::Content { inode: 1, changed }, (100, 500));
        let times = [
            (100, 499),
            (100, 500),
            (100, 501),
            (99, 0),
            (97, 0),
            (200, 1),
        ];
        assert_eq!(times.map(racy), [false, true, true, true, false, false]);
    }
}
