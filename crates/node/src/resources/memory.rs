//! Memory of this node: how much there is, how much is free, and how fast it is taken.
//!
//! A node has the smallest of these: the machine's memory, the limit of a cgroup, the configured
//! limit. Guests and processes of own jobs count towards the configured limit, everything that the
//! kernel counts towards the others.

use std::collections::HashSet;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::Context;
use cluster::load::NodeId;
use cluster::memory_in_transit::{Footprints, Seen};
use procfs::{Current, FromBufRead, MemoryPressure};
use sys::PAGE_BYTES;

use crate::resources::cgroup::Cgroups;
use crate::resources::copy_on_write::Overlap;

/// Smallest memory limit of a node, in bytes.
pub const LIMIT_MIN: u64 = 16 << 20;
/// Period over which pressure is measured: a shorter one is mere chance.
const PRESSURE_OVER: Duration = Duration::from_secs(1);
/// Key in [`Footprints`] for growth that belongs to no process: of the machine or a cgroup.
const REST: u64 = u64::MAX;
/// The only node in the measurements of this file.
const HERE: NodeId = NodeId(0);

/// Memory of this node.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Memory {
    /// All of it, in bytes.
    pub total: u64,
    /// Free or at once reclaimable, in bytes.
    pub free: u64,
    /// Memory of guests and the processes of own jobs, in bytes.
    pub used: u64,
    /// Bytes by which what is in use grows in a second; not what comes with processes that move.
    pub growth: f64,
    /// Share of time in which some process waited for memory, 0 to 1.
    pub pressure: f64,
}

impl Memory {
    /// Whether it will last for some seconds, so that it need not be watched closely.
    pub fn is_ample(&self) -> bool {
        self.free as f64 > f64::from(1 << 30) + 10.0 * self.growth
    }
}

/// A process that counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counted {
    /// Pid of the process.
    pub pid: u32,
    /// Whether its memory is arriving or leaving.
    pub moving: bool,
}

/// One of the limits that a node has, with what counts towards it; in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Limit {
    total: u64,
    free: u64,
}

/// Measures the memory of one node.
#[derive(Debug)]
pub struct Meter {
    /// Configured limit.
    limit: Option<u64>,
    /// `None`: a node that is a part of this machine and has only what is configured.
    machine: Option<Cgroups>,
    began: Instant,
    prints: Footprints,
    overlap: Overlap,
    waited: Option<(Instant, u64)>,
    pressure: f64,
}

impl Meter {
    /// Meter of this machine, of whose memory the node uses at most `limit` bytes.
    pub fn of_machine(limit: Option<u64>) -> Meter {
        Meter::new(limit, Some(Cgroups::own()))
    }

    /// Of a private node, which is nothing but its processes.
    pub fn of_part(limit: u64) -> Meter {
        Meter::new(Some(limit), None)
    }

    fn new(limit: Option<u64>, machine: Option<Cgroups>) -> Meter {
        Meter {
            limit,
            machine,
            began: Instant::now(),
            prints: Footprints::default(),
            overlap: Overlap::default(),
            waited: None,
            pressure: 0.0,
        }
    }

    /// Measures, with these processes: guests and those of own jobs.
    pub fn measure(&mut self, processes: &[Counted]) -> Memory {
        let now = self.began.elapsed();
        let mut used = 0_u64;
        for Counted { pid, moving } in processes {
            // The process may have ended: it counts as 0.
            let memory = resident(*pid).unwrap_or(0);
            used = used.saturating_add(memory);
            self.see(u64::from(*pid), *moving, memory, now);
        }
        // The overlap is dear to measure, and only a configured limit that is near needs it.
        let mut charged = used;
        if self.limit.is_some_and(|limit| used > limit / 2) {
            let pids = Vec::from_iter(processes.iter().map(|process| process.pid));
            charged = used.saturating_sub(self.overlap.measure(&pids));
        }
        let mut limits: Vec<Limit> = self
            .limit
            .iter()
            .map(|limit| Limit::of(*limit, charged))
            .collect();
        if let Some(cgroups) = &self.machine {
            let info = fs::read_to_string("/proc/meminfo").unwrap_or_default();
            let zfs = fs::read_to_string("/proc/spl/kstat/zfs/arcstats").unwrap_or_default();
            limits.push(machine_of(&info, &zfs));
            for bound in cgroups.bounds() {
                limits.push(Limit::of(bound.limit, bound.used));
            }
        }
        // Growth outside the processes counts where memory is scarcest.
        let scarce = (0..limits.len()).min_by_key(|at| limits[*at].free);
        if let Some(at) = scarce.filter(|at| *at > 0 || self.limit.is_none()) {
            let all = limits[at].total - limits[at].free;
            let rest = all.saturating_sub(used);
            self.see(REST - at as u64, false, rest, now);
        }
        let pids: HashSet<u64> = processes.iter().map(|p| u64::from(p.pid)).collect();
        let is_there = |id: u64| id > u64::from(u32::MAX) || pids.contains(&id);
        self.prints.looked(is_there, now);
        self.press();
        let total = limits.iter().map(|limit| limit.total).min().unwrap_or(0);
        let free = limits.iter().map(|limit| limit.free).min().unwrap_or(0);
        Memory {
            total,
            free: free.min(total),
            used: charged,
            growth: self.prints.growth_of_all(),
            pressure: self.pressure,
        }
    }

    fn see(&mut self, process: u64, moving: bool, memory: u64, now: Duration) {
        let seen = Seen {
            here: HERE,
            moving,
            memory,
        };
        self.prints.see(process, seen, now);
    }

