//! `mostop`: nodes and processes of jobs, as they are now.

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use clap::builder::PossibleValuesParser;

use crate::top::{Options, column_names};

/// Shows nodes, mosexec processes and guests live, like htop.
#[derive(Debug, Parser)]
#[command(name = "mostop", version, long_about = None)]
#[command(
    after_help = "Keys are those of htop; G moves a process, F1 lists all keys. Columns are those\n\
                  of mosps, but %CPU and FWD/S cover the last refresh interval."
)]
struct Args {
    /// Refresh interval
    #[arg(short, long, value_name = "SECONDS", default_value_t = 1.0, value_parser = seconds)]
    delay: f64,
    /// Only these processes
    #[arg(short, long = "pid", value_name = "PID", value_delimiter = ',')]
    pids: Vec<i32>,
    /// Only this user, by name or uid
    #[arg(short, long)]
    user: Option<String>,
    /// Only matching commands or users; | means or
    #[arg(short = 'F', long, value_name = "TEXT")]
    filter: Option<String>,
    /// Sort by this column
    #[arg(short, long, alias = "sort-key", value_name = "KEY", ignore_case = true, value_parser = PossibleValuesParser::new(column_names()))]
    sort: Option<String>,
    /// Allow no moves, signals or nice changes
    #[arg(long)]
    readonly: bool,
    /// Show children below their parents
    #[arg(short, long)]
    tree: bool,
    /// Use no colours (also with NO_COLOR)
    #[arg(short = 'C', long, alias = "no-colour")]
    no_color: bool,
    /// Leave the mouse to the terminal
    #[arg(short = 'M', long)]
    no_mouse: bool,
    /// Draw ASCII characters only
    #[arg(short = 'U', long)]
    no_unicode: bool,
    /// Highlight new, moved and ended processes
    #[arg(short = 'H', long, value_name = "SECONDS", value_parser = clap::value_parser!(u16).range(..=3600))]
    highlight_changes: Option<u16>,
}

fn seconds(text: &str) -> Result<f64, String> {
    let seconds = text.parse::<f64>().ok();
    let allowed = seconds.filter(|seconds| (0.1..=3600.0).contains(seconds));
    allowed.ok_or_else(|| "a number from 0.1 to 3600".to_owned())
}

/// The command line, for the manual and the completions.
pub fn command() -> clap::Command {
    <Args as clap::CommandFactory>::command()
}

/// Runs the program.
pub fn main() -> ExitCode {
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
    match crate::top::run(options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Fails if the terminal is gone: eprintln! would panic.
            let _ = writeln!(std::io::stderr(), "mostop: {error:#}");
            ExitCode::FAILURE
        }
    }
}
