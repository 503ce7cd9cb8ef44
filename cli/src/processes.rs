//! The processes of jobs: asked for, put in rows and columns, explained.

use std::cmp::Ordering;
use std::time::Duration;

use anyhow::Context;
use clap::ValueEnum;
pub use daemon::processes::rows::{Names, Row, rows};
use node::api::job::{self, Client, HOME_NODE, Listing};
use node::api::reason;

/// Longest time that one job may take to answer.
const JOB_TIMEOUT: Duration = Duration::from_secs(6);

/// A column of the listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Column {
    /// `PID`.
    Pid,
    /// `USER`.
    User,
    /// `HOME`.
    Home,
    /// `HOST`.
    Host,
    /// `MIGR`.
    Migr,
    /// `NMIGS`.
    Nmigs,
    /// `WHY`.
    Why,
    /// `CPU`.
    Cpu,
    /// `RSS`.
    Rss,
    /// `FWD`.
    Fwd,
    /// `TIME`.
    Time,
    /// `COMMAND`.
    Command,
}

/// Listings of all jobs, and the messages of those that could not be listed.
///
/// # Errors
/// The jobs cannot be found.
pub fn listings() -> anyhow::Result<(Vec<Listing>, Vec<String>)> {
    let (mut listings, mut failures) = (Vec::new(), Vec::new());
    for (proxy, answer) in job::ask_all(|job| job.within(JOB_TIMEOUT).list())? {
        match answer {
            Ok(listing) => listings.push(listing),
            Err(error) => failures.push(format!("the job of home proxy {proxy}: {error:#}")),
        }
    }
    for listing in listings.iter().filter(|listing| listing.left_out > 0) {
        let left_out = listing.left_out;
        failures.push(format!(
            "{left_out} processes of one job are left out: it has too many"
        ));
    }
    Ok((listings, failures))
}

impl Column {
    /// Heading of the column.
    pub fn title(self) -> &'static str {
        match self {
            Column::Pid => "PID",
            Column::User => "USER",
            Column::Home => "HOME",
            Column::Host => "HOST",
            Column::Migr => "MIGR",
            Column::Nmigs => "NMIGS",
            Column::Why => "WHY",
            Column::Cpu => "%CPU",
            Column::Rss => "RSS",
            Column::Fwd => "FWD/S",
            Column::Time => "TIME",
            Column::Command => "COMMAND",
        }
    }

    /// Whether the column is aligned to the right.
    pub fn is_number(self) -> bool {
        matches!(
            self,
            Column::Pid | Column::Nmigs | Column::Cpu | Column::Rss | Column::Fwd | Column::Time
        )
    }

    /// Text of the column for a process, without characters that could control a terminal.
    pub fn text(self, row: &Row) -> String {
        let process = &row.process;
        let text = match self {
            Column::Pid => process.pid.to_string(),
            Column::User => row.user.clone(),
            Column::Home => row.home.clone(),
            Column::Host => process.host.clone(),
            Column::Migr if process.node == HOME_NODE => "-".to_owned(),
            Column::Migr => format!(">{}", process.host),
            Column::Nmigs => process.moves.to_string(),
            Column::Why => match (&process.why, &process.why_word) {
                (None, _) => "-".to_owned(),
                (Some(_), word) => word.as_deref().unwrap_or(reasons::OTHER).to_owned(),
            },
            Column::Cpu => format!("{:.1}", row.percent_cpu),
            Column::Rss => process.memory.map_or_else(|| "?".to_owned(), size),
            Column::Fwd => format!("{:.0}", row.forwarded_per_second),
            Column::Time => time(process.cpu),
            Column::Command => process.command.clone(),
        };
        job::shown(&text)
    }

    /// Names by the alphabet, numbers with the largest first; pids as they rise.
    pub fn order(self, a: &Row, b: &Row) -> Ordering {
        match self {
            Column::Pid => a.process.pid.cmp(&b.process.pid),
            Column::Nmigs => b.process.moves.cmp(&a.process.moves),
            Column::Cpu => b.percent_cpu.total_cmp(&a.percent_cpu),
            Column::Rss => b.process.memory.cmp(&a.process.memory),
            Column::Fwd => b.forwarded_per_second.total_cmp(&a.forwarded_per_second),
            Column::Time => b.process.cpu.total_cmp(&a.process.cpu),
            _ => self.text(a).cmp(&self.text(b)),
        }
    }
}

/// Returns a size as columns show it: whole KiB, even for less than one, and tenths of larger units.
pub(crate) fn size(bytes: u64) -> String {
    match bytes {
        0..0x10_0000 => format!("{}K", bytes >> 10),
        0x10_0000..0x4000_0000 => format!("{:.1}M", bytes as f64 / f64::from(1 << 20)),
        _ => format!("{:.1}G", bytes as f64 / f64::from(1 << 30)),
    }
}

pub(crate) fn time(seconds: f64) -> String {
    let seconds = seconds as u64;
    format!(
        "{}:{:02}:{:02}",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60
    )
}

