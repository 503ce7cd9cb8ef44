//! The one change that would make a job faster, if its figures show one: a pure function of those.

use crate::accounting::idle_time::Cause;
use crate::accounting::report::{self, Figures};
use crate::accounting::waits::{FILE_COPY, Target};

/// Waits for home matter if they take more than one part in so many of the job.
const NOTABLE_SHARE: u64 = 5;

/// Calls that the delegation of a path answers.
const LOOKUPS: &[&str] = &[
    "openat",
    "open",
    "newfstatat",
    "stat",
    "lstat",
    "access",
    "faccessat",
    "faccessat2",
    "readlink",
    "readlinkat",
];
const READS: &[&str] = &["read", "pread64", "readv"];
const WRITES: &[&str] = &["write", "pwrite64", "writev"];

/// Calls by which a database guards its file.
const LOCKS: &[&str] = &["fcntl", "flock", "fsync", "fdatasync"];
/// Calls that change a directory.
const CHANGES: &[&str] = &[
    "mkdir",
    "mkdirat",
    "unlink",
    "unlinkat",
    "rename",
    "renameat",
    "renameat2",
    "rmdir",
];
/// Calls of an event loop, and of the messages that it passes.
const MESSAGES: &[&str] = &[
    "epoll_wait",
    "epoll_pwait",
    "epoll_ctl",
    "poll",
    "ppoll",
    "select",
    "pselect6",
    "sendto",
    "sendmsg",
    "recvfrom",
    "recvmsg",
];
/// Calls by which a process starts a program and waits for it.
const STARTS: &[&str] = &[
    "clone", "clone3", "fork", "vfork", "execve", "wait4", "waitid", "pipe2",
];

/// Returns the advice, with its reason.
pub(crate) fn advice(figures: &Figures) -> Option<String> {
    let has_children = figures.totals.processes > 1;
    let cause = match &figures.idle_cause {
        Some(Cause::NothingComputes | Cause::Logins) => None,
        Some(Cause::CountsHome) if !has_children => Some(&Cause::FewProcesses),
        None if figures.options.ignores_hosts && has_children && figures.cores() > 0.5 => {
            Some(&Cause::CountsHome)
        }
        cause => cause.as_ref(),
    };
    let cause = match cause {
        None | Some(Cause::FirstRun | Cause::HomeIsBusy) if waits_for_calls(figures) => {
            figures.distance.as_ref().or(cause)
        }
        // More processes would not help one that mostly waits.
        Some(Cause::FewProcesses)
            if waits_for_calls(figures)
                && figures.waited().distance_us > figures.elapsed_us / 2 =>
        {
            figures.distance.as_ref().or(cause)
        }
        // A worker that waits for home does not count as one that computes.
        Some(Cause::SerialPhases)
            if waits_for_calls(figures) && figures.waited().distance_us > figures.away_us() =>
        {
            figures.distance.as_ref().or(cause)
        }
        cause => cause,
    };
    let for_cause = |cause: &Cause| match cause {
        Cause::Distance(ms) => for_distance(figures, *ms),
        _ => None,
    };
    for_waits(figures)
        .or_else(|| cause.and_then(for_cause))
        .or_else(|| cause.map(|cause| cause.explain(&figures.command)))
}

/// Says what `--whole` would do for the job, if that is clearly faster, or the advice names it.
pub(crate) fn for_whole(figures: &Figures) -> Option<String> {
    let (host, us) = figures.whole.as_ref()?;
    let is_faster = *us < figures.elapsed_us - figures.elapsed_us / NOTABLE_SHARE;
    let gain = match is_faster {
        true => "",
        false if advice(figures)?.contains("--whole") => ", which leaves home free",
        false => return None,
    };
    let time = report::time(*us);
    Some(format!(
        "{host} would take about {time} from the second run on{gain}"
    ))
}

