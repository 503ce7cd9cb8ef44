//! The form of messages between the programs of a node: one line of JSON each.

use std::io::{self, BufRead, BufReader, Read, Write};

use serde::Serialize;

/// Sends `message` with one write.
///
/// # Errors
/// Those of the stream.
pub fn write(mut to: impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    to.write_all(&line)
}

/// Reads at most `bytes_max` of a line; nothing at the end of the stream. Data behind the line may be lost.
///
/// # Errors
/// Those of the stream.
pub fn read(from: impl Read, bytes_max: u64) -> io::Result<String> {
    let mut line = String::new();
    BufReader::new(from.take(bytes_max)).read_line(&mut line)?;
    Ok(line)
}