/// Explains where process `pid` runs, and why it stays there or may move.
///
/// # Errors
/// The process is in no job that this user may see.
pub fn explain(pid: i32) -> anyhow::Result<String> {
    let pid = node::api::relay::command_of(pid).unwrap_or(pid);
    // If the job cannot examine the process now, its listing has the last reason.
    let _ = Client::of_any(pid)?.within(JOB_TIMEOUT).examine(pid);
    let listing = Client::of_any(pid)?.within(JOB_TIMEOUT).list()?;
    let stands_in = listing
        .stand_ins
        .as_ref()
        .is_some_and(|all| all.contains(&pid));
    let rows = rows(listing, &mut Names::default());
    if stands_in {
        let first =
            format!("Process {pid} stands for a whole job, whose container has these processes:");
        let of_host = rows.iter().map(|row| job::shown(&paragraph(row)));
        return Ok(Vec::from_iter([first].into_iter().chain(of_host)).join("\n"));
    }
    let row = rows.into_iter().find(|row| row.process.pid == pid);
    let row = row.with_context(|| format!("process {pid} has ended, or is a thread"))?;
    let mut lines = vec![paragraph(&row)];
    if !row.process.moving && row.process.why.is_none() {
        let described =
            Client::of_process(pid).and_then(|job| job.within(JOB_TIMEOUT).describe(pid));
        let decision = described.ok().and_then(|it| it.decision);
        lines.extend(decision.iter().flat_map(|decision| verdict(decision)));
    }
    let lines: Vec<String> = lines.iter().map(|line| job::shown(line)).collect();
    Ok(lines.join("\n"))
}

/// Puts a decision of the scheduler in sentences: the reason, then its figures.
pub(crate) fn verdict(decision: &str) -> impl Iterator<Item = String> {
    let (reason, figures) = reason::split(decision);
    let figures = figures.map(|figures| format!("Figures: {figures}."));
    std::iter::once(format!("Balancer: it {reason}.")).chain(figures)
}

/// Says in words where a process is, and why it stays there or may move.
pub(crate) fn paragraph(row: &Row) -> String {
    let process = &row.process;
    let (pid, command, user) = (process.pid, &process.command, &row.user);
    let (host, stay) = (&process.host, time(process.stay));
    let place = match process.node {
        HOME_NODE => format!("at home, on node {host}"),
        _ => format!("on node {host}; its home is node {}", row.home),
    };
    let moves = match process.moves {
        0 => "It has not moved.".to_owned(),
        1 => "It has moved once.".to_owned(),
        times => format!("It has moved {times} times."),
    };
    let may = match (&process.why, process.moving) {
        (_, true) => "It is in transit, or part of its memory still is.".to_owned(),
        (None, _) if process.node == HOME_NODE => {
            "It may move: nothing keeps it at home.".to_owned()
        }
        (None, _) => "It is free to move.".to_owned(),
        (Some(why), _) if process.bound => match process.rests {
            Some(left) => format!(
                "It moved home because {why}, and may leave again in {} s.",
                left.max(0.0).ceil()
            ),
            None => format!("It stays there until it executes another program: {why}."),
        },
        (Some(why), _) => format!("It stays there: {why}."),
    };
    let sharing = process.sharing.as_deref().map(job::shown);
    let sharing = sharing.map_or(String::new(), |text| format!(" {text}"));
    let exposed = process.exposed.as_deref().map(job::shown);
    let exposed = exposed.map_or(String::new(), |why| {
        format!(" It is exposed, and would end with its host: {why}.")
    });
    format!(
        "Process {pid} ({command}) of user {user} has run for {stay} {place}. {moves} {may}{sharing}{exposed}"
    )
}

#[cfg(test)]
pub(crate) mod tests {
    use node::api::job::{Kept, Process};

    use super::*;

    /// A process for tests.
    pub(crate) fn row(pid: i32, node: u32, why: Option<&str>) -> Row {
        Row {
            process: Process {
                pid,
                node,
                host: node.to_string(),
                stay: 3723.0,
                cpu: 61.5,
                memory: Some(3 << 19),
                why: why.map(str::to_owned),
                why_word: why.map(|_| "mapped-file".to_owned()),
                command: "sleep\u{1b}[2J 1".to_owned(),
                ..Process::default()
            },
            user: "ann".to_owned(),
            home: "1".to_owned(),
            kept: Kept::Free,
            percent_cpu: 99.94,
            forwarded_per_second: 12.0,
        }
    }

    #[test]
    fn columns_sort() {
        let (first, second) = (row(7, 3, None), row(8, 1, None));
        assert_eq!(Column::Pid.order(&first, &second), Ordering::Less);
        assert_eq!(Column::Host.order(&first, &second), Ordering::Greater);
        assert_eq!(Column::Cpu.order(&first, &second), Ordering::Equal);
    }

    #[test]
    fn a_process_is_explained() {
        let said = paragraph(&row(7, 3, None));
        let expected = "has run for 1:02:03 on node 3; its home is node 1. It has not moved. It is free to move.";
        assert!(said.contains(expected), "{said}");
        let said = paragraph(&row(7, 1, Some("it maps a file")));
        assert!(said.ends_with("It stays there: it maps a file."), "{said}");
    }
}
