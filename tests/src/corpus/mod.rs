//! Third-party programs that check themselves or print what can be compared, natively and as guests.
//!
//! What they are is one table ([`LISTS`]); `cargo run --release -p homenode-tests --bin corpus`
//! runs them and prints a line each.

mod computing;
mod everyday;
mod files;
mod languages;
mod programs;
mod science;
mod servers;
mod sources;
mod suites;

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Instant;

use crate::{Case, Outcome, Running, Way, mosexec, tool};

/// All programs.
pub const LISTS: &[&[Program]] = &[
    programs::PROGRAMS,
    computing::COMPUTING,
    everyday::EVERYDAY,
    science::SCIENCE,
    suites::SUITES,
    languages::LANGUAGES,
    files::FILES,
    servers::SERVERS,
];

/// Names and contents of the files that each script finds in its working directory.
pub const FILES: [(&str, &str); 2] = [
    ("cases.py", include_str!("../../corpus/cases.py")),
    ("helpers.sh", include_str!("../../corpus/helpers.sh")),
];

/// A program that must not differ.
const fn same(name: &'static str, tools: &'static [&'static str], script: &'static str) -> Program {
    Program {
        name,
        tools,
        packages: "",
        source: "",
        script,
        gap: "",
    }
}

/// A job of some seconds on data that it makes itself, which must not differ and must stay away.
const fn job(name: &'static str, packages: &'static str, script: &'static str) -> Program {
    Program {
        packages,
        ..same(name, &[], script)
    }
}

/// Least part of its CPU time that a job uses where it is sent, in percent.
const AWAY_MIN: u64 = 95;

/// Lines of a difference that are shown.
const SHOWN_LINES: usize = 12;

/// Longest time of one run.
const TIME_LIMIT_SECONDS: u64 = 400;

/// A program and what is run of it.
#[derive(Clone, Copy, Debug)]
pub struct Program {
    /// Name in the report.
    pub name: &'static str,
    /// Programs that must be installed.
    pub tools: &'static [&'static str],
    /// Packages of Debian 12 that a job needs, separated by spaces; empty: it is no job.
    pub packages: &'static str,
    /// Debian source package whose upstream sources the script finds in `$SOURCE`; empty: none.
    pub source: &'static str,
    /// A bash script that runs it. It prints the same in each native run.
    pub script: &'static str,
    /// Why its guest run is known to differ; empty if it must not.
    pub gap: &'static str,
}

/// The runs of a program.
#[derive(Debug)]
pub struct Compared {
    /// Times and places of all runs, in one line.
    pub summary: String,
    /// Differences from the native run, a line each.
    pub differences: Vec<String>,
}

impl Program {
    /// Whether it is a job that computes for some seconds.
    #[must_use]
    pub fn is_job(&self) -> bool {
        !self.packages.is_empty()
    }

    /// Runs it natively. Returns its case, that run and its seconds.
    fn run_natively(&self) -> Result<(Case, Outcome, f64), String> {
        let lacks_tool = self.tools.iter().copied().find(|name| tool(name).is_none());
        let lacks_package = || {
            self.packages
                .split_whitespace()
                .find(|name| !is_installed(name))
        };
        if let Some(missing) = lacks_tool.or_else(lacks_package) {
            return Err(format!("{missing} is not installed"));
        }
        let case = Case::script("bash", self.script).time_limit(TIME_LIMIT_SECONDS);
        let mut case = FILES
            .iter()
            .fold(case, |case, (name, content)| case.file(name, content));
        if !self.source.is_empty() {
            case = case.env("SOURCE", &sources::source(self.source)?.to_string_lossy());
        }
        let (native, native_seconds) = run(&case, Way::Native);
        if native.status != crate::Status::Exited(0) {
            return Err(format!(
                "natively it {}: {}",
                native.status,
                last_line(&native.stderr)
            ));
        }
        Ok((case, native, native_seconds))
    }

    /// Runs it natively; and as a guest that is saved after half of that time, killed, and restarted.
    ///
    /// # Errors
    /// The reason why it cannot be run here.
    pub fn compare_restarted(&self) -> Result<Compared, String> {
        let (case, native, native_seconds) = self.run_natively()?;
        let case = case
            .env("PROGRAMS", &mosexec().with_file_name("").to_string_lossy())
            .env("HALF", &format!("{:.2}", native_seconds / 2.0))
            .around(include_str!("../../corpus/restart.sh"));
        let (restarted, seconds) = run(&case, Way::Native);
        if restarted.status == crate::Status::Exited(77) {
            return Err("it has ended before half of its native time".to_owned());
        }
        let ratio = seconds / native_seconds;
        Ok(Compared {
            summary: format!("| native {native_seconds:.1} s | restarted {ratio:.2}"),
            differences: differences(&native, &restarted),
        })
    }

