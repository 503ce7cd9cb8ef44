//! Writes the man pages and shell completions of all programs, from their command lines.
//!
//! The programs' own files are modules here: so a command line is written once.
#![forbid(unsafe_code)]

use std::fs;
use std::path::Path;

use anyhow::Context;
use clap::{Command, CommandFactory};
use clap_complete::Shell;

/// Modules of programs, of which only the command line is used.
macro_rules! programs {
    ($($program:ident: $file:literal, $arguments:ident;)*) => {
        $(
            #[path = $file]
            #[allow(dead_code, unreachable_pub, reason = "only the command line is used")]
            mod $program;
        )*

        fn commands() -> Vec<Command> {
            vec![$($program::$arguments::command()),*]
        }
    };
}

programs! {
    mosexec: "../../../loader/src/args.rs", Args;
    mosmigrate: "../../../cli/src/mosmigrate.rs", Args;
    mosps: "../../../cli/src/mosps.rs", Args;
    mostop: "../../../cli/src/mostop.rs", Args;
    mosctl: "../../../cli/src/mosctl/args.rs", Cli;
    mosd: "../../../daemon/src/main.rs", Args;
}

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
    for mut command in commands() {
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
