//! Writes the man pages and shell completions of all programs, from their command lines.
#![forbid(unsafe_code)]

mod completions;

use std::fs;
use std::path::Path;

use anyhow::Context;
use clap::Command;
use clap_complete::Shell;

const COMMANDS: [fn() -> Command; 6] = [
    loader::command,
    cli::mosmigrate::command,
    cli::mosps::command,
    cli::mostop::command,
    cli::mosctl::command,
    daemon::mosd::command,
];

/// Writes to `man/man1` and the folders of three shells below the folder that is named.
fn main() -> anyhow::Result<()> {
    let share = std::env::args_os().nth(1);
    let share = share.context("usage: homenode-manuals FOLDER")?;
    let share = Path::new(&share);
    let folder = |name: &str| {
        let path = share.join(name);
        fs::create_dir_all(&path)
            .with_context(|| format!("make {}", path.display()))
            .map(|()| path)
    };
    let manuals = folder("man/man1")?;
    for command in COMMANDS.map(|make| make()) {
        // clap_mangen has no text for the options that `-h` leaves out.
        let command = command.mut_args(|option| option.hide_short_help(false));
        let name = command.get_name().to_owned();
        clap_mangen::generate_to(command.clone().display_name(&name), &manuals)?;
        for (shell, directory, file) in [
            (Shell::Bash, "bash-completion/completions", name.clone()),
            (Shell::Zsh, "zsh/vendor-completions", format!("_{name}")),
            (
                Shell::Fish,
                "fish/vendor_completions.d",
                format!("{name}.fish"),
            ),
        ] {
            fs::write(
                folder(directory)?.join(file),
                completions::of(shell, command.clone())?,
            )?;
        }
    }
    Ok(())
}