/// Names the habit that has cost the job most of its round trips of `ms` milliseconds, if one stands out.
fn for_distance(figures: &Figures, ms: u32) -> Option<String> {
    let calls = || figures.calls.iter().filter(|(call, _)| *call != FILE_COPY);
    let cost_us = |kinds: &[&[&str]]| {
        let meant = calls().filter(|(call, _)| kinds.iter().any(|kind| kind.contains(call)));
        meant.fold(0, |sum, (_, cost)| cost.distance_us.saturating_add(sum))
    };
    let is_stream = |target: &Target| matches!(target, Target::Pipe | Target::Socket);
    let streams = figures.targets.iter().filter(|(it, _)| is_stream(it));
    let streams_us = streams.fold(0, |sum, (_, us)| us.saturating_add(sum));
    let directory = figures.targets.iter().find(|(it, _)| !is_stream(it));
    let files = directory.map_or("files".to_owned(), |(it, _)| {
        format!("files in {}", report::name(it))
    });
    let data_us = cost_us(&[READS, WRITES]);
    let habits = [
        (
            // A database looks at its file and its journal with each lock.
            cost_us(&[LOCKS]).saturating_mul(2),
            format!("each lock or sync of {files}"),
            "keep such a database in memory, or use fewer transactions",
        ),
        (
            cost_us(&[MESSAGES]).saturating_add(data_us.min(streams_us)),
            "each message through a pipe or socket".to_owned(),
            "give each worker larger pieces of work, or let it write to a file",
        ),
        (
            cost_us(&[LOOKUPS, CHANGES]),
            format!("each lookup of {files} that the host has not cached"),
            "a second run finds unchanged files cached, but not those that the job makes",
        ),
        (
            data_us.saturating_sub(streams_us),
            format!("each read or write of {files} that are shared or changing"),
            "give each process a file of its own, or larger buffers",
        ),
        (
            cost_us(&[STARTS]),
            "each start of a program".to_owned(),
            "let each program do more, as with `xargs -n`",
        ),
    ];
    let is_polled = |(it, _): &&(Target, u64)| matches!(it, Target::Directory(path) if path.starts_with("/sys/fs/cgroup"));
    let polling = (
        directory.filter(is_polled).map_or(0, |(_, us)| *us),
        "each look at the limits of its cgroup".to_owned(),
        "a JVM stops that with `-XX:-UseContainerSupport`",
    );
    let all = habits.into_iter().chain([polling]);
    let (us, habit, remedy) = all.max_by_key(|(us, ..)| *us)?;
    let all_us = calls().fold(0, |sum, (_, cost)| cost.distance_us.saturating_add(sum));
    (us > all_us / 3 && us > notable_us(figures) / 4)
        .then(|| format!("{habit} costs a round trip of {ms} ms: {remedy}"))
}

/// Whether guests have waited long for round trips, and longer than for the copies that a second run is spared.
fn waits_for_calls(figures: &Figures) -> bool {
    let copies = figures.calls.iter().find(|(call, _)| *call == FILE_COPY);
    let copies_us = copies.map_or(0, |(_, cost)| cost.distance_us);
    figures.waited().distance_us.saturating_sub(copies_us) > notable_us(figures).max(copies_us)
}

fn notable_us(figures: &Figures) -> u64 {
    figures.away_us().max(figures.elapsed_us) / NOTABLE_SHARE
}

