//! `mosctl man` and `mosctl completions`: both are made from the command lines of the programs.

mod completions;

use std::io::{IsTerminal, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;

use anyhow::{Context, ensure};
use clap::Command;
use clap_complete::Shell;

use crate::output::print;

/// Returns the command line of the `program`, or of all.
fn commands(program: Option<&str>) -> anyhow::Result<Vec<Command>> {
    let mut all = vec![
        loader::command(),
        crate::mosmigrate::command(),
        crate::mosps::command(),
        crate::mostop::command(),
        super::command(),
        daemon::mosd::command(),
    ];
    let names = Vec::from_iter(all.iter().map(|it| it.get_name().to_owned()));
    all.retain(|it| program.is_none_or(|name| name == it.get_name()));
    ensure!(
        !all.is_empty(),
        "there is no such program: expected one of {}",
        names.join(", ")
    );
    // clap_mangen has no text for the options that `-h` leaves out.
    Ok(Vec::from_iter(all.into_iter().map(|it| {
        it.mut_args(|option| option.hide_short_help(false))
    })))
}

pub(super) fn completions(shell: Shell, program: Option<&str>) -> anyhow::Result<()> {
    (commands(program)?.into_iter()).try_for_each(|command| print(completions::of(shell, command)?))
}

/// Writes the pages into a `directory`, or else shows the first.
pub(super) fn man(program: Option<&str>, directory: Option<&Path>) -> anyhow::Result<()> {
    let mut commands = commands(program)?
        .into_iter()
        .map(|it| it.clone().display_name(it.get_name().to_owned()));
    if let Some(directory) = directory {
        let written = std::fs::create_dir_all(directory)
            .and_then(|()| commands.try_for_each(|it| clap_mangen::generate_to(it, directory)));
        return written.with_context(|| format!("write the pages into {}", directory.display()));
    }
    let mut page = Vec::new();
    commands
        .take(1)
        .try_for_each(|it| clap_mangen::Man::new(it).render(&mut page))?;
    if !std::io::stdout().is_terminal() {
        return print(page);
    }
    let mut file = tempfile::tempfile()?;
    file.write_all(&page)?;
    std::io::Seek::rewind(&mut file)?;
    let error = std::process::Command::new("man")
        .args(["-l", "-"])
        .stdin(file)
        .exec();
    Err(error).context("start man: install it, or read --help")
}
