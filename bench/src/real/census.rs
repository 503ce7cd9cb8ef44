//! The census: everyday jobs of many ecosystems, as an ordinary user types them on a laptop that has one ssh host.

use std::collections::BTreeSet;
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

/// One figure of a job, in ascending order: a value for each turn.
struct Turns(Vec<f64>);

impl Turns {
    fn of(runs: &[Measured], job: &str, way: &str, figure: impl Fn(&Measured) -> f64) -> Turns {
        let meant = runs.iter().filter(|run| run.job == job && run.way == way);
        Turns::sorted(meant.map(figure).collect())
    }

    fn sorted(mut values: Vec<f64>) -> Turns {
        values.sort_by(f64::total_cmp);
        Turns(values)
    }

    fn median(&self) -> Option<f64> {
        let lower = self.0.get(self.0.len().checked_sub(1)? / 2)?;
        Some(lower.midpoint(self.0[self.0.len() / 2]))
    }

    fn rounded(&self) -> String {
        self.median().map_or(String::new(), |it| format!("{it:.0}"))
    }

    fn with_range(&self) -> String {
        match (self.median(), &self.0[..]) {
            (Some(median), [low, .., high]) => format!("{median:.2} ({low:.2}–{high:.2})"),
            (Some(median), _) => format!("{median:.2}"),
            (None, _) => String::new(),
        }
    }
}

/// Returns a table in Markdown of the `runs`, with the geometric mean of the jobs that are `parallel`: those of several processes.
/// Each time is relative to the native run of its own turn.
pub(crate) fn table(runs: &[Measured], is_parallel: impl Fn(&str) -> bool) -> String {
    let ratio = |run: &Measured| run.seconds / run.ideal_seconds;
    let megabytes = |run: &Measured| run.traffic.outbound / 1e6;
    let jobs = BTreeSet::from_iter(runs.iter().map(|run| run.job.as_str()));
    let mut text = HEAD.to_owned();
    for job in &jobs {
        let first = |figure: fn(&Measured) -> f64| Turns::of(runs, job, "first", figure);
        let again = |figure: fn(&Measured) -> f64| Turns::of(runs, job, "again", figure);
        text += &format!(
            "| {job} | {} s | {} | {} | {} | {} | {} | {} |\n",
            again(|run| run.ideal_seconds).rounded(),
            first(ratio).with_range(),
            again(ratio).with_range(),
            again(|run| 100.0 * run.hosts_cpu / (run.hosts_cpu + run.home_cpu)).rounded(),
            again(|run| run.traffic.round_trips / run.ideal_seconds).rounded(),
            first(megabytes).rounded(),
            again(megabytes).rounded(),
        );
    }
    let [first, again] = ["first", "again"].map(|way| {
        let meant = jobs.iter().filter(|job| is_parallel(job));
        let medians = meant.filter_map(|job| Turns::of(runs, job, way, ratio).median());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_turns_have_a_median_and_a_range() {
        let shown = |values: &[f64]| Turns::sorted(values.to_vec()).with_range();
        assert_eq!(shown(&[0.9, 0.5, 0.6]), "0.60 (0.50–0.90)");
        assert_eq!(shown(&[0.9, 0.5]), "0.70 (0.50–0.90)");
        assert_eq!((shown(&[0.9]), shown(&[])), ("0.90".into(), String::new()));
    }
}
