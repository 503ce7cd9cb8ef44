//! Reads what `mosexec --report` and `--stats` say about a run.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde::Deserialize;
use simulator::measured::Compilers;

/// Names of the compilers proper of C and C++ begin with one of these.
const COMPILERS: [&str; 2] = ["cc1", "clang"];

/// Reads the home proxy's CPU time from a report.
pub(crate) fn proxy_seconds(report: &str) -> Option<f64> {
    let mut words = report.split_once("; home proxy ")?.1.split_whitespace();
    let number: f64 = words.next()?.parse().ok()?;
    Some(if words.next()? == "ms" {
        number / 1e3
    } else {
        number
    })
}

/// Reads the seconds for which the host has held its busiest lock from the report of a whole job.
pub(crate) fn locked_seconds(report: &str) -> Option<f64> {
    let mut words = report
        .split_once("busiest lock there")?
        .1
        .split_whitespace();
    words.next()?.parse().ok()
}

/// Reads the guests' round trips from a report.
pub(crate) fn round_trips(report: &str) -> Option<f64> {
    report
        .split_once(", round trips: ")?
        .1
        .lines()
        .next()?
        .parse()
        .ok()
}

#[derive(Deserialize)]
struct Statistics {
    processes: Vec<Process>,
}

#[derive(Deserialize)]
struct Process {
    comm: String,
    cpu_home_us: f64,
}

/// Divides the CPU seconds of a build's programs `at_home` and `on_hosts` between compilers and helpers, by its statistics.
pub(crate) fn compilers(stats: &Path, at_home: f64, on_hosts: f64) -> Result<Compilers> {
    let read = || anyhow::Ok(serde_json::from_slice(&fs::read(stats)?)?);
    let Statistics { mut processes } =
        read().with_context(|| format!("read {}", stats.display()))?;
    processes.retain(|process| COMPILERS.iter().any(|name| process.comm.starts_with(name)));
    let compiled_at_home: f64 = processes
        .iter()
        .map(|process| process.cpu_home_us / 1e6)
        .sum();
    Ok(Compilers {
        count: processes.len(),
        cpu: compiled_at_home + on_hosts,
        helpers_cpu: (at_home - compiled_at_home).max(0.0),
    })
}