    /// Runs it natively, and in each of `ways`.
    ///
    /// # Errors
    /// The reason why it cannot be run here.
    pub fn compare(&self, ways: &[Way]) -> Result<Compared, String> {
        let (case, native, native_seconds) = self.run_natively()?;
        let mut compared = Compared {
            summary: format!(
                "({}) | native {native_seconds:.1} s",
                last_line(&native.stdout)
            ),
            differences: Vec::new(),
        };
        let case = case
            .option("--stats")
            .option("-")
            .may_stay("its own statistics are checked here");
        for way in ways {
            let (mut guest, seconds) = run(&case, *way);
            let stay = Stay::take(&mut guest.stderr);
            let mut found = differences(&native, &guest);
            let ratio = seconds / native_seconds;
            if matches!(way, Way::Elsewhere | Way::Plain) {
                compared.summary += &format!(" | node 2 {ratio:.2}{stay}");
                if self.is_job() && stay.cpu.percent() < AWAY_MIN {
                    found.push(format!("less than {AWAY_MIN} % of the CPU time away"));
                }
            } else {
                compared.summary += &format!(" | moved {ratio:.2}");
            }
            compared
                .differences
                .extend(found.iter().map(|line| format!("{way:?}: {line}")));
        }
        Ok(compared)
    }
}

fn is_installed(package: &str) -> bool {
    let asked = Command::new("dpkg-query")
        .args(["-Wf", "${db:Status-Status}", package])
        .output();
    asked.is_ok_and(|answer| answer.stdout.starts_with(b"installed"))
}

/// Where the processes of a guest run were.
#[derive(Default)]
struct Stay {
    /// Time since each began.
    time: Share,
    /// User CPU time.
    cpu: Share,
    /// Why some stayed at home in the end, each reason once.
    reasons: BTreeSet<String>,
}

/// Microseconds on other nodes, and on all.
#[derive(Default)]
struct Share {
    away_us: u64,
    all_us: u64,
}

impl Share {
    fn add(&mut self, us: u64, is_away: bool) {
        self.all_us += us;
        self.away_us += if is_away { us } else { 0 };
    }

    fn percent(&self) -> u64 {
        (self.away_us * 100).checked_div(self.all_us).unwrap_or(0)
    }
}

impl Stay {
    /// Takes the statistics of `mosexec` from the end of its standard error.
    fn take(stderr: &mut Vec<u8>) -> Stay {
        let mut stay = Stay::default();
        let begins = |at: &usize| stderr[*at..].starts_with(br#"{"version""#);
        let Some(at) = (0..stderr.len()).rev().find(begins) else {
            return stay;
        };
        let json = stderr.split_off(at);
        let statistics: serde_json::Value = serde_json::from_slice(&json).unwrap_or_default();
        for process in statistics["processes"].as_array().into_iter().flatten() {
            for part in process["hosts"].as_array().into_iter().flatten() {
                let us = |name: &str| part[name].as_u64().unwrap_or(0);
                let spent = us("to_us").saturating_sub(us("from_us"));
                stay.time.add(spent, part["node"] != 1);
            }
            for (name, is_away) in [("cpu_home_us", false), ("cpu_away_us", true)] {
                let used = process[name].as_u64().unwrap_or(0);
                stay.cpu.add(used, is_away);
            }
            if let Some(reason) = process["stays"].as_str() {
                let comm = process["comm"].as_str().unwrap_or("");
                stay.reasons.insert(format!("{comm}: {reason}"));
            }
        }
        stay
    }
}

impl std::fmt::Display for Stay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (cpu, time) = (self.cpu.percent(), self.time.percent());
        write!(f, ", {cpu} % of the CPU time and {time} % of the time away")?;
        for reason in &self.reasons {
            write!(f, "; {reason}")?;
        }
        Ok(())
    }
}

/// A run, and its seconds.
fn run(case: &Case, way: Way) -> (Outcome, f64) {
    let start = Instant::now();
    let outcome = Running::start(case, way).finish();
    (outcome, start.elapsed().as_secs_f64())
}

fn last_line(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    text.lines().last().unwrap_or("").chars().take(60).collect()
}

fn differences(native: &Outcome, guest: &Outcome) -> Vec<String> {
    // Some leave processes or files behind natively too.
    let mut found = Vec::new();
    if native.problems.is_empty() {
        found.extend_from_slice(&guest.problems);
    }
    if native.status != guest.status {
        found.push(format!("it {}, natively {}", guest.status, native.status));
    }
    if native.stdout != guest.stdout {
        let text = |outcome: &Outcome| String::from_utf8_lossy(&outcome.stdout).into_owned();
        let (one, two) = (text(native), text(guest));
        let (a, b): (BTreeSet<_>, BTreeSet<_>) = (one.lines().collect(), two.lines().collect());
        found.extend(a.difference(&b).map(|line| format!("natively {line}")));
        found.extend(b.difference(&a).map(|line| format!("as guest {line}")));
        if a == b {
            found.push("the same lines in another order".into());
        }
    }
    if !found.is_empty() {
        let errors = String::from_utf8_lossy(&guest.stderr);
        let lines: Vec<_> = errors.lines().collect();
        let from = lines.len().saturating_sub(SHOWN_LINES);
        found.truncate(4 * SHOWN_LINES);
        found.extend(
            lines[from..]
                .iter()
                .map(|line| format!("standard error: {line}")),
        );
    }
    found
}
