//! Width: a job between a laptop that claims 8 cores and a server that claims 64, and what would bound it if those were real.

use std::collections::BTreeMap;

use bench::spread::Spread;
use simulator::measured::Measured;
use simulator::server::predict;

/// The cores that the two machines claim.
pub(crate) const LAPTOP_CORES: u32 = 8;
pub(crate) const SERVER_CORES: u32 = 64;
/// The usual soft limit of an ordinary user.
pub(crate) const DESCRIPTORS: u32 = 1024;

/// The head of each column, and the decimals of its figures.
const COLUMNS: [(&str, usize); 11] = [
    ("native CPU time, s", 0),
    ("busiest thread, %", 1),
    ("with waits, %", 1),
    ("home proxy, %", 1),
    ("runtime, %", 0),
    ("bound by the server", 0),
    ("by the link", 0),
    ("by home", 0),
    ("by that thread", 0),
    ("by the critical path", 0),
    ("speed-up over the laptop", 1),
];

/// Returns the figures of a repeated `run`: CPU times as shares of the native one, and bounds in cores.
fn figures(run: &Measured) -> Option<[f64; COLUMNS.len()]> {
    let width = run.width.as_ref()?;
    let rates = predict(run, LAPTOP_CORES, SERVER_CORES)?;
    let percent = |seconds: f64| 100.0 * seconds / run.ideal_seconds;
    Some([
        run.ideal_seconds,
        percent(
            width
                .threads
                .iter()
                .map(|thread| thread.cpu)
                .fold(0.0, f64::max),
        ),
        percent(width.busiest()),
        percent(width.proxy_cpu),
        percent(width.runtime_cpu),
        rates.by_server,
        rates.by_link,
        rates.by_home,
        rates.by_thread,
        rates.by_path,
        rates.speed_up(),
    ])
}

/// Returns a table in Markdown of the repeated `runs`, with a row for all turns of each job.
pub(crate) fn table(runs: &[Measured]) -> String {
    let mut jobs = BTreeMap::<&str, Vec<_>>::new();
    for (run, figures) in runs.iter().filter_map(|run| Some((run, figures(run)?))) {
        jobs.entry(&run.job).or_default().push(figures);
    }
    let heads = COLUMNS.map(|(head, _)| head).join(" | ");
    let mut text = format!("| | {heads} |\n|{}\n", "---|".repeat(COLUMNS.len() + 1));
    for (job, turns) in jobs {
        text += &format!("| {job} |");
        for (index, (_, decimals)) in COLUMNS.into_iter().enumerate() {
            if let Some(spread) = Spread::of(turns.iter().map(|turn| turn[index])) {
                text += &format!(" {spread:.decimals$} |");
            }
        }
        text += "\n";
    }
    text
}
