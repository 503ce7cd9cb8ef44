//! `mosexec --report`: where the time of a job went, in about ten lines. Pure.

use std::cmp::Reverse;

use cluster::explanation::Why;

use crate::accounting::advice::{advice, for_whole};
use crate::accounting::idle_time::{Cause, Waste};
use crate::accounting::stats::Totals;
use crate::accounting::tasks::Tasks;
use crate::accounting::waits::{CallCost, Target};

/// Most entries of a list in one line.
const LISTED_MAX: usize = 4;
/// Least estimate that is shown as a speed-up. A wider job has more CPU time than at home alone, since each worker has its own
/// start and caches, and so has a guest, whose calls are intercepted.
const GAIN_MIN: f64 = 1.35;

/// A node is named if it had idle cores for more than one part in so many of the job.
const WASTE_PART_MIN: u64 = 50;

/// The figures of a job that has ended.
#[derive(Debug, Clone, Default)]
pub(crate) struct Figures {
    pub(crate) elapsed_us: u64,
    pub(crate) command: Vec<String>,
    /// Name of the home node.
    pub(crate) home: String,
    /// The cores that the job may use there. A cgroup may allow a fraction.
    pub(crate) home_cores: f64,
    /// CPU time by the name of each other node that was used, the most first.
    pub(crate) cpu_away_us: Vec<(String, u64)>,
    /// CPU time of the home proxy.
    pub(crate) cpu_proxy_us: u64,
    pub(crate) totals: Totals,
    /// The moves that `--verbose` names.
    pub(crate) moves: u64,
    /// Why processes have had to migrate home, and how many times, the most frequent first.
    pub(crate) returns: Vec<(String, u64)>,
    /// Why hosts were idle, if that has cost much.
    pub(crate) idle_cause: Option<Cause>,
    /// The nodes that had idle cores while processes waited.
    pub(crate) wasted: Vec<Waste>,
    /// The best host for `--whole`, and the elapsed time that the job would have there.
    pub(crate) whole: Option<(String, u64)>,
    /// [`Cause::Distance`], if the hosts are far.
    pub(crate) distance: Option<Cause>,
    /// Cost of the distance by call, the costliest first.
    pub(crate) calls: Vec<(&'static str, CallCost)>,
    /// The same by directory.
    pub(crate) targets: Vec<(Target, u64)>,
    pub(crate) sent_bytes: u64,
    pub(crate) received_bytes: u64,
    pub(crate) options: Options,
    /// `None`: the job does not have `--tasks`.
    pub(crate) tasks: Option<Tasks>,
}

/// The options of mosexec that the advice depends on.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Options {
    /// There are other nodes, and the user has asked for none.
    pub(crate) ignores_hosts: bool,
    /// The user has named another node for the command.
    pub(crate) is_sent_away: bool,
    pub(crate) no_path_cache: bool,
    pub(crate) no_read_ahead: bool,
    pub(crate) no_write_behind: bool,
}

impl Figures {
    /// Returns the CPU time on all other nodes.
    pub(crate) fn away_us(&self) -> u64 {
        let times = self.cpu_away_us.iter().map(|(_, us)| *us);
        times.fold(0, u64::saturating_add)
    }

    fn cpu_us(&self) -> f64 {
        self.away_us().saturating_add(self.totals.cpu_home_us) as f64
    }

    /// Returns how many cores were busy on average.
    pub(crate) fn cores(&self) -> f64 {
        self.cpu_us() / self.elapsed_us.max(1) as f64
    }

    /// Compares the elapsed time with the time that home would need for the job's CPU time, if all cores were equally fast.
    fn answer(&self) -> String {
        let elapsed = time(self.elapsed_us);
        if self.away_us() == 0 {
            return format!("{elapsed}, all of it at home");
        }
        let alone = time((self.cpu_us() / self.home_cores) as u64);
        let gain = match self.cores() / self.home_cores {
            gain @ GAIN_MIN.. => format!("a speed-up of about {gain:.1}"),
            1.0.. => "too close to tell; time the command without mosexec".to_owned(),
            _ => "no evident gain".to_owned(),
        };
        format!("{elapsed}; its CPU time would keep home busy for {alone}: {gain}")
    }

    /// Returns the sums of all calls.
    pub(crate) fn waited(&self) -> CallCost {
        let add = |sum: CallCost, (_, cost): &(_, CallCost)| CallCost {
            round_trips: sum.round_trips.saturating_add(cost.round_trips),
            distance_us: sum.distance_us.saturating_add(cost.distance_us),
        };
        self.calls.iter().fold(CallCost::default(), add)
    }

