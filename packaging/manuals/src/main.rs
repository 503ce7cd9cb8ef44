//! Writes the man pages and shell completions of all programs, from their command lines.
#![forbid(unsafe_code)]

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
    let (bash, zsh) = (
        folder("bash-completion/completions")?,
        folder("zsh/vendor-completions")?,
    );
    let fish = folder("fish/vendor_completions.d")?;
    for mut command in COMMANDS.map(|make| make()) {
        let name = command.get_name().to_owned();
        clap_mangen::generate_to(command.clone().display_name(&name), &manuals)?;
        for (shell, folder) in [
            (Shell::Bash, &bash),
            (Shell::Zsh, &zsh),
            (Shell::Fish, &fish),
        ] {
            clap_complete::generate_to(shell, &mut command, &name, folder)?;
        }
        // bash looks for a file with the command's name.
        fs::rename(bash.join(format!("{name}.bash")), bash.join(&name))?;
    }
    Ok(())
}
