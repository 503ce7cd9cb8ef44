//! Width: a job between a laptop that claims 8 cores and a server that claims 64, and what would bound it if those were real.

use cluster::sim::measured::Measured;
use cluster::sim::server::predict;

/// The cores that the two machines claim.
pub(crate) const LAPTOP_CORES: u32 = 8;
pub(crate) const SERVER_CORES: u32 = 64;
/// The usual soft limit of an ordinary user.
pub(crate) const DESCRIPTORS: u32 = 1024;

const HEAD: &str = "\
| | native CPU time | busiest thread | home proxy | runtime | bound by the server | by the link | by home | by that thread | \
by the critical path | speed-up over the laptop |
|---|---|---|---|---|---|---|---|---|---|---|
";

/// Returns a table in Markdown of the repeated `runs`: CPU times as shares of the native one, and bounds in cores.
pub(crate) fn table(runs: &[Measured]) -> String {
    let row = |run: &Measured| {
        let (width, rates) = (
            run.width.as_ref()?,
            predict(run, LAPTOP_CORES, SERVER_CORES)?,
        );
        let percent = |seconds: f64| 100.0 * seconds / run.ideal_seconds;
        Some(format!(
            "| {} | {:.0} s | {:.1} % | {:.0} % | {:.0} % | {:.0} | {:.0} | {:.0} | {:.0} | {:.0} | {:.1} |\n",
            run.job,
            run.ideal_seconds,
            percent(width.busiest()),
            percent(width.proxy_cpu),
            percent(width.runtime_cpu),
            rates.by_server,
            rates.by_link,
            rates.by_home,
            rates.by_thread,
            rates.by_path,
            rates.speed_up(),
        ))
    };
    HEAD.to_owned() + &String::from_iter(runs.iter().filter_map(row))
}
