//! The figures of all runs: a file for `simulate --measured`, and the table of a laptop and a server.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use simulator::measured::{Machines, Measured};

const HEAD: &str = "\
| | by ssh | first | again | MB from home, first | again | MB to home | round trips | CPU time at home | MB on the server | \
bytes, unlike / like | round trips, unlike / like |
|---|---|---|---|---|---|---|---|---|---|---|---|
";

/// The last run of each job, in each way, on each set of machines.
pub(crate) struct Figures {
    runs: Vec<Measured>,
    /// All runs since the file was opened, also those that a later one has replaced.
    turns: Vec<Measured>,
    file: Option<PathBuf>,
}

impl Figures {
    /// Begins with the runs in `file`, if that exists.
    pub(crate) fn open(file: Option<&Path>) -> Result<Figures> {
        let read = |file| anyhow::Ok(serde_json::from_slice(&fs::read(file)?)?);
        let runs = match file.filter(|file| file.exists()) {
            Some(file) => read(file).with_context(|| {
                format!(
                    "read the figures in {} (name a new file to begin anew)",
                    file.display()
                )
            })?,
            None => Vec::new(),
        };
        let figures = Figures {
            runs,
            turns: Vec::new(),
            file: file.map(Path::to_owned),
        };
        // A wrong path is to fail before the first run.
        figures.save().map(|()| figures)
    }

    pub(crate) fn turns(&self) -> &[Measured] {
        &self.turns
    }

    pub(crate) fn add(&mut self, run: Measured) -> Result<()> {
        let earlier = run.beside(&run.way, &self.runs).cloned();
        self.runs.retain(|other| Some(other) != earlier.as_ref());
        self.turns.push(run.clone());
        self.runs.push(run);
        self.save()
    }

    fn save(&self) -> Result<()> {
        let Some(file) = &self.file else {
            return Ok(());
        };
        let lines: Result<Vec<_>, _> = self.runs.iter().map(serde_json::to_string).collect();
        fs::write(file, format!("[\n{}\n]\n", lines?.join(",\n")))
            .with_context(|| format!("write the figures to {}", file.display()))
    }

    /// Returns a table in Markdown, with a row for each job that was repeated on these `machines`.
    pub(crate) fn table(&self, machines: Machines) -> Option<String> {
        let is_shown = |run: &&Measured| run.machines == machines && run.is_repeated();
        let rows: String = self
            .runs
            .iter()
            .filter(is_shown)
            .map(|run| self.row(run))
            .collect();
        (!rows.is_empty()).then(|| format!("{HEAD}{rows}"))
    }

    fn row(&self, again: &Measured) -> String {
        let [first, like] = ["first", "like"].map(|way| again.beside(way, &self.runs));
        let time = |run: &Measured| format!("{:.2}", run.seconds / run.ideal_seconds);
        let megabytes = |bytes: f64| format!("{:.*}", usize::from(bytes < 1e7), bytes / 1e6);
        let sent = |run: &Measured| megabytes(run.traffic.outbound);
        let by_like = |count: fn(&Measured) -> f64| {
            let like = like.map(count).filter(|like| *like > 0.0);
            like.map(|like| format!("{:.2}", count(again) / like))
        };
        let cells = [
            Some(again.job.clone()),
            Some(format!("{:.0} s", again.ideal_seconds)),
            first.map(time),
            Some(time(again)),
            first.map(sent),
            Some(sent(again)),
            Some(megabytes(again.traffic.inbound)),
            Some(again.traffic.round_trips.to_string()),
            Some(format!("{:.1} s", again.home_cpu)),
            again.server_memory.map(|bytes| megabytes(bytes as f64)),
            by_like(|run| run.traffic.outbound + run.traffic.inbound),
            by_like(|run| run.traffic.round_trips),
        ];
        format!("| {} |\n", cells.map(Option::unwrap_or_default).join(" | "))
    }
}
