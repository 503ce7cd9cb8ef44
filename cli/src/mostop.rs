//! `mostop`: nodes and processes of jobs, as they are now.
#![forbid(unsafe_code)]

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use clap::builder::PossibleValuesParser;
use cli::top::{Options, column_names};

/// Shows the nodes of the cluster, the processes that were started by mosexec on this node (yours, for
/// root everybody's), and guests of other nodes, again and again.
#[derive(Debug, Parser)]
#[command(name = "mostop", version, long_about = None)]
#[command(
    after_help = "%CPU and FWD/S (forwarded calls in a second) are those since the last sample, the other columns those \
                  of mosps. Keys are those of htop; G moves a process, F1 shows all."
)]
pub(crate) struct Args {
    /// Seconds from one sample to the next
    #[arg(short, long, value_name = "SECONDS", default_value_t = 1.0, value_parser = seconds)]
    delay: f64,
    /// Only these processes
    #[arg(short, long = "pid", value_name = "PID", value_delimiter = ',')]
    pids: Vec<i32>,
    /// Only processes of this user, by name or number
    #[arg(short, long)]
    user: Option<String>,
    /// Only processes with this in their command or user; | separates several
    #[arg(short = 'F', long, value_name = "TEXT")]
    filter: Option<String>,
    /// Sort by this column
    #[arg(short, long, alias = "sort-key", value_name = "KEY", ignore_case = true, value_parser = PossibleValuesParser::new(column_names()))]
    sort: Option<String>,
    /// Change nothing: no moves, signals or nice values
    #[arg(long)]
    readonly: bool,
    /// Show children below their parents
    #[arg(short, long)]
    tree: bool,
    /// Use no colours; nor with NO_COLOR in the environment
    #[arg(short = 'C', long, alias = "no-colour")]
    no_color: bool,
    /// Leave the mouse to the terminal
    #[arg(short = 'M', long)]
    no_mouse: bool,
    /// Draw ASCII characters only
    #[arg(short = 'U', long)]
    no_unicode: bool,
    /// Let processes stand out for so long that are new, have moved or have ended
    #[arg(short = 'H', long, value_name = "SECONDS", value_parser = clap::value_parser!(u16).range(..=3600))]
    highlight_changes: Option<u16>,
}

fn seconds(text: &str) -> Result<f64, String> {
    let seconds = text.parse::<f64>().ok();
    let allowed = seconds.filter(|seconds| (0.1..=3600.0).contains(seconds));
    allowed.ok_or_else(|| "a number from 0.1 to 3600".to_owned())
}

fn main() -> ExitCode {
    let args = Args::parse();
    let options = Options {
        interval: Duration::from_secs_f64(args.delay),
        only: args.pids,
        user: args.user,
        filter: args.filter,
        tree: args.tree,
        monochrome: args.no_color,
        no_mouse: args.no_mouse,
        no_unicode: args.no_unicode,
        changes: args.highlight_changes,
        sort: args.sort.map(|key| key.to_ascii_lowercase()),
        read_only: args.readonly,
    };
    match cli::top::run(options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Fails if the terminal is gone: eprintln! would panic.
            let _ = writeln!(std::io::stderr(), "mostop: {error:#}");
            ExitCode::FAILURE
        }
    }
}
