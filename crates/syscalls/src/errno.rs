//! Error numbers of the kernel, as guests see them.

use std::fmt;

/// An error number: what a system call answers, positive.
///
/// A number, not an enumeration: the home kernel may be newer than this program.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Errno(pub i32);

/// Defines constants with the numbers that libc has.
macro_rules! errnos {
    ($($name:ident)*) => {
        $(#[doc = concat!("`", stringify!($name), "`.")] pub const $name: Errno = Errno(libc::$name);)*
    };
}

/// The numbers that only a tracer sees, which no library has: each with its name and its message.
const RESTARTS: [(Errno, &str, &str); 4] = [
    (
        Errno::ERESTARTSYS,
        "ERESTARTSYS",
        "To be restarted if SA_RESTART is set",
    ),
    (Errno(513), "ERESTARTNOINTR", "To be restarted"),
    (
        Errno(514),
        "ERESTARTNOHAND",
        "To be restarted if no handler",
    ),
    (Errno(516), "ERESTART_RESTARTBLOCK", "Interrupted by signal"),
];

impl Errno {
    errnos!(E2BIG EAGAIN EFAULT EINTR EINVAL EIO ENOENT EPIPE);
    /// The call is made again after a handler with `SA_RESTART`.
    pub const ERESTARTSYS: Errno = Errno(512);

    /// The largest error number a system call can answer.
    pub const MAX: i32 = 4095;

    /// The name, such as `ENOENT`.
    pub fn name(self) -> Option<String> {
        self.describe().map(|(name, _)| name)
    }

    fn describe(self) -> Option<(String, &'static str)> {
        if let Some((_, name, text)) = RESTARTS.iter().find(|(errno, _, _)| *errno == self) {
            return Some(((*name).to_owned(), text));
        }
        match nix::errno::Errno::from_raw(self.0) {
            nix::errno::Errno::UnknownErrno => None,
            known => Some((format!("{known:?}"), known.desc())),
        }
    }

    /// The value a system call returns for this error.
    pub const fn as_return(self) -> i64 {
        -(self.0 as i64)
    }

    /// The error in the return value of a system call, if it is one.
    pub const fn from_return(ret: i64) -> Option<Errno> {
        if ret < 0 && ret >= -(Self::MAX as i64) {
            Some(Errno(-ret as i32))
        } else {
            None
        }
    }
}

impl fmt::Display for Errno {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.describe() {
            Some((name, text)) => write!(f, "{name} ({text})"),
            None => write!(f, "error {}", self.0),
        }
    }
}

impl fmt::Debug for Errno {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_that_no_library_knows_are_shown() {
        assert_eq!(Errno(513).to_string(), "ERESTARTNOINTR (To be restarted)");
        assert_eq!(Errno(999).to_string(), "error 999");
    }

    #[test]
    fn return_values_convert() {
        assert_eq!(Errno::from_return(-2), Some(Errno::ENOENT));
        assert_eq!(Errno::from_return(0), None);
        assert_eq!(Errno::from_return(-4096), None);
        assert_eq!(Errno::EFAULT.as_return(), -14);
        assert_eq!(
            Errno::ENOENT.to_string(),
            "ENOENT (No such file or directory)"
        );
    }
}
