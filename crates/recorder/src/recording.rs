//! What one process has recorded, and that of several in one order.

use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::atomic::AtomicU64;

use serde::{Deserialize, Serialize};

use crate::records::{Records, WORDS};

/// End of the name of a recording's file.
const EXTENSION: &str = ".recording";
/// Most threads of one recording that are shown.
const THREADS_MAX: usize = 256;
/// Most characters of a line.
const LINE_MAX: usize = 200;

/// The last events of a home proxy or a runtime. Times are in nanoseconds since 1970, by its own clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recording {
    /// Node and pid of the process.
    pub name: String,
    /// Events of the life cycle with their times, in no order.
    pub events: Vec<(u64, String)>,
    /// Steps of calls, likewise.
    pub calls: Vec<(u64, String)>,
    /// What each of its threads and tracees waits for; empty if it was read from a file.
    pub threads: Vec<String>,
    /// When the process has handed it out.
    pub now_ns: u64,
}

pub(crate) fn file_name(name: &str, began_ns: u64) -> String {
    // Pids repeat among namespaces.
    format!("{name}@{began_ns}{EXTENSION}")
}

impl Recording {
    pub(crate) fn of(name: &str, records: &Records<'_>) -> Recording {
        Recording {
            name: name.to_owned(),
            events: records.events().collect(),
            calls: records.calls().collect(),
            ..Recording::default()
        }
    }

    /// Reads all recordings in a [directory](crate::DIRECTORY), and skips other files.
    ///
    /// # Errors
    /// The directory or a recording cannot be read.
    pub fn all_in(directory: &Path) -> io::Result<Vec<Recording>> {
        let mut all = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let name = name.strip_suffix(EXTENSION).and_then(|n| n.split_once('@'));
            let mut bytes = vec![0; WORDS * size_of::<u64>()];
            let is_whole = entry.metadata()?.len() == bytes.len() as u64;
            if let Some((name, _)) = name.filter(|_| is_whole) {
                File::open(entry.path())?.read_exact(&mut bytes)?;
                let word = |bytes: &[u8; 8]| AtomicU64::new(u64::from_ne_bytes(*bytes));
                let words = Vec::from_iter(bytes.as_chunks().0.iter().map(word));
                all.push(Recording::of(name, &Records::new(&words)));
            }
        }
        Ok(all)
    }

    /// Converts the times to our clock, by which it was handed out `within` this time. A clock that may be right is trusted.
    pub fn align(&mut self, within: RangeInclusive<u64>) {
        let ours = self.now_ns.max(*within.start()).min(*within.end());
        let offset = ours.wrapping_sub(self.now_ns);
        for (time, _) in self.events.iter_mut().chain(&mut self.calls) {
            *time = time.wrapping_add(offset);
        }
        self.now_ns = ours;
    }
}

/// Returns the `last` events and as many calls of all recordings in the order of time, then their threads. Each line is bounded, and
/// has no control characters.
pub fn merge(recordings: &[Recording], last: usize) -> Vec<String> {
    let end = |kind: fn(&Recording) -> &Vec<(u64, String)>| {
        let mut all = Vec::new();
        for of in recordings {
            all.extend(kind(of).iter().map(|(time, text)| (*time, &of.name, text)));
        }
        all.sort_by_key(|(time, ..)| *time);
        all.split_off(all.len().saturating_sub(last))
    };
    let mut all = [end(|of| &of.events), end(|of| &of.calls)].concat();
    all.sort_by_key(|(time, ..)| *time);
    let line = |(time, name, text)| format!("{} {name:14} {text}", time_of_day(time));
    let mut lines = Vec::from_iter(all.into_iter().map(line));
    for of in recordings.iter().filter(|of| !of.threads.is_empty()) {
        lines.push(format!(
            "threads of {} at {}",
            of.name,
            time_of_day(of.now_ns)
        ));
        let shown = of.threads.iter().take(THREADS_MAX);
        lines.extend(shown.map(|thread| format!("  {thread}")));
        if let more @ 1.. = of.threads.len().saturating_sub(THREADS_MAX) {
            lines.push(format!("  and {more} more"));
        }
    }
    let is_plain = |letter: &char| letter.is_ascii() && !letter.is_control();
    let plain = |line: String| line.chars().filter(is_plain).take(LINE_MAX).collect();
    lines.into_iter().map(plain).collect()
}

/// In UTC.
fn time_of_day(ns: u64) -> String {
    let (seconds, micros) = (ns / 1_000_000_000, ns / 1000 % 1_000_000);
    let [h, m, s] = [seconds / 3600 % 24, seconds / 60 % 60, seconds % 60];
    format!("{h:02}:{m:02}:{s:02}.{micros:06}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recording(name: &str, events: &[(u64, &str)], now_us: u64) -> Recording {
        let event = |(us, text): &(u64, &str)| (us * 1000, (*text).to_owned());
        Recording {
            name: name.to_owned(),
            events: events.iter().map(event).collect(),
            now_ns: now_us * 1000,
            ..Recording::default()
        }
    }

    #[test]
    fn nodes_whose_clocks_differ_are_merged_in_order() {
        let home = recording("home", &[(30, "third"), (5, "old"), (10, "first")], 40);
        let mut host = recording("host", &[(9020, "sec\x1bond")], 9040);
        host.align(39_000..=40_000);
        assert_eq!(
            merge(&[home, host], 3),
            [
                "00:00:00.000010 home           first",
                "00:00:00.000020 host           second",
                "00:00:00.000030 home           third"
            ]
        );
    }
}
