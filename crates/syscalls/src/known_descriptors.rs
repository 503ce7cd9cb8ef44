//! Follows the calls of a process with one thread, to know which descriptor its next open returns, and the positions
//! of its regular files.

use std::collections::BTreeMap;

use crate::descriptor_use::named;
use crate::read_only::only_looks;
use crate::row::{Route, Row};

/// Descriptors from this one on are not followed.
const END: u32 = u128::BITS;
const F_SETFD: u64 = 2;
const TCGETS: u64 = 0x5401;

/// What is known of the descriptors of a process; at first nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KnownDescriptors {
    /// Of those below this one it is known whether they are free. The process's limit allows them all.
    known_end: u32,
    /// The free ones of them, a bit each.
    free: u128,
    /// Those that were opened by a path. A read of another one may make descriptors, as in fanotify(7).
    by_path: u128,
    /// Positions, as far as only calls of this process move them.
    positions: BTreeMap<i32, u64>,
}

fn bit(fd: i32) -> u128 {
    1u128.checked_shl(fd as u32).unwrap_or(0)
}

/// Returns the result of lseek(2) in a regular file at `position`, if it is the same for all of them: every file system
/// allows positions below 2 GiB.
pub fn sought(position: u64, &[_, distance, from, ..]: &[u64; 6]) -> Option<i32> {
    let from = *[0, position].get(from as u32 as usize)?;
    from.checked_add_signed(distance as i64)?.try_into().ok()
}

impl KnownDescriptors {
    /// These descriptors are `free`, a bit each, and the others below the last of them are open.
    pub fn with_free(free: u64) -> KnownDescriptors {
        KnownDescriptors {
            known_end: u64::BITS - free.leading_zeros(),
            free: free.into(),
            ..Default::default()
        }
    }

    /// Returns the descriptor that the next open returns.
    pub fn lowest_free(&self) -> Option<i32> {
        (self.free != 0).then(|| self.free.trailing_zeros() as i32)
    }

    /// An open has returned `fd`.
    pub fn opened(&mut self, fd: i32) {
        self.free &= !bit(fd.saturating_add(1)).wrapping_sub(1);
        self.known_end = self.known_end.max(END.min(fd as u32 + 1));
        self.by_path |= bit(fd);
        self.positions.remove(&fd);
    }

    /// `fd` is a regular file that does not append, and has this position.
    pub fn set_position(&mut self, fd: i32, position: u64) {
        self.positions.insert(fd, position);
    }

    /// Returns the positions before and after lseek(2) with these arguments.
    pub fn seek(&self, args: &[u64; 6]) -> Option<(u64, i32)> {
        let position = *self.positions.get(&(args[0] as i32))?;
        Some((position, sought(position, args)?))
    }

    /// Learns from a call with this result.
    pub fn follow(&mut self, row: &Row, args: &[u64; 6], result: i64) {
        let (fd, done) = (args[0] as i32, u64::try_from(result).ok());
        match row.name {
            "openat" | "open" if result >= 0 => self.opened(result as i32),
            "close" if result == 0 => {
                self.free |= if (fd as u32) < self.known_end {
                    bit(fd)
                } else {
                    0
                };
                self.by_path &= !bit(fd);
                self.positions.remove(&fd);
            }
            "read" | "readv" | "write" | "writev" => {
                self.positions
                    .entry(fd)
                    .and_modify(|position| *position = position.saturating_add(done.unwrap_or(0)));
                if row.name.starts_with("read") && self.by_path & bit(fd) == 0 {
                    (self.known_end, self.free) = (0, 0);
                }
            }
            "lseek" => drop(
                self.positions
                    .entry(fd)
                    .and_modify(|position| *position = done.unwrap_or(*position)),
            ),
            "openat" | "open" | "pread64" | "pwrite64" | "mmap" | "getdents64" | "rt_sigaction"
            | "getrusage" | "unlink" | "umask" | "wait4" | "uname" | "times" => {}
            "prlimit64" if args[2] == 0 => {}
            "fcntl" if args[1] == F_SETFD => {}
            "ioctl" if result < 0 || args[1] == TCGETS => {}
            _ if row.route == Route::Here || only_looks(row.nr, args) => {}
            "close_range" => *self = KnownDescriptors::default(),
            _ => {
                (self.known_end, self.free) = (0, 0);
                for fd in named(row, args) {
                    self.by_path &= !bit(fd);
                    self.positions.remove(&fd);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::X86_64;

    fn call(known: &mut KnownDescriptors, name: &str, fd: u64, result: i64) {
        known.follow(
            X86_64.iter().find(|row| row.name == name).expect(name),
            &[fd, 0, 0, 0, 0, 0],
            result,
        );
    }

    #[test]
    fn the_lowest_free_descriptor_is_known_or_not_guessed() {
        let mut known = KnownDescriptors::with_free(0b101000);
        for (name, fd, result, expected) in [
            ("openat", 0, -2, Some(3)),
            ("openat", 0, 3, Some(5)),
            ("openat", 0, 5, None),
            ("close", 7, 0, None),
            ("close", 5, 0, Some(5)),
            ("read", 3, 9, Some(5)),
            ("close", 2, 0, Some(2)),
            ("read", 4, 24, None),
            ("close", 3, 0, None),
            ("openat", 0, 600, None),
            ("close", 600, 0, None),
            ("close", 127, 0, Some(127)),
            ("recvmsg", 4, 1, None),
        ] {
            call(&mut known, name, fd, result);
            assert_eq!(known.lowest_free(), expected, "{name} of {fd}");
        }
    }

    #[test]
    fn a_position_is_followed_until_an_unknown_call() {
        let mut known = KnownDescriptors::default();
        known.set_position(3, 0);
        for (name, result) in [
            ("lseek", 100),
            ("write", 9),
            ("read", -14),
            ("pwrite64", 5),
            ("lseek", -22),
        ] {
            call(&mut known, name, 3, result);
        }
        let seek = |distance: i64, from| known.seek(&[3, distance as u64, from, 0, 0, 0]);
        assert_eq!(
            [seek(-9, 1), seek(7, 0)],
            [Some((109, 100)), Some((109, 7))]
        );
        assert_eq!([seek(-110, 1), seek(0, 2), seek(1 << 31, 0)], [None; 3]);
        call(&mut known, "sendfile", 3, 1);
        assert_eq!(known.seek(&[3, 0, 1, 0, 0, 0]), None);
    }
}
