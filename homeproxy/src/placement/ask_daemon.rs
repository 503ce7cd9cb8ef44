//! Asks the node daemon where the command of `--best` begins, and where `migrate PID best` leads.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use node::api::daemon::{Client, Reply, Request, StartContext};
use node::api::job::HOME_NODE;
use node::api::job_setup::Setup;

use crate::hosts::logins;
use crate::hosts::nodes::Nodes;
use crate::job::Job;

/// Longest wait for the daemon: the program is stopped meanwhile.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_millis(100);
/// Most arguments in a request, as many as the daemon reads.
const ARGUMENTS_MAX: usize = 64;
/// Most bytes of each argument, more than the daemon reads.
const ARGUMENT_BYTES_MAX: usize = 128;

/// Number of the node where process `pid` is done soonest: home, too, if there is no daemon to ask.
pub(crate) fn best(job: &Job, pid: i32) -> u32 {
    if job.setup.cluster.is_none() {
        // A daemon of this machine knows nothing of private nodes.
        return HOME_NODE;
    }
    logins::await_while(|logins| !logins.expected.is_empty());
    let (executable, arguments) = program(pid);
    let place = ask(&executable, arguments, &job.setup, None);
    place
        .ok()
        .and_then(|(name, _)| job.hosts.nodes.find(&name).ok())
        .unwrap_or(HOME_NODE)
}

/// Number of the node where the command of a job is to begin, and why it is that.
pub(crate) fn first(job_setup: &Setup, nodes: &Nodes) -> (u32, String) {
    let Some((name, arguments)) = job_setup.command.split_first() else {
        return (HOME_NODE, "there is no command".to_owned());
    };
    let arguments = arguments.iter().take(ARGUMENTS_MAX).cloned().collect();
    let place = ask(
        &executable(name),
        arguments,
        job_setup,
        Some(job_setup.target),
    );
    let place = place.and_then(|(name, why)| Ok((nodes.find(&name)?, why)));
    place.unwrap_or_else(|why| (HOME_NODE, why))
}

/// The program that process `pid` has executed, and its arguments without the first.
pub(crate) fn program(pid: i32) -> (PathBuf, Vec<String>) {
    let executable = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    let words = sys::proc_text::bytes(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let words = words.strip_suffix(&[0]).unwrap_or(&words);
    let words = words.split(|byte| *byte == 0).skip(1).take(ARGUMENTS_MAX);
    let words = words.map(|word| &word[..word.len().min(ARGUMENT_BYTES_MAX)]);
    let arguments = words.map(|word| String::from_utf8_lossy(word).into_owned());
    (executable, arguments.collect())
}

/// The file that a command's name means, as execvp(3) finds it.
fn executable(name: &str) -> PathBuf {
    let Some(file) = sys::exec::find(name.as_ref()) else {
        return name.into();
    };
    fs::canonicalize(&file).unwrap_or(file)
}

/// Returns the name of the node and the reason for it, or else the reason for home. `pid` is about to execute the program.
fn ask(
    executable: &Path,
    arguments: Vec<String>,
    setup: &Setup,
    pid: Option<i32>,
) -> Result<(String, String), String> {
    let request = Request::Place {
        executable: executable.to_string_lossy().into_owned(),
        arguments,
        nodes: setup.allowed.clone(),
        confined: setup.confinement.is_some(),
        context: StartContext { pid },
    };
    let reply = Client::connect().and_then(|client| client.within(ANSWER_TIMEOUT)?.ask(&request));
    match reply {
        Ok(Reply::Place {
            node: Some(name),
            why,
        }) => Ok((name, why)),
        Ok(Reply::Place { node: None, why }) => Err(why),
        Ok(_) => Err("unexpected reply from the node daemon".to_owned()),
        Err(error) => Err(format!("{error:#}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_as_execvp_finds_them() {
        assert!(executable("sh").is_absolute());
        assert_eq!(executable("no such command"), Path::new("no such command"));
    }
}
