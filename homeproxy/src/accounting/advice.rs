//! The one change that would make a job faster, if its figures show one: a pure function of those.

use crate::accounting::idle_time::Cause;
use crate::accounting::report::Figures;
use crate::accounting::waits::FILE_COPY;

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
        cause => cause,
    };
    for_waits(figures).or_else(|| cause.map(|cause| cause.explain(&figures.command)))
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
        assert!(far("openat").starts_with("a round trip to the hosts takes 10 ms"));
        assert!(far(FILE_COPY).starts_with("first run"));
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
