//! The daemon on each other node of a Slurm job: srun starts it for home's daemon.

use std::io::{BufRead, Read};
use std::net::IpAddr;

use anyhow::Context;

use super::{OWN_NAME, config, free_port};
use crate::config::Peer;
use crate::membership::shared_secret::SharedSecret;
use crate::state::State;
use crate::{Beginning, Purpose, api, begin};

/// Variable in which srun tells its tasks the address of the machine that it runs on: home.
const HOME_ADDRESS: &str = "SLURM_LAUNCH_NODE_IPADDR";
/// Longest line that home sends, in bytes.
const LINE_BYTES_MAX: u64 = 1000;

/// Runs the daemon of a node until its standard input ends, which home's daemon holds. The first line has home's
/// port, and the secret with which it can be joined.
///
/// # Errors
/// It was not started so, or the daemon cannot start.
pub fn run() -> anyhow::Result<()> {
    api::hold_signals()?;
    let mut line = String::new();
    let mut input = std::io::stdin().lock();
    Read::take(&mut input, LINE_BYTES_MAX)
        .read_line(&mut line)
        .context("read what home sends")?;
    drop(input);
    let by_hand = "this mode of mosd is for mosexec --slurm only";
    let (home_port, secret) = line.trim_end().split_once(' ').context(by_hand)?;
    let home_port: u16 = home_port.parse().context(by_hand)?;
    let variable = |name: &str| std::env::var(name).with_context(|| format!("{name} is not set"));
    let home: IpAddr = variable(HOME_ADDRESS)?
        .parse()
        .with_context(|| format!("{HOME_ADDRESS} is no address"))?;
    let port = free_port()?;
    let mut config = config(&variable(OWN_NAME)?, port.0.local_addr()?.port());
    config.peers = vec![Peer::parse(
        &std::net::SocketAddr::new(home, home_port).to_string(),
    )?];
    let identity = State::founder(&config, &config.own_name()?, None)?;
    let beginning = Beginning {
        // Tools on this node are to ask home's daemon.
        local: api::Listener::abstract_name(&format!("homenode-member-{}", std::process::id()))?,
        config,
        state: State::of_job(),
        identity,
        shared: Some(SharedSecret::parse(secret.as_bytes())?),
        port,
        purpose: Purpose::SlurmStep,
        needed: Some(Box::new(|_| {
            // An error is an end, too.
            let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        })),
    };
    begin(beginning)
}
