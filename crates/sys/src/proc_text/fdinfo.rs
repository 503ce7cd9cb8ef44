//! proc_pid_fdinfo(5).

use std::io;

/// What the kernel shows of one descriptor.
#[derive(Debug, Clone, Default)]
pub struct FdInfo(pub String);

/// A lock or a lease that is held through a descriptor, in the words of proc_locks(5).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lock<'a> {
    /// `POSIX`, `OFDLCK`, `FLOCK`, or a kind of lease.
    pub kind: &'a str,
    /// `READ` or `WRITE`.
    pub mode: &'a str,
    /// Offset of the first byte.
    pub first: i64,
    /// Offset of the last byte; `None`: the end of the file.
    pub last: Option<i64>,
}

/// An entry in the interest list of an epoll instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interest {
    /// The number that the descriptor had when it was added.
    pub fd: i32,
    /// `events` of `struct epoll_event`.
    pub events: u32,
    /// `data` of `struct epoll_event`.
    pub data: u64,
    /// Inode of the watched file.
    pub inode: u64,
}

impl FdInfo {
    /// Reads descriptor `fd` of process `pid`.
    ///
    /// # Errors
    /// The descriptor is closed, or the process hides it.
    pub fn of(pid: i32, fd: i32) -> io::Result<FdInfo> {
        super::read(format!("/proc/{pid}/fdinfo/{fd}")).map(FdInfo)
    }

    /// Reads the descriptors of process `pid`, except those that are closed meanwhile.
    ///
    /// # Errors
    /// The process is gone, or hides them.
    pub fn all(pid: i32) -> io::Result<impl Iterator<Item = FdInfo>> {
        let fds = super::numbers_in(format!("/proc/{pid}/fdinfo"))?;
        Ok(fds.filter_map(move |fd| FdInfo::of(pid, fd).ok()))
    }

    /// Returns the value of the line that begins with `name`.
    pub fn field(&self, name: &str) -> Option<&str> {
        super::status_field(&self.0, name)
    }

    /// As [`field`](Self::field), for a number.
    pub fn number(&self, name: &str, radix: u32) -> Option<u64> {
        u64::from_str_radix(self.field(name)?, radix).ok()
    }

    /// Returns the flags of open(2), with `O_CLOEXEC`.
    pub fn flags(&self) -> Option<i32> {
        self.number("flags:", 8).map(|flags| flags as i32)
    }

    /// Returns the file offset.
    pub fn position(&self) -> Option<u64> {
        self.number("pos:", 10)
    }

    /// Whether descriptors wait in this Unix socket (`SCM_RIGHTS`).
    pub fn has_queued_descriptors(&self) -> bool {
        self.field("scm_fds:").is_some_and(|count| count != "0")
    }

    /// Whether a lock or lease of any kind is held through it.
    pub fn has_lock(&self) -> bool {
        self.field("lock:").is_some()
    }

    /// Whether the process holds a record lock through it, fcntl_locking(2).
    pub fn has_record_lock(&self) -> bool {
        self.locks().any(|lock| lock.kind == "POSIX")
    }

    /// Returns its locks and leases.
    pub fn locks(&self) -> impl Iterator<Item = Lock<'_>> {
        self.lines("lock:").filter_map(|words| {
            let [_, kind, _, mode, .., first, last] = words[..] else {
                return None;
            };
            Some(Lock {
                kind,
                mode,
                first: first.parse().ok()?,
                // Otherwise "EOF".
                last: last.parse().ok(),
            })
        })
    }

    /// Returns the interest list of an epoll instance. `None`: a line is malformed.
    pub fn interests(&self) -> Option<Vec<Interest>> {
        let interest = |words: Vec<&str>| {
            let [fd, _, events, _, data, ..] = words[..] else {
                return None;
            };
            Some(Interest {
                fd: fd.parse().ok()?,
                events: u32::from_str_radix(events, 16).ok()?,
                data: u64::from_str_radix(data, 16).ok()?,
                inode: hex_word(&words, "ino:")?,
            })
        };
        self.lines("tfd:").map(interest).collect()
    }

    /// Returns inode and events of each watch of inotify(7) or fanotify(7).
    pub fn watches(&self) -> Vec<(u64, u64)> {
        let watch = |words: Vec<&str>| hex_word(&words, "ino:").zip(hex_word(&words, "mask:"));
        self.lines("").filter_map(watch).collect()
    }

    /// Returns the further words of each line that begins with `name`.
    fn lines(&self, name: &'static str) -> impl Iterator<Item = Vec<&str>> {
        let lines = self.0.lines();
        lines.filter_map(move |line| Some(line.strip_prefix(name)?.split_whitespace().collect()))
    }
}

fn hex_word(words: &[&str], name: &str) -> Option<u64> {
    u64::from_str_radix(words.iter().find_map(|word| word.strip_prefix(name))?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_as_the_kernel_writes_them() {
        let text = "pos:\t7\nflags:\t02000002\nino:\t15\nscm_fds: 0\n\
            lock:\t1: POSIX  ADVISORY  READ  4711 08:01:42 7 19\n\
            lock:\t2: FLOCK  ADVISORY  WRITE 4711 08:01:42 0 EOF\n\
            tfd:        5 events:       19 data:       74253d2500  pos:0 ino:61af sdev:7\n\
            inotify wd:3 ino:9e7e sdev:800013 mask:8 ignored_mask:0\n";
        let info = FdInfo(text.into());
        assert_eq!(info.position(), Some(7));
        assert_eq!(info.flags(), Some(libc::O_RDWR | libc::O_CLOEXEC));
        assert!(info.has_record_lock() && !info.has_queued_descriptors());
        let ranges = Vec::from_iter(info.locks().map(|lock| (lock.mode, lock.first, lock.last)));
        assert_eq!(ranges, [("READ", 7, Some(19)), ("WRITE", 0, None)]);
        let interest = Interest {
            fd: 5,
            events: 0x19,
            data: 0x74_253d_2500,
            inode: 0x61af,
        };
        assert_eq!(info.interests(), Some(vec![interest]));
        assert_eq!(info.watches(), [(0x9e7e, 8)]);
        let cut = FdInfo("lock:\t1: POSIX\ntfd: 5\n".into());
        assert_eq!((cut.locks().count(), cut.interests()), (0, None));
    }
}
