//! `as-task COMMAND...` under `mosexec --tasks` makes a task of any command, and ends as the command does.
//!
//! It runs a child twice that computes. The second is known to be worth a host, and then executes the command.

use std::ffi::{CString, OsString};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::time::Duration;

const CHILD: &str = "--child";
/// The words of the command. As arguments they would make the second child another kind of program.
const VARIABLE: &str = "AS_TASK";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (own, words) = (
        std::process::id().cast_signed(),
        std::env::args_os().skip(1),
    );
    let words = Vec::from_iter(words);
    sys::inherited::restore();
    if words == [CHILD] {
        while sys::process::cpu_time(own) < Duration::from_millis(100) {
            std::hint::black_box((0..10_000u64).map(std::hint::black_box).sum::<u64>());
        }
        let command: Vec<OsString> = serde_json::from_str(&std::env::var(VARIABLE)?)?;
        let text = |word: OsString| CString::new(word.into_vec());
        let others = std::env::vars_os().filter(|(name, _)| name != VARIABLE);
        let others = others.map(|(name, value)| text([name, value].join("=".as_ref())));
        sys::exec::set_environment(others.collect::<Result<_, _>>()?);
        let command = command
            .into_iter()
            .map(text)
            .collect::<Result<Vec<_>, _>>()?;
        return match command.is_empty() {
            true => Ok(()),
            false => Err(sys::exec::replace(&command).into()),
        };
    }
    let run = |words: &[OsString]| {
        let mut child = Command::new(std::env::current_exe()?);
        child
            .arg(CHILD)
            .env(VARIABLE, serde_json::to_string(words)?)
            .status()
    };
    let status = run(&[]).and_then(|_| run(&words))?;
    if let Some(signal) = status.signal() {
        sys::process::default_action(signal);
        sys::signal_sets::kill(own, signal)?;
    }
    std::process::exit(status.code().unwrap_or(1))
}
