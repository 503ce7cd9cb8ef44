//! Shell completions: those of clap, and what it cannot express, which are the names of nodes and the command of mosexec.

use clap::{Arg, ArgAction, Command};
use clap_complete::Shell;

/// Prints the names of nodes, and logs in to none.
const NODES: &str = "mosctl nodes --names 2>/dev/null";

/// What is added for a program, with `@NODES@` for [`NODES`] and `@VALUED@` for its options that take a value.
const ADDITIONS: [(Shell, &str, &str); 6] = [
    (
        Shell::Bash,
        "mosexec",
        include_str!("completions/mosexec.bash"),
    ),
    (
        Shell::Bash,
        "mosmigrate",
        include_str!("completions/mosmigrate.bash"),
    ),
    (
        Shell::Bash,
        "mosctl",
        include_str!("completions/mosctl.bash"),
    ),
    (
        Shell::Fish,
        "mosexec",
        include_str!("completions/mosexec.fish"),
    ),
    (
        Shell::Fish,
        "mosmigrate",
        include_str!("completions/mosmigrate.fish"),
    ),
    (
        Shell::Fish,
        "mosctl",
        "complete -c mosctl -n '__fish_seen_subcommand_from revoke' -xa '(@NODES@)'\n",
    ),
];

/// For zsh, what is replaced in clap's text.
const REPLACEMENTS: [(&str, &str); 5] = [
    (":NODE:_default", ":NODE:{compadd -- $(@NODES@)}"),
    (
        ":NODE,...:_default",
        ":NODE,...:{compset -P \"*,\"; compadd -- $(@NODES@)}",
    ),
    (
        "Name of the node:_default",
        "Name of the node:{compadd -- $(@NODES@)}",
    ),
    (
        "without a cluster):_default",
        "without a cluster):{compadd -- home best checkpoint $(@NODES@)}",
    ),
    ("#compdef mosmigrate", "#compdef mosmigrate migrate"),
];

pub(crate) fn of(shell: Shell, mut command: Command) -> anyhow::Result<String> {
    // The number of `-j` is optional, and the word after it is mostly the command.
    command = command.mut_args(|option| match option.get_id() == "jobs" {
        true => Arg::new(option.get_id())
            .short(option.get_short())
            .long("jobs")
            .help(option.get_help().cloned().unwrap_or_default())
            .action(ArgAction::SetTrue),
        false => option,
    });
    let (name, mut text) = (command.get_name().to_owned(), Vec::new());
    clap_complete::generate(shell, &mut command, &name, &mut text);
    let mut text = String::from_utf8(text)?;
    let additions = ADDITIONS
        .iter()
        .filter(|(of, program, _)| *of == shell && *program == name);
    text.extend(additions.map(|(.., addition)| *addition));
    if shell == Shell::Zsh {
        for (old, new) in REPLACEMENTS {
            text = text.replace(old, new);
        }
    }
    let takes_next_word = |option: &&Arg| option.get_action().takes_values();
    let valued = command.get_arguments().filter(takes_next_word);
    let valued =
        Vec::from_iter(valued.filter_map(|option| Some(format!("--{}", option.get_long()?))));
    Ok(text
        .replace("@NODES@", NODES)
        .replace("@VALUED@", &valued.join(" ")))
}
