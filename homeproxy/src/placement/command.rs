//! Where the command of `--best` begins. That is chosen before the job exists, so that its host can start at once.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use cluster::grants::Answer;
use cluster::program::Program;
use node::api::job::HOME_NODE;
use node::api::job_setup::Setup;
use node::api::reason;

use super::daemon::{self, COMMAND_TIMEOUT};
use super::sampler::ARGUMENTS_MAX;
use super::{new_slots, number};
use crate::hosts::nodes::Nodes;

/// Most choices for one command. Of the jobs that choose at the same moment, at least one is granted its node each time.
const CHOICES_MAX: usize = 32;

/// Returns the number of the node, and why it is that.
pub(crate) fn place(setup: &Setup, nodes: &Nodes) -> (u32, String) {
    choose(setup, nodes).unwrap_or_else(|error| (HOME_NODE, format!("{error:#}")))
}

fn choose(setup: &Setup, nodes: &Nodes) -> anyhow::Result<(u32, String)> {
    let Some((name, arguments)) = setup.command.split_first() else {
        anyhow::bail!("there is no command");
    };
    anyhow::ensure!(setup.cluster.is_some(), "a private cluster has no loads");
    let program = Program::new(
        executable(name).as_os_str().as_encoded_bytes(),
        &arguments[..arguments.len().min(ARGUMENTS_MAX)],
    );
    let mut learned = None;
    for _ in 0..CHOICES_MAX {
        let mut cores = daemon::ask(setup, None, learned.is_none(), COMMAND_TIMEOUT)?;
        let mut slots = new_slots(setup, true);
        slots.remember(learned.get_or_insert_with(|| std::mem::take(&mut cores.learned)));
        slots.offer(&daemon::numbered(&cores, nodes), cores.terms, 0.0);
        let (decision, claim) = slots.place_command(program, Duration::ZERO);
        let claims = [(setup.target, claim)];
        if daemon::claim(&claims, cores.version, nodes, COMMAND_TIMEOUT) == Answer::Granted {
            return Ok((
                number(decision.node),
                reason::of(&decision, &nodes.name(HOME_NODE)),
            ));
        }
    }
    anyhow::bail!("too many other jobs are choosing their nodes at this moment")
}

/// The file that a command's name means, as execvp(3) finds it.
fn executable(name: &str) -> PathBuf {
    let Some(file) = sys::exec::find(name.as_ref()) else {
        return name.into();
    };
    fs::canonicalize(&file).unwrap_or(file)
}
