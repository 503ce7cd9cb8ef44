//! The census: everyday jobs of many ecosystems, as an ordinary user types them on a laptop that has one ssh host.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use bench::spread::Spread;
use clap::ValueEnum;
use testbed::server;

use crate::Options;
use crate::job::Job;
use crate::run::{Run, Way};
use crate::set_up::SetUp;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/census");
/// The jobs of `bench/real/` that belong to it.
const FURTHER: [&str; 3] = ["linux", "ripgrep", "long"];

/// The two machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Pair {
    /// --whole, on a server with seven times the laptop's CPU time, at 10 ms
    Large,
    /// -j, on two equal machines at 0.2 ms
    Lan,
    /// The same at 10 ms
    Wan,
    /// --tasks, on those
    Tasks,
}

/// The columns of the table, in the order of their runs. A column of the laptop alone is the reference of those that follow.
const COLUMNS: [(Pair, Way, &str); 11] = [
    (Pair::Large, Way::Alone, "small laptop"),
    (Pair::Large, Way::Rsync, "rsync and ssh"),
    (Pair::Large, Way::First, "`--whole`, first"),
    (Pair::Large, Way::Again, "again"),
    (Pair::Lan, Way::Alone, "one machine"),
    (Pair::Lan, Way::First, "`-j` on a LAN, first"),
    (Pair::Lan, Way::Again, "again"),
    (Pair::Wan, Way::First, "`-j` at 10 ms, first"),
    (Pair::Wan, Way::Again, "again"),
    (Pair::Tasks, Way::First, "`--tasks` at 10 ms, first"),
    (Pair::Tasks, Way::Again, "again"),
];

/// The elapsed seconds of each turn, by job and column.
type Times = BTreeMap<String, [Vec<f64>; COLUMNS.len()]>;

impl Pair {
    fn set_up(self) -> Result<SetUp> {
        let cable = |text: &str| text.parse().map_err(anyhow::Error::msg);
        Ok(match self {
            Pair::Large => SetUp::Large(cable("10,200")?),
            Pair::Lan => SetUp::Census(cable("0.2,1000")?),
            Pair::Wan | Pair::Tasks => SetUp::Census(cable("10,200")?),
        })
    }
}

/// Returns the names of all its jobs.
pub(crate) fn names() -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(SCRIPTS).with_context(|| format!("list {SCRIPTS}"))? {
        names.push(entry?.path().display().to_string());
    }
    names.sort();
    names.extend(FURTHER.map(str::to_owned));
    Ok(names)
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

/// Runs all jobs in all ways, turn by turn. Prints the table after each turn, and returns whether all results were right.
pub(crate) fn measure(jobs: &[Job], options: &Options) -> Result<bool> {
    let (mut times, mut are_right) = (Times::new(), true);
    for turn in 1..=options.turns {
        for job in jobs {
            are_right &= measure_job(job, options, times.entry(job.name.clone()).or_default())?;
        }
        let has_threads = |name: &str| {
            jobs.iter()
                .any(|job| job.name == name && job.defines("has_threads"))
        };
        println!("\nafter turn {turn}\n{}", table(&times, has_threads));
    }
    Ok(are_right)
}

