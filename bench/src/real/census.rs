//! The census: everyday jobs of many ecosystems, as an ordinary user types them on a laptop that has one ssh host.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use bench::spread::Spread;
use simulator::measured::Measured;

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

/// Returns the path of the job with this `name`, or else the name.
pub(crate) fn script_or_name(name: &str) -> String {
    let path = format!("{SCRIPTS}/{name}.sh");
    if Path::new(&path).exists() {
        path
    } else {
        name.to_owned()
    }
}

/// Returns one `figure` of a job over its turns.
fn spread(runs: &[Measured], job: &str, way: &str, figure: fn(&Measured) -> f64) -> Option<Spread> {
    let meant = runs.iter().filter(|run| run.job == job && run.way == way);
    Spread::of(meant.map(figure))
}

fn rounded(spread: Option<Spread>) -> String {
    spread.map_or(String::new(), |it| format!("{:.0}", it.median))
}

fn with_range(spread: Option<Spread>) -> String {
    spread.map_or(String::new(), |it| it.to_string())
}

/// Returns a table in Markdown of the `runs`, with the geometric mean of the jobs that are `parallel`: those of several processes.
/// Each time is relative to the native run of its own turn.
pub(crate) fn table(runs: &[Measured], is_parallel: impl Fn(&str) -> bool) -> String {
    let ratio = |run: &Measured| run.seconds / run.ideal_seconds;
    let megabytes = |run: &Measured| run.traffic.outbound / 1e6;
    let jobs = BTreeSet::from_iter(runs.iter().map(|run| run.job.as_str()));
    let mut text = HEAD.to_owned();
    for job in &jobs {
        let first = |figure: fn(&Measured) -> f64| spread(runs, job, "first", figure);
        let again = |figure: fn(&Measured) -> f64| spread(runs, job, "again", figure);
        text += &format!(
            "| {job} | {} s | {} | {} | {} | {} | {} | {} |\n",
            rounded(again(|run| run.ideal_seconds)),
            with_range(first(ratio)),
            with_range(again(ratio)),
            rounded(again(
                |run| 100.0 * run.hosts_cpu / (run.hosts_cpu + run.home_cpu)
            )),
            rounded(again(|run| run.traffic.round_trips / run.ideal_seconds)),
            rounded(first(megabytes)),
            rounded(again(megabytes)),
        );
    }
    let [first, again] = ["first", "again"].map(|way| {
        let meant = jobs.iter().filter(|job| is_parallel(job));
        let medians = meant.filter_map(|job| Some(spread(runs, job, way, ratio)?.median));
        let logarithms = Vec::from_iter(medians.map(f64::ln));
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
