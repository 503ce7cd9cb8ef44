//! `mosps`: shows the processes of mosexec jobs, where they run and why they stay.

use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use node::api::daemon::Guest;

use crate::output::print;
use crate::processes::{Column, Names, Row, explain, listings, rows};
use crate::table::aligned;
use crate::{detached, guests};

/// Lists your mosexec processes (root: everybody's), your detached jobs, and the guests of this node.
#[derive(Debug, Parser)]
#[command(name = "mosps", version, long_about = None)]
#[command(after_help = "\
Columns:
  MIGR   >NODE if it runs there, - at home       NMIGS  number of moves
  WHY    why it does not move, - if it may       FWD/S  forwarded calls a second
Exit status: 0; 1 if a job did not answer; 2 for wrong usage.")]
struct Args {
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Sort by this column
    #[arg(long, value_name = "KEY", default_value = "pid", ignore_case = true)]
    sort: Column,
    /// Show these columns
    #[arg(short = 'o', value_name = "COLUMNS", value_delimiter = ',', ignore_case = true, conflicts_with_all = ["json", "why"])]
    columns: Option<Vec<Column>>,
    /// Show only guests: other nodes' processes that run here
    #[arg(long, conflicts_with_all = ["columns", "why"])]
    guests: bool,
    /// Show only detached jobs
    #[arg(long, conflicts_with_all = ["columns", "why", "guests"])]
    detached: bool,
    /// Explain where this process runs, and why
    #[arg(long, value_name = "PID", value_parser = clap::value_parser!(i32).range(1..))]
    why: Option<i32>,
}

/// The command line, for the manual and the completions.
pub fn command() -> clap::Command {
    <Args as clap::CommandFactory>::command()
}

/// Runs the program, which has this `version`.
pub fn main(version: &'static str) -> ExitCode {
    let args: Args = crate::parse(version);
    let done = match args.why {
        Some(pid) => explain(pid)
            .and_then(|text| print(&(text + "\n")))
            .map(|()| ExitCode::SUCCESS),
        None => show(&args),
    };
    done.unwrap_or_else(|error| {
        sys::say!("mosps: {error:#}");
        ExitCode::FAILURE
    })
}

fn show(args: &Args) -> anyhow::Result<ExitCode> {
    if args.guests {
        let guests = guests::find();
        let text = match args.json {
            true => serde_json::to_string_pretty(&guests)? + "\n",
            false => aligned(&guests::COLUMNS, guests.iter().map(guests::texts)),
        };
        return print(&text).map(|()| ExitCode::SUCCESS);
    } else if args.detached {
        let text = match args.json {
            true => serde_json::to_string_pretty(&detached::find())? + "\n",
            false => detached::table(&detached::find()),
        };
        return print(&text).map(|()| ExitCode::SUCCESS);
    }
    let (listings, failures) = listings()?;
    let mut names = Names::default();
    let mut rows: Vec<Row> = listings
        .into_iter()
        .flat_map(|listing| rows(listing, &mut names))
        .collect();
    rows.sort_by(|a, b| {
        args.sort
            .order(a, b)
            .then(a.process.pid.cmp(&b.process.pid))
    });
    let text = match args.json {
        true => serde_json::to_string_pretty(&rows)? + "\n",
        false => table(
            &rows,
            args.columns.as_deref().unwrap_or(Column::value_variants()),
        ),
    };
    print(&text)?;
    if !args.json && args.columns.is_none() {
        print(guests_table(&guests::find()))?;
        if let jobs @ [_, ..] = &detached::find()[..] {
            print(format!("\ndetached jobs:\n{}", detached::table(jobs)))?;
        }
    }
    for failure in &failures {
        sys::say!("mosps: {failure}");
    }
    Ok(ExitCode::from(u8::from(!failures.is_empty())))
}

fn table(rows: &[Row], columns: &[Column]) -> String {
    let titles: Vec<_> = columns.iter().map(|c| (c.title(), c.is_number())).collect();
    let cells = rows
        .iter()
        .map(|row| columns.iter().map(|c| c.text(row)).collect());
    aligned(&titles, cells)
}

/// Guests of other nodes, below a heading; nothing if there are none.
fn guests_table(guests: &[Guest]) -> String {
    match guests {
        [] => String::new(),
        guests => format!(
            "\nguests of other nodes:\n{}",
            aligned(&guests::COLUMNS, guests.iter().map(guests::texts))
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::processes::tests::row;

    #[test]
    fn a_table_has_a_line_for_each_process() {
        let rows = [row(7, 3, None), row(4711, 1, Some("it has mapped a file"))];
        let expected = "\
\x20PID USER HOME HOST MIGR NMIGS WHY         %CPU  RSS FWD/S    TIME COMMAND
   7 ann  1    3    >3       0 -           99.9 1.5M    12 0:01:01 sleep?[2J 1
4711 ann  1    1    -        0 mapped-file 99.9 1.5M    12 0:01:01 sleep?[2J 1
";
        assert_eq!(table(&rows, Column::value_variants()), expected);
        assert_eq!(table(&[], &[Column::Pid, Column::Why]), "PID WHY\n");
    }
}