    /// Returns the lines of the report.
    pub(crate) fn report(&self) -> Vec<String> {
        let (totals, waited) = (&self.totals, self.waited());
        let mut cores = format!(
            "{:.1} on average, home has {}; processes: {}",
            self.cores(),
            (self.home_cores * 100.0).round() / 100.0,
            totals.processes
        );
        if totals.unfinished > 0 {
            cores += &format!(" ({} not counted in full)", totals.unfinished);
        }
        let home = format!("{} on node {} (home)", time(totals.cpu_home_us), self.home);
        let away = self.cpu_away_us.iter();
        let away = away.map(|(node, us)| format!("{} on node {node}", time(*us)));
        let cpu = list([home].into_iter().chain(away));
        let calls = self.calls.iter().map(|(call, cost)| {
            format!("{call} {} ({})", time(cost.distance_us), cost.round_trips)
        });
        let targets = self.targets.iter();
        let targets = targets.map(|(target, us)| format!("{} {}", name(target), time(*us)));
        let (starts, moves) = (totals.starts, self.moves);
        let (sent, received) = (size(self.sent_bytes), size(self.received_bytes));
        let (distance, proxy) = (time(waited.distance_us), time(self.cpu_proxy_us));
        let (start, downtime) = (time(totals.start_us), time(totals.downtime_us));
        let lines = [
            ("elapsed", self.answer()),
            ("busy cores", cores),
            ("CPU time", format!("{cpu}; home proxy {proxy}")),
        ];
        let of_guests = [
            (
                "waited for home",
                format!(
                    "{distance} summed over threads, round trips: {}",
                    waited.round_trips
                ),
            ),
            ("  by call", list(calls)),
            ("  by directory", list(targets)),
            ("carried", format!("{sent} from home, {received} to home")),
            (
                "remote starts",
                format!("{starts}, which took {start} in sum"),
            ),
            ("moves", format!("{moves}, stopped for {downtime} in sum")),
        ];
        let line = |(label, text): (&str, String)| format!("{label:<16} {}", printable(&text));
        let returns = self.returns.iter().take(LISTED_MAX);
        let wasted = self.wasted.iter().take(LISTED_MAX);
        let wasted = wasted.filter(|it| it.us() > self.elapsed_us / WASTE_PART_MIN);
        lines
            .into_iter()
            .chain(self.tasks.iter().flat_map(Tasks::lines))
            .chain(
                of_guests
                    .into_iter()
                    .filter(|_| self.tasks.is_none() || moves > 0),
            )
            .chain(returns.map(|(why, count)| ("came home", format!("{count}, since {why}"))))
            .chain(wasted.map(|waste| ("idle cores", waste_in_words(waste))))
            .chain(advice(self).map(|text| ("would help most", text)))
            .chain(for_whole(self).map(|text| ("with --whole", text)))
            .map(line)
            .collect()
    }
}

fn waste_in_words(waste: &Waste) -> String {
    let mut reasons = Vec::<(&str, u64)>::new();
    for (why, us) in &waste.reasons {
        let words = match why {
            Why::Waits => "hosts were started, or got files",
            Why::InTransit => "processes moved",
            Why::Unknown => "programs were new, and measured at home",
            Why::Helper => "processes made too many calls for a host",
            Why::TooFar => "the network would cost more than a core saves",
            Why::Short => "processes might end before a move has paid",
            Why::JustCame | Why::BacksOff => "processes had just arrived, or tried to move",
            Why::HasSlot => "the core was kept for the job's next program",
            Why::NoMemory => "memory was short",
            Why::NoGain | Why::HomeIdle => "no move would gain time",
            Why::Locked => "running processes do not move under `--lock` or `--tasks`",
            Why::KeptHome | Why::MovesAreOff => "options forbade moves",
            _ => "processes could not leave: see `mosps --why`",
        };
        match reasons.iter_mut().find(|(known, _)| *known == words) {
            Some((_, sum)) => *sum += us,
            None => reasons.push((words, *us)),
        }
    }
    reasons.sort_by_key(|(_, us)| Reverse(*us));
    let reasons = list((reasons.iter()).map(|(words, us)| format!("{words} ({})", time(*us))));
    format!(
        "{}, for {} while processes waited: {reasons}",
        waste.node,
        time(waste.us())
    )
}

/// Joins the first entries, and counts the others.
fn list(entries: impl Iterator<Item = String>) -> String {
    let mut entries: Vec<String> = entries.collect();
    if entries.len() > LISTED_MAX {
        let more = entries.drain(LISTED_MAX..).count();
        entries.push(format!("{more} more"));
    }
    match entries.is_empty() {
        true => "none".to_owned(),
        false => entries.join(", "),
    }
}

/// Names of files and programs may hold anything, also commands to the terminal.
fn printable(text: &str) -> String {
    text.replace(char::is_control, "?")
}

/// Returns a target in words.
pub(crate) fn name(target: &Target) -> String {
    match target {
        Target::Directory(path) => path.display().to_string(),
        Target::Pipe => "pipes".to_owned(),
        Target::Socket => "sockets".to_owned(),
        Target::None => "others".to_owned(),
    }
}

/// Returns a time with its unit.
pub(crate) fn time(us: u64) -> String {
    match us {
        0 => "0 s".to_owned(),
        1..9_950 => format!("{:.2} ms", us as f64 / 1e3),
        9_950..999_500 => format!("{:.0} ms", us as f64 / 1e3),
        _ => format!("{:.1} s", us as f64 / 1e6),
    }
}

