//! Clocks that a time namespace shifts, time_namespaces(7). A program sees the clocks of its home
//! wherever it runs: its body has a time namespace with the difference between home's clocks and
//! the host's.

use std::io;
use std::ops::{Add, Sub};

use nix::sys::time::TimeValLike;
use nix::time::{ClockId, clock_gettime};
use zerocopy::{FromBytes, IntoBytes};

/// Most that the clocks of a guest gain on home's in a day. A greater lead is a time in which home has slept.
pub const DRIFT_MAX: std::time::Duration = std::time::Duration::from_secs(2);

/// CLOCK_MONOTONIC and CLOCK_BOOTTIME in nanoseconds: their values, or the difference between two
/// nodes or namespaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, FromBytes, IntoBytes)]
#[repr(C)]
pub struct Clocks {
    /// CLOCK_MONOTONIC.
    pub monotonic_ns: i64,
    /// CLOCK_BOOTTIME.
    pub boottime_ns: i64,
}

impl Clocks {
    /// Present values on this node.
    pub fn now() -> Clocks {
        // Linux always has these clocks.
        let read = |clock| clock_gettime(clock).map_or(0, |now| now.num_nanoseconds());
        Clocks {
            monotonic_ns: read(ClockId::CLOCK_MONOTONIC),
            boottime_ns: read(ClockId::CLOCK_BOOTTIME),
        }
    }

    /// Returns by how much the clocks of process `pid`'s children are ahead of this process's
    /// clocks. Without a time namespace of its own a process has the same clocks as its children.
    ///
    /// # Errors
    /// The process has ended.
    pub fn ahead_in(pid: i32) -> io::Result<Clocks> {
        Ok(offsets(&pid.to_string())? - offsets("self")?)
    }

    /// Wire form: little-endian, as every node is.
    pub fn to_bytes(self) -> [u8; 16] {
        zerocopy::transmute!(self)
    }

    /// The reverse of [`to_bytes`](Self::to_bytes).
    pub fn from_bytes(bytes: [u8; 16]) -> Clocks {
        zerocopy::transmute!(bytes)
    }

    /// Returns these offsets, raised so that CLOCK_MONOTONIC shows at least `monotonic_ns` from now on.
    pub fn showing_at_least(self, monotonic_ns: i64) -> Clocks {
        let needed = monotonic_ns.saturating_sub(Clocks::now().monotonic_ns);
        Clocks {
            monotonic_ns: self.monotonic_ns.max(needed),
            ..self
        }
    }

    /// Returns by how much these clocks are still behind `others`, or zero.
    pub fn behind(self, others: Clocks) -> std::time::Duration {
        let left = others - self;
        let most = left.monotonic_ns.max(left.boottime_ns);
        std::time::Duration::from_nanos(u64::try_from(most).unwrap_or(0))
    }
}

impl Add for Clocks {
    type Output = Clocks;

    fn add(self, other: Clocks) -> Clocks {
        Clocks {
            monotonic_ns: self.monotonic_ns.saturating_add(other.monotonic_ns),
            boottime_ns: self.boottime_ns.saturating_add(other.boottime_ns),
        }
    }
}

impl Sub for Clocks {
    type Output = Clocks;

    fn sub(self, other: Clocks) -> Clocks {
        Clocks {
            monotonic_ns: self.monotonic_ns.saturating_sub(other.monotonic_ns),
            boottime_ns: self.boottime_ns.saturating_sub(other.boottime_ns),
        }
    }
}

/// Sets the clocks of process `pid`'s future children ahead of this process's clocks. It has just
/// made a time namespace for them.
///
/// # Errors
/// ERANGE: a clock would show a negative time.
pub fn set_ahead(pid: i32, ahead: Clocks) -> io::Result<()> {
    let Clocks {
        monotonic_ns,
        boottime_ns,
    } = offsets("self")? + ahead;
    const SECOND_NS: i64 = 1_000_000_000;
    let line = |clock, ns: i64| {
        let (seconds, rest) = (ns.div_euclid(SECOND_NS), ns.rem_euclid(SECOND_NS));
        format!("{clock} {seconds} {rest}\n")
    };
    // Use one write: the kernel accepts the offsets only once.
    let text = line("monotonic", monotonic_ns) + &line("boottime", boottime_ns);
    std::fs::write(format!("/proc/{pid}/timens_offsets"), text)
}

/// Returns by how much the clocks of a process's children are ahead of the kernel's own.
fn offsets(process: &str) -> io::Result<Clocks> {
    let text = sys::proc_text::read(format!("/proc/{process}/timens_offsets"))?;
    parse(&text).ok_or_else(|| io::Error::other(format!("offsets of clocks: {text:?}")))
}

fn parse(text: &str) -> Option<Clocks> {
    let of = |clock: &str| {
        let line = text.lines().find(|line| line.starts_with(clock))?;
        let mut numbers = line.split_whitespace().skip(1).map(str::parse::<i64>);
        let (seconds, rest) = (numbers.next()?.ok()?, numbers.next()?.ok()?);
        seconds.checked_mul(1_000_000_000)?.checked_add(rest)
    };
    Some(Clocks {
        monotonic_ns: of("monotonic")?,
        boottime_ns: of("boottime")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_read_as_the_kernel_writes_them() {
        let text = "monotonic          -3 500000000\nboottime            7         9\n";
        let clocks = Clocks {
            monotonic_ns: -2_500_000_000,
            boottime_ns: 7_000_000_009,
        };
        assert_eq!(parse(text), Some(clocks));
        assert_eq!(parse("monotonic 1 2\n"), None);
        assert_eq!(Clocks::from_bytes(clocks.to_bytes()), clocks);
        let own = std::process::id() as i32;
        assert_eq!(Clocks::ahead_in(own).ok(), Some(Clocks::default()));
    }

    #[test]
    fn clocks_are_behind_if_one_is() {
        let clocks = |monotonic_ns, boottime_ns| Clocks {
            monotonic_ns,
            boottime_ns,
        };
        let behind = |one: Clocks, other| one.behind(other).as_nanos();
        assert_eq!(behind(clocks(5, 5), clocks(4, 5)), 0);
        assert_eq!(behind(clocks(5, 5), clocks(4, 8)), 3);
        assert!(Clocks::now().behind(Clocks::now()).as_nanos() > 0);
    }
}