    /// Time that processes have waited for memory since the last measurement, of the machine or the
    /// cgroup, whichever is worse.
    fn press(&mut self) {
        let Some(cgroups) = &self.machine else {
            return;
        };
        let now = Instant::now();
        if self
            .waited
            .is_some_and(|(at, _)| now.duration_since(at) < PRESSURE_OVER)
        {
            return;
        }
        let own = cgroups.pressure().unwrap_or_default();
        let both = [
            MemoryPressure::current(),
            MemoryPressure::from_buf_read(own.as_bytes()),
        ];
        let waited = both
            .iter()
            .flatten()
            .map(|it| it.some.total)
            .max()
            .unwrap_or(0);
        if let Some((at, before)) = self.waited {
            let passed = now.duration_since(at).as_micros() as f64;
            self.pressure = (waited.saturating_sub(before) as f64 / passed).clamp(0.0, 1.0);
        }
        self.waited = Some((now, waited));
    }
}

impl Limit {
    fn of(total: u64, used: u64) -> Limit {
        let free = total.saturating_sub(used);
        Limit { total, free }
    }
}

/// Bytes of a process that are no pages of files; `None` if it has ended.
pub fn resident(pid: u32) -> Option<u64> {
    let pages = sys::proc_text::pages(pid.cast_signed())?;
    Some(pages.resident.saturating_sub(pages.shared) * PAGE_BYTES)
}

/// In a text as of proc_meminfo(5), and one as of ZFS's `arcstats`. What is missing is 0.
fn machine_of(info: &str, zfs: &str) -> Limit {
    let bytes = |name| sys::proc_text::size_field(info, name).unwrap_or(0);
    let cache = |name: &str| {
        let line = zfs.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().last()?.parse::<u64>().ok()
    };
    // ZFS shrinks its cache to `c_min` on demand, but `MemAvailable` leaves that out.
    let reclaimable = cache("size ")
        .zip(cache("c_min "))
        .map_or(0, |(size, least)| size.saturating_sub(least));
    let total = bytes("MemTotal:");
    Limit {
        total,
        free: bytes("MemAvailable:")
            .saturating_add(reclaimable)
            .min(total),
    }
}

/// Valid values of a memory limit, in words.
pub const LIMIT_WORDS: &str =
    "a number of bytes with K, M, G or T for powers of 1024, at least 16M";

/// The limit that a user has written.
///
/// # Errors
/// It is none, with what is allowed.
pub fn limit(text: &str) -> anyhow::Result<u64> {
    let (digits, shift) = match text.to_ascii_uppercase().char_indices().last() {
        Some((at, 'K')) => (&text[..at], 10),
        Some((at, 'M')) => (&text[..at], 20),
        Some((at, 'G')) => (&text[..at], 30),
        Some((at, 'T')) => (&text[..at], 40),
        _ => (text, 0),
    };
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    let number = digits.parse::<u64>().ok().filter(|_| is_number);
    let bytes = number.and_then(|number| number.checked_mul(1 << shift));
    let bytes = bytes.filter(|bytes| (LIMIT_MIN..=1 << 60).contains(bytes));
    bytes.with_context(|| format!("\"{text}\" is not {LIMIT_WORDS}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_read() {
        let info = "MemTotal:  2000 kB\nMemFree: 1 kB\nMemAvailable:   500 kB\n";
        let expected = Limit {
            total: 2000 * 1024,
            free: 500 * 1024,
        };
        assert_eq!(machine_of(info, ""), expected);
        let zfs = "name type data\nc_min  4  1024\ndata_size  4  7\nsize  4  4096\n";
        assert_eq!(machine_of(info, zfs).free, 503 * 1024);
        assert_eq!(machine_of("", ""), Limit::default());
    }

    #[test]
    fn limits_are_read_or_refused_with_what_is_allowed() {
        for (text, bytes) in [
            ("16777216", 16 << 20),
            ("512M", 512 << 20),
            ("2G", 2 << 30),
            ("2g", 2 << 30),
            ("1T", 1 << 40),
            ("32768K", 32 << 20),
        ] {
            assert_eq!(limit(text).unwrap(), bytes, "{text}");
        }
        for text in [
            "",
            "M",
            "15M",
            "-1G",
            "+1G",
            "1.5G",
            "99999999T",
            "1 G",
            "G1",
            "1Ä",
        ] {
            let error = limit(text).unwrap_err().to_string();
            assert!(error.contains("at least 16M"), "{text}: {error}");
        }
    }

    #[test]
    fn the_smallest_limit_counts() {
        let own = Counted {
            pid: std::process::id(),
            moving: false,
        };
        let all = Meter::of_machine(None).measure(&[own]);
        assert!(all.total > LIMIT_MIN && all.free > 0);
        let mut limited = Meter::of_machine(Some(LIMIT_MIN));
        let memory = limited.measure(&[own]);
        let used = resident(own.pid).unwrap();
        assert_eq!(memory.total, LIMIT_MIN);
        assert!(memory.free <= LIMIT_MIN && memory.free > 0 && used > 0);
        assert_eq!(Meter::of_part(LIMIT_MIN).measure(&[]).free, LIMIT_MIN);
    }

    #[test]
    fn growth_of_the_processes_counts_and_what_moves_does_not() {
        for (moving, expected) in [(false, true), (true, false)] {
            let mut meter = Meter::of_part(1 << 40);
            let own = Counted {
                pid: std::process::id(),
                moving,
            };
            let _ = meter.measure(&[own]);
            let more = std::hint::black_box(vec![7_u8; 64 << 20]);
            std::thread::sleep(Duration::from_millis(5));
            let memory = meter.measure(&[own]);
            assert_eq!(memory.growth > 1e6, expected, "{memory:?}");
            drop(more);
        }
    }
}