/// Returns a number of bytes with its unit.
pub(crate) fn size(bytes: u64) -> String {
    bytesize::ByteSize(bytes).to_string()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cluster::load::NodeId;
    use cluster::slots::Occupancy;

    use super::*;
    use crate::accounting::idle_time::IdleTime;

    #[test]
    fn the_report_of_a_build() {
        let cost = |round_trips, distance_us| CallCost {
            round_trips,
            distance_us,
        };
        let calls = ["openat", "read", "write", "close", "mmap", "wait4"];
        let figures = Figures {
            elapsed_us: 5_000_000,
            command: Vec::new(),
            home: "near".into(),
            home_cores: 1.0,
            distance: None,
            wasted: Vec::new(),
            whole: None,
            cpu_away_us: vec![("far".into(), 3_500_000)],
            cpu_proxy_us: 250_000,
            moves: 1,
            returns: Vec::new(),
            idle_cause: Some(Cause::Number("\x1b".into())),
            totals: Totals {
                processes: 104,
                cpu_home_us: 4_500_000,
                starts: 12,
                start_us: 90_000,

                downtime_us: 8_500,
                ..Totals::default()
            },
            calls: calls.map(|call| (call, cost(100, 200_000))).into(),
            targets: vec![
                (Target::Directory("/src/\x1b[2J\n".into()), 700_000),
                (Target::Pipe, 1_000),
            ],
            sent_bytes: 3 << 19,
            received_bytes: 900,
            options: Options::default(),
            tasks: None,
        };
        let expected = [
            "elapsed          5.0 s; its CPU time would keep home busy for 8.0 s: a speed-up of about 1.6",
            "busy cores       1.6 on average, home has 1; processes: 104",
            "CPU time         4.5 s on node near (home), 3.5 s on node far; home proxy 250 ms",
            "waited for home  1.2 s summed over threads, round trips: 600",
            "  by call        openat 200 ms (100), read 200 ms (100), write 200 ms (100), close 200 ms (100), 2 more",
            "  by directory   /src/?[2J? 700 ms, pipes 1.00 ms",
            "carried          1.5 MiB from home, 900 B to home",
            "remote starts    12, which took 90 ms in sum",
            "moves            1, stopped for 8.50 ms in sum",
        ];
        let report = figures.report();
        assert_eq!(report[..9], expected);
        assert!(report[9].starts_with("would help most  too few") && !report[9].contains('\x1b'));
        let large_home = Figures {
            home_cores: 8.0,
            ..figures
        };
        assert!(large_home.report()[0].ends_with("busy for 1.0 s: no evident gain"));
        // Its second worker alone may have added that much CPU time.
        let close = Figures {
            elapsed_us: 6_500_000,
            home_cores: 1.0,
            ..large_home
        };
        assert!(close.report()[0].ends_with("time the command without mosexec"));
    }

    #[test]
    fn idle_cores_are_accounted_for_and_whole_is_estimated() {
        let lines = |speed_up, cause| {
            let mut idle = IdleTime::default();
            for (seconds, why) in [(2, Why::Waits), (10, Why::Helper)] {
                let (now, host) = (Duration::from_secs(seconds), NodeId(2));
                let occupancy = Occupancy {
                    wasted: Some((why, vec![host])),
                    whole: Some((host, speed_up)),
                    ..Occupancy::default()
                };
                idle.add_occupancy(now, &occupancy, |_| "box".into());
                idle.add(now, 1.0, Cause::clone(&cause));
            }
            let figures = Figures {
                elapsed_us: 10_000_000,
                idle_cause: idle.main_cause(),
                wasted: idle.wasted(),
                whole: idle.whole(10_000_000),
                ..Figures::default()
            };
            figures.report().split_off(9)
        };
        let expected = [
            "idle cores       box, for 10.0 s while processes waited: processes made too many calls for a host (8.0 s), \
             hosts were started, or got files (2.0 s)",
            "would help most  its processes make too many calls, or end too soon, to gain on a host: use `mosexec --whole`",
            "with --whole     box would take about 2.1 s from the second run on",
        ];
        assert_eq!(lines(5.0, Cause::MakesCalls), expected);
        assert!(
            lines(1.0, Cause::MakesCalls)[2]
                .ends_with("10.5 s from the second run on, which leaves home free")
        );
        assert_eq!(
            [5.0, 1.0].map(|it| lines(it, Cause::FirstRun).len()),
            [3, 2]
        );
    }

    #[test]
    fn a_job_that_did_nothing_has_all_figures_and_no_advice() {
        let report = Figures::default().report();
        assert_eq!(report.len(), 9);
        assert_eq!(report[0], "elapsed          0 s, all of it at home");
        assert_eq!(report[4], "  by call        none");
    }

    #[test]
    fn reasons_with_the_same_words_are_added() {
        let waste = Waste {
            node: "box".to_owned(),
            reasons: vec![
                (Why::InTransit, 3_000_000),
                (Why::BacksOff, 2_000_000),
                (Why::JustCame, 2_000_000),
            ],
        };
        let expected =
            "processes had just arrived, or tried to move (4.0 s), processes moved (3.0 s)";
        assert!(waste_in_words(&waste).ends_with(expected));
    }
}
