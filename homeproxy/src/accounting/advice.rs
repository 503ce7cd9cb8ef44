//! The one change that would help a job most: a pure function of its figures.

use crate::accounting::report::{Figures, name, size, time};
use crate::accounting::waits::FILE_COPY;

/// The distance matters if it costs more than one part in so many of the CPU time on other nodes.
const NOTABLE_SHARE: u64 = 10;
/// A job that keeps fewer cores busy computes in one thread at a time.
const PARALLEL_CORES_MIN: f64 = 1.2;
/// A job that keeps fewer cores busy mostly waits.
const BUSY_CORES_MIN: f64 = 0.5;
/// With more bytes for each round trip, throughput counts rather than latency.
const BULK_BYTES: u64 = 64 << 10;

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
const READS: &[&str] = &["read", "pread64", "readv", "recvfrom", "recvmsg"];
const WRITES: &[&str] = &["write", "pwrite64", "writev", "sendto", "sendmsg"];

/// Returns the advice, with its reason.
pub(crate) fn advice(figures: &Figures) -> String {
    let totals = &figures.totals;
    let waited_us = figures.waited().distance_us;
    let costs = [waited_us, totals.start_us, totals.downtime_us];
    let lost_us = costs.into_iter().fold(0, u64::saturating_add);
    // What is small against the whole job is not worth mending, whatever the guests have computed.
    let notable_us = figures.away_us().max(figures.elapsed_us) / NOTABLE_SHARE;
    if lost_us <= notable_us {
        return without_distance(figures);
    }
    let largest_us = costs.into_iter().max().unwrap_or_default();
    if largest_us == waited_us {
        for_waits(figures)
    } else if largest_us == totals.start_us {
        format!(
            "longer programs, or --home: a start on another node took {}, for {} of CPU time there",
            time(totals.start_us / totals.starts.max(1)),
            time(figures.away_us() / totals.starts.max(1))
        )
    } else if figures.options.shuffle {
        "leave out --shuffle: moves cost most".to_owned()
    } else if figures.options.no_post_copy {
        "leave out --no-post-copy: processes were stopped while their memory was copied".to_owned()
    } else if figures.moves.forced > 0
        && (figures.options.lock || 2 * figures.moves.forced >= figures.moves.all)
    {
        format!(
            "--home, or work that can stay away: processes had to come home ({})",
            figures.moves.reason
        )
    } else if figures.options.lock {
        "fewer calls of migrate: moves cost most".to_owned()
    } else {
        "--lock, which keeps processes where they start: moves cost most".to_owned()
    }
}

/// Advises a job that the distance has cost little.
fn without_distance(figures: &Figures) -> String {
    let queued = figures.queued_us as f64 / figures.elapsed_us.max(1) as f64;
    let (cores, options) = (figures.cores() + queued, figures.options);
    if cores < BUSY_CORES_MIN {
        return "nothing about nodes: the command mostly waits, as it would at home".to_owned();
    }
    if figures.cpu_away_us.is_empty() {
        if !options.best && !options.begins_away {
            return "-j, which uses the cores of all nodes: everything ran at home".to_owned();
        }
        if !options.jobs && options.best && queued < BUSY_CORES_MIN {
            return "-j, with which builds and pools count the cores of all nodes: home had a core for every process".to_owned();
        }
        if let Some((program, reason)) = &figures.totals.busiest_at_home {
            let (reason, _) = node::api::reason::split(reason);
            return format!("work that can leave: {program} ran at home ({reason})");
        }
    }
    match cores < PARALLEL_CORES_MIN {
        _ if queued > figures.cores() => format!(
            "more nodes, or idle ones: processes waited {} for a core",
            time(figures.queued_us)
        ),
        true if !options.jobs => {
            "more programs at a time (mosexec -j): about one core was busy".to_owned()
        }
        true => "more programs at a time (make -j, xargs -P): about one core was busy".to_owned(),
        false => "more nodes, and programs for them: the distance cost little".to_owned(),
    }
}

