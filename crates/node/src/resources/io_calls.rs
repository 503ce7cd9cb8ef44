//! Estimates the traffic that a process at home would cause as a guest, from the kernel's counts: proc_pid_io(5) and
//! proc_pid_stat(5).

use std::os::unix::fs::FileTypeExt;

use cluster::link::Traffic;
use sys::proc_text::fdinfo::FdInfo;
use sys::proc_text::stat::{Field, Stat};

/// Mean size from which reads are taken to be sequential, in bytes, and how many of those share a round trip.
const SEQUENTIAL_BYTES: f64 = 4096.0;
const READ_AHEAD: f64 = 16.0;
/// Reads and writes of a program's start are mostly for files, which its host caches: so many, and their round trips.
const FIRST_CALLS: f64 = 200.0;
const FIRST_ROUND_TRIPS: f64 = 10.0;
/// Descriptors below this one are examined for files that are being read.
const STREAMS_END: i32 = 8;
/// Calls that the kernel serves in a clock tick of system time, such as stat and open.
const CALLS_IN_TICK: f64 = 2000.0;
/// The flag of a process that has executed no program since its fork: `PF_FORKNOEXEC`.
const FORKED: u32 = 0x40;

/// Returns the traffic of process `pid` so far; none of one that is not for us to see.
pub fn at_home(pid: i32) -> Traffic {
    let read = |file| sys::proc_text::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    // The file of the whole process includes its children that have ended.
    let threads = sys::process::threads(pid);
    let streamed: f64 = (0..STREAMS_END)
        .map(|fd| read_of(&FdInfo::of(pid, fd).unwrap_or_default()))
        .sum();
    let stat = read("stat".to_owned());
    let is_fork = Stat::of(&stat)
        .get(Field::Flags)
        .is_some_and(|flags: u32| flags & FORKED != 0);
    let of_thread = |tid| counted(&read(format!("task/{tid}/io")), streamed, is_fork);
    let counted = threads
        .into_iter()
        .map(of_thread)
        .fold(Traffic::default(), |sum, one| sum + one);
    counted + Traffic::of_round_trips(uncounted(&stat))
}

/// The same for a task. Its host answers all calls, and keeps the files that it reads.
pub fn of_task(pid: i32) -> Traffic {
    let io = sys::proc_text::read(format!("/proc/{pid}/task/{pid}/io")).unwrap_or_default();
    let all = counted(&io, 0.0, false);
    let input = std::fs::metadata(format!("/proc/{pid}/fd/0"));
    let is_stream = input.is_ok_and(|it| it.file_type().is_fifo() || it.file_type().is_socket());
    Traffic {
        round_trips: 0.0,
        outbound: if is_stream { all.outbound } else { 0.0 },
        inbound: all.inbound,
    }
}

/// Position of a descriptor that only reads.
fn read_of(info: &FdInfo) -> f64 {
    let only_reads = info.flags().is_some_and(|flags| flags & 3 == 0);
    info.position().filter(|_| only_reads).unwrap_or(0) as f64
}

/// Traffic of reads and writes; `streamed` bytes came from files that are still open. A fork has no start.
fn counted(io: &str, streamed: f64, is_fork: bool) -> Traffic {
    let count = |name: &str| {
        let line = io.lines().find_map(|line| line.strip_prefix(name));
        line.and_then(|count| count.trim().parse::<u64>().ok())
            .unwrap_or(0) as f64
    };
    let (outbound, mut reads) = (count("rchar:"), count("syscr:"));
    if outbound >= reads * SEQUENTIAL_BYTES {
        let others = reads * (1.0 - streamed / outbound.max(1.0)).max(0.0);
        reads = reads.min(others.min(FIRST_CALLS) + reads / READ_AHEAD);
    }
    let calls = reads + count("syscw:");
    Traffic {
        round_trips: match is_fork {
            true => calls,
            false => calls.min(FIRST_ROUND_TRIPS) + (calls - FIRST_CALLS).max(0.0),
        },
        outbound,
        inbound: count("wchar:"),
    }
}

/// Other calls. The kernel does not count them, but a process that makes many has more system time than page faults explain.
fn uncounted(stat: &str) -> f64 {
    /// Page faults that take a tick, on a slow virtual machine.
    const FAULTS_IN_TICK: f64 = 2000.0;
    let stat = Stat::of(stat);
    let [faults, user, system] = [Field::MinorFaults, Field::UserTicks, Field::SystemTicks]
        .map(|field| stat.get::<u64>(field).unwrap_or(0) as f64);
    // Ticks are samples: one, and a few per cent, say nothing.
    (system - 1.0 - user / 10.0 - faults / FAULTS_IN_TICK).max(0.0) * CALLS_IN_TICK
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequential_reads_share_round_trips_and_writes_do_not() {
        let io = |bytes: u64, streamed| {
            counted(
                &format!("rchar: {bytes}\nwchar: 20\nsyscr: 1600\nsyscw: 4\n"),
                streamed,
                false,
            )
        };
        assert_eq!(
            (io(1600, 0.0).round_trips, io(1600, 0.0).inbound),
            (1414.0, 20.0)
        );
        assert_eq!(io(1600 * 8192, 0.0).round_trips, 114.0);
        let read_of = |text: &str| read_of(&FdInfo(text.into()));
        let streamed =
            read_of("pos:\t13107200\nflags:\t0104000\n") + read_of("pos:\t9\nflags:\t0100001\n");
        assert_eq!(io(1600 * 8192, streamed).round_trips, 10.0);
        assert_eq!(counted("syscr: x", 0.0, false), Traffic::default());
        let few = |is_fork| counted("rchar: 90\nsyscr: 90\nsyscw: 30\n", 0.0, is_fork).round_trips;
        assert_eq!([few(false), few(true)], [10.0, 120.0]);
    }

    #[test]
    fn system_time_means_calls_unless_page_faults_explain_it() {
        let calls = |faults: u32, user: u32, system: u32| {
            uncounted(&format!(
                "7 (a) b) R 1 1 1 0 -1 0 {faults} 0 0 0 {user} {system} 0 0"
            ))
        };
        assert_eq!(calls(0, 10, 52), 50.0 * CALLS_IN_TICK);
        assert_eq!([calls(100_000, 10, 50), calls(0, 100, 5)], [0.0; 2]);
    }
}
