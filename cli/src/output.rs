//! Standard output.

use std::io::{ErrorKind, Write};

use anyhow::Context;

/// Prints a `text`. A reader that has closed its pipe has read enough.
pub(crate) fn print(text: impl AsRef<[u8]>) -> anyhow::Result<()> {
    let mut output = std::io::stdout().lock();
    match output
        .write_all(text.as_ref())
        .and_then(|()| output.flush())
    {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error).context("print"),
        _ => Ok(()),
    }
}

pub(crate) fn print_json(value: &impl serde::Serialize) -> anyhow::Result<()> {
    print(serde_json::to_string_pretty(value)? + "\n")
}

pub(crate) fn print_line(line: String) -> anyhow::Result<()> {
    print(line + "\n")
}
