//! Follows the calls of a process with one thread, to know which descriptor its next open returns.

use crate::descriptors::HIGH;
use crate::read_only::only_looks;
use crate::row::{Route, Row};

/// Calls that neither make nor close a descriptor, besides those that only look or are executed on the host.
const HARMLESS: [&str; 11] = [
    "read",
    "write",
    "pread64",
    "pwrite64",
    "lseek",
    "mmap",
    "getdents64",
    "rt_sigaction",
    "getrusage",
    "unlink",
    "umask",
];

/// What is known of the lowest descriptors.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Lowest {
    /// Nothing.
    #[default]
    Unknown,
    /// This one and all below it are open.
    Taken(i32),
    /// This is the lowest free one.
    Free(i32),
}

impl Lowest {
    /// Returns what is known after a call with this result.
    pub fn after(self, row: &Row, args: &[u64; 6], result: i64) -> Lowest {
        match (row.name, self) {
            ("openat" | "open", _) if result < 0 => self,
            // Home has to see a process approach high descriptors.
            ("openat" | "open", _) if result < i64::from(HIGH / 2) => Lowest::Taken(result as i32),
            ("close", Lowest::Taken(known) | Lowest::Free(known)) if result == 0 => {
                match args[0] as i32 {
                    closed if closed <= known => Lowest::Free(closed),
                    _ => self,
                }
            }
            ("prlimit64", _) if args[2] == 0 => self,
            ("ioctl", _) if result < 0 => self,
            _ if row.route == Route::Here
                || only_looks(row.nr, args)
                || HARMLESS.contains(&row.name) =>
            {
                self
            }
            _ => Lowest::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Lowest::{Free, Taken, Unknown};
    use crate::table::X86_64;

    #[test]
    fn only_a_close_below_the_last_open_tells() {
        let mut known = Unknown;
        for (name, fd, result, expected) in [
            ("close", 3, 0, Unknown),
            ("openat", 0, 5, Taken(5)),
            ("close", 7, 0, Taken(5)),
            ("close", 5, 0, Free(5)),
            ("openat", 0, -2, Free(5)),
            ("write", 1, 9, Free(5)),
            ("close", 2, 0, Free(2)),
            ("recvmsg", 4, 1, Unknown),
            ("openat", 0, 600, Unknown),
        ] {
            let row = X86_64.iter().find(|row| row.name == name);
            known = row.map_or(Free(-1), |row| {
                known.after(row, &[fd, 0, 0, 0, 0, 0], result)
            });
            assert_eq!(known, expected, "{name}");
        }
    }
}