/// Adds one turn of a job to its `times`, without the runs whose result is wrong. Returns whether there was none.
fn measure_job(job: &Job, options: &Options, times: &mut [Vec<f64>]) -> Result<bool> {
    let (mut are_right, mut equal_alone) = (true, None);
    for pair in &options.pairs {
        if *pair == Pair::Large && job.defines("is_long") {
            continue;
        }
        let set_up = pair.set_up()?;
        println!("{}", set_up.describe());
        let rack = set_up.start()?;
        let mut options = options.clone();
        if *pair == Pair::Tasks {
            options.options.get_or_insert_default().push_str(" --tasks");
        }
        let run = |way| Run::of(job, set_up, &rack, way, &options);
        let mut own_alone = None;
        let (kept, owner) = match pair {
            Pair::Large => (&mut own_alone, Pair::Large),
            Pair::Lan | Pair::Wan | Pair::Tasks => (&mut equal_alone, Pair::Lan),
        };
        let mut record = |key, run: &Run| {
            let column = COLUMNS
                .iter()
                .position(|(pair, way, _)| (*pair, *way) == key);
            column.inspect(|column| times[*column].push(run.seconds));
        };
        let ideal = match kept {
            Some(ideal) => ideal,
            None => {
                let alone = run(Way::Alone)?;
                let ideal = kept.insert(alone.as_ideal()?);
                print!("{}", alone.lines(&job.name, ideal));
                record((owner, Way::Alone), &alone);
                ideal
            }
        };
        for (_, way, _) in COLUMNS
            .iter()
            .filter(|(of, way, _)| of == pair && *way != Way::Alone)
        {
            if *way == Way::First {
                job.hide_files(&rack)?;
                server::strip(&rack)?;
            }
            let done = run(*way)?;
            print!("{}", done.lines(&job.name, ideal));
            match done.is_right(ideal) {
                true => record((*pair, *way), &done),
                false => are_right = false,
            }
        }
    }
    Ok(are_right)
}

/// Returns a table in Markdown of the medians, and of the mean speed-ups. `-j` cannot spread a job that `has_threads`, so such a job
/// counts only in the mean of the large server.
fn table(times: &Times, has_threads: impl Fn(&str) -> bool) -> String {
    let row = |name: &str, cells: [String; COLUMNS.len()]| {
        format!("| {name} | {} |\n", cells.join(" | "))
    };
    let median =
        |job: &str, column: usize| Some(Spread::of(times[job][column].iter().copied())?.median);
    let mut text = row("job", COLUMNS.map(|(.., head)| head.to_owned()));
    text += &format!("|{}\n", "---|".repeat(COLUMNS.len() + 1));
    for job in times.keys() {
        let cell = |column| median(job, column).map(|seconds| format!("{seconds:.1}"));
        text += &row(
            job,
            std::array::from_fn(|column| cell(column).unwrap_or_default()),
        );
    }
    let mean = |column: usize| {
        let is_alone = |(_, way, _): &(Pair, Way, &str)| *way == Way::Alone;
        let alone = COLUMNS[..=column]
            .iter()
            .rposition(is_alone)
            .filter(|alone| *alone != column)?;
        let jobs = times
            .keys()
            .filter(|job| COLUMNS[column].0 == Pair::Large || !has_threads(job));
        let logarithms = Vec::from_iter(
            jobs.filter_map(|job| Some((median(job, alone)? / median(job, column)?).ln())),
        );
        let mean = logarithms.iter().sum::<f64>() / logarithms.len() as f64;
        mean.is_finite().then(|| format!("{:.2}", mean.exp()))
    };
    text + &row(
        "speed-up, geometric mean",
        std::array::from_fn(|column| mean(column).unwrap_or_default()),
    )
}

#[test]
fn the_table_has_medians_and_their_mean_speed_ups() {
    let mut times = Times::new();
    for (job, alone, again) in [("a", 8.0, 2.0), ("b", 9.0, 9.0), ("threads", 4.0, 16.0)] {
        let columns = times.entry(job.to_owned()).or_default();
        for (of_alone, of_again) in [(0, 3), (4, 8)] {
            (columns[of_alone], columns[of_again]) = (vec![alone], vec![99.0, 0.1, again]);
        }
    }
    let table = table(&times, |job| job == "threads");
    assert!(
        table.contains("| a | 8.0 |  |  | 2.0 | 8.0 |  |  |  | 2.0 |"),
        "{table}"
    );
    assert!(
        table.ends_with(" |  |  |  | 1.00 |  |  |  |  | 2.00 |  |  |\n"),
        "{table}"
    );
}