/// Advises a job whose guests have lost much by waiting for home.
fn for_waits(figures: &Figures) -> Option<String> {
    let (call, _) = figures
        .calls
        .first()
        .filter(|_| figures.waited().distance_us > notable_us(figures))?;
    let (options, is_lookup) = (figures.options, LOOKUPS.contains(call));
    let turned_off = [
        (
            "--no-read-ahead",
            options.no_read_ahead && (is_lookup || READS.contains(call)),
        ),
        ("--path-cache off", options.no_path_cache && is_lookup),
        (
            "--no-write-behind",
            options.no_write_behind && WRITES.contains(call),
        ),
    ];
    match turned_off.iter().find(|(_, matters)| *matters) {
        Some((option, _)) => Some(format!("{call} waited longest: leave out {option}")),
        None if options.is_sent_away && *call == FILE_COPY => {
            Some(Cause::FirstRun.explain(&figures.command))
        }
        None if options.is_sent_away && figures.waited().distance_us > figures.away_us() => Some(
            "the command waited for home longer than it computed: run it with --home".to_owned(),
        ),
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accounting::waits::CallCost;

    const SECOND: u64 = 1_000_000;

    /// Returns the advice for a job of 10 s that has used 9 s on a host, and has waited so many `seconds` in `call`.
    fn with(call: &'static str, seconds: u64, change: impl FnOnce(&mut Figures)) -> String {
        let mut figures = Figures {
            elapsed_us: 10 * SECOND,
            cpu_away_us: vec![("far".into(), 9 * SECOND)],
            calls: vec![(
                call,
                CallCost {
                    round_trips: 1000,
                    distance_us: seconds * SECOND,
                },
            )],
            ..Figures::default()
        };
        figures.totals.processes = 9;
        change(&mut figures);
        advice(&figures).unwrap_or_default()
    }

    #[test]
    fn a_job_that_spreads_is_never_advised_to_stay() {
        assert_eq!(
            with("openat", 20, |f| f.totals.downtime_us = 30 * SECOND),
            ""
        );
        assert!(with("openat", 20, |f| f.options.is_sent_away = true).ends_with("--home"));
        assert!(with(FILE_COPY, 20, |f| f.options.is_sent_away = true).starts_with("first run"));
    }

    #[test]
    fn idle_hosts_are_advised_on_by_their_cause() {
        assert!(
            with("read", 0, |f| f.idle_cause = Some(Cause::HomeIsBusy))
                .starts_with("home is the bottleneck")
        );
        assert!(with("read", 0, |f| f.options.ignores_hosts = true).contains("mosexec -j"));
        assert_eq!(
            with("read", 0, |f| f.idle_cause = Some(Cause::NothingComputes)),
            ""
        );
    }

    #[test]
    fn a_job_that_waits_for_far_hosts_is_not_advised_to_run_again() {
        let far = |call| {
            with(call, 20, |f| {
                (f.idle_cause, f.distance) = (Some(Cause::FirstRun), Some(Cause::Distance(10)))
            })
        };
        assert!(far("getpriority").starts_with("a round trip to the hosts takes 10 ms"));
        assert!(far(FILE_COPY).starts_with("first run"));
    }

    #[test]
    fn workers_that_mostly_wait_are_not_taken_for_a_serial_phase() {
        let after = |seconds| {
            with("flock", seconds, |f| {
                (f.idle_cause, f.distance) = (Some(Cause::SerialPhases), Some(Cause::Distance(10)))
            })
        };
        assert!(after(12).starts_with("each lock") && after(3).contains("serial phases"));
    }

    #[test]
    fn the_habit_that_costs_the_round_trips_is_named() {
        let data = || Target::Directory("/data".into());
        let cases = [
            (
                "fcntl",
                data(),
                "each lock or sync of files in /data costs a round trip of 10 ms",
            ),
            ("newfstatat", data(), "each lookup of files in /data"),
            ("write", data(), "each read or write of files in /data"),
            ("write", Target::Pipe, "each message through a pipe"),
            ("epoll_pwait", data(), "each message through a pipe"),
            (
                "openat",
                Target::Directory("/sys/fs/cgroup/a".into()),
                "each look at the limits",
            ),
            ("execve", data(), "each start of a program"),
        ];
        for (call, target, expected) in cases {
            let advice = with(call, 20, |f| {
                f.idle_cause = Some(Cause::FewProcesses);
                (f.distance, f.targets) = (Some(Cause::Distance(10)), vec![(target, 20 * SECOND)])
            });
            assert!(advice.starts_with(expected), "{advice}");
        }
    }

    #[test]
    fn an_option_is_blamed_only_for_the_calls_that_it_concerns() {
        let without_write_behind =
            |call, seconds| with(call, seconds, |f| f.options.no_write_behind = true);
        assert!(without_write_behind("write", 3).ends_with("leave out --no-write-behind"));
        assert_eq!(
            without_write_behind("read", 3) + &without_write_behind("write", 1),
            ""
        );
    }
}
