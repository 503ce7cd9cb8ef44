//! The census: everyday jobs of many ecosystems, as an ordinary user types them on a laptop that has one ssh host.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use cluster::sim::measured::Measured;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/census");
const HEAD: &str = "\
| | home alone | first | again | % on the server | round trips for each second alone | MB from home, first | again |
|---|---|---|---|---|---|---|---|
";

/// Returns the paths of the jobs with these `names`; of all, if there are none. A name may be a path already.
pub(crate) fn scripts(names: &[String]) -> Result<Vec<String>> {
    let path = |name: &String| match name.contains('/') {
        true => name.clone(),
        false => Path::new(SCRIPTS)
            .join(format!("{name}.sh"))
            .display()
            .to_string(),
    };
    let mut paths = Vec::from_iter(names.iter().map(path));
    if paths.is_empty() {
        for entry in fs::read_dir(SCRIPTS).with_context(|| format!("list {SCRIPTS}"))? {
            paths.push(entry?.path().display().to_string());
        }
        paths.sort();
    }
    Ok(paths)
}

/// Returns a table in Markdown of the `runs`, with the geometric mean of the jobs that are `parallel`: those of several processes.
pub(crate) fn table(runs: &[Measured], is_parallel: impl Fn(&str) -> bool) -> String {
    let ratio = |run: &Measured| run.seconds / run.ideal_seconds;
    let mut text = HEAD.to_owned();
    for again in runs.iter().filter(|run| run.is_repeated()) {
        let first = again.beside("first", runs);
        let of_first = |figure: &dyn Fn(&Measured) -> String| first.map(figure).unwrap_or_default();
        text += &format!(
            "| {} | {:.0} s | {} | {:.2} | {:.0} | {:.0} | {} | {:.0} |\n",
            again.job,
            again.ideal_seconds,
            of_first(&|run| format!("{:.2}", ratio(run))),
            ratio(again),
            100.0 * again.hosts_cpu / (again.hosts_cpu + again.home_cpu),
            again.traffic.round_trips / again.ideal_seconds,
            of_first(&|run| format!("{:.0}", run.traffic.outbound / 1e6)),
            again.traffic.outbound / 1e6,
        );
    }
    let [first, again] = ["first", "again"].map(|way| {
        let meant = runs
            .iter()
            .filter(|run| run.way == way && is_parallel(&run.job));
        let logarithms = Vec::from_iter(meant.map(|run| ratio(run).ln()));
        match logarithms.len() {
            0 => String::new(),
            count => format!(
                "{:.2}",
                (logarithms.iter().sum::<f64>() / count as f64).exp()
            ),
        }
    });
    text + &format!("| geometric mean, several processes | | {first} | {again} | | | | |\n")
}