/// Advises a job whose guests have lost most by waiting for home.
fn for_waits(figures: &Figures) -> String {
    let (options, waited) = (figures.options, figures.waited());
    let Some(&(call, cost)) = figures.calls.first() else {
        return without_distance(figures);
    };
    let (is_lookup, is_read) = (LOOKUPS.contains(&call), READS.contains(&call));
    let is_write = WRITES.contains(&call);
    let turned_off = [
        (
            "--no-read-ahead",
            options.no_read_ahead && (is_read || is_lookup),
        ),
        ("--path-cache off", options.no_path_cache && is_lookup),
        ("--no-write-behind", options.no_write_behind && is_write),
    ];
    if let Some((option, _)) = turned_off.iter().find(|(_, matters)| *matters) {
        return format!("leave out {option}: {call} waited longest");
    }
    if call == FILE_COPY {
        return "the same programs and libraries on all nodes: copying them cost most".to_owned();
    }
    let bytes = figures.sent_bytes.saturating_add(figures.received_bytes);
    let remedy = if (is_read || is_write) && bytes / waited.round_trips.max(1) > BULK_BYTES {
        format!("a faster link, or less data: {} were carried", size(bytes))
    } else {
        let place = figures.targets.first();
        let place = place.map(|(target, _)| format!(" (most waits: {})", name(target)));
        format!(
            "{} {call} calls{}, or a nearer node: each waited {}",
            if is_read || is_write {
                "fewer, larger"
            } else {
                "fewer"
            },
            place.unwrap_or_default(),
            time(cost.distance_us / cost.round_trips.max(1))
        )
    };
    match waited.distance_us > figures.away_us() {
        true => format!("--home, since guests waited longer than they computed; else {remedy}"),
        false => remedy,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accounting::waits::{CallCost, Target};

    const SECOND: u64 = 1_000_000;

    /// Returns the advice for a job of 10 s that has used 9 s on each of two nodes, after `change`.
    fn after(change: impl FnOnce(&mut Figures)) -> String {
        let mut figures = Figures {
            elapsed_us: 10 * SECOND,
            cpu_away_us: vec![("far".into(), 9 * SECOND)],
            ..Figures::default()
        };
        figures.totals.cpu_home_us = 9 * SECOND;
        figures.options.best = true;
        change(&mut figures);
        advice(&figures)
    }

    fn waits(figures: &mut Figures, call: &'static str, distance_us: u64) {
        let cost = CallCost {
            round_trips: 1000,
            distance_us,
        };
        figures.calls = vec![(call, cost)];
        figures.targets = vec![(Target::Directory("/data".into()), distance_us)];
    }

    #[track_caller]
    fn begins(advice: &str, expected: &str) {
        assert!(advice.starts_with(expected), "{advice}");
    }

    #[test]
    fn where_the_distance_costs_little() {
        begins(&after(|f| waits(f, "openat", SECOND / 2)), "more nodes");
        begins(
            &after(|f| f.totals.cpu_home_us = 0),
            "more programs at a time",
        );
        begins(
            &after(|f| f.elapsed_us = 100 * SECOND),
            "nothing about nodes",
        );
    }

    #[test]
    fn where_nothing_has_left_home() {
        let at_home = |best| {
            after(|f| {
                f.cpu_away_us.clear();
                (f.options.best, f.options.jobs) = (best, best);
                f.totals.busiest_at_home = Some(("old".into(), "it is a 32-bit program".into()));
            })
        };
        begins(&at_home(false), "-j");
        begins(&after(|f| f.cpu_away_us.clear()), "-j");
        let expected = "work that can leave: old ran at home (it is a 32-bit program)";
        assert_eq!(at_home(true), expected);
    }

    #[test]
    fn waiting_for_a_core_is_not_idleness() {
        begins(
            &after(|f| (f.elapsed_us, f.queued_us) = (100 * SECOND, 90 * SECOND)),
            "more nodes, or idle",
        );
    }

    #[test]
    fn a_lock_is_advised_only_against_the_balancer() {
        let with = |lock, forced| {
            after(|f| {
                (f.options.lock, f.totals.downtime_us) = (lock, 5 * SECOND);
                (f.moves.all, f.moves.forced) = (4, forced);
            })
        };
        begins(&with(false, 1), "--lock");
        begins(&with(false, 2), "--home");
        begins(&with(true, 1), "--home");
        begins(&with(true, 0), "fewer calls of migrate");
    }

    #[test]
    fn the_largest_cost_is_named() {
        let with = |waited_us, start_us, downtime_us| {
            after(|f| {
                waits(f, "openat", waited_us);
                (f.totals.starts, f.totals.start_us) = (100, start_us);
                f.totals.downtime_us = downtime_us;
            })
        };
        let expected =
            "fewer openat calls (most waits: /data), or a nearer node: each waited 2.00 ms";
        assert_eq!(with(2 * SECOND, SECOND, SECOND), expected);
        begins(&with(SECOND, 2 * SECOND, SECOND), "longer programs");
        begins(&with(SECOND, SECOND, 2 * SECOND), "--lock");
        begins(&with(20 * SECOND, 0, 0), "--home");
        begins(&with(u64::MAX, u64::MAX, u64::MAX), "--home");
    }

    #[test]
    fn an_option_is_blamed_only_for_the_calls_that_it_concerns() {
        let without_write_behind = |call| {
            after(|f| {
                waits(f, call, 2 * SECOND);
                f.options.no_write_behind = true;
            })
        };
        begins(
            &without_write_behind("write"),
            "leave out --no-write-behind",
        );
        begins(&without_write_behind("read"), "fewer, larger read calls");
    }

    #[test]
    fn much_data_needs_throughput() {
        let advice = after(|f| {
            waits(f, "read", 2 * SECOND);
            f.sent_bytes = 1 << 30;
        });
        assert_eq!(advice, "a faster link, or less data: 1.0 GiB were carried");
        begins(
            &after(|f| waits(f, FILE_COPY, 2 * SECOND)),
            "the same programs",
        );
    }
}
